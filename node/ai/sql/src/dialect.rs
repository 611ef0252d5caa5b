//! The differences between MySQL's and PostgreSQL's SQL text, and the schemas that a target allows.

use quorumsql_ai_tool::glob;
use quorumsql_proto::ai::{Protocol, Target};
use quorumsql_wire::sql::{Dialect, ScanOptions, StatementFacts, quote, scan_mysql, scan_pgsql};

/// MySQL's schemas that hold accounts, or other sessions' statements.
const MYSQL_SYSTEM_SCHEMAS: [&str; 3] = ["mysql", "performance_schema", "sys"];

/// The dialect that `target` speaks.
pub fn dialect(target: &Target) -> Dialect {
    match target.protocol() {
        Protocol::Mysql => Dialect::Mysql,
        Protocol::Pgsql => Dialect::Pgsql,
    }
}

/// Whether `name` fits one of `patterns`, in any case of letters.
pub fn any_glob(patterns: &[impl AsRef<str>], name: &str) -> bool {
    let fits = |pattern: &str| glob(&pattern.to_lowercase(), &name.to_lowercase());
    patterns.iter().any(|pattern| fits(pattern.as_ref()))
}

/// Whether the schema `name` is a data dictionary. Statements may read a dictionary; tools do not
/// list it.
pub(crate) fn is_dictionary(target: &Target, name: &str) -> bool {
    name.eq_ignore_ascii_case("information_schema")
        || dialect(target) == Dialect::Pgsql && name.starts_with("pg_")
}

/// Whether `schemas_allow` and `schemas_deny` let a call use the schema `name`.
#[must_use]
pub fn is_schema_allowed(target: &Target, name: &str) -> bool {
    if any_glob(&target.schemas_deny, name) {
        return false;
    }
    if dialect(target) == Dialect::Mysql && any_glob(&MYSQL_SYSTEM_SCHEMAS, name) {
        // A system schema must be allowed by its exact name, not by a pattern such as `*`.
        let mut allowed = target.schemas_allow.iter();
        return allowed.any(|allowed| allowed.eq_ignore_ascii_case(name));
    }
    is_dictionary(target, name)
        || target.schemas_allow.is_empty()
        || any_glob(&target.schemas_allow, name)
}

/// How a server reads identifiers and literals, under the settings that this crate's connections
/// make.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Syntax {
    /// MySQL and MariaDB.
    Mysql,
    /// PostgreSQL.
    Pgsql,
    /// The demo's embedded SQLite database, which speaks this protocol.
    Sqlite(Dialect),
}

impl Syntax {
    /// The syntax of a target's protocol.
    #[must_use]
    pub fn of(target: &Target) -> Self {
        match dialect(target) {
            Dialect::Mysql => Self::Mysql,
            Dialect::Pgsql => Self::Pgsql,
        }
    }

    /// A quoted identifier.
    #[must_use]
    pub fn name(self, name: &str) -> String {
        match self {
            Self::Mysql => quote::identifier(Dialect::Mysql, name),
            Self::Pgsql => quote::identifier(Dialect::Pgsql, name),
            Self::Sqlite(dialect) => quote::identifier(dialect, name),
        }
    }

    /// The quoted name of a table.
    #[must_use]
    pub fn table(self, schema: Option<&str>, table: &str) -> String {
        let schema = schema.map(|schema| self.name(schema) + ".");
        schema.unwrap_or_default() + &self.name(table)
    }

    /// A string literal.
    #[must_use]
    pub fn text(self, text: &str) -> String {
        match self {
            Self::Mysql => quote::mysql_string(text).replace('\0', r"\0"),
            Self::Pgsql | Self::Sqlite(_) => quote::string(text),
        }
    }
}

/// The digest of `sql`, with the other facts that the data plane's scanner finds.
pub fn scan(dialect: Dialect, sql: &str) -> StatementFacts {
    let mut facts = StatementFacts::new();
    match dialect {
        Dialect::Mysql => scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut facts),
        Dialect::Pgsql => scan_pgsql(sql.as_bytes(), &ScanOptions::PGSQL, &mut facts),
    }
    facts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deny_wins_and_system_schemas_must_be_named() {
        let target = Target {
            schemas_allow: vec!["s*".into(), "mysql".into()],
            schemas_deny: vec!["secret*".into()],
            ..Target::default()
        };
        let names = [
            "shop",
            "secrets",
            "sys",
            "mysql",
            "hr",
            "information_schema",
        ];
        assert_eq!(
            names.map(|name| is_schema_allowed(&target, name)),
            [true, false, false, true, false, true]
        );
    }
}
