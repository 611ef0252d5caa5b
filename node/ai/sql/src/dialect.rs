//! What differs in the text of MySQL's and PostgreSQL's statements, and which schemas
//! a target opens.

use quorumsql_proto::ai::{Protocol, Target};
use quorumsql_wire::sql::Dialect;

use crate::mcp::glob;

/// MySQL's schemas that hold accounts, or other sessions' statements.
const MYSQL_SYSTEM_SCHEMAS: [&str; 3] = ["mysql", "performance_schema", "sys"];

/// The dialect that `target` speaks.
pub(super) fn dialect(target: &Target) -> Dialect {
    match target.protocol() {
        Protocol::Mysql => Dialect::Mysql,
        Protocol::Pgsql => Dialect::Pgsql,
    }
}

/// `name` as a quoted identifier.
pub(super) fn quote(dialect: Dialect, name: &str) -> String {
    match dialect {
        Dialect::Mysql => format!("`{}`", name.replace('`', "``")),
        Dialect::Pgsql => format!("\"{}\"", name.replace('"', "\"\"")),
    }
}

/// Whether `name` fits one of `patterns`, in any case of letters.
pub(super) fn any_glob(patterns: &[impl AsRef<str>], name: &str) -> bool {
    let fits = |pattern: &str| glob(&pattern.to_lowercase(), &name.to_lowercase());
    patterns.iter().any(|pattern| fits(pattern.as_ref()))
}

/// Whether `name` describes the other schemas. Statements may read it; tools do not list it.
pub(super) fn is_dictionary(target: &Target, name: &str) -> bool {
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
        // A pattern such as `*` does not open them.
        let mut allowed = target.schemas_allow.iter();
        return allowed.any(|allowed| allowed.eq_ignore_ascii_case(name));
    }
    is_dictionary(target, name)
        || target.schemas_allow.is_empty()
        || any_glob(&target.schemas_allow, name)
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
