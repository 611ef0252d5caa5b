//! The values that PgBouncer accepts for the imported settings. Other values are refused, as
//! PgBouncer does, so that the conversion sees only valid values.

const SSL_MODES: &[&str] = &[
    "disable",
    "allow",
    "prefer",
    "require",
    "verify-ca",
    "verify-full",
];

const WORDS: [(&str, &[&str]); 5] = [
    ("pool_mode", &["session", "transaction", "statement"]),
    ("client_tls_sslmode", SSL_MODES),
    ("server_tls_sslmode", SSL_MODES),
    ("load_balance_hosts", &["round-robin", "disable"]),
    (
        "auth_type",
        &[
            "cert",
            "md5",
            "scram-sha-256",
            "plain",
            "trust",
            "any",
            "hba",
            "ldap",
            "pam",
            "peer",
        ],
    ),
];

const NUMBERS: [&str; 11] = [
    "max_packet_size",
    "port",
    "min_pool_size",
    "reserve_pool",
    "reserve_pool_size",
    "pool_size",
    "default_pool_size",
    "max_client_conn",
    "max_db_connections",
    "max_user_connections",
    "max_user_client_connections",
];

/// Returns the value in the spelling that the conversion expects. An error does not repeat the
/// value.
pub(super) fn normalize(name: &str, value: &str) -> Result<String, String> {
    let has_comment = value.contains([';', '#']);
    let wrong = |expected: &str| {
        let hint = if has_comment {
            "; a comment needs a line of its own"
        } else {
            ""
        };
        format!("{name}: expected {expected}{hint}")
    };
    if let Some((_, words)) = WORDS.iter().find(|(listed, _)| *listed == name) {
        let word = words.iter().find(|word| word.eq_ignore_ascii_case(value));
        let word = word.ok_or_else(|| wrong(&format!("one of {}", words.join(", "))))?;
        return Ok((*word).to_owned());
    }
    let is_seconds = |seconds: f64| seconds.is_finite() && seconds >= 0.0;
    let ends_in_comment = [" ;", " #", "\t;", "\t#"]
        .iter()
        .any(|start| value.contains(start));
    match name {
        "port" | "listen_port" if value.parse::<u16>().is_err() => Err(wrong("a port")),
        _ if NUMBERS.contains(&name) && value.parse::<u32>().is_err() => {
            Err(wrong("a whole number"))
        }
        _ if super::settings::is_time(name) && !value.parse().is_ok_and(is_seconds) => {
            Err(wrong("a number of seconds"))
        }
        "host" | "ignore_startup_parameters" if has_comment => Err(wrong("names")),
        "auth_user" | "auth_dbname" if ends_in_comment => Err(wrong("a name")),
        _ if name.ends_with("_file") && ends_in_comment => Err(wrong("a path")),
        _ => Ok(value.to_owned()),
    }
}
