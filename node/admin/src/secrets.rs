//! Hides passwords from every channel but the two SQL ports.
//!
//! Statements read copies of the tables in which secrets are masked, so that no expression can reveal a secret. Writes
//! run on the stored tables, and so may not read secrets at all.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorumsql_sql::engine::EngineError;
use quorumsql_sql::lexer::{sqlite_tokens, tokens};
use quorumsql_store::command::Channel;
use quorumsql_store::secrets::{MASK, mask};
use quorumsql_store::sqlname::{replicated_name, rewrite_qualified};
use quorumsql_store::tables::{Schema, is_secret_variable};
use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::types::ValueRef;

use super::read::opened_tables;

/// The SQL function with which the copies of tables are masked.
const MASK_FUNCTION: &str = "masked_secret";

/// Whether a session sees passwords.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Secrets {
    /// Passwords are shown as stored, because tools on the admin ports compare passwords.
    Shown,
    Masked,
}

impl Secrets {
    /// The rule for the sessions of `channel`. The match has no wildcard, so that a new channel forces a decision.
    pub(super) fn of(channel: Channel) -> Self {
        match channel {
            Channel::Mysql | Channel::Pgsql => Self::Shown,
            Channel::Grpc | Channel::Web | Channel::Internal => Self::Masked,
        }
    }

    /// Masks the secret variables in `values`, if the session may not see secrets.
    pub(super) fn of_variables(
        self,
        mut values: BTreeMap<String, String>,
    ) -> BTreeMap<String, String> {
        let hidden = values.iter_mut().filter(|(name, value)| {
            self == Self::Masked && is_secret_variable(name) && !value.is_empty()
        });
        hidden.for_each(|(_, value)| MASK.clone_into(value));
        values
    }
}

/// Masks the secrets in the filled `tables` that `sql` reads. A stored table gets a masked copy in TEMP, and the
/// returned statement reads that copy.
pub(super) fn mask_tables(
    connection: &Connection,
    tables: &[String],
    sql: &str,
) -> Result<String, EngineError> {
    let stored = Schema::of(connection)?;
    let masking_update = |table: &str| masking_update(stored, table);
    connection.create_scalar_function(MASK_FUNCTION, 2, FunctionFlags::SQLITE_UTF8, |call| {
        Ok(match call.get_raw(1) {
            ValueRef::Null => None,
            value => Some(mask(
                &call.get::<String>(0)?,
                value.as_str().unwrap_or(MASK),
            )),
        })
    })?;
    for table in tables {
        let Some(update) = masking_update(table) else {
            continue;
        };
        if Schema::newest().table(table).is_some() {
            connection.execute_batch(&format!(
                "CREATE TEMP TABLE IF NOT EXISTS {table} AS SELECT * FROM main.{table}"
            ))?;
        }
        for schema in ["temp", "disk"] {
            if connection.table_exists(Some(schema), table.as_str())? {
                connection.execute_batch(&format!("UPDATE {schema}.{table} SET {update}"))?;
            }
        }
    }
    let mut rewritten = sql.to_owned();
    for name in tokens(sql).windows(3).rev() {
        if name[1].is_sign('.')
            && name[0].unquoted().eq_ignore_ascii_case("main")
            && masking_update(&name[2].unquoted()).is_some()
        {
            rewritten.replace_range(name[0].start..name[0].end(), " temp");
        }
    }
    // The compiled program decides: SQLite knows more ways to spell a name than the loop above.
    let opened = if connection.prepare(&rewritten)?.is_explain() > 0 {
        Vec::new()
    } else {
        opened_tables(connection, &rewritten)?
    };
    match opened
        .into_iter()
        .find(|(schema, table)| schema == "main" && masking_update(table).is_some())
    {
        Some((_, table)) => Err(EngineError::Sql(format!(
            "write {table} without its schema: gRPC reads a copy with masked secrets"
        ))),
        None => Ok(rewritten),
    }
}

/// Refuses a write that reads a secret, which the write could copy to a visible column or quote in an error. The write
/// is only compiled, not run.
pub(super) fn check_write(connection: &mut Connection, sql: &str) -> Result<(), EngineError> {
    let refusal = |what: &str| {
        EngineError::Sql(format!(
            "a change through gRPC cannot {what}, which could reveal a secret; the admin ports can"
        ))
    };
    let sql = rewrite_qualified(sql, replicated_name);
    // SQLite does not tell the authoriser about the columns of these joins.
    let is_join =
        |word: &str| word.eq_ignore_ascii_case("USING") || word.eq_ignore_ascii_case("NATURAL");
    if sqlite_tokens(&sql)
        .into_iter()
        .any(|token| is_join(token.text.trim_start_matches('\u{feff}')))
    {
        return Err(refusal("join by USING or NATURAL"));
    }
    quorumsql_store::sqlfn::register(connection)?;
    for table in &Schema::of(connection)?.tables {
        connection.execute_batch(&format!(
            "CREATE TEMP TABLE {} ({})",
            table.runtime_name(),
            table.column_list()
        ))?;
    }
    let denied = Arc::new(Mutex::new(None));
    let noted = Arc::clone(&denied);
    connection.authorizer(Some(move |context: AuthContext<'_>| {
        let Some(what) = revealing(&context.action) else {
            return Authorization::Allow;
        };
        noted.lock().get_or_insert(what);
        Authorization::Deny
    }))?;
    let prepared = connection.prepare(&sql).map(drop);
    let denied = denied.lock().take();
    if let Some(what) = denied {
        Err(refusal(&what))
    } else {
        Ok(prepared?)
    }
}

/// Describes how `action` could reveal a secret; `None` if the action is safe.
fn revealing(action: &AuthAction<'_>) -> Option<String> {
    match *action {
        AuthAction::Read {
            table_name,
            column_name,
        } => {
            let base = table_name
                .trim_start_matches("base_")
                .trim_start_matches("runtime_")
                .trim_start_matches("disk_");
            let is_secret = Schema::newest()
                .table(base)
                .is_some_and(|table| table.secrets.contains(&column_name))
                || (base, column_name) == ("global_variables", "variable_value");
            is_secret.then(|| format!("read {base}.{column_name}"))
        }
        AuthAction::Update {
            column_name: "variable_name",
            ..
        } => Some("rename a variable".into()),
        // A PRAGMA would act during compilation.
        AuthAction::Pragma { .. } => Some("use PRAGMA".into()),
        _ => None,
    }
}

/// The SET clause of the UPDATE that masks a table; `None` if the table has no secrets.
fn masking_update(schema: &Schema, table: &str) -> Option<String> {
    let table = table.to_ascii_lowercase();
    let masked = |column: &&str| format!("{column} = {MASK_FUNCTION}('{column}', {column})");
    match table.trim_start_matches("runtime_") {
        "global_variables" | "node_overrides" => {
            let names: Vec<_> = Schema::newest()
                .variables
                .iter()
                .map(|variable| variable.name)
                .filter(|name| is_secret_variable(name))
                .collect();
            Some(format!(
                "{} WHERE variable_name IN ('{}')",
                masked(&"variable_value"),
                names.join("', '")
            ))
        }
        name => Some(
            schema
                .table(name)?
                .secrets
                .iter()
                .map(masked)
                .collect::<Vec<_>>()
                .join(", "),
        )
        .filter(|update| !update.is_empty()),
    }
}
