//! Reads the file of `quorumsql run FILE`: a document, `pgbouncer.ini` or `proxysql.cnf`.
//!
//! This is an import on the other proxy's own machine. So the file's listeners count too, and the
//! findings that concern only a move to other machines stop nothing.

mod listeners;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use quorumsql_store::tables::{NEW_CLUSTER_VALUES, Schema};

pub use self::listeners::NodeKeys;
use super::FindingClass::{Changed, Ignored, NeedsDecision, NotSupported};
use super::files::{self, FileScope};
use super::{Finding, Import, ImportError, pgbouncer, proxysql};
use crate::{Document, DocumentError, yaml};

const ADMIN_ACCOUNTS: &str = "admin-admin_credentials";
const STATS_ACCOUNTS: &str = "admin-stats_credentials";

/// The variables with which the cluster of a file starts: it has no account with a default password.
pub const FIRST_VALUES: [(&str, &str); 3] = [
    (STATS_ACCOUNTS, ""),
    ("mysql-monitor_username", ""),
    ("pgsql-monitor_username", ""),
];

/// PgBouncer's settings whose findings take nothing from clients or their protection here.
const HARMLESS_IN_PLACE: [&str; 6] = [
    "admin_users",
    "stats_users",
    "ignore_startup_parameters",
    "server_tls_ca_file",
    "server_tls_cert_file",
    "server_tls_key_file",
];

/// A file that a node serves from.
pub struct ServedFile {
    /// The settings of the node itself, such as its listeners.
    pub node: NodeKeys,
    /// The address for clients if the file names none.
    pub default_host: &'static str,
    /// PgBouncer's `pidfile`.
    pub pid_file: Option<PathBuf>,
    import: Import,
    /// The file's path, for messages.
    name: String,
}

impl ServedFile {
    /// Reads `path`, whose ending tells the format. `lookup` gives the environment's variables.
    ///
    /// # Errors
    /// The file cannot be read, or has a mistake.
    pub fn read(path: &Path, lookup: impl Fn(&str) -> Option<String>) -> Result<Self, ImportError> {
        let ending = path.extension().unwrap_or_default().to_ascii_lowercase();
        let mut default_host = "127.0.0.1";
        let mut pid_file = None;
        let (mut import, node) = match ending.to_str() {
            Some("yaml" | "yml" | "json") => {
                let mut import = read_document(path)?;
                let node = NodeKeys::take_variables(&mut import);
                (import, node)
            }
            Some("ini") => {
                let mut import = pgbouncer::read_in_place(path)?;
                let is_used = |name: &str| pgbouncer::LISTENERS.contains(&name);
                import.findings.retain(|finding| !is_used(&finding.subject));
                let named = import
                    .listeners
                    .get("pidfile")
                    .filter(|name| !name.is_empty());
                pid_file = named.map(|name| path.with_file_name(name));
                let node = NodeKeys::of_pgbouncer(&mut import, path);
                (import, node)
            }
            Some("cnf" | "cfg" | "conf") => {
                let mut import = proxysql::file::read(path, FileScope::Anywhere)?;
                import.check()?;
                // ProxySQL's default for `mysql-interfaces` and `pgsql-interfaces`.
                default_host = "0.0.0.0";
                let node = NodeKeys::take_variables(&mut import);
                (proxysql::migrate_file(import), node)
            }
            _ => return Err(ImportError::UnknownFormat(path.to_owned())),
        };
        let filled = import.document.fill_in(lookup);
        let mut file = Self {
            node,
            default_host,
            pid_file,
            import,
            name: path.display().to_string(),
        };
        if let Err(error) = filled {
            return Err(ImportError::Refused(file.explain(&error)));
        }
        // An import replaces the account `admin`, and warns of that. Here the account stays.
        let is_void = |it: &Finding| it.subject == ADMIN_ACCOUNTS && it.class == NeedsDecision;
        file.import.findings.retain(|finding| !is_void(finding));
        file.close_default_accounts();
        Ok(file)
    }

    /// Whether the file has a table or a variable of the protocol with this prefix.
    pub fn uses(&self, prefix: &str) -> bool {
        let Document { tables, variables } = &self.import.document;
        let mut names = tables.keys().chain(variables.keys());
        names.any(|name| name.starts_with(prefix))
    }

    /// The findings to log.
    pub fn findings(&self) -> &[Finding] {
        &self.import.findings
    }

    /// Fails with the findings that the operator must accept before the file is served.
    ///
    /// # Errors
    /// There are such findings.
    pub fn check_findings(&self) -> Result<(), ImportError> {
        let stopping = self.findings().iter().filter(|it| self.stops(it));
        let text: String = stopping.map(|it| self.describe(it) + "\n").collect();
        if text.is_empty() {
            return Ok(());
        }
        Err(ImportError::Refused(format!(
            "{text}Change the file, or add --accept-findings to serve it as described"
        )))
    }

    /// Puts the file and the line before a finding.
    pub fn describe(&self, finding: &Finding) -> String {
        let place = self.import.places.of_name(&finding.subject);
        format!("{}: {finding}", place.unwrap_or(&self.name))
    }

    /// Puts the line and the setting before a `mistake` in the node's `section.key`. `None` if the
    /// file does not name that setting.
    pub fn locate_key(&self, key: &str, mistake: &str) -> Option<String> {
        // PgBouncer has a setting of its own for the socket among the clients' addresses.
        let socket = mistake.contains("/.s.PGSQL.").then_some("unix_socket_dir");
        socket
            .into_iter()
            .chain(listeners::settings_of(key))
            .find_map(|name| {
                let place = self.import.places.of_name(name)?;
                Some(format!("{place}: {name}: {mistake}"))
            })
    }

    fn stops(&self, finding: &Finding) -> bool {
        let subject = finding.subject.as_str();
        let value = self.import.document.variables.get(subject);
        let is_caution = value.is_some_and(|value| proxysql::caution(subject, value).is_some());
        match finding.class {
            NotSupported => true,
            NeedsDecision => !is_caution && !HARMLESS_IN_PLACE.contains(&subject),
            Changed | Ignored => false,
        }
    }

    /// The configuration that the file describes. The account `admin` keeps `admin_password`, unless
    /// the file has a password of its own for it.
    pub fn document(&self, admin_password: Option<&str>) -> Document {
        let mut document = self.import.document.clone();
        if let Some(accounts) = document.variables.get_mut(ADMIN_ACCOUNTS) {
            *accounts = with_admin(accounts, admin_password);
        }
        // A file with a password means the default name, which the cluster does not start with.
        for prefix in ["mysql", "pgsql"] {
            let has = |name| document.variables.contains_key(&format!("{prefix}-{name}"));
            if has("monitor_password") && !has("monitor_username") {
                let name = format!("{prefix}-monitor_username");
                document.variables.insert(name, "monitor".into());
            }
        }
        document
    }

    /// Puts the file and the line before a refusal of [`Self::document`].
    pub fn locate(&self, refusal: &str) -> String {
        let place = self.import.places.of_message(refusal);
        format!("{}: {refusal}", place.unwrap_or(&self.name))
    }

    /// Like [`Self::locate`], for an error that may name a row by its position.
    pub fn explain(&self, error: &DocumentError) -> String {
        match error {
            DocumentError::Row { table, number, .. } => {
                let rows = self.import.document.tables.get(*table);
                let row = rows.and_then(|rows| rows.get(number - 1));
                let place = row.and_then(|row| self.import.places.of_row(table, row));
                format!("{}: {error}", place.unwrap_or(&self.name))
            }
            _ => self.locate(&error.to_string()),
        }
    }

    /// Removes the accounts that have ProxySQL's well-known passwords, as its sample files do.
    fn close_default_accounts(&mut self) {
        for (variable, default) in [
            (ADMIN_ACCOUNTS, "admin:admin"),
            (STATS_ACCOUNTS, "stats:stats"),
        ] {
            let Some(accounts) = self.import.document.variables.get_mut(variable) else {
                continue;
            };
            let all: Vec<_> = accounts.split(';').map(str::trim).collect();
            if all.contains(&default) {
                let others: Vec<_> = all.into_iter().filter(|it| *it != default).collect();
                *accounts = others.join(";");
                let why = "the account with the well-known default password is left out";
                self.import.report(Changed, variable, why);
            }
        }
    }
}

/// Extends `document` so that it also undoes the tables and variables that only `previous` has.
pub fn undo_removed(document: &mut Document, previous: &Document, admin_password: Option<&str>) {
    for table in previous.tables.keys() {
        document.tables.entry(table.clone()).or_default();
    }
    for name in previous.variables.keys() {
        let mut first_values = FIRST_VALUES.iter().chain(&NEW_CLUSTER_VALUES);
        let first = match first_values.find(|(other, _)| other == name) {
            Some((_, value)) => Some((*value).to_owned()),
            None if name == ADMIN_ACCOUNTS => {
                admin_password.map(|_| with_admin("", admin_password))
            }
            None => Schema::newest().variable(name).map(|it| it.default.into()),
        };
        if let Some(first) = first {
            document.variables.entry(name.clone()).or_insert(first);
        }
    }
}

/// Adds the account `admin` to a list that lacks it.
fn with_admin(accounts: &str, password: Option<&str>) -> String {
    let has_admin = accounts
        .split(';')
        .any(|it| it.trim().starts_with("admin:"));
    match password {
        Some(password) if accounts.is_empty() => format!("admin:{password}"),
        Some(password) if !has_admin && accounts.contains(':') => {
            format!("admin:{password};{accounts}")
        }
        _ => accounts.into(),
    }
}

fn read_document(path: &Path) -> Result<Import, ImportError> {
    let text = files::read(path, FileScope::Anywhere)?;
    let parsed = yaml::check_encoding(&text).and_then(|()| yaml::parse_with_lines(&text));
    let (document, lines) = parsed.map_err(|error| ImportError::Content(path.to_owned(), error))?;
    let mut import = Import::from(document);
    let place = |line: usize| format!("{}: line {line}", path.display());
    let Document { tables, variables } = &import.document;
    for name in variables.keys().chain(tables.keys()) {
        if let Some(line) = lines.of_name(name) {
            import.places.add_name(name, place(line));
        }
    }
    for (table, rows) in tables {
        for (row, number) in rows.iter().zip(1..) {
            if let Some(line) = lines.of_row(table, number) {
                import.places.add_row(table, row, place(line));
            }
        }
    }
    Ok(import)
}
