//! Settings that the cluster stores without honouring, where that changes clients' results or
//! protection. Such settings stop an import. For harmless settings, LOAD only warns.

use quorumsql_store::tables::Schema;

use super::text;
use crate::import::FindingClass::{NeedsDecision, NotSupported};
use crate::import::{Finding, Import};
use crate::{Row, spelling, unbuilt};

/// A part of a table's name, and the lost feature.
const TABLES: [(&str, &str); 1] = [("_ldap_mapping", "there are no LDAP logins")];

/// The end of a table's name, a column, the column's harmless values, and the lost feature.
const COLUMNS: [(&str, &str, &[&str], &str); 1] = [(
    "_servers_ssl_params",
    "ssl_cipher",
    &[""],
    "the ciphers towards the server are not restricted to this list",
)];

/// A variable without its prefix, and the lost feature.
const VARIABLES: [(&str, &str); 8] = [
    ("ldap_user_variable", "there are no LDAP logins"),
    (
        "ssl_p2s_cipher",
        "the ciphers towards servers are not restricted to this list",
    ),
    ("default_datestyle", SERVER_DEFAULT),
    ("default_intervalstyle", SERVER_DEFAULT),
    ("default_timezone", SERVER_DEFAULT),
    ("default_standard_conforming_strings", SERVER_DEFAULT),
    ("default_client_encoding", SERVER_DEFAULT),
    ("default_session_track_gtids", SERVER_DEFAULT),
];
const SERVER_DEFAULT: &str = "sessions begin with the server's value";

/// Adds a finding for each such setting of the import.
pub(super) fn report(import: &mut Import) {
    let mut add = |class, subject: &str, explanation: String| {
        import.findings.push(Finding {
            class,
            subject: subject.to_owned(),
            explanation,
        });
    };
    for (table, rows) in import
        .document
        .tables
        .iter()
        .filter(|(_, rows)| !rows.is_empty())
    {
        for (_, loss) in TABLES.iter().filter(|(part, _)| table.contains(part)) {
            add(NotSupported, table, (*loss).to_owned());
        }
        for row in rows.iter().filter(|row| text(row, "active") != "0") {
            for (setting, loss) in of_row(table, row) {
                let name = row_name(row);
                add(
                    NotSupported,
                    table,
                    format!("{setting}{name} has no effect: {loss}"),
                );
            }
            if table.ends_with("_query_rules") && text(row, "sticky_conn") == "1" {
                let effect = "keeps the session on its connection; ProxySQL ignores it";
                add(
                    NeedsDecision,
                    table,
                    format!("sticky_conn{} {effect}", row_name(row)),
                );
            }
            // A database or a running ProxySQL is read lossily, so invalid UTF-8 shows as U+FFFD.
            let is_damaged = |column: &&String| {
                *column != "comment" && text(row, column).contains(char::REPLACEMENT_CHARACTER)
            };
            for column in row.keys().filter(is_damaged) {
                let name = row_name(row);
                add(
                    NeedsDecision,
                    table,
                    format!("{column}{name} is not UTF-8; set it anew"),
                );
            }
        }
    }
    for (name, value) in &import.document.variables {
        if let Some(loss) = of_variable(name, value) {
            add(NotSupported, name, format!("it has no effect: {loss}"));
        }
        if name == "mysql-passthrough_auth_enabled" && spelling::number(value) == "1" {
            let need = "users who are not in the tables also need a row '*' in mysql_users, \
                        and the other mysql-passthrough_* variables do not limit them here";
            add(NeedsDecision, name, need.into());
        }
    }
}

/// The columns with which `row` asks for a lost feature, each with the loss.
fn of_row(table: &str, row: &Row) -> impl Iterator<Item = (&'static str, &'static str)> {
    let columns = COLUMNS.into_iter().filter(move |(end, column, unused, _)| {
        let value = row.get(*column).and_then(Option::as_deref);
        table.ends_with(end) && value.is_some_and(|value| !unused.contains(&value))
    });
    columns.map(|(_, column, _, loss)| (column, loss))
}

fn row_name(row: &Row) -> String {
    match (text(row, "rule_id"), text(row, "username")) {
        ("", "") => String::new(),
        ("", user) => format!(" of user {user}"),
        (id, _) => format!(" of rule {id}"),
    }
}

fn of_variable(name: &str, value: &str) -> Option<&'static str> {
    let (_, bare) = name.split_once('-')?;
    let (_, loss) = VARIABLES.into_iter().find(|(listed, _)| *listed == bare)?;
    unbuilt::is_unmet(Schema::newest().variable(name)?, value).then_some(loss)
}
