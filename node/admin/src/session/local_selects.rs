//! Lets a write read this node's statistics, as in `INSERT … SELECT … FROM stats_mysql_query_digest`.
//!
//! The leader runs writes, and has no other node's statistics. So each SELECT of a write that names
//! such a table runs on the client's node first. The leader gets a SELECT that returns the same
//! rows from a parameter.

use std::collections::HashSet;
use std::ops::Range;

use quorumsql_sql::lexer::{Kind, Token, tokens};
use quorumsql_sql::{Rows, SqlError};
use quorumsql_store::revisions::MASK;
use quorumsql_store::tables::Schema;
use quorumsql_wire::sql::quote;
use rusqlite::types::Value;

use super::AdminSession;
use super::describe::parameter_count;
use crate::error::handler_error;
use crate::rewrite::parenthesized;
use crate::secrets::Secrets;
use crate::tables::virtual_tables;

impl AdminSession {
    /// Runs the SELECTs of the write `sql` that read statistics, and returns the write and its
    /// parameters with the results in their place.
    pub(super) async fn run_local_selects(
        &mut self,
        sql: String,
        params: &[Value],
    ) -> Result<(String, Vec<Value>), SqlError> {
        let mut all_params = params.to_vec();
        if local_selects(&sql).is_empty() {
            return Ok((sql, all_params));
        }
        let sql = with_parameter_numbers(&sql);
        let mut write = String::new();
        let mut copied = 0;
        for place in local_selects(&sql) {
            let select = &sql[place.clone()];
            let own_params = params.get(..parameter_count(select)).unwrap_or(params);
            let result = self.read(select, own_params).await?;
            let json = to_json(&result)?;
            if self.secrets() == Secrets::Masked && json.contains(MASK) {
                return Err(handler_error(
                    "a change through gRPC cannot copy a secret, which it reads masked; the admin ports can",
                ));
            }
            all_params.push(Value::Text(json));
            write += &sql[copied..place.start];
            write += &select_from_json(&result, all_params.len());
            copied = place.end;
        }
        Ok((write + &sql[copied..], all_params))
    }
}

/// The byte ranges of the outermost SELECTs of the write `sql` that name a table of statistics.
fn local_selects(sql: &str) -> Vec<Range<usize>> {
    let found = tokens(sql);
    let parts = selects(&found);
    if parts.is_empty() {
        return Vec::new();
    }
    let tables = virtual_tables(Schema::newest()).into_iter();
    let local = tables.filter(|table| table.place.is_for_stats());
    let mut names: HashSet<String> = local.map(|table| table.name).collect();
    // `stats` also has a `global_variables`, but that name alone means the stored table.
    names.remove("global_variables");
    let is_local = |token: &Token<'_>| {
        token.is_name() && names.contains(&token.unquoted().to_ascii_lowercase())
    };
    parts
        .into_iter()
        .filter(|part| found[part.clone()].iter().any(is_local))
        .map(|part| found[part.start].start..found[part.end - 1].end())
        .collect()
}

/// The token ranges of the outermost SELECTs of a write. None is empty.
fn selects(found: &[Token<'_>]) -> Vec<Range<usize>> {
    let begins_select = |at: usize| {
        let token = found.get(at);
        token.is_some_and(|token| token.is("SELECT") || token.is("WITH"))
    };
    let mut parts = Vec::new();
    // A WITH at the very start belongs to the write.
    let mut at = 1;
    while at < found.len() {
        if !begins_select(at) {
            at += 1;
            continue;
        }
        let end = at + select_length(&found[at..]);
        parts.push(at..end);
        at = end;
    }
    parts
}

/// The number of tokens of the SELECT at the start of `found`.
fn select_length(found: &[Token<'_>]) -> usize {
    let mut at = 1;
    while let Some(token) = found.get(at) {
        let is_upsert = token.is("ON") && found.get(at + 1).is_some_and(|next| next.is("CONFLICT"));
        if is_upsert || token.is("RETURNING") || token.is_sign(')') || token.is_sign(';') {
            break;
        }
        at += match token.is_sign('(') {
            true => parenthesized(&found[at..]).unwrap_or(found.len() - at),
            false => 1,
        };
    }
    at
}

/// `?` → `?n`, so that a parameter keeps its value when a SELECT is cut out of the statement.
fn with_parameter_numbers(sql: &str) -> String {
    let mut out = String::with_capacity(sql.len());
    let mut copied = 0;
    let mut highest = 0_usize;
    for token in tokens(sql) {
        if token.kind != Kind::Parameter {
            continue;
        }
        if token.text == "?" {
            highest = highest.saturating_add(1);
            out += &format!("{}{highest}", &sql[copied..token.end()]);
            copied = token.end();
        } else if let Ok(number) = token.text[1..].parse() {
            highest = highest.max(number);
        }
    }
    out + &sql[copied..]
}

/// The rows as a JSON array of arrays. A parameter for each value would exceed SQLite's limit of
/// 32,766.
fn to_json(result: &Rows) -> Result<String, SqlError> {
    let value = |value: &Value| match value {
        Value::Null => Ok(serde_json::Value::Null),
        Value::Integer(number) => Ok((*number).into()),
        Value::Real(number) => Ok((*number).into()),
        Value::Text(text) => Ok(text.as_str().into()),
        Value::Blob(_) => Err(handler_error(
            "a SELECT of statistics cannot give a change a binary value: cast it to TEXT",
        )),
    };
    let mut rows = Vec::new();
    for row in &result.rows {
        let values: Result<serde_json::Value, SqlError> = row.iter().map(value).collect();
        rows.push(values?.to_string());
    }
    Ok(format!("[{}]", rows.join(",")))
}

/// A SELECT with the columns of `result`, which reads [`to_json`] from the parameter `number`.
fn select_from_json(result: &Rows, number: usize) -> String {
    let columns = result.columns.iter().enumerate().map(|(at, column)| {
        format!(
            "value ->> {at} AS {}",
            quote::pgsql_identifier(&column.name)
        )
    });
    let columns = Vec::from_iter(columns).join(", ");
    // Without a WHERE, SQLite would take a following ON CONFLICT for the condition of a join.
    format!("SELECT {columns} FROM json_each(?{number}) WHERE 1 ")
}

#[cfg(test)]
mod tests {
    use quorumsql_sql::{Face, Session as _, StatementResult};

    use super::*;
    use crate::tests::script::single_node;

    #[test]
    fn any_text_is_cut_without_panic() {
        bolero::check!().with_type::<String>().for_each(|text| {
            let sql = with_parameter_numbers(&format!("INSERT SELECT system_cpu {text}"));
            for place in local_selects(&sql) {
                assert!(sql.get(place).is_some());
            }
        });
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn parameters_keep_their_values_and_a_mask_is_never_stored() {
        let node = single_node().await;
        let mut session = node.session("admin", Face::Mysql).await;
        let insert = "INSERT INTO mysql_users (username, password, comment) VALUES \
                      (?, (SELECT ? || count(*) FROM stats_mysql_query_digest), ?)";
        let values = ["ann", "it's ", "last"].map(|text| Value::Text(text.into()));
        session.execute(insert, &values).await.unwrap();
        let select = "SELECT username || password || comment FROM mysql_users";
        let Ok(StatementResult::Rows(found)) = session.execute(select, &[]).await else {
            panic!("no rows");
        };
        assert_eq!(found.rows, [[Value::Text("annit's 0last".into())]]);

        let copy = "INSERT INTO mysql_users (username, password) SELECT 'bob', password \
                    FROM mysql_users WHERE username NOT IN (SELECT username FROM stats_mysql_users WHERE 0)";
        let refusal = session.through_web().execute(copy, &[]).await.unwrap_err();
        assert!(refusal.message.contains("copy a secret"), "{refusal:?}");
    }
}
