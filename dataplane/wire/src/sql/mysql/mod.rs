//! MySQL and MariaDB statements.

mod classify;
mod code;
mod command;
mod composed;
pub(super) mod digest;
mod dynamic;
mod files;
mod found_rows;
mod functions;
mod inner;
mod insert_id;
pub(super) mod lexer;
mod named;
mod nearest;
mod plain;
mod prepared;
mod questions;
mod quoting;
mod schemas;
mod set;
mod similarity;

pub use code::{is_mysql_builtin, may_be_garbled, read_mysql_code};
pub use command::{MysqlCommand, SessionValue, TlsVariable};
pub use composed::TextRisk;
pub use files::local_files;
pub use found_rows::{FoundRows, Offset, skipped_rows};
pub use inner::inner_statement;
pub use insert_id::reads_earlier_insert_id;
pub(super) use lexer::Lexer;
pub use named::{TableName, TemporaryTables, lock_names, temporary_tables, user_variables};
pub use nearest::{
    DistanceCall, DistanceFrom, NearestRows, SelectedDistance, Unsupported, nearest_rows,
};
pub use prepared::{PreparedCommand, PreparedSource, prepared_commands};
pub use quoting::without_double_quoted;
pub use set::{
    ACCESS_MODE, ExecutedSets, ISOLATION, MysqlSet, NAMES, NAMES_COLLATE, SetStatements,
    SettingChanges, UserAssignment, UserLiteral, optional_setting, setting_literal,
    user_variable_name,
};

use super::{Effects, ScanOptions, StatementFacts};
use digest::VersionedComments;

/// Fills `scan` from the text of a COM_QUERY or COM_STMT_PREPARE.
pub fn scan_mysql(sql: &[u8], options: &ScanOptions, scan: &mut StatementFacts) {
    scan.clear();
    let certain = &sql[..classify::classify(sql, options, scan)];
    scan.is_uncertain = certain.len() < sql.len();
    scan.is_cut = digest::normalize(
        certain,
        options,
        VersionedComments::Run,
        &mut scan.digest_text,
    );
    scan.finish(options);
    scan.command = command::read(sql, options, scan).map(Box::new);
    if scan.effects.contains(Effects::NAMES_USER_VARIABLE) && has_untracked_set(scan) {
        scan.effects |= Effects::USER_VARIABLE;
    }
}

/// Whether the text has a SET whose values the session cannot take from the text.
fn has_untracked_set(scan: &StatementFacts) -> bool {
    scan.effects.contains(Effects::SESSION_SETTING)
        || (scan.sets.as_ref()).is_some_and(|sets| sets.computes_variables)
        || matches!(
            scan.command.as_deref(),
            Some(MysqlCommand::Set(
                MysqlSet::Untracked | MysqlSet::UserVariables
            ))
        )
}

#[cfg(test)]
mod tests {
    use crate::sql::{ScanOptions, scan_mysql, vectors};

    #[test]
    fn digest_text_and_hash_equal_those_of_proxysql() {
        assert_eq!(
            vectors::check(include_str!("vectors.tsv"), ScanOptions::MYSQL, scan_mysql),
            142
        );
    }

    #[test]
    fn what_only_mariadb_executes_is_in_digest_and_class() {
        let mut scan = crate::sql::StatementFacts::new();
        for (sql, digest) in [
            ("/*M! DELETE FROM t */", "DELETE FROM t"),
            (
                "SELECT a FROM t /*M!100100 FOR UPDATE */",
                "SELECT a FROM t FOR UPDATE",
            ),
        ] {
            scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut scan);
            assert_eq!(String::from_utf8_lossy(&scan.digest_text), digest);
            assert!(
                !scan.class.is_plain_read() && !scan.class.is_neutral(),
                "{sql}: {:?}",
                scan.class
            );
        }
    }

    #[test]
    fn a_keyword_may_touch_the_value_before_it() {
        let mut scan = crate::sql::StatementFacts::new();
        for value in ["1.e1", "1.E+1", "1.e-1", "1.", "1.0", ".1e1", "1e1", "\\N"] {
            let sql = format!("SELECT a FROM t WHERE a = {value}FOR UPDATE");
            scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut scan);
            assert_eq!(scan.class, crate::sql::StatementClass::LockingRead, "{sql}");
        }
    }

    /// The digest of a list that is cut does not depend on how often its buffer filled up.
    #[test]
    fn long_lists_fold_as_they_come() {
        let list = |count: usize| vec!["12345"; count].join(",");
        let tuples = vec![format!("({})", list(9)); 500].join(",");
        let mut scan = crate::sql::StatementFacts::new();
        let options = ScanOptions {
            max_query_length: 300,
            ..ScanOptions::MYSQL
        };
        scan_mysql(
            format!("SELECT * FROM t WHERE id IN ({}) LIMIT 1", list(5000)).as_bytes(),
            &options,
            &mut scan,
        );
        assert_eq!(
            scan.digest_text,
            b"SELECT * FROM t WHERE id IN (?,?,?,...) LIMIT ?"
        );
        scan_mysql(
            format!("INSERT INTO t VALUES {tuples} ON DUPLICATE KEY UPDATE a=1").as_bytes(),
            &options,
            &mut scan,
        );
        let want = format!(
            "INSERT INTO t VALUES {},... ON DUPLICATE KEY UPDATE a=?",
            ["(?,?,?,...)"; 10].join(",")
        );
        assert_eq!(String::from_utf8_lossy(&scan.digest_text), want);
    }
}
