//! The data plane's variables and TLS settings, parsed from the global variables.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumsql_config::origin::NO_SCHEMA;
use quorumsql_config::tls::TlsVersions;
use quorumsql_config::{
    CacheSettings, GuardMode, HintOrder, MysqlProtocol, Paused, Pipelining, Protocol, TlsMode,
    Variables,
};
use quorumsql_store::pauses;
use quorumsql_store::tables::NO_TIME_LIMIT_MS;
use quorumsql_wire::sql::ScanOptions;

use crate::tls::ServerFiles;
use crate::variable_map::Prefixed;

/// The optional parts of MySQL's protocol.
pub(crate) fn mysql_protocol(from: &Prefixed<'_>) -> MysqlProtocol {
    /// The level that zlib uses for -1.
    const ZLIB_DEFAULT: u32 = 6;
    let d = MysqlProtocol::default();
    let level = from.number("protocol_compression_level", i64::from(d.compression_level));
    MysqlProtocol {
        compression: from.flag("have_compress", d.compression),
        compression_level: u32::try_from(level.min(9)).unwrap_or(ZLIB_DEFAULT),
        local_infile: from.flag("enable_load_data_local_infile", d.local_infile),
        deprecate_eof: from.flag("enable_client_deprecate_eof", d.deprecate_eof)
            && from.flag("enable_server_deprecate_eof", d.deprecate_eof),
    }
}

/// The variables that the data plane knows.
pub(crate) fn dataplane(from: &Prefixed<'_>, protocol: Protocol) -> Variables {
    let d = Variables::default();
    let text = |name: &str, default: String| from.text(name).map_or(default, str::to_owned);
    let charset = match protocol {
        Protocol::Mysql => "default_charset",
        Protocol::Pgsql => "default_client_encoding",
    };
    Variables {
        connect_timeout_client: from.millis("connect_timeout_client", d.connect_timeout_client),
        proxy_protocol_networks: from
            .text("proxy_protocol_networks")
            .and_then(|list| list.parse().ok())
            .unwrap_or_default(),
        keepalive: from
            .flag("use_tcp_keepalive", true)
            .then(|| Duration::from_secs(from.number("tcp_keepalive_time", 120))),
        host_cache_size: from.number("client_host_cache_size", d.host_cache_size),
        host_error_limit: from.number("client_host_error_counts", d.host_error_limit),
        connect_timeout_server: from.millis("connect_timeout_server", d.connect_timeout_server),
        connect_timeout_server_max: from
            .millis("connect_timeout_server_max", d.connect_timeout_server_max),
        dns_refresh_interval: from.millis(
            "monitor_local_dns_cache_refresh_interval",
            d.dns_refresh_interval,
        ),
        dns_ttl: from.millis("monitor_local_dns_cache_ttl", d.dns_ttl),
        connect_retries_on_failure: from
            .number("connect_retries_on_failure", d.connect_retries_on_failure),
        connect_retries_delay: from.millis("connect_retries_delay", d.connect_retries_delay),
        ping_timeout_server: from.millis("ping_timeout_server", d.ping_timeout_server),
        ping_after_silence_micros: from
            .number("ping_after_silence_ms", d.ping_after_silence_micros / 1000)
            .saturating_mul(1000),
        // Before level 11 these variables do not exist, so nobody could turn their features off.
        plan_reuse_threshold: from.number("plan_reuse_threshold", 0),
        pipelining: if from.flag("pipeline_reads", false) {
            Pipelining::WhenWaiting
        } else {
            Pipelining::Off
        },
        log_unhealthy_connections: from
            .flag("log_unhealthy_connections", d.log_unhealthy_connections),
        paused: paused(from, protocol),
        reconnect_burst: from
            .map
            .of_failover()
            .number("reconnect_burst", d.reconnect_burst),
        shun_on_failures: from.number("shun_on_failures", d.shun_on_failures),
        shun_recovery_time: Duration::from_secs(
            from.number("shun_recovery_time_sec", d.shun_recovery_time.as_secs()),
        ),
        default_query_timeout: time_limit(
            from.millis("default_query_timeout", d.default_query_timeout),
        ),
        wait_timeout: from.millis("wait_timeout", d.wait_timeout),
        max_transaction_idle_time: time_limit(
            from.millis("max_transaction_idle_time", d.max_transaction_idle_time),
        ),
        max_transaction_time: time_limit(
            from.millis("max_transaction_time", d.max_transaction_time),
        ),
        max_connections: from.number("max_connections", d.max_connections),
        free_connections_pct: from.number("free_connections_pct", d.free_connections_pct),
        connection_max_age: from.millis("connection_max_age_ms", d.connection_max_age),
        ping_interval_server: from.millis("ping_interval_server_msec", d.ping_interval_server),
        max_allowed_packet: from.number("max_allowed_packet", d.max_allowed_packet),
        default_schema: match from.text("default_schema") {
            Some(NO_SCHEMA) | None => d.default_schema,
            Some(schema) => schema.to_owned(),
        },
        server_version: text("server_version", d.server_version),
        server_version_by_interface: from
            .text("server_version_by_interface")
            .and_then(|json| serde_json::from_str::<BTreeMap<_, _>>(json).ok())
            .map(Vec::from_iter)
            .unwrap_or_default(),
        default_authentication_plugin: text(
            "default_authentication_plugin",
            d.default_authentication_plugin,
        ),
        default_charset: text(charset, d.default_charset),
        default_collation_connection: text(
            "default_collation_connection",
            d.default_collation_connection,
        ),
        protocol: mysql_protocol(from),
        options: super::options::variables(from),
        routing_guard: match from.text("routing_guard") {
            Some("reject") => GuardMode::Reject,
            Some("off") => GuardMode::Off,
            _ => GuardMode::Redirect,
        },
        firewall_enabled: from.flag("firewall_whitelist_enabled", d.firewall_enabled),
        detects_injection: from.flag("automatic_detect_sqli", d.detects_injection),
        kills_on_disconnect: from.flag(
            "kill_backend_connection_when_disconnect",
            d.kills_on_disconnect,
        ),
        keeps_client_on_lost_transaction: from.flag(
            "preserve_client_on_broken_backend_in_tx",
            d.keeps_client_on_lost_transaction,
        ),
        bytes_per_second: from.number(
            "throttle_max_bytes_per_second_to_client",
            d.bytes_per_second,
        ),
        firewall_message: text("firewall_whitelist_errormsg", d.firewall_message),
        mirror_max_concurrency: from.number("mirror_max_concurrency", d.mirror_max_concurrency),
        mirror_max_queue_length: from.number("mirror_max_queue_length", d.mirror_max_queue_length),
        mirror_compare: from.flag("mirror_compare", d.mirror_compare),
        read_consistency: from
            .text("read_consistency")
            .and_then(|level| level.parse().ok())
            .unwrap_or_default(),
        hint_order: match from.number("query_processor_first_comment_parsing", 2) {
            0 => HintOrder::Never,
            1 => HintOrder::BeforeRules,
            3 => HintOrder::AlsoRewritten,
            _ => HintOrder::AfterRules,
        },
        ignores_min_gtid: from.flag("ignore_min_gtid_annotations", d.ignores_min_gtid),
        query_delay: from.number("default_query_delay", d.query_delay),
        query_retries: from.number("query_retries_on_failure", d.query_retries),
        reconnect: from.flag("default_reconnect", d.reconnect),
        long_query_micros: from.number("long_query_time", d.long_query_micros / 1000) * 1000,
        logs: super::logs::settings(from),
        stats: super::statistics::settings(from),
        query_digests: from.flag("query_digests", d.query_digests),
        query_digests_track_hostname: from.flag(
            "query_digests_track_hostname",
            d.query_digests_track_hostname,
        ),
        digest_options: digest_options(from, protocol),
        cache: cache_settings(from),
        auto_increment_delay_multiplex: from.number(
            "auto_increment_delay_multiplex",
            d.auto_increment_delay_multiplex,
        ),
        auto_increment_delay_multiplex_timeout: from.millis(
            "auto_increment_delay_multiplex_timeout_ms",
            d.auto_increment_delay_multiplex_timeout,
        ),
    }
}

fn paused(from: &Prefixed<'_>, protocol: Protocol) -> Paused {
    let mut paused = Paused::default();
    if protocol == Protocol::Pgsql && !from.flag("ignore_pause", false) {
        let names = from
            .map
            .values
            .keys()
            .filter_map(|name| pauses::database(name));
        paused.databases = names.map(String::from).collect();
        paused.all = paused.databases.remove("");
    }
    paused
}

fn cache_settings(from: &Prefixed<'_>) -> CacheSettings {
    let default = CacheSettings::default();
    CacheSettings {
        size: from
            .number("query_cache_size_MB", default.size >> 20)
            .saturating_mul(1 << 20),
        max_result: from.number("threshold_resultset_size", default.max_result),
        soft_ttl_pct: from.number("query_cache_soft_ttl_pct", default.soft_ttl_pct),
        stores_empty_result: from.flag(
            "query_cache_stores_empty_result",
            default.stores_empty_result,
        ),
        handle_warnings: from.flag("query_cache_handle_warnings", default.handle_warnings),
    }
}

fn digest_options(from: &Prefixed<'_>, protocol: Protocol) -> ScanOptions {
    let d = match protocol {
        Protocol::Mysql => ScanOptions::MYSQL,
        Protocol::Pgsql => ScanOptions::PGSQL,
    };
    ScanOptions {
        lowercase: from.flag("query_digests_lowercase", d.lowercase),
        replace_null: from.flag("query_digests_replace_null", d.replace_null),
        no_digits: from.flag("query_digests_no_digits", d.no_digits),
        keep_comment: from.flag("query_digests_keep_comment", d.keep_comment),
        grouping_limit: from.number("query_digests_grouping_limit", d.grouping_limit),
        groups_grouping_limit: from.number(
            "query_digests_groups_grouping_limit",
            d.groups_grouping_limit,
        ),
        max_query_length: from.number("query_digests_max_query_length", d.max_query_length),
        max_digest_length: from.number("query_digests_max_digest_length", d.max_digest_length),
        ..d
    }
}

/// Whether clients are offered TLS.
pub(crate) fn offers_tls(from: &Prefixed<'_>) -> bool {
    from.flag("have_ssl", true)
}

/// Turns the value for "no limit" into a time that never passes.
fn time_limit(given: Duration) -> Duration {
    const CENTURY: Duration = Duration::from_hours(100 * 365 * 24);
    if given >= Duration::from_millis(NO_TIME_LIMIT_MS.unsigned_abs()) {
        CENTURY
    } else {
        given
    }
}

/// TLS towards servers with `use_ssl=1`: the variables `ssl_p2s_*`.
pub(crate) fn server_files(from: &Prefixed<'_>) -> ServerFiles {
    let path = |name: &str| from.text(name).unwrap_or_default().into();
    ServerFiles {
        mode: server_mode(from),
        prefix: "ssl_p2s",
        versions: TlsVersions::Both,
        ca: path("ssl_p2s_ca"),
        capath: path("ssl_p2s_capath"),
        cert: path("ssl_p2s_cert"),
        key: path("ssl_p2s_key"),
        crl: path("ssl_p2s_crl"),
        crlpath: path("ssl_p2s_crlpath"),
    }
}

/// The TLS mode for servers. Without `ssl_p2s_mode`, the mode is `verify_ca` if a CA is configured,
/// and otherwise `require`.
fn server_mode(from: &Prefixed<'_>) -> TlsMode {
    let is_set = |name| from.text(name).is_some_and(|path| !path.is_empty());
    explicit_mode(from).unwrap_or(if is_set("ssl_p2s_ca") || is_set("ssl_p2s_capath") {
        TlsMode::VerifyCa
    } else {
        TlsMode::Require
    })
}

/// The value of `ssl_p2s_mode`, if set. This mode also applies to the rows of
/// `*_servers_ssl_params`.
pub(crate) fn explicit_mode(from: &Prefixed<'_>) -> Option<TlsMode> {
    Some(match from.text("ssl_p2s_mode")? {
        "disable" => TlsMode::Disable,
        "prefer" => TlsMode::Prefer,
        "require" => TlsMode::Require,
        "verify_ca" => TlsMode::VerifyCa,
        "verify_full" => TlsMode::VerifyFull,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::variable_map::VariableMap;

    fn map(pairs: &[(&str, &str)], overrides: &[(&str, &str)]) -> VariableMap {
        let owned = |pairs: &[(&str, &str)]| {
            pairs
                .iter()
                .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
                .collect::<Vec<_>>()
        };
        VariableMap::new(owned(pairs), owned(overrides))
    }

    #[test]
    fn each_protocol_sees_its_prefix_and_the_node_wins() {
        let map = map(
            &[
                ("mysql-max_connections", "5"),
                ("pgsql-max_connections", "6"),
                ("mysql-query_digests", "FALSE"),
                ("mysql-connect_timeout_server", " 250"),
                ("mysql-max_transaction_time", "1728000000"),
                ("pgsql-default_client_encoding", "LATIN1"),
                ("mysql-routing_guard", "reject"),
                ("mysql-shun_on_failures", "not a number"),
            ],
            &[("mysql-max_connections", "7")],
        );
        let mysql = dataplane(&map.of(Protocol::Mysql), Protocol::Mysql);
        let pgsql = dataplane(&map.of(Protocol::Pgsql), Protocol::Pgsql);
        assert_eq!((mysql.max_connections, pgsql.max_connections), (7, 6));
        assert_eq!((mysql.query_digests, pgsql.query_digests), (false, true));
        assert_eq!(mysql.connect_timeout_server, Duration::from_millis(250));
        assert!(mysql.max_transaction_time > Duration::from_hours(10 * 365 * 24));
        assert_eq!(pgsql.default_charset, "LATIN1");
        assert_eq!(
            (mysql.routing_guard, mysql.shun_on_failures),
            (GuardMode::Reject, 5)
        );
    }

    #[test]
    fn tls_towards_servers_follows_mode_then_ca() {
        for (pairs, expected) in [
            (&[][..], TlsMode::Require),
            (&[("mysql-ssl_p2s_ca", "/ca.pem")], TlsMode::VerifyCa),
            (
                &[
                    ("mysql-ssl_p2s_ca", "/ca.pem"),
                    ("mysql-ssl_p2s_mode", "verify_full"),
                ],
                TlsMode::VerifyFull,
            ),
            (&[("mysql-ssl_p2s_mode", "prefer")], TlsMode::Prefer),
            (&[("mysql-ssl_p2s_mode", "disable")], TlsMode::Disable),
        ] {
            assert_eq!(
                server_mode(&map(pairs, &[]).of(Protocol::Mysql)),
                expected,
                "{pairs:?}"
            );
        }
    }
}
