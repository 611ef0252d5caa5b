//! The results of mirrored statements.

use super::{IntoValue, RowsResult, TableReading, TableTemplate};

pub(super) static TABLES: &[TableTemplate] = &[TableTemplate::new(
    "stats_{mysql|pgsql}_mirror",
    mirrored,
    "hostgroup INT NOT NULL , {schemaname|database} VARCHAR NOT NULL , username VARCHAR NOT NULL , \
    digest VARCHAR NOT NULL , digest_text VARCHAR NOT NULL , answered INT NOT NULL , errors INT NOT NULL , \
    failed INT NOT NULL , compared INT NOT NULL , error_mismatches INT NOT NULL , row_mismatches INT NOT NULL , \
    checksum_mismatches INT NOT NULL , sum_time_original INT NOT NULL , sum_time_copy INT NOT NULL , \
    max_time_original INT NOT NULL , max_time_copy INT NOT NULL , last_problem_at INT , last_problem VARCHAR",
)
.with_twin()];

fn mirrored(read: &mut TableReading<'_>) -> RowsResult {
    let rows = read.wait(read.of.dataplane.mirrored(read.protocol, read.resets));
    let rows = rows.into_iter().map(|(key, row)| {
        let mut values = row![
            key.hostgroup.0,
            &*key.schema,
            &*key.user,
            format!("0x{:016X}", key.digest),
            row.text,
            row.answered,
            row.errors,
            row.failed,
            row.compared
        ];
        let counts = [&row.mismatches[..], &row.sum_time, &row.max_time].concat();
        values.extend(counts.into_iter().map(IntoValue::value));
        let (time, problem) = row.last_problem.unzip();
        values.extend(row![time, problem]);
        values
    });
    Ok(rows.collect())
}
