//! The views and functions that show the statements of other sessions, with their values. All
//! agents of a target share its account, and a server shows an account its own sessions without any
//! grant.

use quorumsql_ai_tool::glob;
use quorumsql_proto::ai::Target;
use quorumsql_wire::sql::Dialect;

use super::tokens::Tokens;
use crate::dialect::any_glob;

/// The tables of `information_schema`. The other system schemas are closed as a whole.
#[rustfmt::skip]
const MYSQL: &[&str] = &[
    "processlist", "innodb_trx", "innodb_locks", "optimizer_trace", "query_cache_info",
];

/// `pg_stat_statements` keeps the values of utility statements, such as EXPLAIN. The last two show
/// what earlier clients have left on a pooled connection.
#[rustfmt::skip]
const PGSQL: &[&str] = &[
    "pg_stat_activity", "pg_stat_get_activity", "pg_stat_get_backend_activity",
    "pg_stat_statements", "pg_stat_monitor*", "pg_store_plans", "pg_qualstats*", "pg_show_plans",
    "pg_prepared_statement*", "pg_cursor*",
];

/// The first name that shows other sessions, and that `target` does not allow.
pub(super) fn refused(target: &Target, tokens: &Tokens<'_>) -> Option<String> {
    // MySQL's list has only tables, so a column in front of the first table may have such a name.
    let first = match tokens.dialect {
        Dialect::Mysql if tokens.is(0, "SELECT") => {
            (0..tokens.count()).find(|&at| tokens.is_any(at, &["FROM", "TABLE"]))?
        }
        _ => 0,
    };
    (first..tokens.count()).find_map(|at| refused_at(target, tokens, at))
}

fn refused_at(target: &Target, tokens: &Tokens<'_>, at: usize) -> Option<String> {
    let name = tokens.name(at)?.to_ascii_lowercase();
    let list = match tokens.dialect {
        Dialect::Mysql if is_of_other_schema(tokens, at) => return None,
        Dialect::Mysql => MYSQL,
        Dialect::Pgsql => PGSQL,
    };
    let is_listed = list.iter().any(|pattern| glob(pattern, &name));
    (is_listed && !any_glob(&target.allow_functions, &name)).then_some(name)
}

/// A name without a schema counts, because a call can make `information_schema` its default. MySQL
/// 5.7 and MariaDB also take `FROM .table` for a table of the default schema.
fn is_of_other_schema(tokens: &Tokens<'_>, at: usize) -> bool {
    let before = at.wrapping_sub(2);
    let is_other = |schema: &str| !schema.eq_ignore_ascii_case("information_schema");
    tokens.follows_symbol(at, b'.')
        && !tokens.is_any(before, &["FROM", "JOIN", "STRAIGHT_JOIN", "OJ"])
        && tokens.name(before).is_some_and(|schema| is_other(&schema))
}
