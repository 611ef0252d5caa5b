//! Imports the settings of `[pgbouncer]` that the databases and users have not consumed.

use std::ops::RangeInclusive;

use quorumsql_store::tables::{NO_TIME_LIMIT_MS, Schema};

use super::ini::Settings;
use crate::import::FindingClass::{Changed, Ignored, NeedsDecision, NotSupported};
use crate::import::Import;

/// PgBouncer's times, in seconds, and the corresponding variables, in milliseconds.
pub const TIMES: [(&str, &str); 8] = [
    ("client_idle_timeout", "pgsql-wait_timeout"),
    ("client_login_timeout", "pgsql-connect_timeout_client"),
    (
        "idle_transaction_timeout",
        "pgsql-max_transaction_idle_time",
    ),
    ("query_timeout", "pgsql-default_query_timeout"),
    ("query_wait_timeout", "pgsql-connect_timeout_server_max"),
    ("server_connect_timeout", "pgsql-connect_timeout_server"),
    ("server_lifetime", "pgsql-connection_max_age_ms"),
    ("transaction_timeout", "pgsql-max_transaction_time"),
];

/// PgBouncer's settings whose values are copied unchanged, and the corresponding variables.
pub const VALUES: [(&str, &str); 8] = [
    ("auth_dbname", "pgsql-auth_dbname"),
    ("auth_query", "pgsql-auth_query"),
    ("auth_user", "pgsql-auth_user"),
    ("max_client_conn", "pgsql-max_connections"),
    ("server_login_retry", "pgsql-shun_recovery_time_sec"),
    ("server_tls_ca_file", "pgsql-ssl_p2s_ca"),
    ("server_tls_cert_file", "pgsql-ssl_p2s_cert"),
    ("server_tls_key_file", "pgsql-ssl_p2s_key"),
];

/// Prefixes of the settings that are not needed, with the reason.
const NOT_NEEDED: [(&[&str], &str); 5] = [
    (
        &[
            "listen_",
            "unix_socket_",
            "client_tls_",
            "log_",
            "logfile",
            "syslog",
            "verbose",
            "pidfile",
            "user",
        ],
        "see each node's configuration file",
    ),
    (
        &[
            "autodb_",
            "pool_idle_",
            "suspend_",
            "job_name",
            "service_name",
            "conffile",
        ],
        "it is about PgBouncer's own process",
    ),
    (
        &[
            "tcp_",
            "pkt_buf",
            "sbuf_",
            "so_reuseport",
            "peer_id",
            "dns_",
            "resolv_conf",
        ],
        "it tunes PgBouncer's own networking",
    ),
    (
        &["server_check_"],
        "idle connections are pinged every pgsql-ping_interval_server_msec",
    ),
    (
        &["max_prepared_statements", "track_extra_"],
        "prepared statements and parameters always follow their client",
    ),
];

/// PgBouncer's defaults that differ from quorumsql's defaults.
const OTHER_DEFAULTS: [(&str, &str); 10] = [
    ("auth_type", "md5"),
    ("client_idle_timeout", "0"),
    ("client_login_timeout", "60"),
    ("idle_transaction_timeout", "0"),
    ("max_client_conn", "100"),
    ("query_timeout", "0"),
    ("query_wait_timeout", "120"),
    ("server_connect_timeout", "15"),
    ("server_login_retry", "15"),
    ("transaction_timeout", "0"),
];

/// The defaults, in PgBouncer 1.18 to 1.26, of settings that have no counterpart. A file from a
/// template spells them out, and asks for nothing by that. Most others are 0 or empty.
const PLAIN_DEFAULTS: [(&str, &[&str]); 5] = [
    ("cancel_wait_timeout", &["10", "10.0"]),
    ("query_wait_notify", &["5", "5.0"]),
    ("scram_iterations", &["4096"]),
    ("server_tls_ciphers", &["default", "fast", "secure"]),
    ("server_tls_protocols", &["secure", "all"]),
];

/// The default of `max_packet_size`.
const ANY_PACKET: &str = "2147483647";

/// Whether the setting is imported as a time.
pub(super) fn is_time(name: &str) -> bool {
    matches!(name, "server_login_retry" | "reserve_pool_timeout")
        || TIMES.iter().any(|(theirs, _)| *theirs == name)
}

/// Imports the defaults of the settings that the file lacks.
pub(super) fn carry_defaults(import: &mut Import, given: &Settings) {
    let text = "a client that has waited too long gets an error, but stays connected";
    import.report(Changed, "query_wait_timeout", text);
    if import.is_in_place && !given.contains_key("max_packet_size") {
        convert(import, "max_packet_size", ANY_PACKET);
    }
    for (name, value) in OTHER_DEFAULTS
        .into_iter()
        .filter(|(name, _)| !given.contains_key(*name))
    {
        let mut converted = Import::default();
        convert(&mut converted, name, value);
        for (variable, ours) in converted.document.variables {
            let explanation = format!("{ours} stands for PgBouncer's default, {name} = {value}");
            import.report(Changed, &variable, explanation);
            import.set(&variable, ours);
        }
    }
}

pub(super) fn convert(import: &mut Import, name: &str, value: &str) {
    let counterpart = |list: &[(&str, &'static str)]| {
        list.iter()
            .find(|(theirs, _)| *theirs == name)
            .map(|(_, ours)| *ours)
    };
    if let Some(variable) = counterpart(&TIMES) {
        return convert_time(import, name, variable, value);
    }
    if let Some(variable) = counterpart(&VALUES) {
        if name.ends_with("_file") && !value.is_empty() {
            import.report(NeedsDecision, name, "the path must exist on every node");
        }
        // PgBouncer's manual writes seconds as `15.0`.
        let seconds = value.parse::<f64>().ok().filter(|_| is_time(name));
        let value = seconds.map_or_else(|| value.to_owned(), |seconds| seconds.ceil().to_string());
        return import.set(variable, value);
    }
    let is_default = |(setting, defaults): &(&str, &[&str])| {
        *setting == name && (defaults.iter()).any(|default| default.eq_ignore_ascii_case(value))
    };
    if PLAIN_DEFAULTS.iter().any(is_default) {
        return import.report(Ignored, name, "it has PgBouncer's default");
    }
    match (name, value.to_ascii_lowercase().trim_end_matches(';')) {
        ("max_packet_size", _) => {
            let bytes = value.parse().ok().filter(|bytes| *bytes > 0);
            let allowed = range_of("pgsql-max_allowed_packet");
            let bytes = bytes.unwrap_or(i64::MAX).clamp(*allowed.start(), *allowed.end());
            import.set("pgsql-max_allowed_packet", bytes.to_string());
        }
        ("auth_type", "plain") => import.set("pgsql-authentication_method", "1".into()),
        ("auth_type", "md5") => import.set("pgsql-authentication_method", "2".into()),
        ("auth_type", "scram-sha-256") => import.set("pgsql-authentication_method", "3".into()),
        ("tcp_keepalive", on @ ("0" | "1")) => {
            import.set("pgsql-use_tcp_keepalive", (on == "1").to_string())
        }
        ("tcp_keepidle", seconds) if seconds != "0" => {
            import.set("pgsql-tcp_keepalive_time", seconds.into())
        }
        ("server_reset_query", "discard all") | ("server_idle_timeout", "600" | "600.0") | ("stats_period", "60") => {}
        ("server_reset_query", "") => {
            import.report(Changed, name, "no client finds the state of another all the same");
        }
        ("server_idle_timeout", _) => import.report(
            Changed,
            name,
            "idle connections are closed after 600 s, or after 5 s beyond the hostgroup's free_connections_pct",
        ),
        ("stats_period", _) => import.report(Changed, name, "averages cover one to two minutes"),
        ("auth_ident_file", file) if !file.is_empty() => import.report(
            NotSupported,
            name,
            "its maps serve only the methods cert and peer, which are not imported",
        ),
        ("auth_type", _) => import.report(
            NeedsDecision,
            name,
            format!("{value} is not imported: users log in by password, from any address"),
        ),
        ("ignore_startup_parameters", list) => report_ignored_parameters(import, name, list),
        ("client_tls_protocols", "tlsv1.3") => {
            import.report(NeedsDecision, name, "clients may also use TLS 1.2");
        }
        ("server_reset_query", _) => import.report(
            NeedsDecision,
            name,
            "it is not run: the nodes reset connections in their own way",
        ),
        _ => match NOT_NEEDED
            .iter()
            .find(|(starts, _)| starts.iter().any(|start| name.starts_with(start)))
        {
            Some((_, why)) => import.report(Ignored, name, *why),
            None if matches!(value, "0" | "0.0" | "") => import.report(Ignored, name, "it is switched off"),
            None => import.report(NotSupported, name, "no such setting here"),
        },
    }
}

/// Reports `ignore_startup_parameters`. PgBouncer drops these parameters of a client's login, but
/// in quorumsql they take effect.
fn report_ignored_parameters(import: &mut Import, name: &str, list: &str) {
    for parameter in list.split(',').map(str::trim).filter(|one| !one.is_empty()) {
        // Drivers send `extra_float_digits` to get all digits of floats, which servers print
        // anyway.
        let class = if parameter == "extra_float_digits" {
            Changed
        } else {
            NeedsDecision
        };
        let explanation = format!("PgBouncer drops a client's {parameter}; here it takes effect");
        import.report(class, name, explanation);
    }
}

fn range_of(variable: &str) -> RangeInclusive<i64> {
    let description = Schema::newest().variable(variable);
    let min = description.and_then(|description| description.min);
    let max = description.and_then(|description| description.max_or_allowed.parse().ok());
    min.unwrap_or(0)..=max.unwrap_or(i64::MAX)
}

fn convert_time(import: &mut Import, name: &str, variable: &str, value: &str) {
    let Ok(seconds) = value.parse::<f64>() else {
        return import.report(
            NeedsDecision,
            name,
            "left out: expected a number of seconds",
        );
    };
    let (min, max) = range_of(variable).into_inner();
    let given = (seconds * 1000.0).round() as i64;
    let taken = match given {
        // In `server_lifetime`, 0 means "use a connection once"; in the other settings, 0 means "no
        // limit".
        0 if name == "server_lifetime" => 1,
        0 if min > 0 => max,
        _ => given.clamp(min, max),
    };
    if taken != given && taken != NO_TIME_LIMIT_MS {
        import.report(
            Changed,
            name,
            format!("{variable} = {taken} ms is the nearest value"),
        );
    }
    import.set(variable, taken.to_string());
}
