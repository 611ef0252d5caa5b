//! Imports `pgbouncer.ini` and the user list as PostgreSQL servers, databases, users and variables.

mod databases;
mod hba;
mod ini;
mod lookups;
mod pools;
mod settings;
#[cfg(test)]
mod tests;
mod users;
mod values;

use std::path::Path;

use self::hba::Hba;
use self::ini::{Ini, Settings};
pub use self::settings::{TIMES, VALUES};
use super::FindingClass::{Changed, Ignored, NeedsDecision, NotSupported};
use super::files::{self, FileScope, SourceText};
use super::{Import, ImportError};

/// The entry of `[databases]` for all other databases, and the name for "any" in quorumsql's
/// tables.
const ANY: &str = "*";

/// Marks the query rule that does nothing but replace the rules from before the import.
pub const PLACEHOLDER_COMMENT: &str = "pgsql_databases names the hostgroup of each database";

/// The default of `unix_socket_dir`.
pub(super) const DEFAULT_SOCKET_DIR: &str = "/tmp";

/// The settings that say where PgBouncer listens, as which process, and with which certificate.
pub(super) const LISTENERS: [&str; 8] = [
    "user",
    "pidfile",
    "unix_socket_mode",
    "listen_addr",
    "listen_port",
    "unix_socket_dir",
    "client_tls_cert_file",
    "client_tls_key_file",
];

/// Reads the file, the `auth_hba_file`, and `user_list` or else the `auth_file`.
pub fn read(
    path: &Path,
    user_list: Option<&Path>,
    scope: FileScope<'_>,
) -> Result<Import, ImportError> {
    read_into(Import::default(), path, user_list, scope)
}

/// Reads the file for a node that takes PgBouncer's place, and so can use its Unix sockets.
pub(super) fn read_in_place(path: &Path) -> Result<Import, ImportError> {
    let import = Import {
        is_in_place: true,
        ..Import::default()
    };
    read_into(import, path, None, FileScope::Anywhere)
}

fn read_into(
    mut import: Import,
    path: &Path,
    user_list: Option<&Path>,
    scope: FileScope<'_>,
) -> Result<Import, ImportError> {
    let source = SourceText::read(path, "%include", scope)?;
    let mut ini = ini::parse(&source.text).map_err(|error| source.locate(error))?;
    if ini.is_empty() {
        return Err(ImportError::Empty(path.to_owned()));
    }
    let auth_file = ini
        .pgbouncer
        .remove("auth_file")
        .filter(|name| !name.is_empty())
        .map(|name| path.with_file_name(name));
    let passwords = match user_list.or(auth_file.as_deref()) {
        Some(file) => ini::user_list(&files::read(file, scope)?)
            .map_err(|error| ImportError::Content(file.to_owned(), error))?,
        None => Settings::new(),
    };
    for (subject, line) in ini::subjects(&source.text) {
        import.places.add_name(&subject, source.place(line));
    }
    for name in LISTENERS {
        let value = ini.pgbouncer.get(name).cloned();
        import
            .listeners
            .extend(value.map(|value| (name.to_owned(), value)));
    }
    let hba = read_hba(&mut import, &mut ini, path, scope);
    let mut import = convert(import, ini, &passwords, hba.as_ref());
    if let Some(file) = user_list
        .or(auth_file.as_deref())
        .filter(|_| passwords.is_empty() && !import.document.tables.contains_key("pgsql_users"))
    {
        let explanation = format!(
            "{} has no users; pgsql_users stays as it is",
            file.display()
        );
        import.report(NeedsDecision, "auth_file", explanation);
    }
    Ok(import.finish())
}

/// Reads the `auth_hba_file`. As in PgBouncer, the file applies only with `auth_type = hba`.
fn read_hba(
    import: &mut Import,
    ini: &mut Ini,
    beside: &Path,
    scope: FileScope<'_>,
) -> Option<Hba> {
    let name = ini.pgbouncer.remove(hba::SETTING);
    if ini
        .pgbouncer
        .get("auth_type")
        .is_none_or(|kind| kind != "hba")
    {
        if name.is_some() {
            import.report(Ignored, hba::SETTING, "auth_type is not hba");
        }
        return None;
    }
    let file = beside.with_file_name(name.filter(|name| !name.is_empty())?);
    let text = files::read(&file, scope).map_err(|error| error.to_string());
    let read_list = |name: &str| files::read(&file.with_file_name(name), scope).ok();
    match text.and_then(|text| Hba::parse(&text, &read_list, import)) {
        Ok(hba) => {
            let method = hba.method(import);
            ini.pgbouncer.insert("auth_type".into(), method.into());
            Some(hba)
        }
        Err(why) => {
            import.report(NeedsDecision, hba::SETTING, why);
            None
        }
    }
}

fn convert(mut import: Import, mut ini: Ini, passwords: &Settings, hba: Option<&Hba>) -> Import {
    let accounts = databases::convert(&mut import, &mut ini, passwords);
    users::convert(&mut import, &mut ini, passwords, accounts, hba);
    for (section, entries) in [("databases", &ini.databases), ("users", &ini.users)] {
        for (name, unused) in entries {
            // With 0, an entry has the value of `[pgbouncer]`.
            let set = unused.iter().filter(|(_, value)| *value != "0");
            let keys: Vec<_> = set.map(|(key, _)| key.as_str()).collect();
            if keys.is_empty() {
                continue;
            }
            import.report(
                NotSupported,
                &format!("[{section}] {name}"),
                format!("left out: {}", keys.join(", ")),
            );
        }
    }
    if ini.has_peers {
        import.report(
            Ignored,
            "[peers]",
            "the nodes pass cancel requests on by themselves",
        );
    }
    pools::limit_idle_clients(&mut import, &mut ini.pgbouncer);
    for (name, value) in &ini.pgbouncer {
        settings::convert(&mut import, name, value);
    }
    settings::carry_defaults(&mut import, &ini.pgbouncer);
    import.report(
        Changed,
        "monitoring",
        "the nodes check the servers only if these have the account of pgsql-monitor_username",
    );
    import.finish()
}

fn add_row(import: &mut Import, table: &str, columns: &[(&str, &str)]) {
    let row = columns
        .iter()
        .map(|(name, value)| ((*name).to_owned(), Some((*value).to_owned())));
    import
        .document
        .tables
        .entry(table.to_owned())
        .or_default()
        .push(row.collect());
}
