//! Hashes the passwords that no server needs in clear, into the forms that `mysql_users` and
//! `pgsql_users` accept.

use data_encoding::HEXLOWER_PERMISSIVE;
use quorumsql_wire::hashes::may_be_ed25519_key;
use quorumsql_wire::mysql::auth::{StoredPassword, native_hash_text};
use quorumsql_wire::pgsql::password::StoredPassword as PgsqlPassword;
use quorumsql_wire::pgsql::scram::Verifier;

/// PostgreSQL's default (`scram_iterations`).
const SCRAM_ITERATIONS: u32 = 4096;

/// The hash that replaces a clear text in `column` of `table`; `None` if the value stays unchanged.
pub fn stored(table: &str, column: &str, value: &str) -> Option<String> {
    let hash = if table.starts_with("pgsql_") {
        scram
    } else {
        native
    };
    match column {
        "password" => hash(value),
        // The only secret in `attributes` is `additional_password`.
        "attributes" => {
            let mut attributes: serde_json::Value = serde_json::from_str(value).ok()?;
            let password = attributes.get_mut("additional_password")?;
            *password = hash(&additional_password(password.as_str()?))?.into();
            Some(attributes.to_string())
        }
        _ => None,
    }
}

/// Decodes an `additional_password`, which ProxySQL stores as `HEX(password)`. Any other text, such
/// as a hash from [`stored`], is returned unchanged.
pub fn additional_password(written: &str) -> String {
    HEXLOWER_PERMISSIVE
        .decode(written.as_bytes())
        .ok()
        .and_then(|bytes| String::from_utf8(bytes).ok())
        .unwrap_or_else(|| written.to_owned())
}

/// Whether [`stored`] could have turned `value` into `hash`. SCRAM has a random salt, so hashing
/// again would give a different result.
pub(crate) fn is_hash_of(table: &str, column: &str, hash: &str, value: &str) -> bool {
    if column == "attributes" {
        let split = |json: &str| {
            let mut attributes: serde_json::Value = serde_json::from_str(json).ok()?;
            Some((
                attributes
                    .get_mut("additional_password")?
                    .take()
                    .as_str()?
                    .to_owned(),
                attributes,
            ))
        };
        let (Some((hash, rest)), Some((value, given_rest))) = (split(hash), split(value)) else {
            return false;
        };
        rest == given_rest && is_hash_of(table, "password", &hash, &additional_password(&value))
    } else if table.starts_with("pgsql_") {
        hash.starts_with("SCRAM-")
            && PgsqlPassword::parse(hash).verify_cleartext("", value.as_bytes())
    } else {
        native(value).is_some_and(|own| own == hash)
    }
}

/// The `mysql_native_password` hash: `*` and 40 hex digits. Every MySQL client can log in against
/// this hash, with or without TLS.
fn native(password: &str) -> Option<String> {
    let StoredPassword::Clear(clear) = StoredPassword::parse(password.as_bytes()) else {
        return None;
    };
    (!may_be_ed25519_key(password)).then(|| native_hash_text(&clear))
}

fn scram(password: &str) -> Option<String> {
    let PgsqlPassword::Plain(clear) = PgsqlPassword::parse(password) else {
        return None;
    };
    let mut salt = [0; 16];
    // Without random bytes, the password stays unhashed.
    getrandom::fill(&mut salt).ok()?;
    Some(Verifier::derive(clear.as_bytes(), &salt, SCRAM_ITERATIONS).to_stored())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clear_texts_become_hashes_and_hashes_stay() {
        let native = "*2470C0C06DEE42FD1618BB99005ADCA2EC9D1E19";
        for (column, value, expected) in [
            ("password", "password", Some(native.to_owned())),
            ("password", native, None),
            ("password", "", None),
            (
                "attributes",
                r#"{"additional_password":"70617373776F7264"}"#,
                Some(format!(r#"{{"additional_password":"{native}"}}"#)),
            ),
            (
                "attributes",
                r#"{"additional_password":"password"}"#,
                Some(format!(r#"{{"additional_password":"{native}"}}"#)),
            ),
            ("attributes", "{}", None),
            ("attributes", "", None),
            ("comment", "password", None),
        ] {
            assert_eq!(
                stored("mysql_users", column, value),
                expected,
                "{column} {value}"
            );
        }
        let verifier = stored("pgsql_users", "password", "secret").unwrap();
        assert!(
            PgsqlPassword::parse(&verifier).verify_cleartext("ann", b"secret"),
            "{verifier}"
        );
        assert_eq!(stored("pgsql_users", "password", &verifier), None);
    }
}
