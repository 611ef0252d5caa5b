//! Asks a server which of the suspected state a connection has. MySQL lists no session state to an
//! ordinary account, so each question needs a name.

use quorumsql_errors::ServerErrorKind;
use quorumsql_wire::sql::quote::mysql_identifier;
use quorumsql_wire::sql::{SettingChanges, Suspect, setting_literal};

use super::call::BrokenBackend;
use super::{Backend, Product};

/// The server's answer to a check.
#[derive(Debug, Default)]
pub struct Findings {
    /// The suspects that exist, or for which the server has given no answer. A setting is among them
    /// only if it cannot follow the session.
    pub found: Vec<Suspect>,
    /// The server has rejected the query for the suspects other than tables.
    pub is_rejected: bool,
    /// The settings that have other values than the connection was known to have.
    pub changes: SettingChanges,
}

impl Backend {
    /// Asks about `suspects`, in one round trip.
    pub async fn check(&mut self, suspects: &[Suspect]) -> Result<Findings, BrokenBackend> {
        let mut queries = Vec::new();
        // The constant keeps the query valid if only tables are suspected.
        let mut columns = vec!["1".to_owned()];
        for suspect in suspects {
            match suspect {
                Suspect::Table { schema, name } => {
                    let schema = mysql_identifier(schema);
                    let name = mysql_identifier(name);
                    queries.push(format!("SHOW CREATE TABLE {schema}.{name}"));
                }
                _ => columns.extend(self.columns(suspect)),
            }
        }
        // MariaDB forgets the error for a missing table only at a statement that names a table.
        let from = if queries.is_empty() {
            ""
        } else {
            " FROM (SELECT 1) AS t"
        };
        let columns = columns.join(" AS c, ");
        queries.push(format!("SELECT {columns} AS c{from} LIMIT 1"));
        let mut tables = self.try_select_rows(&queries).await?;
        let row = tables.pop().and_then(Result::ok).unwrap_or_default();
        let mut findings = Findings {
            is_rejected: row.is_empty(),
            ..Findings::default()
        };
        let mut values = row.into_iter().skip(1);
        let mut tables = tables.into_iter();
        let may_exist = |suspect: &&Suspect| match suspect {
            Suspect::Table { .. } => tables.next().is_none_or(|answer| match answer {
                Ok(row) => (row.into_iter().nth(1))
                    .is_none_or(|definition| ascii(definition).starts_with("CREATE TEMPORARY")),
                // A temporary table needs no privilege, even if a definer's routine has made it.
                Err(code) => !ServerErrorKind::of_mysql(code).is_table_hidden(),
            }),
            Suspect::Setting(name) => (values.next().zip(values.next()))
                .is_none_or(|values| !self.follow(name, values, &mut findings.changes)),
            _ => values.next().is_none_or(|value| ascii(value) != "0"),
        };
        findings.found = suspects.iter().filter(may_exist).cloned().collect();
        Ok(findings)
    }

    /// The expressions that show a suspect other than a table.
    fn columns(&self, suspect: &Suspect) -> Vec<String> {
        match suspect {
            Suspect::Lock(name) => vec![format!("IS_USED_LOCK({name}) <=> CONNECTION_ID()")],
            Suspect::Variable(name) => vec![self.state.settings.user_variable_differs(name)],
            Suspect::Setting(name) => {
                // MariaDB has the longer names only from 11.1 on.
                let name = match (self.state.product, &**name) {
                    (Product::Mariadb, "transaction_isolation") => "tx_isolation",
                    (Product::Mariadb, "transaction_read_only") => "tx_read_only",
                    (_, name) => name,
                };
                // The cast makes the values independent of `character_set_results`.
                let column = |scope| format!("CAST(@@{scope}.{name} AS BINARY)");
                vec![column("SESSION"), column("GLOBAL")]
            }
            _ => vec!["0".into()],
        }
    }

    /// Adds the setting's value to `changes` if it is new. Returns `false` if that value cannot be
    /// restored on another connection.
    fn follow(
        &self,
        name: &str,
        (value, global): (Option<String>, Option<String>),
        changes: &mut SettingChanges,
    ) -> bool {
        let Some((key, literal)) = setting_literal(name, value.as_deref()) else {
            return false;
        };
        // An `init_connect` may have given the connection other values than the global ones.
        let began_with_globals = self.state.setup.is_none() && self.may_be_reset_for_others();
        let is_unchanged = match self.state.settings.variables.get(key) {
            Some(known) => *known == literal,
            None => began_with_globals && value == global,
        };
        if !is_unchanged {
            changes.variables.push((key, literal));
        }
        true
    }
}

/// An ASCII value without the zeros that a `character_set_results` such as utf16 adds.
fn ascii(value: Option<String>) -> String {
    value.unwrap_or_default().replace('\0', "")
}
