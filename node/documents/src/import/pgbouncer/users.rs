//! The rows of `pgsql_users`: the user list, the users who are looked up, and the accounts as which
//! PgBouncer itself logs in to servers.

use std::collections::BTreeMap;

use super::add_row;
use super::hba::Hba;
use super::ini::{Ini, Settings};
use crate::import::FindingClass::{Ignored, NeedsDecision};
use crate::import::Import;

/// The row with the settings of all users who are looked up.
const LOOKED_UP: &str = "*";

/// The forced users and the `auth_user`s of `[databases]`.
#[derive(Default)]
pub(super) struct ServerAccounts {
    /// `None` = the user list has the password.
    passwords: BTreeMap<String, Option<String>>,
    has_lookups: bool,
}

impl ServerAccounts {
    pub(super) fn add_forced(&mut self, import: &mut Import, name: &str, password: Option<String>) {
        let known = self.passwords.entry(name.to_owned()).or_default();
        match (&*known, password) {
            (None, password) => *known = password,
            (Some(first), Some(other)) if *first != other => {
                let text =
                    "databases give it different passwords for their servers; the first is taken";
                import.report(NeedsDecision, &format!("user {name}"), text);
            }
            _ => {}
        }
    }

    pub(super) fn add_auth_user(&mut self, name: &str) {
        self.passwords.entry(name.to_owned()).or_default();
        self.has_lookups = true;
    }
}

pub(super) fn convert(
    import: &mut Import,
    ini: &mut Ini,
    passwords: &Settings,
    mut accounts: ServerAccounts,
    hba: Option<&Hba>,
) {
    convert_lookups(import, &mut ini.pgbouncer, &mut accounts);
    let tls = ini
        .pgbouncer
        .remove("client_tls_sslmode")
        .unwrap_or_default();
    if tls.starts_with("verify") {
        let text =
            "clients must use TLS, but only users with a spiffe_id have their certificates checked";
        import.report(NeedsDecision, "client_tls_sslmode", text);
    }
    let requires_tls = tls == "require" || tls.starts_with("verify");
    let common_limit = ini.pgbouncer.remove("max_user_client_connections");
    let mut listed = BTreeMap::new();
    for (name, password) in passwords {
        let why = match (name.as_str(), password.as_str()) {
            (LOOKED_UP, _) => "left out: this name stands for the users who are looked up",
            (_, "") => "left out: it has no password, so anybody could log in with it",
            (name, password) => {
                listed.insert(name, password);
                continue;
            }
        };
        import.report(NeedsDecision, &format!("user {name}"), why);
    }
    let looked_up = accounts.has_lookups.then_some((&LOOKED_UP, &""));
    for (name, password) in listed.iter().chain(looked_up) {
        let own_limit = ini
            .users
            .get_mut(*name)
            .and_then(|own| own.remove("max_user_client_connections"));
        let limit = own_limit
            .or_else(|| common_limit.clone())
            .filter(|limit| limit != "0")
            .or_else(|| ini.pgbouncer.get("max_client_conn").cloned());
        let access = hba.map(|hba| hba.access(name, import));
        let use_ssl = requires_tls || access.as_ref().is_some_and(|access| access.requires_tls);
        let attributes = access
            .map(|access| serde_json::json!({ "allowed_networks": access.networks }).to_string());
        let mut columns = vec![
            ("username", *name),
            ("password", password),
            ("use_ssl", if use_ssl { "1" } else { "0" }),
        ];
        let for_servers = accounts.passwords.get(*name).and_then(Option::as_deref);
        columns.extend(
            for_servers
                .filter(|other| other != password)
                .map(|_| ("backend", "0")),
        );
        columns.extend(limit.as_deref().map(|limit| ("max_connections", limit)));
        columns.extend(attributes.as_deref().map(|json| ("attributes", json)));
        add_row(import, "pgsql_users", &columns);
    }
    add_server_accounts(import, &accounts, &listed);
    if listed.is_empty() && !accounts.has_lookups && !accounts.passwords.is_empty() {
        let text = "it gets only the forced users, so no client can log in: give a user list";
        import.report(NeedsDecision, "pgsql_users", text);
    }
    if accounts.has_lookups {
        let named = hba.into_iter().flat_map(Hba::named_users);
        for name in named.filter(|name| !listed.contains_key(name)) {
            let text = "its own lines of the auth_hba_file are left out: users who are looked up all get those for `all`";
            import.report(NeedsDecision, &format!("user {name}"), text);
        }
    }
}

/// `auth_user`, `auth_query` and `auth_dbname` of `[pgbouncer]`.
fn convert_lookups(import: &mut Import, settings: &mut Settings, accounts: &mut ServerAccounts) {
    for name in ["auth_user", "auth_query", "auth_dbname"] {
        let Some(value) = settings.remove(name).filter(|value| !value.is_empty()) else {
            continue;
        };
        if name == "auth_user" {
            accounts.add_auth_user(&value);
        }
        if accounts.has_lookups {
            import.set(&format!("pgsql-{name}"), value);
        } else {
            import.report(
                Ignored,
                name,
                "there is no auth_user, so nobody is looked up",
            );
        }
    }
}

/// An account that the user list does not give with the same password gets a row by which no
/// client can log in.
fn add_server_accounts(
    import: &mut Import,
    accounts: &ServerAccounts,
    listed: &BTreeMap<&str, &str>,
) {
    for (name, own) in &accounts.passwords {
        let (subject, of_list) = (format!("user {name}"), listed.get(name.as_str()).copied());
        let password = own.as_deref().or(of_list).unwrap_or_default();
        if password.is_empty() {
            let text = "the nodes log in to servers as this user, and no password is given";
            import.report(NeedsDecision, &subject, text);
        } else if password.starts_with("SCRAM-SHA-256$") {
            let text = "the nodes log in to servers as this user, which a SCRAM verifier cannot do: set its password in pgsql_users";
            import.report(NeedsDecision, &subject, text);
        }
        if of_list.is_none() && own.is_some() && accounts.has_lookups {
            let text = "clients cannot log in under this name, since a name with a row is not looked up; frontend = 1 lets them";
            import.report(NeedsDecision, &subject, text);
        }
        if of_list != Some(password) {
            add_row(
                import,
                "pgsql_users",
                &[
                    ("username", name),
                    ("password", password),
                    ("frontend", "0"),
                ],
            );
        }
    }
}
