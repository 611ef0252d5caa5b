//! Connection sharing: the `verdict` on each database, and the statements that have pinned
//! sessions.

use super::{RowsResult, TableReading, TableTemplate};

/// The most objects that one row names.
const NAMED: usize = 100;

pub(super) static TABLES: &[TableTemplate] = &[
    TableTemplate::new(
        "stats_{mysql|pgsql}_sharing",
        sharing,
        "hostgroup INT NOT NULL , {schemaname|database} VARCHAR NOT NULL , verdict VARCHAR NOT NULL , objects VARCHAR , \
        routines VARCHAR , read_as VARCHAR NOT NULL , age_ms INT , problem VARCHAR",
    ),
    TableTemplate::new(
        "stats_{mysql|pgsql}_pins",
        pins,
        "hostgroup INT NOT NULL , reason VARCHAR NOT NULL , digest VARCHAR NOT NULL , digest_text VARCHAR NOT NULL , \
        sessions INT NOT NULL , count_star INT NOT NULL",
    ),
];

fn sharing(read: &mut TableReading<'_>) -> RowsResult {
    let rows = read.of.dataplane.sharing(read.protocol).into_iter();
    Ok(rows
        .map(|row| {
            let age = row.age.map(|age| age.as_millis());
            row![
                row.hostgroup.0,
                row.database,
                row.verdict,
                list(&row.objects),
                list(&row.routines),
                row.account,
                age,
                row.problem
            ]
        })
        .collect())
}

fn list(objects: &[String]) -> Option<String> {
    let (named, others) = objects.split_at(objects.len().min(NAMED));
    let more = (!others.is_empty()).then(|| format!("{} more", others.len()));
    let all: Vec<_> = named.iter().cloned().chain(more).collect();
    (!all.is_empty()).then(|| all.join("; "))
}

fn pins(read: &mut TableReading<'_>) -> RowsResult {
    let rows = read.of.dataplane.pins(read.protocol).into_iter();
    Ok(rows
        .map(|row| {
            row![
                row.hostgroup.0,
                row.reason,
                format!("0x{:016X}", row.digest),
                row.digest_text,
                row.sessions,
                row.count
            ]
        })
        .collect())
}
