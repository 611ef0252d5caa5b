//! Role and lag of PostgreSQL servers.

use quorumsql_topology::status::pgsql::State;
use quorumsql_topology::status::{Columns as _, TextRow};
use quorumsql_topology::{PgsqlFacts, Position, ServerFacts, pgsql_status};
use tokio::time::Instant;

use super::check::{CheckAnswer, Failure};
use super::parts::{Part, Parts};
use super::querier::Querier;
use super::row::{first_row, required};
use super::testimony;

const RECEIVER: Part = Part {
    what: "its WAL receiver",
    columns: pgsql_status!(receiver),
};
const TIMELINE: Part = Part {
    what: "its timeline",
    columns: pgsql_status!(wal_file),
};
const POSITION: Part = Part {
    what: "its position",
    columns: pgsql_status!(lsn),
};
const REPLAYED: Part = Part {
    what: "its replayed position",
    columns: pgsql_status!(replayed),
};
const PAUSED: Part = Part {
    what: "whether replay is paused",
    columns: pgsql_status!(paused),
};
const REPLAY_AGE: Part = Part {
    what: "the time of its last replay",
    columns: "floor(extract(epoch FROM now() - pg_last_xact_replay_timestamp())) AS replay_age",
};
const STANDBY_NAMES: Part = Part {
    what: "its synchronous standbys",
    columns: "current_setting('synchronous_standby_names') AS standby_names",
};
const CONSUMERS: Part = Part {
    what: "its slots and WAL senders",
    columns: "CASE WHEN NOT in_recovery THEN EXISTS (SELECT FROM pg_get_replication_slots()) \
        OR EXISTS (SELECT FROM pg_stat_get_wal_senders()) END AS has_consumers",
};
/// The optional columns. Hosted services forbid or lack some of them.
const PARTS: [Part; 13] = [
    // A value that is set for the monitor's role says nothing about the server.
    Part {
        what: "default_transaction_read_only",
        columns: "CASE WHEN current_setting('default_transaction_read_only') = 'on' THEN \
            (SELECT source NOT IN ('user', 'database user') FROM pg_settings \
            WHERE name = 'default_transaction_read_only') END AS default_read_only",
    },
    TIMELINE,
    POSITION,
    REPLAYED,
    PAUSED,
    REPLAY_AGE,
    RECEIVER,
    STANDBY_NAMES,
    CONSUMERS,
    Part {
        what: "its slot",
        columns: "current_setting('primary_slot_name', true) AS slot",
    },
    Part {
        what: "its system identifier",
        columns: pgsql_status!(system_identifier),
    },
    Part {
        what: "its start time",
        columns: pgsql_status!(started_utc),
    },
    // Only a superuser's function counts, so that no other user can lift a quarantine. Not all
    // of Aurora's functions are in its catalog, so the setting that AWS's drivers read counts too.
    Part {
        what: "whether it is Aurora",
        columns: "EXISTS (SELECT 1 FROM pg_proc JOIN pg_roles r ON r.oid = proowner WHERE rolsuper AND \
            proname IN ('aurora_version', 'aurora_replica_status', 'aurora_db_instance_identifier')) \
            OR current_setting('rds.extensions', true) LIKE '%aurora_stat_utils%' AS is_aurora",
    },
];
/// The parts that are left out on Aurora, whose instances stream no WAL. Aurora refuses most of
/// these parts, and logs each refusal.
const STREAMING: [Part; 8] = [
    TIMELINE,
    POSITION,
    REPLAYED,
    PAUSED,
    RECEIVER,
    REPLAY_AGE,
    STANDBY_NAMES,
    CONSUMERS,
];

/// The `parts` that are not `left_out`.
fn without(parts: &[Part], left_out: &[Part]) -> Vec<Part> {
    let parts = parts.iter().copied();
    parts.filter(|part| !left_out.contains(part)).collect()
}

fn statement(parts: &[Part]) -> String {
    let columns: String = parts.iter().flat_map(|part| [", ", part.columns]).collect();
    let join = if parts.contains(&RECEIVER) {
        pgsql_status!(join_receiver)
    } else {
        ""
    };
    format!("SELECT in_recovery{columns}{}{join}", pgsql_status!(from))
}

/// The state kept of a server between probes.
pub(super) struct Recovery {
    /// When the server was last seen with nothing left to replay.
    caught_up: Option<Instant>,
    parts: Parts,
    /// The last role check found Aurora.
    is_aurora: bool,
}

impl Default for Recovery {
    fn default() -> Self {
        Self {
            caught_up: None,
            parts: Parts::new(&PARTS, |_| true),
            is_aurora: false,
        }
    }
}

impl Recovery {
    /// Retries the refused parts, because a privilege may have been granted since the last
    /// connection.
    pub(super) fn on_connect(&mut self) {
        self.parts.retry();
    }

    pub(super) async fn role(&mut self, server: &mut Querier<'_>) -> Result<CheckAnswer, Failure> {
        let (answer, left_out) = loop {
            let left_out: &[Part] = if self.is_aurora { &STREAMING } else { &[] };
            let asked = |parts: &[Part]| statement(&without(parts, left_out));
            let answer = self.parts.query(server, asked).await?;
            let is_aurora = first_row(&answer)?.flag("is_aurora") == Some(true);
            // A name can move between Aurora and plain PostgreSQL, which need different statements.
            if std::mem::replace(&mut self.is_aurora, is_aurora) == is_aurora {
                break (answer, left_out);
            }
        };
        let row = first_row(&answer)?;
        server.machine =
            (State(row).started()).map(|time| format!("the server started {time} UTC"));
        let (facts, _) = self.read(row, Instant::now())?;
        if self.parts.has(STANDBY_NAMES) && !self.is_aurora {
            server.synchrony = Some(testimony::of_pgsql(&facts, row.text("standby_names")));
        }
        // Only a restore asks for the consumers, and says so if it must.
        let error = (self.parts).error(&without(&without(&PARTS, left_out), &[CONSUMERS]));
        Ok(CheckAnswer::Role(ServerFacts::Pgsql(facts), error))
    }

    pub(super) async fn lag(&mut self, server: &mut Querier<'_>) -> Result<CheckAnswer, Failure> {
        let answer = self.parts.query(server, statement).await?;
        let (facts, lag) = self.read(first_row(&answer)?, Instant::now())?;
        Ok(match lag {
            Some(most) if facts.in_recovery && facts.lag.is_none() => CheckAnswer::LagAtMost(most),
            _ => CheckAnswer::Lag(lag),
        })
    }

    /// The facts, and the lag in seconds.
    fn read(
        &mut self,
        row: TextRow<'_>,
        now: Instant,
    ) -> Result<(PgsqlFacts, Option<u64>), Failure> {
        let mut facts = facts(row)?;
        let hides_receiver = facts.shared_storage || !self.parts.has(RECEIVER);
        facts.sources.take_if(|_| hides_receiver);
        facts.expects_no_replica = row.flag("has_consumers") == Some(false)
            && self.parts.has(STANDBY_NAMES)
            && row.text("standby_names").is_none();
        let streams = facts
            .sources
            .as_ref()
            .is_none_or(|sources| sources.iter().any(|source| source.receiving));
        // Without both positions, the age of the last replayed transaction is the only measure.
        let has_replayed_all = row.text("lsn").is_some() && facts.position == facts.replayed;
        if !facts.in_recovery || streams && has_replayed_all {
            self.caught_up = Some(now);
        }
        // With an idle primary the last replayed transaction is old, but the changes that the
        // standby lacks are no older than `caught_up`.
        let age = row
            .number::<i64>("replay_age")
            .map(|age| age.try_into().unwrap_or(0));
        let behind = self.caught_up.map(|since| (now - since).as_secs());
        let lag = age.into_iter().chain(behind).min();
        // Without positions an idle primary looks like lag, which must raise no problem.
        facts.lag = lag.filter(|_| facts.in_recovery && row.text("lsn").is_some());
        Ok((facts, lag))
    }
}

fn facts(row: TextRow<'_>) -> Result<PgsqlFacts, Failure> {
    let in_recovery = required(row, "in_recovery", TextRow::flag)?;
    let state = State(row);
    Ok(PgsqlFacts {
        in_recovery,
        default_read_only: row.flag("default_read_only") == Some(true),
        shared_storage: row.flag("is_aurora") == Some(true),
        system_identifier: state.system_identifier().map(String::from),
        timeline: state.timeline(),
        position: state.wal_end().map(Position::Lsn),
        replayed: state.replayed().map(Position::Lsn),
        slot: row
            .text("slot")
            .filter(|name| (1..64).contains(&name.len()))
            .map(String::from),
        sources: if state.has_receiver() {
            state.source().map(|source| vec![source])
        } else {
            Some(Vec::new())
        },
        lag: None,
        expects_no_replica: false,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::row::scripted;
    use super::*;

    #[test]
    fn lag_is_the_age_of_what_a_standby_lacks() {
        let mut recovery = Recovery::default();
        let start = Instant::now();
        for (second, answer, lag, case) in [
            (
                0,
                "lsn=0/5 replayed=0/5",
                None,
                "no receiver, nothing replayed",
            ),
            (
                1,
                "lsn=0/5 replayed=0/5 replay_age=90",
                Some(90),
                "no receiver",
            ),
            (
                2,
                "lsn=0/5 replayed=0/5 replay_age=91 pid=1 status=streaming",
                Some(0),
                "idle primary",
            ),
            (
                3,
                "lsn=0/1 replayed=0/5 replay_age=92 pid=1",
                Some(0),
                "restarted, and no pg_monitor",
            ),
            (
                4,
                "lsn=0/9 replayed=0/5 replay_age=93 pid=1 status=streaming",
                Some(1),
                "first write after a pause",
            ),
            (
                60,
                "lsn=1/0 replayed=0/9 replay_age=7 pid=1 status=streaming",
                Some(7),
                "behind",
            ),
            (
                60,
                "replayed=0/9 replay_age=8 pid=1 status=streaming",
                Some(8),
                "the received position is forbidden",
            ),
            (
                60,
                "lsn=1/0 replayed=0/9 pid=1 status=streaming",
                Some(57),
                "the time of the last replay is forbidden",
            ),
            (
                61,
                "in_recovery=f lsn=1/0 replay_age=8",
                Some(0),
                "promoted",
            ),
        ] {
            let answer = scripted(&format!("{answer} in_recovery=t"));
            assert_eq!(
                recovery
                    .read(
                        first_row(&answer).unwrap(),
                        start + Duration::from_secs(second)
                    )
                    .unwrap()
                    .1,
                lag,
                "{case}"
            );
        }
    }
}
