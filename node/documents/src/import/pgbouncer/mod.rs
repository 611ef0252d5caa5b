//! `pgbouncer.ini` and its user list as PostgreSQL servers, rules, users and variables.

mod databases;
mod ini;
mod settings;
#[cfg(test)]
mod tests;
mod values;

use std::path::Path;

use self::ini::{Ini, Settings};
use super::FindingClass::{Changed, Ignored, NeedsDecision, NotSupported};
use super::files::{self, FileScope, SourceText};
use super::{Import, ImportError};

/// Reads the file, and `user_list` or else its `auth_file`.
pub fn read(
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
    let mut import = convert(ini, &passwords);
    if let Some(file) = user_list
        .or(auth_file.as_deref())
        .filter(|_| passwords.is_empty())
    {
        let explanation = format!(
            "{} has no users; pgsql_users stays as it is",
            file.display()
        );
        import.report(NeedsDecision, "auth_file", explanation);
    }
    Ok(import.finish())
}

fn convert(mut ini: Ini, passwords: &Settings) -> Import {
    let mut import = Import::default();
    databases::convert(&mut import, &mut ini, passwords.len());
    convert_users(&mut import, &mut ini, passwords);
    for (section, entries) in [("databases", &ini.databases), ("users", &ini.users)] {
        for (name, unused) in entries.iter().filter(|(_, unused)| !unused.is_empty()) {
            let keys: Vec<_> = unused.keys().map(String::as_str).collect();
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
    for (name, value) in &ini.pgbouncer {
        settings::convert(&mut import, name, value);
    }
    settings::carry_defaults(&mut import, &ini.pgbouncer);
    import.report(
        Changed,
        "monitoring",
        "the nodes check the servers with the account of pgsql-monitor_username; create it there",
    );
    import.finish()
}

fn convert_users(import: &mut Import, ini: &mut Ini, passwords: &Settings) {
    let tls = ini
        .pgbouncer
        .remove("client_tls_sslmode")
        .unwrap_or_default();
    if tls.starts_with("verify") {
        import.report(
            NeedsDecision,
            "client_tls_sslmode",
            "clients must use TLS, but their certificates are not checked",
        );
    }
    let use_ssl = u8::from(tls == "require" || tls.starts_with("verify")).to_string();
    let common_limit = ini.pgbouncer.remove("max_user_client_connections");
    for (name, password) in passwords {
        if password.is_empty() {
            import.report(
                NeedsDecision,
                &format!("user {name}"),
                "left out: it has no password, so anybody could log in with it",
            );
            continue;
        }
        if password.starts_with("SCRAM-SHA-256$") {
            import.report(
                NeedsDecision,
                "SCRAM verifiers",
                "they let clients in, but servers need the passwords: set them in pgsql_users",
            );
        }
        let limit = ini
            .users
            .get_mut(name)
            .and_then(|own| own.remove("max_user_client_connections"))
            .or_else(|| common_limit.clone());
        let limit = limit
            .filter(|limit| limit != "0")
            .or_else(|| ini.pgbouncer.get("max_client_conn").cloned());
        let mut columns = vec![
            ("username", name.as_str()),
            ("password", password),
            ("use_ssl", &use_ssl),
        ];
        columns.extend(limit.as_deref().map(|limit| ("max_connections", limit)));
        add_row(import, "pgsql_users", &columns);
    }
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
