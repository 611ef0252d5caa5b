//! Ends the states that expire: a freeze, a downtime, and the period in which failovers are
//! counted.
//!
//! The Raft log measures no time, so the leader ends each state with an entry. A new leader takes
//! the time that has passed from the history of decisions, by the leaders' clocks. It counts the
//! period from the last change of the writer, because a blocked domain may have no writer until the
//! period ends.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use quorumsql_config::ServerAddress;
use quorumsql_store::command::now_ms;
use quorumsql_store::failover::{DomainRecord, Pause};
use quorumsql_topology::DomainId;
use rusqlite::{Connection, OptionalExtension as _};

use super::entry::{DomainChange, block_expires};
use super::local::LocalNode;

/// The timers of one domain.
#[derive(Debug, Default)]
pub(super) struct Timers {
    /// When this leader first saw each timer.
    started: HashMap<Timer, Instant>,
    /// The part of each timer that has passed under earlier leaders.
    inherited: HashMap<Timer, Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Timer {
    /// A freeze or a downtime, identified by the log index at which it began.
    Pause(u64),
    Window,
}

/// An earlier build ends a window without unblocking the domain, so a block needs a window too.
fn has_window(record: &DomainRecord) -> bool {
    record.openings_in_window > 0 || block_expires(record)
}

/// The time since the writers of each domain last changed, by the leaders' clocks. A wrong clock
/// can only shorten a window, or start it again.
fn since_writer_changes(
    connection: &Connection,
    now_ms: u64,
) -> rusqlite::Result<HashMap<DomainId, Duration>> {
    // SQLite takes the other columns from the row that has the maximum.
    let sql = "SELECT protocol, writer_hostgroup, proposed_at_unix_ms, max(seq) \
        FROM main.failover_decisions WHERE writers_before != writers_after GROUP BY 1, 2";
    let mut statement = connection.prepare(sql)?;
    let mut ages = HashMap::new();
    for row in statement.query_map([], |row| <(String, u32, i64)>::try_from(row))? {
        let (protocol, writer, changed_ms) = row?;
        let age = now_ms.checked_sub(changed_ms.cast_unsigned());
        ages.extend(DomainId::of_columns(&protocol, writer).zip(age.map(Duration::from_millis)));
    }
    Ok(ages)
}

/// The time since the entry at `index`. If the history no longer has that decision, the next one that
/// it has gives a time that is too short, never too long.
fn since_entry(
    connection: &Connection,
    index: u64,
    now_ms: u64,
) -> rusqlite::Result<Option<Duration>> {
    let sql = r#"SELECT proposed_at_unix_ms FROM main.failover_decisions WHERE "index" >= ?1 ORDER BY seq LIMIT 1"#;
    let mut statement = connection.prepare_cached(sql)?;
    let began_ms: Option<i64> = statement
        .query_row([index.cast_signed()], |row| row.get(0))
        .optional()?;
    let age = began_ms.and_then(|began_ms| now_ms.checked_sub(began_ms.cast_unsigned()));
    Ok(age.map(Duration::from_millis))
}

fn timed_pauses(record: &DomainRecord) -> impl Iterator<Item = &Pause> {
    let pauses = record.freeze.iter().chain(record.downtimes.values());
    pauses.filter(|pause| pause.duration_s.is_some())
}

/// The timers that earlier leaders have left running. Without a readable history, they start again.
pub(super) async fn inherited(node: &LocalNode) -> HashMap<DomainId, Timers> {
    let effective = node.runtime.effective();
    let running: Vec<_> = (effective.committed.domains.iter())
        .filter_map(|domain| Some((domain.id, effective.states.record(domain.id)?)))
        .filter(|(_, record)| has_window(record) || timed_pauses(record).next().is_some())
        .map(|(id, record)| (id, record.clone()))
        .collect();
    if running.is_empty() {
        return HashMap::new();
    }
    let consensus = node.consensus.clone();
    let read = move || resume(&consensus.reader().ok()?, &running, now_ms()).ok();
    let timers = quorumsql_tasks::spawn_blocking(read).await.ok().flatten();
    timers.unwrap_or_default()
}

fn resume(
    connection: &Connection,
    domains: &[(DomainId, DomainRecord)],
    now_ms: u64,
) -> rusqlite::Result<HashMap<DomainId, Timers>> {
    let windows = since_writer_changes(connection, now_ms)?;
    let mut all = HashMap::<_, Timers>::new();
    for (id, record) in domains {
        let inherited = &mut all.entry(*id).or_default().inherited;
        let window = windows.get(id).filter(|_| has_window(record));
        inherited.extend(window.map(|age| (Timer::Window, *age)));
        for &Pause { started_index, .. } in timed_pauses(record) {
            let age = since_entry(connection, started_index, now_ms)?;
            inherited.extend(age.map(|age| (Timer::Pause(started_index), age)));
        }
    }
    Ok(all)
}

impl Timers {
    /// Gives the next window its full duration.
    pub(super) fn forget_window(&mut self) {
        self.started.remove(&Timer::Window);
        self.inherited.remove(&Timer::Window);
    }

    /// Updates the timers from `record`, and returns the change that ends one expired state.
    pub(super) fn expired(
        &mut self,
        record: &DomainRecord,
        window: Duration,
        now: Instant,
    ) -> Option<DomainChange> {
        let timed = |pause: &Pause, end| {
            Some((
                Timer::Pause(pause.started_index),
                Duration::from_secs(pause.duration_s?.into()),
                end,
            ))
        };
        let mut running: Vec<_> = record
            .freeze
            .iter()
            .filter_map(|freeze| timed(freeze, DomainChange::Unfreeze))
            .collect();
        for ((host, port), downtime) in &record.downtimes {
            running.extend(timed(
                downtime,
                DomainChange::EndDowntime(ServerAddress {
                    host: host.as_str().into(),
                    port: *port,
                }),
            ));
        }
        if has_window(record) {
            running.push((Timer::Window, window, DomainChange::EndWindow));
        } else {
            self.forget_window();
        }
        self.started = running
            .iter()
            .map(|(timer, ..)| (*timer, self.started.get(timer).copied().unwrap_or(now)))
            .collect();
        let age = |timer: &Timer| {
            let inherited = self.inherited.get(timer).copied().unwrap_or_default();
            now.duration_since(self.started[timer]) + inherited
        };
        running
            .into_iter()
            .find(|(timer, duration, _)| age(timer) >= *duration)
            .map(|(.., end)| end)
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_config::{HostgroupId, Protocol};

    use super::*;

    const WINDOW: Duration = Duration::from_secs(300);

    #[test]
    fn a_block_expires_unless_that_would_forget_an_abandoned_cutover() {
        for (abandoned_cutover, expires) in [(None, true), (Some("{}".into()), false)] {
            let record = DomainRecord {
                blocked: true,
                abandoned_cutover,
                ..DomainRecord::default()
            };
            let mut timers = Timers::default();
            let start = Instant::now();
            assert!(timers.expired(&record, WINDOW, start).is_none());
            let end = timers.expired(&record, WINDOW, start + WINDOW);
            assert_eq!(end.is_some(), expires);
        }
    }

    #[test]
    fn a_new_leader_counts_only_its_first_window_from_the_last_change_of_the_writer() {
        let connection = Connection::open_in_memory().unwrap();
        let history = "CREATE TABLE failover_decisions
            (seq, protocol, writer_hostgroup, writers_before, writers_after, proposed_at_unix_ms);
            INSERT INTO failover_decisions VALUES
            (1, 'mysql', 10, 'a', 'b', 0), (2, 'mysql', 10, 'b', 'c', 50000),
            (3, 'mysql', 10, 'c', 'c', 60000), (4, 'mysql', 20, 'x', 'y', 70000)";
        connection.execute_batch(history).unwrap();
        let id = DomainId {
            protocol: Protocol::Mysql,
            writer: HostgroupId(10),
        };
        let age_at = |now_ms| {
            since_writer_changes(&connection, now_ms)
                .unwrap()
                .remove(&id)
        };
        assert_eq!(age_at(49_000), None);
        let record = DomainRecord {
            openings_in_window: 1,
            ..DomainRecord::default()
        };
        let mut resumed = resume(&connection, &[(id, record.clone())], 250_000).unwrap();
        let timers = resumed.get_mut(&id).unwrap();
        let start = Instant::now();
        for seconds in [[0, 99, 100], [101, 400, 401]] {
            let ends = seconds.map(|second| {
                let now = start + Duration::from_secs(second);
                timers.expired(&record, WINDOW, now).is_some()
            });
            assert_eq!(ends, [false, false, true]);
            timers.forget_window();
        }
    }

    #[test]
    fn a_new_leader_ends_a_freeze_or_a_downtime_on_time() {
        let connection = Connection::open_in_memory().unwrap();
        let history = r#"CREATE TABLE failover_decisions
            (seq, "index", protocol, writer_hostgroup, writers_before, writers_after, proposed_at_unix_ms);
            INSERT INTO failover_decisions VALUES
            (1, 7, 'mysql', 10, 'a', 'a', 5000), (2, 9, 'mysql', 10, 'a', 'a', 15000)"#;
        connection.execute_batch(history).unwrap();
        let id = DomainId::of_columns("mysql", 10).unwrap();
        // The history has lost the entry 3, and the last leader's clock is behind.
        for (started_index, now_ms, left_s) in
            [(7, 20_000, 5), (9, 20_000, 15), (3, 20_000, 5), (9, 0, 20)]
        {
            let pause = Pause {
                author: String::new(),
                reason: String::new(),
                duration_s: Some(20),
                started_index,
            };
            let mut records = [DomainRecord::default(), DomainRecord::default()];
            records[0].freeze = Some(pause.clone());
            records[1].downtimes.insert(("db".into(), 1), pause);
            for record in records {
                let mut resumed = resume(&connection, &[(id, record.clone())], now_ms).unwrap();
                let timers = resumed.get_mut(&id).unwrap();
                let start = Instant::now();
                let ends = [0, left_s - 1, left_s].map(|second| {
                    let now = start + Duration::from_secs(second);
                    timers.expired(&record, WINDOW, now).is_some()
                });
                assert_eq!(ends, [false, false, true]);
            }
        }
    }

    #[test]
    fn each_timer_runs_from_when_the_holder_saw_it_and_a_repeated_freeze_starts_again() {
        let mut timers = Timers::default();
        let start = Instant::now();
        let mut at = |s, record: &DomainRecord| {
            timers.expired(
                record,
                Duration::from_secs(300),
                start + Duration::from_secs(s),
            )
        };
        let pause = |started_index, duration_s| Pause {
            author: String::new(),
            reason: String::new(),
            duration_s,
            started_index,
        };
        let mut record = DomainRecord {
            freeze: Some(pause(7, Some(10))),
            openings_in_window: 1,
            ..DomainRecord::default()
        };
        record
            .downtimes
            .insert(("db".into(), 1), pause(8, Some(60)));
        assert!(at(0, &record).is_none());
        record.freeze = Some(pause(9, Some(10)));
        assert!(at(9, &record).is_none() && at(18, &record).is_none());
        assert!(matches!(at(19, &record), Some(DomainChange::Unfreeze)));
        record.freeze = Some(pause(10, None));
        assert!(
            matches!(at(60, &record), Some(DomainChange::EndDowntime(server)) if server.port == 1)
        );
        record.downtimes.clear();
        assert!(at(299, &record).is_none());
        assert!(matches!(at(300, &record), Some(DomainChange::EndWindow)));
    }
}
