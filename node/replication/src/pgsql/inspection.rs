//! Reads the state of a PostgreSQL server's replication.

use std::collections::{BTreeMap, BTreeSet};

use quorumsql_config::ServerAddress;
use quorumsql_topology::Position;
use quorumsql_topology::pgsql_status;
use quorumsql_topology::promotion::{
    Backlog, Inspection, ReplayWait, Sender, Source, Waiting, Wal,
};
use quorumsql_topology::status::pgsql::State;

use super::revocation::{AWAITS_STREAM, NO_SOURCE};
use super::settings::{self, NOBODY, standby_name};
use super::{Pgsql, kept_wal, wal};
use crate::connection::Row;
use crate::error::ExecutorError;
use crate::refusal::Refusal;

/// The wait event of a startup process that `recovery_min_apply_delay` holds back.
pub(super) const APPLY_DELAY: &str = "RecoveryApplyDelay";

/// Reads the replication state. Both values of `conninfo` may hold a password.
const STATE: &str = concat!(
    "SELECT in_recovery, current_setting('primary_conninfo') AS conninfo, \
    current_setting('synchronous_standby_names') AS standby_names, \
    current_setting('synchronous_commit') AS synchronous_commit, \
    s.wait_event AS startup_wait, s.wait_event_type AS startup_wait_type, \
    EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep') AS commits_wait, \
    pg_has_role('pg_read_all_stats', 'USAGE') AS sees_all, \
    (SELECT floor(extract(epoch FROM backend_start))::bigint FROM pg_stat_activity \
    WHERE pid = r.pid) AS receiver_start, r.conninfo AS receiver_conninfo, ",
    pgsql_status!(wal_file, control_timeline, receiver),
    pgsql_status!(from),
    pgsql_status!(join_receiver),
    " LEFT JOIN pg_stat_activity AS s ON s.backend_type = 'startup'"
);

const POSITIONS: &str = concat!(
    "SELECT in_recovery, ",
    pgsql_status!(flushed_lsn, replayed),
    pgsql_status!(from)
);

/// Lists the connected standbys. Names are in lower case, because PostgreSQL ignores case when it
/// compares them.
const STANDBYS: &str = "SELECT lower(application_name) AS name, pid, client_addr, state, \
    sync_priority > 0 AS is_listed, flush_lsn - '0/0' AS flushed \
    FROM pg_stat_replication WHERE state <> 'backup' ORDER BY pid";

/// The newest timeline with a WAL file. The control file learns of a timeline only minutes later.
const LAST_TIMELINE: &str = "SELECT coalesce(('x' || max(left(name, 8) COLLATE \"C\"))::bit(32)::int, 0) \
    AS timeline FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}$'";

/// A server's positions, as LSNs.
pub(super) struct Progress {
    pub(super) in_recovery: bool,
    pub(super) applied: u64,
    pub(super) received: u64,
}

impl Pgsql {
    pub(super) async fn progress(&mut self) -> Result<Progress, ExecutorError> {
        let row = self.connection.row(POSITIONS).await?;
        let state = State(&row);
        let applied = state
            .applied()
            .ok_or_else(|| ExecutorError::MissingValue("applied".into()))?;
        Ok(Progress {
            in_recovery: state.is_standby(),
            applied,
            received: state.wal_end().unwrap_or(applied),
        })
    }

    pub(super) async fn inspection(
        &mut self,
        known: &BTreeSet<ServerAddress>,
    ) -> Result<Inspection, ExecutorError> {
        // The positions are read after the state, so that they are final for a revoked standby.
        let (state, mut progress) = loop {
            let state = self.connection.row(STATE).await?;
            let progress = self.progress().await?;
            if progress.in_recovery == State(&state).is_standby() {
                break (state, progress);
            }
        };
        if !state.is_on("sees_all") {
            return Err(Refusal::LacksPgMonitor.into());
        }
        let in_recovery = progress.in_recovery;
        let on_disk = progress.received;
        let timeline = (State(&state).timeline())
            .ok_or_else(|| ExecutorError::MissingValue("timeline".into()))?;
        let source = source(&state).filter(|_| in_recovery);
        let is_receiving = source.as_ref().is_some_and(|link| link.is_receiving);
        let is_revoked = in_recovery && self.is_revoked(&state, is_receiving);
        let (backlog, standbys) = if in_recovery {
            (
                self.backlog(&state, is_revoked, &mut progress).await?,
                Vec::new(),
            )
        } else {
            (Backlog::Applied, self.connection.rows(STANDBYS).await?)
        };
        let is_held_and_revoked =
            in_recovery && !is_revoked && self.is_revoked_while_held(&state, &progress).await?;
        let is_revoked = is_revoked || is_held_and_revoked;
        // A standby whose startup process has stopped cannot take over, even with nothing to replay.
        let backlog = if is_held_and_revoked {
            Backlog::Applying
        } else {
            backlog
        };
        let confirming = standbys.iter().filter(|standby| {
            standby.is_on("is_listed") && matches!(standby.text("state"), "streaming" | "stopping")
        });
        let confirmers: BTreeSet<_> = confirming.clone().map(|row| row.text("name")).collect();
        let flushed = confirming.filter_map(|standby| standby.number("flushed").ok());
        // Only the diagnosis of a standby that does not stream needs the primary's files.
        let kept = if in_recovery || self.do_all_stream(&standbys, known) {
            None
        } else {
            kept_wal::read(&mut self.connection, timeline).await?
        };
        let exposure = self.exposure(&state, source.as_ref()).await?;
        let hides_timeline = is_revoked || in_recovery && !is_receiving;
        Ok(Inspection {
            is_writable: !in_recovery,
            has_restarted: in_recovery,
            may_lack_commits: in_recovery,
            applied: Position::Lsn(progress.applied),
            history: Position::Lsn(progress.applied),
            received: Position::Lsn(progress.received),
            errant: None,
            origin: None,
            uuid: None,
            backlog,
            hold: self.hold(&state).await?,
            replay_wait: state.get("startup_wait").map(replay_wait),
            source,
            is_revoked,
            confirms: settings::has_name_of(
                state.text("receiver_conninfo"),
                &self.login.server.address,
            ),
            remembers: true,
            waiting: waiting(&state, &standbys, known),
            confirmers: confirmers.len(),
            commits_wait: state.is_on("commits_wait"),
            confirmations: flushed.max().unwrap_or(0),
            has_recent_commit: false,
            fails_write_probe: false,
            pending_flushes: self.pending_flushes(in_recovery).await?,
            long_statements: Vec::new(),
            wal: Some(Wal {
                timeline,
                last_timeline: self.last_timeline(timeline, hides_timeline).await?,
                flushed: on_disk,
                kept,
                senders: standbys
                    .iter()
                    .filter_map(|row| sender(row, known))
                    .collect(),
            }),
            slots: self.slots(known).await?,
            exposure,
            lacks: Vec::new(),
            fitness: Default::default(),
        })
    }

    /// Whether each other server in `known` streams from this primary.
    fn do_all_stream(&self, standbys: &[Row], known: &BTreeSet<ServerAddress>) -> bool {
        let streams = |member: &ServerAddress| {
            let name = standby_name(member);
            (standbys.iter())
                .any(|row| row.text("name") == name && row.text("state") == "streaming")
        };
        let own = &self.login.server.address;
        known.iter().all(|member| member == own || streams(member))
    }

    /// `is_hidden` means that no WAL receiver shows the standby's timeline.
    async fn last_timeline(&mut self, shown: u32, is_hidden: bool) -> Result<u32, ExecutorError> {
        if !is_hidden {
            return Ok(shown);
        }
        let rows = self.connection.rows_if_allowed(LAST_TIMELINE).await?;
        rows.first().map_or(Ok(shown), |row| row.number("timeline"))
    }

    /// Determines a standby's backlog, and removes a torn record from `progress`.
    async fn backlog(
        &mut self,
        state: &Row,
        is_revoked: bool,
        progress: &mut Progress,
    ) -> Result<Backlog, ExecutorError> {
        let wait = state.text("startup_wait");
        let applied = progress.applied;
        let received = progress.received;
        if received == applied && [NO_SOURCE, AWAITS_STREAM].contains(&wait) {
            return Ok(Backlog::Applied);
        }
        if wait == NO_SOURCE || is_revoked {
            if wal::is_torn(&mut self.connection, applied, received).await? {
                progress.received = applied;
                return Ok(Backlog::Applied);
            }
            // A reload ends the sleep of the startup process, which then finds the records.
            self.connection.execute("SELECT pg_reload_conf()").await?;
        }
        Ok(Backlog::Applying)
    }
}

fn replay_wait(event: &str) -> ReplayWait {
    match event {
        "RestoreCommand" => ReplayWait::Command("restore_command"),
        "RecoveryEndCommand" => ReplayWait::Command("recovery_end_command"),
        APPLY_DELAY => ReplayWait::Delay,
        _ => ReplayWait::Other(event.into()),
    }
}

/// A standby's source. While replay is stuck, the WAL receiver outlasts a change of the setting.
fn source(state: &Row) -> Option<Source> {
    let receiver = State(state)
        .source()
        .filter(|source| !source.host.is_empty());
    let sender = receiver.as_ref().map(|source| ServerAddress {
        host: source.host.as_str().into(),
        port: source.port,
    });
    let conninfo = state.text("conninfo");
    let address = match settings::source_address(conninfo).or_else(|| sender.clone()) {
        Some(address) => address,
        None if conninfo.is_empty() => return None,
        None => ServerAddress {
            host: "unknown".into(),
            port: 0,
        },
    };
    Some(Source {
        is_running: !conninfo.is_empty(),
        is_receiving: receiver.is_some_and(|source| source.receiving)
            && sender.as_ref() == Some(&address),
        address,
        error: None,
    })
}

/// A row of [`STANDBYS`], if the connection has a member's name and has confirmed something.
fn sender(row: &Row, known: &BTreeSet<ServerAddress>) -> Option<Sender> {
    let standby = (known.iter()).find(|server| standby_name(server) == row.text("name"))?;
    Some(Sender {
        id: row.number("pid").ok()?,
        standby: standby.clone(),
        client: row.get("client_addr").unwrap_or("a Unix socket").into(),
        confirmed: row.number("flushed").ok()?,
    })
}

fn waiting(state: &Row, standbys: &[Row], known: &BTreeSet<ServerAddress>) -> Waiting {
    let waiting = settings::waiting(state.text("standby_names"), known);
    if !matches!(waiting, Waiting::For(_)) {
        return waiting;
    }
    let level = state.text("synchronous_commit");
    if !matches!(level, "on" | "remote_apply") {
        return Waiting::Otherwise(format!("synchronous_commit is {level}"));
    }
    // A clone of a standby has the same name, and could confirm instead of the standby.
    let mut clients = BTreeMap::new();
    for standby in standbys.iter().filter(|standby| standby.is_on("is_listed")) {
        let name = standby.text("name");
        let client = standby.text("client_addr");
        if name == NOBODY {
            return Waiting::Otherwise(format!("the standby at {client} is named {NOBODY}"));
        }
        if let Some(other) = clients
            .insert(name, client)
            .filter(|other| *other != client)
        {
            let clause = format!("the standbys at {other} and {client} are both named {name}");
            return Waiting::Otherwise(clause);
        }
    }
    waiting
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_standby_with_an_ackers_name_ends_the_protection() {
        let host = "db".into();
        let port = 5432;
        let address = ServerAddress { host, port };
        let name = standby_name(&address);
        let names = settings::any_of(std::slice::from_ref(&name));
        let known = BTreeSet::from([address]);
        let protects = |level, clients: [&str; 2]| {
            let state = Row::from_iter([("standby_names", &*names), ("synchronous_commit", level)]);
            let standby = |client| {
                [
                    ("name", &*name),
                    ("client_addr", client),
                    ("is_listed", "t"),
                ]
            };
            let standbys = clients.map(|client| Row::from_iter(standby(client)));
            waiting(&state, &standbys, &known) == Waiting::For(known.clone())
        };
        assert!(protects("on", ["10.0.0.1", "10.0.0.1"]));
        assert!(!protects("on", ["10.0.0.1", "10.0.0.2"]));
        assert!(!protects("remote_write", ["10.0.0.1", "10.0.0.1"]));
    }

    #[test]
    fn a_receiver_that_outlasts_its_setting_is_not_taken_for_the_new_one() {
        let link = |conninfo| {
            let source = source(&Row::from_iter([
                ("conninfo", conninfo),
                ("status", "streaming"),
                ("sender_host", "old"),
                ("sender_port", "5432"),
            ]));
            source.map(|source| {
                (
                    source.address.to_string(),
                    source.is_running,
                    source.is_receiving,
                )
            })
        };
        assert_eq!(link("host=old"), Some(("old:5432".into(), true, true)));
        assert_eq!(link("host=new"), Some(("new:5432".into(), true, false)));
        assert_eq!(link(""), Some(("old:5432".into(), false, true)));
        assert_eq!(source(&Row::default()), None);
    }
}
