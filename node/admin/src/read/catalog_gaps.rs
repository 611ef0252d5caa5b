//! Stands in for the parts of PostgreSQL's catalog that the admin port does not have.
//!
//! Every release of psql, even a patch release, may name more of the catalog, so no list of names
//! stays complete. Instead, in a statement that reads nothing but `pg_catalog`:
//! - an unknown table of `pg_catalog` has no rows;
//! - an unknown column is NULL;
//! - an unknown function returns NULL, or true if the function asks about visibility or privileges.
//!
//! A statement that reads any admin table keeps its error, so a DBA's typo is still reported.

use quorumsql_sql::Face;
use quorumsql_sql::engine::EngineError;
use quorumsql_sql::lexer::{Token, tokens};
use quorumsql_store::sqlite_message::SqliteMessage;
use rusqlite::Connection;

use super::guard::ReadGuard;
use crate::catalog;
use crate::rewrite::{NO_ROWS, parenthesized};

/// The most unknown names in one statement; each costs a compilation. psql 18 has fewer than 30.
const MAX_GAPS: usize = 100;

/// Rewrites `sql` with stand-ins for unknown names. `None` = the module's rule does not apply, and
/// the statement runs or fails unchanged.
pub(super) fn fill(
    connection: &mut Connection,
    guard: &ReadGuard,
    face: Face,
    sql: &str,
) -> Option<String> {
    if face != Face::Pgsql || !tokens(sql).iter().any(|token| token.is("pg_catalog")) {
        return None;
    }
    let mut sql = sql.to_owned();
    for _ in 0..=MAX_GAPS {
        sql = match guard.check(connection, &sql) {
            Ok(tables) => {
                return tables
                    .iter()
                    .all(|table| catalog::has_table(table))
                    .then_some(sql);
            }
            Err(EngineError::Sql(message)) => fill_one(&sql, SqliteMessage::parse(&message))?,
            Err(_) => return None,
        };
    }
    None
}

fn fill_one(sql: &str, error: SqliteMessage<'_>) -> Option<String> {
    match error {
        SqliteMessage::NoSuchTable(name) if tokens(name).first()?.is("pg_catalog") => {
            replace(sql, name, NO_ROWS, |_| Some(0))
        }
        SqliteMessage::NoSuchColumn(name) => replace(sql, name, "NULL", |rest| {
            let goes_on = rest
                .first()
                .is_some_and(|next| next.is_sign('(') || next.is_sign('.'));
            (!goes_on).then_some(0)
        }),
        SqliteMessage::NoSuchFunction(name) => {
            // psql filters lists with these functions, and NULL would hide every row.
            let is_filter = name.ends_with("_is_visible") || name.ends_with("_privilege");
            replace(
                sql,
                name,
                if is_filter { "true" } else { "NULL" },
                parenthesized,
            )
        }
        _ => None,
    }
}

/// Replaces each use of `name`, which may be qualified, by `stand_in`; `None` if there is no use.
/// `extent` gets the tokens after the name, and returns how many are replaced too, or `None` to
/// skip this occurrence.
fn replace(
    sql: &str,
    name: &str,
    stand_in: &str,
    extent: impl Fn(&[Token<'_>]) -> Option<usize>,
) -> Option<String> {
    let found = tokens(sql);
    let name = tokens(name);
    let mut out = String::new();
    let mut copied = 0;
    for (at, first) in found.iter().enumerate() {
        let Some((written, rest)) = found[at..].split_at_checked(name.len()) else {
            break;
        };
        let is_name = written
            .iter()
            .zip(&name)
            .all(|(written, part)| written.text.eq_ignore_ascii_case(part.text));
        let is_other_use = found[..at]
            .last()
            .is_some_and(|before| before.is_sign('.') || before.is("AS"));
        if is_name
            && !is_other_use
            && first.start >= copied
            && let Some(more) = extent(rest)
        {
            out.push_str(&sql[copied..first.start]);
            out.push_str(stand_in);
            copied = found[at..at + name.len() + more].last()?.end();
        }
    }
    (copied > 0).then(|| out + &sql[copied..])
}

#[cfg(test)]
mod tests {
    use quorumsql_sql::{Session as _, StatementResult};
    use rusqlite::types::Value;

    use super::*;
    use crate::tests::script::single_node;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn names_of_a_later_catalog_are_empty() {
        let node = single_node().await;
        let mut session = node.session("admin", Face::Pgsql).await;
        let sql = "SELECT d.datname, d.datnew AS datnew, datnewer, pg_catalog.pg_new(d.oid, (1)), n.newname \
                   FROM pg_catalog.pg_database d LEFT JOIN pg_catalog.pg_new n ON n.newid = d.oid \
                   WHERE pg_catalog.pg_new_is_visible(d.oid)";
        let StatementResult::Rows(found) = session.execute(sql, &[]).await.unwrap() else {
            panic!("no rows");
        };
        let mut expected = vec![Value::Null; 5];
        expected[0] = Value::Text("main".into());
        assert_eq!(found.rows, [expected]);
        let described = session.describe(sql).await.unwrap();
        assert_eq!(described.columns.unwrap()[1].name, "datnew");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn other_statements_keep_their_errors() {
        let node = single_node().await;
        let mut session = node.session("admin", Face::Pgsql).await;
        for (sql, expected) in [
            (
                "SELECT hostnme FROM pgsql_servers",
                "no such column: hostnme",
            ),
            (
                "SELECT hostnme FROM pgsql_servers, pg_catalog.pg_am",
                "no such column: hostnme",
            ),
            (
                "SELECT lowr(hostname) FROM pgsql_servers, pg_catalog.pg_am",
                "no such function: lowr",
            ),
            (
                "SELECT 1 FROM pgsql_servrs, pg_catalog.pg_am",
                "no such table: pgsql_servrs",
            ),
            (
                "SELECT new FROM raft_meta, pg_catalog.pg_am",
                "no such column: new",
            ),
            (
                "SELECT * FROM pg_stat_activity",
                "no such table: pg_stat_activity",
            ),
            (
                "SELECT pg_catalog.pg_terminate_backend(1)",
                "no such function: pg_terminate_backend",
            ),
        ] {
            let error = session.execute(sql, &[]).await.unwrap_err();
            assert!(error.message.contains(expected), "{sql}: {error}");
        }
    }
}
