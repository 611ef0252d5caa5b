//! Stored passwords that are hashes against which the node cannot check a login.

use quorumsql_config::Protocol;
use quorumsql_documents::password_hashes::additional_password;
use quorumsql_store::command::TableRows;
use quorumsql_wire::hashes::{is_hash, may_be_ed25519_key};
use quorumsql_wire::mysql::auth::{Sha2Hash, StoredPassword};
use quorumsql_wire::pgsql::scram::Verifier;
use serde_json::Value;

use crate::row::{attributes_of, each};

/// The most users that one LOAD warns of by name.
const MAX_WARNINGS: usize = 20;

/// Whether `stored` is a hash that admits no client of `protocol`.
pub(crate) fn admits_nobody(protocol: Protocol, stored: &str) -> bool {
    match protocol {
        Protocol::Mysql => {
            matches!(StoredPassword::parse(stored.as_bytes()), StoredPassword::Sha2(hash) if !hash.is_usable())
        }
        Protocol::Pgsql => {
            is_hash(stored.as_bytes())
                && !stored.starts_with("md5")
                && Verifier::parse(stored).is_none()
        }
    }
}

/// The value against which logins are checked. A possible ed25519 key may be a password, which the
/// server decides. With a `backend_user` the server is not asked, so the value admits nobody.
pub(crate) fn in_force(table: &TableRows, attributes: &Value, stored: String) -> String {
    if table.table == "mysql_users"
        && attributes.get("backend_user").is_some()
        && may_be_ed25519_key(&stored)
    {
        return String::from_utf8_lossy(&Sha2Hash::UNMATCHED.text()).into_owned();
    }
    stored
}

/// LOAD's warnings about the hashes in a table of users.
pub(crate) fn check(table: &TableRows, protocol: Protocol) -> Result<Vec<String>, String> {
    let mut warnings = Vec::new();
    each(table, |row| {
        if !row.flag("active")? {
            return Ok(());
        }
        let attributes = attributes_of(&row).unwrap_or_default();
        let additional = attributes["additional_password"]
            .as_str()
            .map(additional_password);
        for (name, stored) in [
            ("password", row.optional_text("password")?),
            ("additional_password", additional),
        ] {
            let stored = in_force(table, &attributes, stored.unwrap_or_default());
            let text = if admits_nobody(protocol, &stored) {
                "is a hash that the node cannot check, so it lets nobody in; store the password \
                 itself, or a hash in a supported format"
            } else if protocol == Protocol::Mysql && may_be_ed25519_key(&stored) {
                "may be a key of MariaDB's ed25519, which no server takes for a password; if so, \
                 store the password itself"
            } else {
                continue;
            };
            warnings.push(row.error(name, text));
        }
        Ok(())
    })?;
    if warnings.len() > MAX_WARNINGS {
        let more = warnings.drain(MAX_WARNINGS..).count();
        warnings.push(format!(
            "{}: {more} more such hashes are not listed",
            table.table
        ));
    }
    Ok(warnings)
}
