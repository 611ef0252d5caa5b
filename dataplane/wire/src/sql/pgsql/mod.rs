//! PostgreSQL statements.

mod body;
mod classify;
mod database;
mod digest;
mod functions;
mod lexer;
mod literal;
mod session;

pub use classify::RESERVED_PREFIX;
pub use database::exclusive_database;
pub use session::{SessionChange, SettingValue};

use super::{ScanOptions, StatementFacts};

/// Fills `scan` from the text of a Query or Parse message.
pub fn scan_pgsql(sql: &[u8], options: &ScanOptions, scan: &mut StatementFacts) {
    scan.clear();
    digest::normalize(sql, options, &mut scan.digest_text);
    classify::classify(sql, options.backslash_escapes, scan);
    scan.finish(options);
}

#[cfg(test)]
mod tests {
    use crate::sql::{ScanOptions, scan_pgsql, vectors};

    #[test]
    fn digest_texts_equal_the_specification() {
        assert_eq!(vectors::check(include_str!("vectors.tsv"), ScanOptions::PGSQL, scan_pgsql), 72);
    }
}
