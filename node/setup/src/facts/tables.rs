//! One protocol's rows and variables in a configuration document.

use quorumsql_config::Protocol;
use quorumsql_documents::{Document, Row};
use serde_json::{Map, Value};

/// Tables that give hostgroups a meaning, without the protocol's prefix.
const HOSTGROUP_TABLES: [&str; 6] = [
    "servers",
    "hostgroup_attributes",
    "replication_hostgroups",
    "galera_hostgroups",
    "group_replication_hostgroups",
    "aws_aurora_hostgroups",
];

/// Columns that name the hostgroup in which statements run.
const DESTINATION_COLUMNS: [&str; 5] = [
    "default_hostgroup",
    "destination_hostgroup",
    "divert_hostgroup",
    "mirror_hostgroup",
    "hostgroup",
];

/// The default of `*-monitor_password`.
pub(crate) const DEFAULT_MONITOR_PASSWORD: &str = "monitor";
/// The prefix of a PostgreSQL user's comment that records `--database`. `pgsql_users` has no column
/// for the database, and `ctl doctor` must check the same database.
pub(crate) const DATABASE_COMMENT: &str = "ctl setup, database ";
/// Marks the rows that `ctl setup` adds.
pub(crate) const COMMENT: &str = "ctl setup";
pub(crate) const DOMAINS: &str = "failover_domains";

#[derive(Clone, Copy)]
pub(crate) struct Tables<'a> {
    pub(crate) document: &'a Document,
    pub(crate) protocol: Protocol,
}

/// The prefix of the protocol's tables and variables.
pub(crate) const fn prefix(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Mysql => "mysql",
        Protocol::Pgsql => "pgsql",
    }
}

/// A column's value; empty for NULL, and for a default in a planned row.
pub(crate) fn text<'r>(row: &'r Row, column: &str) -> &'r str {
    row.get(column).and_then(Option::as_deref).unwrap_or("")
}

pub(crate) fn number(row: &Row, column: &str) -> Option<u32> {
    text(row, column).parse().ok()
}

pub(crate) fn row<const N: usize>(cells: [(&str, &dyn ToString); N]) -> Row {
    cells
        .into_iter()
        .map(|(name, value)| (name.into(), Some(value.to_string())))
        .collect()
}

pub(crate) fn attributes(row: &Row) -> Map<String, Value> {
    serde_json::from_str(text(row, "attributes")).unwrap_or_default()
}

/// The `password_ref` of a row of `*_users`; empty if there is none.
pub(crate) fn password_ref(row: &Row) -> String {
    match attributes(row).remove("password_ref") {
        None => String::new(),
        Some(Value::String(reference)) if !reference.is_empty() => reference,
        Some(malformed) => malformed.to_string(),
    }
}

/// Whether clients can log in with this row of `*_users`, if the row is active.
pub(crate) fn is_frontend(row: &Row) -> bool {
    text(row, "frontend") != "0"
}

impl<'a> Tables<'a> {
    pub(crate) fn new(document: &'a Document, protocol: Protocol) -> Self {
        Self { document, protocol }
    }

    /// The rows of the table `PREFIX_name`.
    pub(crate) fn rows(self, name: &str) -> &'a [Row] {
        let name = format!("{}_{name}", prefix(self.protocol));
        self.document.tables.get(&name).map_or(&[], Vec::as_slice)
    }

    /// The value of the variable `PREFIX-name`; empty if the cluster lacks the variable.
    pub(crate) fn variable(self, name: &str) -> &'a str {
        let name = format!("{}-{name}", prefix(self.protocol));
        self.document
            .variables
            .get(&name)
            .map_or("", String::as_str)
    }

    pub(crate) fn is_on(self, variable: &str) -> bool {
        matches!(self.variable(variable), "true" | "1")
    }

    /// Whether the operator has said that there is no account for the monitor.
    pub(crate) fn names_no_monitor(self) -> bool {
        self.variable("monitor_username").is_empty()
            && self.variable("monitor_password") == DEFAULT_MONITOR_PASSWORD
            && self.variable("monitor_password_ref").is_empty()
    }

    /// The row with a user's settings. A name can have a second row, for the servers only.
    pub(crate) fn user(self, name: &str) -> Option<&'a Row> {
        let rows = self.rows("users").iter();
        rows.filter(|row| text(row, "username") == name)
            .max_by_key(|row| is_frontend(row))
    }

    /// The users that clients can log in as. `*` stands for users whose passwords are unknown.
    pub(crate) fn active_users(self) -> impl Iterator<Item = &'a Row> {
        self.rows("users").iter().filter(|row| {
            is_frontend(row) && text(row, "active") != "0" && text(row, "username") != "*"
        })
    }

    /// The rows that define failover domains.
    pub(crate) fn domains(self) -> impl Iterator<Item = &'a Row> {
        (HOSTGROUP_TABLES[2..].iter()).flat_map(move |table| self.rows(table))
    }

    /// Whether a row of [`Self::domains`] names `hostgroup`.
    pub(crate) fn is_in_domain(self, hostgroup: u32) -> bool {
        self.domains().any(|row| {
            let mut columns = row.keys().filter(|name| name.ends_with("_hostgroup"));
            columns.any(|column| number(row, column) == Some(hostgroup))
        })
    }

    /// The row of `*_hostgroup_attributes`.
    pub(crate) fn hostgroup(self, id: u32) -> Option<&'a Row> {
        (self.rows("hostgroup_attributes").iter())
            .find(|row| number(row, "hostgroup_id") == Some(id))
    }

    /// Whether connections of two hostgroups begin with the same statements.
    pub(crate) fn have_same_init(self, one: u32, other: u32) -> bool {
        let init = |id| {
            self.hostgroup(id)
                .map_or("", |row| text(row, "init_connect"))
        };
        init(one) == init(other)
    }

    /// The column of query rules and fast routing that names a database.
    pub(crate) fn database_column(self) -> &'static str {
        match self.protocol {
            Protocol::Mysql => "schemaname",
            Protocol::Pgsql => "database",
        }
    }

    /// Whether a user, a rule, a route or a limit sends statements to `hostgroup`.
    pub(crate) fn routes_to(self, hostgroup: u32) -> bool {
        let name = prefix(self.protocol);
        self.document.tables.iter().any(|(table, rows)| {
            let mut rows = rows.iter().filter(|row| {
                (table.starts_with(name) || text(row, "protocol") == name)
                    && text(row, "active") != "0"
            });
            rows.any(|row| {
                (DESTINATION_COLUMNS.iter()).any(|column| number(row, column) == Some(hostgroup))
            })
        })
    }

    /// The first of the writer hostgroups 10, 30, 50 … whose twenty numbers are all unused.
    pub(crate) fn free_hostgroup(self) -> u32 {
        let rows = HOSTGROUP_TABLES.iter().flat_map(|table| self.rows(table));
        let used: Vec<u32> = rows
            .flat_map(|row| {
                let columns = row
                    .keys()
                    .filter(|column| column.ends_with("_hostgroup") || *column == "hostgroup_id");
                columns.filter_map(|column| number(row, column))
            })
            .collect();
        let mut first = 10;
        while used.iter().any(|id| (first..first + 20).contains(id)) {
            first += 20;
        }
        first
    }
}
