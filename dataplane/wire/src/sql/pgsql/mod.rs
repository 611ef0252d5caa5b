//! PostgreSQL statements.

mod body;
mod classify;
mod code;
mod composed;
mod database;
mod definition;
pub(super) mod digest;
mod fields;
mod functions;
mod kill;
pub(super) mod lexer;
mod literal;
mod names;
mod plain;
mod prelude;
mod questions;
mod session;
mod set_config;
mod similarity;

pub use classify::RESERVED_PREFIX;
pub use code::{is_pgsql_builtin, note_pgsql_call, note_pgsql_fields, read_pgsql_code};
pub use database::exclusive_database;
pub use definition::{DefinedRoutine, Definition};
pub use functions::stateful_pgsql_builtins;
pub(super) use lexer::Lexer;
pub(super) use literal::block_comment_end;
pub use plain::selects_into_table;
pub use prelude::Prelude;
pub use session::{SessionChange, SettingValue};
pub use set_config::ConfigCall;
pub(super) use similarity::looks_like_vector;

use super::{ScanOptions, StatementClass, StatementFacts};

/// Fills `scan` from the text of a Query or Parse message.
pub fn scan_pgsql(sql: &[u8], options: &ScanOptions, scan: &mut StatementFacts) {
    scan.clear();
    let certain = &sql[..classify::classify(sql, options.backslash_escapes, scan)];
    scan.is_uncertain = certain.len() < sql.len();
    scan.is_cut = digest::normalize(certain, options, &mut scan.digest_text);
    if scan.statements == 1 && scan.class == StatementClass::Write {
        scan.effects |= kill::effect(sql, options.backslash_escapes).unwrap_or_default();
    }
    scan.finish(options);
    scan.definition = definition::read(sql, options.backslash_escapes, scan);
}

#[cfg(test)]
mod tests {
    use crate::sql::{ScanOptions, scan_pgsql, vectors};

    #[test]
    fn digest_texts_equal_the_vectors() {
        assert_eq!(
            vectors::check(include_str!("vectors.tsv"), ScanOptions::PGSQL, scan_pgsql),
            72
        );
    }
}
