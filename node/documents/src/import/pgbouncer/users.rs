//! Builds the rows of `pgsql_users`: the user list, the users who are looked up, and the accounts
//! with which PgBouncer logs in to servers.

use std::collections::BTreeMap;

use super::add_row;
use super::hba::Hba;
use super::ini::{Ini, Settings};
use crate::import::FindingClass::{Changed, NeedsDecision};
use crate::import::Import;

/// The row with the settings of all users who are looked up.
const LOOKED_UP: &str = "*";

/// The forced users and the `auth_user`s of `[databases]`.
#[derive(Default)]
pub(super) struct ServerAccounts {
    /// The password of each account; `None` if the user list has the password.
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
    accounts: ServerAccounts,
    hba: Option<&Hba>,
) {
    report_console_users(import, &mut ini.pgbouncer);
    let tls = ini
        .pgbouncer
        .remove("client_tls_sslmode")
        .unwrap_or_default();
    let verifies = tls.starts_with("verify");
    if verifies && import.is_in_place {
        let file = ini.pgbouncer.remove("client_tls_ca_file");
        import.set("pgsql-ssl_c2p_ca", file.unwrap_or_default());
    } else if verifies {
        let text = "clients must use TLS, but only users with require_x509 or a spiffe_id have their certificates checked";
        import.report(NeedsDecision, "client_tls_sslmode", text);
    }
    let offers_tls = !tls.is_empty() && tls != "disable";
    if import.is_in_place {
        import.set("pgsql-have_ssl", offers_tls.to_string());
    } else if !offers_tls {
        let text = "clients are offered TLS unless pgsql-have_ssl is false";
        import.report(Changed, "client_tls_sslmode", text);
    }
    let requires_tls = tls == "require" || verifies;
    let common_limit = ini.pgbouncer.remove("max_user_client_connections");
    let mut listed = BTreeMap::new();
    for (name, password) in passwords {
        let why = match (name.as_str(), password.as_str()) {
            (LOOKED_UP, _) => "left out: this name stands for the users who are looked up",
            (_, "") => {
                // PgBouncer does not look up a name of the user list.
                if accounts.has_lookups && !accounts.passwords.contains_key(name) {
                    add_row(
                        import,
                        "pgsql_users",
                        &[("username", name), ("active", "0")],
                    );
                }
                "left out: it has no password, so anybody could log in with it"
            }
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
            .filter(|limit| limit != "0")
            .or_else(|| common_limit.clone())
            .filter(|limit| limit != "0")
            .or_else(|| ini.pgbouncer.get("max_client_conn").cloned());
        let access = hba.map(|hba| hba.access(name, &listed, import));
        let use_ssl = requires_tls || access.as_ref().is_some_and(|access| access.requires_tls);
        let mut attributes = access.map(|access| access.attributes()).unwrap_or_default();
        if import.is_in_place && requires_tls && hba.is_none() {
            // Naming the Unix socket exempts its clients from TLS, as PgBouncer does.
            attributes["allowed_networks"] = ["0.0.0.0/0", "::/0", "local"].into();
        }
        if import.is_in_place && verifies {
            attributes["require_x509"] = true.into();
        }
        attributes["unset_settings"] = "empty".into();
        let attributes = attributes.to_string();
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
        columns.push(("attributes", &attributes));
        add_row(import, "pgsql_users", &columns);
    }
    if !listed.is_empty() || accounts.has_lookups {
        let text = "each user gets \"unset_settings\": \"empty\": as behind PgBouncer, a custom setting that a client never made may read as '' instead of NULL";
        import.report(Changed, "unset_settings", text);
    }
    add_server_accounts(import, &accounts, passwords);
    if listed.is_empty() && !accounts.has_lookups && !accounts.passwords.is_empty() {
        let text = "it gets only the forced users, so no client can log in: give a user list";
        import.report(NeedsDecision, "pgsql_users", text);
    }
}

/// Reports the console's users instead of importing them. quorumsql's console is on the admin port,
/// whose accounts can do and see more than PgBouncer's, so the operator decides who gets an
/// account.
fn report_console_users(import: &mut Import, settings: &mut Settings) {
    for (setting, variable) in [
        ("admin_users", "admin-admin_credentials"),
        ("stats_users", "admin-stats_credentials"),
    ] {
        if let Some(names) = settings.remove(setting).filter(|names| !names.is_empty()) {
            let text = format!(
                "{names} cannot use the console until you add them to {variable}; it is the database pgbouncer on the admin port, not on the clients' port"
            );
            import.report(NeedsDecision, setting, text);
        }
    }
}

/// Adds a backend-only row for each server account that the user list lacks, or lists with another
/// password.
fn add_server_accounts(import: &mut Import, accounts: &ServerAccounts, listed: &Settings) {
    for (name, own) in &accounts.passwords {
        let subject = format!("user {name}");
        let of_list = listed.get(name).map(String::as_str);
        let password = own.as_deref().or(of_list).unwrap_or_default();
        if password.is_empty() {
            let text = "the nodes log in to servers as this user, and no password is given";
            import.report(NeedsDecision, &subject, text);
        } else if password.starts_with("SCRAM-SHA-256$") {
            let text = "the nodes log in to servers as this user, which a SCRAM verifier cannot do: set its password in pgsql_users";
            import.report(NeedsDecision, &subject, text);
        }
        if of_list.is_none_or(|listed| listed != password || listed.is_empty()) {
            let mut columns = vec![
                ("username", name.as_str()),
                ("password", password),
                ("frontend", "0"),
            ];
            // PgBouncer looks up a client of this name like any other client who is not in the user
            // list.
            if of_list.is_none() && accounts.has_lookups {
                columns.push(("attributes", r#"{"lookup":true}"#));
            }
            add_row(import, "pgsql_users", &columns);
        }
    }
}
