//! The statements that the firewall's whitelist lacks.

use super::{RowsResult, TableReading, TableTemplate};

pub(super) static TABLES: &[TableTemplate] = &[TableTemplate::new(
    "stats_{mysql|pgsql}_firewall",
    unlisted,
    "username VARCHAR NOT NULL , client_address VARCHAR NOT NULL , {schemaname|database} VARCHAR NOT NULL , \
    flagIN INT NOT NULL , digest VARCHAR NOT NULL , digest_text VARCHAR NOT NULL , detected INT NOT NULL , \
    blocked INT NOT NULL , first_seen INT NOT NULL , last_seen INT NOT NULL , last_client VARCHAR NOT NULL",
)
.with_twin()];

fn unlisted(read: &mut TableReading<'_>) -> RowsResult {
    let rows = read.wait(read.of.dataplane.unlisted(read.protocol, read.resets));
    let rows = rows.into_iter().map(|(entry, row)| {
        row![
            entry.user,
            entry.client_address,
            entry.schema,
            entry.flag,
            format!("0x{:016X}", entry.digest),
            row.text,
            row.detected,
            row.blocked,
            row.first_seen,
            row.last_seen,
            &*row.last_client
        ]
    });
    Ok(rows.collect())
}
