//! Compares the rows of the two sides in `pgsql_servers` and `pgsql_servers_ssl_params`. Pure.

use std::collections::{BTreeMap, BTreeSet};

use data_encoding::HEXUPPER;
use quorumsql_config::{HostgroupId, ServerAddress};
use quorumsql_store::command::{TableRows, Value};
use quorumsql_topology::cutover::{Cause, Finding};
use quorumsql_wire::sql::quote;

use super::finding::Place;

/// The columns that name or describe a server, and do not change how it is served.
const OWN_COLUMNS: [&str; 5] = ["hostgroup_id", "hostname", "port", "username", "comment"];
const LOAD: &str =
    "LOAD PGSQL SERVERS TO RUNTIME; SAVE PGSQL SERVERS TO DISK /* on an admin port */";

/// A row's values as SQL constants, by column.
type Row<'a> = BTreeMap<&'a str, String>;

/// The rows in RUNTIME.
pub(super) struct Tables<'a> {
    servers: Vec<Row<'a>>,
    ssl_params: Vec<Row<'a>>,
    /// The domain's hostgroups, the writer's first.
    hostgroups: Vec<String>,
}

impl<'a> Tables<'a> {
    pub(super) fn new(tables: &'a [TableRows], hostgroups: &[HostgroupId]) -> Self {
        let rows = |name: &str| {
            let named = tables.iter().filter(|table| table.table == name);
            let rows = named.flat_map(|table| {
                let columns = || table.columns.iter().map(String::as_str);
                (table.rows.iter())
                    .map(move |row| columns().zip(row.iter().map(constant)).collect())
            });
            rows.collect()
        };
        Self {
            servers: rows("pgsql_servers"),
            ssl_params: rows("pgsql_servers_ssl_params"),
            hostgroups: hostgroups.iter().map(|id| id.0.to_string()).collect(),
        }
    }

    /// The columns in which `server` differs from each of `models`, whose work it takes over.
    pub(super) fn compare(
        &self,
        server: &ServerAddress,
        models: &[&ServerAddress],
    ) -> Vec<Finding> {
        let mut found = self.compare_servers(server, models);
        found.extend(self.compare_hostgroups(server, models));
        found.extend(self.compare_ssl_params(server, models));
        found
    }

    /// The row that counts while `server` is in `hostgroup`: its row there, or else any in the domain.
    fn row_in(&self, hostgroup: &String, server: &ServerAddress) -> Option<&Row<'a>> {
        let mut hostgroups = [hostgroup].into_iter().chain(&self.hostgroups);
        hostgroups
            .find_map(|id| rows_of(&self.servers, server).find(|row| row["hostgroup_id"] == *id))
    }

    fn compare_servers(&self, server: &ServerAddress, models: &[&ServerAddress]) -> Vec<Finding> {
        let place = Place::of(server);
        let mut found = Vec::new();
        for hostgroup in &self.hostgroups {
            let others = models
                .iter()
                .filter_map(|model| Some((*model, self.row_in(hostgroup, model)?)));
            let others = Vec::from_iter(others);
            let (Some(own), Some((model, first))) =
                (self.row_in(hostgroup, server), others.first())
            else {
                continue;
            };
            for (column, value) in settings(own) {
                if others.iter().any(|(_, row)| row[column] == *value) {
                    continue;
                }
                let wanted = &first[column];
                let problem = format!(
                    "{column} is {value} in pgsql_servers, but {wanted} for {model} in hostgroup {}",
                    first["hostgroup_id"]
                );
                let is_shared =
                    own["hostgroup_id"] != *hostgroup && first["hostgroup_id"] == *hostgroup;
                let sql = if is_shared && column != "use_ssl" {
                    copy_row("pgsql_servers", first, server)
                } else {
                    format!(
                        "UPDATE pgsql_servers SET {column} = {wanted} WHERE hostgroup_id = {} AND {}; {LOAD}",
                        own["hostgroup_id"],
                        condition(server)
                    )
                };
                let finding = match (column, value.as_str()) {
                    ("use_ssl", "0") => {
                        let problem =
                            format!("{problem}, so the cutover would end TLS to the server");
                        place.advise(Cause::Tls, problem, sql)
                    }
                    ("use_ssl", _) => {
                        let remedy = "keep TLS, and set use_ssl = 1 for the other side too";
                        place.advise(Cause::Settings, problem, remedy)
                    }
                    _ => place.advise(Cause::Settings, problem, sql),
                };
                if !found.contains(&finding) {
                    found.push(finding);
                }
            }
        }
        found
    }

    /// A cutover does not move the rows of hostgroups outside the domain.
    fn compare_hostgroups(
        &self,
        server: &ServerAddress,
        models: &[&ServerAddress],
    ) -> Vec<Finding> {
        let is_in = |id: &String, server| {
            rows_of(&self.servers, server).any(|row| row["hostgroup_id"] == *id)
        };
        let Some(model) = models.first() else {
            return Vec::new();
        };
        let lacking = rows_of(&self.servers, model).filter(|row| {
            let id = &row["hostgroup_id"];
            !self.hostgroups.contains(id)
                && !is_in(id, server)
                && models.iter().all(|model| is_in(id, model))
        });
        let note = |row: &Row<'_>| {
            let problem = format!(
                "it has no row with hostgroup_id {} in pgsql_servers, but {model} has; that hostgroup is outside the domain, and does not move",
                row["hostgroup_id"]
            );
            Place::of(server).advise(
                Cause::Settings,
                problem,
                "change that hostgroup's rows after the cutover",
            )
        };
        lacking.map(note).collect()
    }

    fn compare_ssl_params(
        &self,
        server: &ServerAddress,
        models: &[&ServerAddress],
    ) -> Vec<Finding> {
        const TABLE: &str = "pgsql_servers_ssl_params";
        let place = Place::of(server);
        let Some(model) = models.first() else {
            return Vec::new();
        };
        let rows = [server, model]
            .into_iter()
            .flat_map(|server| rows_of(&self.ssl_params, server));
        let mut found = Vec::new();
        for user in BTreeSet::from_iter(rows.map(|row| &row["username"])) {
            let row =
                |server| rows_of(&self.ssl_params, server).find(|row| row["username"] == *user);
            // A missing row counts as one without settings.
            let value = |server, column: &str| row(server).map_or("''", |row| row[column].as_str());
            let columns = row(server).or(row(model)).into_iter().flat_map(settings);
            let differing = columns.filter_map(|(column, _)| {
                let own = value(server, column);
                let differs = models.iter().all(|model| value(model, column) != own);
                differs.then(|| {
                    format!(
                        "{column} is {own}, but {} for {model}",
                        value(model, column)
                    )
                })
            });
            let differing = Vec::from_iter(differing).join("; ");
            if differing.is_empty() {
                continue;
            }
            let remedy = match (row(server), row(model)) {
                (None, Some(row)) => copy_row(TABLE, row, server),
                _ => "make both rows equal, unless the difference is intended".into(),
            };
            let problem = format!("in {TABLE}, with the username {user}: {differing}");
            found.push(place.advise(Cause::Settings, problem, remedy));
        }
        found
    }
}

fn constant(value: &Value) -> String {
    match value {
        Value::Null => "NULL".into(),
        Value::Integer(number) => number.to_string(),
        Value::Real(number) => number.to_string(),
        Value::Text(text) => quote::string(text),
        Value::Blob(bytes) => format!("X'{}'", HEXUPPER.encode(bytes)),
    }
}

fn rows_of<'r, 'a>(
    rows: &'r [Row<'a>],
    server: &ServerAddress,
) -> impl Iterator<Item = &'r Row<'a>> + use<'r, 'a> {
    let host = quote::string(&server.host);
    let port = server.port.to_string();
    (rows.iter()).filter(move |row| row["hostname"] == host && row["port"] == port)
}

fn settings<'r, 'a>(row: &'r Row<'a>) -> impl Iterator<Item = (&'a str, &'r String)> {
    let values = row.iter().map(|(column, value)| (*column, value));
    values.filter(|(column, _)| !OWN_COLUMNS.contains(column))
}

fn condition(server: &ServerAddress) -> String {
    format!(
        "hostname = {} AND port = {}",
        quote::string(&server.host),
        server.port
    )
}

/// The statements that give `server` a row like `model`.
fn copy_row(table: &str, model: &Row<'_>, server: &ServerAddress) -> String {
    let mut row = model.clone();
    row.remove("comment");
    row.insert("hostname", quote::string(&server.host));
    row.insert("port", server.port.to_string());
    let (columns, values): (Vec<_>, Vec<_>) = row.into_iter().unzip();
    format!(
        "INSERT INTO {table} ({}) VALUES ({}); {LOAD}",
        columns.join(", "),
        values.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(name: &str, columns: &str, rows: &[&str]) -> TableRows {
        let value = |text: &str| {
            text.parse()
                .map_or_else(|_| Value::Text(text.into()), Value::Integer)
        };
        TableRows {
            table: name.into(),
            columns: columns.split(' ').map(String::from).collect(),
            rows: rows
                .iter()
                .map(|row| row.split(' ').map(value).collect())
                .collect(),
        }
    }

    /// The findings for the server `new` against the servers `a` and `b`, as far as these have rows.
    fn compare(servers: &[&str], ssl_params: &[&str]) -> Vec<String> {
        let tables = [
            table(
                "pgsql_servers",
                "hostgroup_id hostname port use_ssl max_connections comment",
                servers,
            ),
            table(
                "pgsql_servers_ssl_params",
                "hostname port username ssl_ca",
                ssl_params,
            ),
        ];
        let [new, a, b] = ["new:1", "a:1", "b:1"].map(|text| ServerAddress::parse(text).unwrap());
        let has_b = servers.iter().any(|row| row.contains(" b "));
        let models = if has_b { vec![&a, &b] } else { vec![&a] };
        let found =
            Tables::new(&tables, &[HostgroupId(10), HostgroupId(20)]).compare(&new, &models);
        let text = |finding: &Finding| {
            format!("{}: {}: {}", finding.cause, finding.problem, finding.remedy)
        };
        found.iter().map(text).collect()
    }

    #[test]
    fn each_differing_column_is_named_and_only_lost_tls_needs_consent() {
        let equal = ["10 a 1 1 35 x", "10 new 1 1 35 y"];
        let cases: [(&[&str], &[&str], &[&str]); 8] = [
            (&equal, &["a 1 u ca", "new 1 u ca"], &[]),
            (
                &["10 a 1 1 35 x", "10 new 1 0 1000 x"],
                &[],
                &["settings: max_connections is 1000", "tls: use_ssl is 0"],
            ),
            (
                &["10 a 1 0 35 x", "10 new 1 1 35 x"],
                &[],
                &[
                    "settings: use_ssl is 1 in pgsql_servers, but 0 for a:1 in hostgroup 10: keep TLS",
                ],
            ),
            (
                &["10 a 1 1 35 x", "20 b 1 1 9 x", "20 new 1 1 9 x"],
                &[],
                &[],
            ),
            (
                &["10 a 1 1 35 x", "20 a 1 1 9 x", "10 new 1 1 35 x"],
                &[],
                &["VALUES (20, 'new', 9, 1, 1)"],
            ),
            (
                &["10 a 1 1 35 x", "30 a 1 1 35 x", "10 new 1 1 35 x"],
                &[],
                &["hostgroup_id 30"],
            ),
            (
                &equal,
                &["a 1 u ca"],
                &["ssl_ca is '', but 'ca' for a:1: INSERT INTO"],
            ),
            (
                &equal,
                &["a 1 u ca", "new 1 u other"],
                &["ssl_ca is 'other'"],
            ),
        ];
        for (servers, ssl_params, expected) in cases {
            let found = compare(servers, ssl_params);
            let matches = found
                .iter()
                .zip(expected)
                .all(|(text, part)| text.contains(part));
            assert!(
                matches && found.len() == expected.len(),
                "{servers:?}: {found:#?}"
            );
        }
    }
}
