//! Writes `stats_history` at the intervals of the `admin-stats_*` variables.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorumsql_config::{Protocol, ServerStatus};
use quorumsql_host::own_file;
use quorumsql_observe::stats::{PoolRow, SessionStats};
use quorumsql_runtime::Runtime;
use quorumsql_tasks::{BoxFuture, next_beat};
use rusqlite::types::Value;

use super::events::DumpTarget;
use super::figures::Figure;
use super::history::HistoryBatch;
use super::spelling::spell;
use super::tables::{IntoValue as _, digest_rows, pool_rows};
use super::{PROTOCOLS, Statistics, peaks, unix_seconds};

/// The most rows that are kept in each `history_*_query_digest`: five full digest maps.
pub(super) const MAX_DIGESTS: u32 = 50_000;
/// The variable that also turns the peaks off.
const CONNECTIONS_INTERVAL: &str = "admin-stats_mysql_connections";

/// The variable that holds an interval in seconds, where 0 means never, and the work that is due.
type Job = (&'static str, fn(&Statistics) -> rusqlite::Result<()>);

/// The jobs that sample counters. They are left out while the node is idle.
const SAMPLINGS: [Job; 5] = [
    ("admin-stats_mysql_connection_pool", pools),
    (CONNECTIONS_INTERVAL, |of| {
        of.history.write(now(), |batch| connections(of, batch))
    }),
    ("admin-stats_mysql_query_cache", query_cache),
    ("admin-stats_system_cpu", cpu),
    ("admin-stats_system_memory", memory),
];

/// The jobs that move rows from memory, and so write nothing while there are none.
const MOVES: [Job; 4] = [
    ("admin-stats_mysql_query_digest_to_disk", |of| {
        save_digests(of, Protocol::Mysql).map(drop)
    }),
    ("admin-stats_pgsql_query_digest_to_disk", |of| {
        save_digests(of, Protocol::Pgsql).map(drop)
    }),
    ("mysql-eventslog_sync_buffer_to_disk", |of| {
        of.dump_events(Protocol::Mysql, DumpTarget::Disk, 0)
            .map(drop)
    }),
    ("pgsql-eventslog_sync_buffer_to_disk", |of| {
        of.dump_events(Protocol::Pgsql, DumpTarget::Disk, 0)
            .map(drop)
    }),
];

/// The figures that stay the same while the node is idle.
#[derive(Clone, PartialEq)]
struct Activity {
    clients: [[u64; 4]; 2],
    pools: Vec<(ServerStatus, [u64; 4])>,
}

impl Activity {
    fn of(statistics: &Statistics) -> Self {
        let stats = statistics.dataplane.traffic();
        let pool = |row: &PoolRow| (row.status, [row.used, row.free, row.ok, row.err]);
        let clients =
            |side: SessionStats| [side.queries, side.created, side.connected, side.aborted];
        Self {
            clients: stats.sessions.map(clients),
            pools: stats.pool.iter().map(pool).collect(),
        }
    }
}

/// Samples until the future is dropped.
pub fn run(statistics: Arc<Statistics>, runtime: Arc<Runtime>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut is_failing = false;
        // The activity at each sampling's last write, by the sampling's variable.
        let mut sampled = BTreeMap::new();
        for second in 1..=u64::MAX {
            next_beat(Duration::from_secs(1)).await;
            let effective = runtime.effective();
            statistics.note_peaks();
            if second.is_multiple_of(peaks::PERIOD) {
                let periods = statistics.end_period();
                let interval = effective.committed.variables.get(CONNECTIONS_INTERVAL);
                if !periods.is_empty() && interval.is_some_and(|interval| interval != "0") {
                    let of = Arc::clone(&statistics);
                    let write = move || {
                        of.history
                            .write(now(), |batch| peaks::save(batch, &periods))
                    };
                    // The next sampling meets the same fault of the file, and logs it.
                    let _ = quorumsql_tasks::spawn_blocking(write).await;
                }
            }
            let is_due = |(variable, _): &Job| {
                let interval = effective.committed.variables.get(variable);
                second.is_multiple_of(interval.and_then(|value| value.parse().ok()).unwrap_or(0))
            };
            let mut due: Vec<Job> = SAMPLINGS.into_iter().chain(MOVES).filter(is_due).collect();
            if due.is_empty() {
                continue;
            }
            let activity = Activity::of(&statistics);
            due.retain(|(variable, _)| sampled.get(variable) != Some(&activity));
            if due.is_empty() {
                continue;
            }
            let of = Arc::clone(&statistics);
            let write = move || due.iter().try_for_each(|(_, job)| job(&of));
            let Ok(written) = quorumsql_tasks::spawn_blocking(write).await else {
                continue;
            };
            match &written {
                Ok(()) => {
                    let samplings = SAMPLINGS.into_iter().filter(is_due);
                    sampled.extend(samplings.map(|(variable, _)| (variable, activity.clone())));
                }
                Err(_) if is_failing => {}
                Err(error) => {
                    tracing::warn!(%error, "stats_history gets no samples: stats.db in the data directory cannot be written; it may be deleted");
                }
            }
            is_failing = written.is_err();
        }
    })
}

/// `SAVE … DIGEST TO DISK`: moves the digests into history and returns their number. Blocks.
pub fn save_digests(of: &Statistics, protocol: Protocol) -> rusqlite::Result<usize> {
    let take = || digest_rows(of.control.block_on(of.dataplane.digests(protocol, true)));
    of.history.move_into(
        &spell("history_{mysql|pgsql}_query_digest", protocol),
        now(),
        MAX_DIGESTS,
        take,
    )
}

pub(super) fn now() -> i64 {
    unix_seconds(SystemTime::now()).cast_signed()
}

fn connections(of: &Statistics, batch: &HistoryBatch<'_>) -> rusqlite::Result<()> {
    for protocol in PROTOCOLS {
        let mut figures = of.control.block_on(of.global(protocol));
        figures.push(of.uptime());
        let table = spell("history_{mysql|pgsql}_status_variables", protocol);
        let rows = figures.iter().map(|figure| {
            Ok(vec![
                batch.variable_id(&table, &figure.name)?,
                figure.value.value(),
            ])
        });
        batch.samples(&table, &rows.collect::<rusqlite::Result<Vec<_>>>()?)?;
        if protocol == Protocol::Mysql {
            batch.graph("mysql_connections", |column| find(&figures, column))?;
            batch.graph("myhgm_connections", |column| find(&figures, column))?;
        }
    }
    Ok(())
}

fn query_cache(of: &Statistics) -> rusqlite::Result<()> {
    let figures = of.control.block_on(of.global(Protocol::Mysql));
    let value = |column: &str| {
        let name = match column {
            "Entries_Purged" => "Purged",
            "Entries_In_Cache" => "Entries",
            "Memory_Bytes" => "Memory_bytes",
            same => same,
        };
        find(&figures, &format!("Query_Cache_{name}"))
    };
    of.history
        .write(now(), |batch| batch.graph("mysql_query_cache", value))
}

fn pools(of: &Statistics) -> rusqlite::Result<()> {
    of.history.write(now(), |batch| {
        PROTOCOLS.into_iter().try_for_each(|protocol| {
            let table = spell("history_stats_{mysql|pgsql}_connection_pool", protocol);
            batch.samples(&table, &pool_rows(of, protocol))
        })
    })
}

/// Samples the clock ticks since the start: fields 14 and 15 of `/proc/self/stat`, whose second
/// field ends with a parenthesis.
fn cpu(of: &Statistics) -> rusqlite::Result<()> {
    let stat = own_file::read_to_string("/proc/self/stat").unwrap_or_default();
    let field = |number: usize| {
        stat.rsplit_once(')')?
            .1
            .split_whitespace()
            .nth(number - 3)?
            .parse::<u64>()
            .ok()
    };
    of.history.write(now(), |batch| {
        batch.graph("system_cpu", |column| {
            field(if column == "tms_utime" { 14 } else { 15 }).value()
        })
    })
}

fn memory(of: &Statistics) -> rusqlite::Result<()> {
    let figures = of.control.block_on(of.memory());
    of.history.write(now(), |batch| {
        batch.graph("system_memory", |column| {
            find(&figures, &format!("jemalloc_{column}"))
        })
    })
}

fn find(figures: &[Figure], name: &str) -> Value {
    figures
        .iter()
        .find(|figure| figure.name == name)
        .map(|figure| figure.value)
        .value()
}
