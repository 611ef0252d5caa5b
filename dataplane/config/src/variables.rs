//! The global variables that have an effect on the data plane.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_wire::mysql::compression::DEFAULT_LEVEL;
use quorumsql_wire::proxy_protocol::Networks;
use quorumsql_wire::sql::ScanOptions;

use crate::consistency::ReadConsistency;
use crate::logs::LogSettings;

/// The version in the MySQL greeting if `server_version` is empty and no server's version is known.
pub const FALLBACK_VERSION: &str = "8.0.11";

/// The default of `max_allowed_packet`.
pub const MAX_PACKET: u32 = 64 << 20;

/// When the short reads of several sessions share a server connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pipelining {
    /// Never.
    Off,
    /// While they would wait anyway.
    WhenWaiting,
    /// Whatever the load and their earlier runs, so that tests do not depend on times. No variable
    /// has this value.
    Always,
}

/// The global variables of one protocol. The prefix (`mysql-` or `pgsql-`) decides which instance a
/// variable fills. A field that does not exist for a protocol keeps its default.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Variables {
    /// `connect_timeout_client`: time that a client has to log in.
    pub connect_timeout_client: Duration,
    /// `proxy_protocol_networks`: the load balancers that may send a PROXY protocol header.
    pub proxy_protocol_networks: Networks,
    /// `tcp_keepalive_time`, for client and server sockets; `None` if `use_tcp_keepalive` is false.
    pub keepalive: Option<Duration>,
    /// `client_host_cache_size`.
    pub host_cache_size: usize,
    /// `client_host_error_counts`.
    pub host_error_limit: u32,
    /// `connect_timeout_server`: time for one attempt to open a server connection.
    pub connect_timeout_server: Duration,
    /// `connect_timeout_server_max`: the longest wait for a connection before the statement fails
    /// with error 9001.
    pub connect_timeout_server_max: Duration,
    /// `monitor_local_dns_cache_refresh_interval`: the time between lookups of a host name. Zero
    /// disables the cache.
    pub dns_refresh_interval: Duration,
    /// `monitor_local_dns_cache_ttl`: how long cached addresses stay in use while lookups fail.
    /// Zero disables the cache.
    pub dns_ttl: Duration,
    /// `connect_retries_on_failure`.
    pub connect_retries_on_failure: u32,
    /// `connect_retries_delay`: the pause after a failed attempt to open a connection.
    pub connect_retries_delay: Duration,
    /// `ping_timeout_server`: time for an idle connection to answer its ping.
    pub ping_timeout_server: Duration,
    /// `ping_after_silence_ms`, in microseconds: how long a worker may have read nothing from a
    /// writer before a write pings its connection first. Zero disables the ping.
    pub ping_after_silence_micros: u64,
    /// `pgsql-plan_reuse_threshold`: the executions from which a read reuses its plan; 0 = never.
    pub plan_reuse_threshold: u32,
    /// `pipeline_reads`.
    pub pipelining: Pipelining,
    /// `log_unhealthy_connections`: log each server connection that a session loses.
    pub log_unhealthy_connections: bool,
    /// The databases that `PAUSE` has paused (PostgreSQL).
    pub paused: Paused,
    /// `shun_on_failures`: the number of connect errors within a second that shuns a server; 0
    /// never shuns.
    pub shun_on_failures: u32,
    /// `shun_recovery_time_sec`.
    pub shun_recovery_time: Duration,
    /// `failover-reconnect_burst`: the maximum number of new connections per second to a new
    /// writer.
    pub reconnect_burst: u32,
    /// `default_query_timeout`; zero means no limit.
    pub default_query_timeout: Duration,
    /// `wait_timeout`: the idle time after which a client is disconnected; zero means no limit.
    pub wait_timeout: Duration,
    /// `max_transaction_idle_time`; zero means no limit.
    pub max_transaction_idle_time: Duration,
    /// `max_transaction_time`.
    pub max_transaction_time: Duration,
    /// `max_connections`: the limit on client connections, over all listeners of the protocol.
    pub max_connections: u32,
    /// `free_connections_pct`: share of `max_connections` of a server that may stay idle.
    pub free_connections_pct: u32,
    /// `connection_max_age_ms`; zero means no limit. Bounds the delay until grants, revocations and
    /// defaults that a server applies only to new connections take effect.
    pub connection_max_age: Duration,
    /// `ping_interval_server_msec`: idle server connections are pinged this often.
    pub ping_interval_server: Duration,
    /// `max_allowed_packet`, bytes.
    pub max_allowed_packet: u32,
    /// `default_schema` (MySQL); empty for no schema, which the variable calls `information_schema`.
    pub default_schema: String,
    /// `server_version`. MySQL: the version in the greeting; empty uses the servers' version.
    /// PostgreSQL: the `server_version` parameter.
    pub server_version: String,
    /// `server_version_by_interface` (MySQL): pairs of a listener, as `interfaces` names it, and
    /// the version in its greeting.
    pub server_version_by_interface: Vec<(String, String)>,
    /// `default_authentication_plugin` (MySQL): `mysql_native_password` or `caching_sha2_password`.
    pub default_authentication_plugin: String,
    /// `default_charset` (MySQL), `default_client_encoding` (PostgreSQL).
    pub default_charset: String,
    /// `default_collation_connection` (MySQL).
    pub default_collation_connection: String,
    /// The optional parts of the protocol (MySQL).
    pub protocol: MysqlProtocol,
    /// `fast_forward_*`, `ffto_*` and `select_version_forwarding`.
    pub options: OptionVariables,
    /// `routing_guard`.
    pub routing_guard: GuardMode,
    /// `firewall_whitelist_enabled`.
    pub firewall_enabled: bool,
    /// `automatic_detect_sqli`.
    pub detects_injection: bool,
    /// `kill_backend_connection_when_disconnect`.
    pub kills_on_disconnect: bool,
    /// `preserve_client_on_broken_backend_in_tx` (PostgreSQL).
    pub keeps_client_on_lost_transaction: bool,
    /// `throttle_max_bytes_per_second_to_client`; 0 means no limit.
    pub bytes_per_second: u32,
    /// `firewall_whitelist_errormsg`.
    pub firewall_message: String,
    /// `mirror_max_concurrency`.
    pub mirror_max_concurrency: usize,
    /// `mirror_max_queue_length`.
    pub mirror_max_queue_length: usize,
    /// `mirror_compare`.
    pub mirror_compare: bool,
    /// `read_consistency`.
    pub read_consistency: ReadConsistency,
    /// `query_cache_*`.
    pub cache: CacheSettings,
    /// `query_processor_first_comment_parsing`.
    pub hint_order: HintOrder,
    /// `ignore_min_gtid_annotations` (MySQL).
    pub ignores_min_gtid: bool,
    /// `default_query_delay`, in milliseconds.
    pub query_delay: u32,
    /// `query_retries_on_failure`.
    pub query_retries: u32,
    /// `default_reconnect`.
    pub reconnect: bool,
    /// `long_query_time`: a statement that takes longer counts as slow.
    pub long_query_micros: u64,
    /// `eventslog_*`, `auditlog_*` and `slowlog_*`; `None` if nothing is logged.
    pub logs: Option<Arc<LogSettings>>,
    /// The variables that control statistics.
    pub stats: StatsSettings,
    /// `query_digests`: statements are counted by digest.
    pub query_digests: bool,
    /// `query_digests_track_hostname`: one row per client address.
    pub query_digests_track_hostname: bool,
    /// The other `query_digests_*` variables, which control how a statement is normalised. Each
    /// session overrides `backslash_escapes` with its own mode.
    pub digest_options: ScanOptions,
    /// `auto_increment_delay_multiplex`: for how many statements a session keeps its connection
    /// after it has generated an insert id.
    pub auto_increment_delay_multiplex: u32,
    /// `auto_increment_delay_multiplex_timeout_ms`: how long a session keeps its connection after
    /// an insert id, or for the row counts of a CALL. Zero means no limit.
    pub auto_increment_delay_multiplex_timeout: Duration,
}

impl Variables {
    /// Whether all MySQL greetings use the servers' version, because no variable overrides it.
    #[must_use]
    pub fn follows_server_versions(&self) -> bool {
        self.server_version.is_empty() && self.server_version_by_interface.is_empty()
    }
}

/// The optional features of the MySQL protocol that the proxy offers to clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MysqlProtocol {
    /// `have_compress`.
    pub compression: bool,
    /// `protocol_compression_level`, from 0 to 9.
    pub compression_level: u32,
    /// `enable_load_data_local_infile`.
    pub local_infile: bool,
    /// `enable_client_deprecate_eof` and `enable_server_deprecate_eof`. Responses are relayed
    /// unchanged, so the client side and the server side must agree.
    pub deprecate_eof: bool,
}

impl Default for MysqlProtocol {
    fn default() -> Self {
        Self {
            compression: true,
            compression_level: DEFAULT_LEVEL,
            local_infile: false,
            deprecate_eof: true,
        }
    }
}

/// `mysql-routing_guard`, `pgsql-routing_guard`: the handling of a statement that is routed to a
/// reader hostgroup but is not a plain read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GuardMode {
    /// Send the statement to the writer hostgroup.
    Redirect,
    /// Refuse the statement with an error.
    Reject,
    /// Send the statement where the rules say, as ProxySQL does.
    Off,
}

/// `query_processor_first_comment_parsing`: the precedence of comment hints and query rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HintOrder {
    /// 0: hints are ignored.
    Never,
    /// 1: rules override hints.
    BeforeRules,
    /// 2: hints override rules.
    AfterRules,
    /// 3: like 2, and hints that a rule's rewrite has added also count.
    AlsoRewritten,
}

impl Default for Variables {
    /// The defaults of `variables.tsv`, with MySQL's where the protocols differ. The exception is
    /// `server_version`, whose empty default needs a monitor to learn the servers' version.
    fn default() -> Self {
        Self {
            connect_timeout_client: Duration::from_millis(10_000),
            proxy_protocol_networks: Networks::default(),
            keepalive: Some(Duration::from_secs(120)),
            host_cache_size: 0,
            host_error_limit: 0,
            connect_timeout_server: Duration::from_millis(3_000),
            connect_timeout_server_max: Duration::from_millis(10_000),
            dns_refresh_interval: Duration::from_secs(60),
            dns_ttl: Duration::from_secs(300),
            connect_retries_on_failure: 10,
            connect_retries_delay: Duration::ZERO,
            ping_timeout_server: Duration::from_millis(200),
            ping_after_silence_micros: 10_000,
            plan_reuse_threshold: 5,
            pipelining: Pipelining::WhenWaiting,
            log_unhealthy_connections: true,
            paused: Paused::default(),
            shun_on_failures: 5,
            shun_recovery_time: Duration::from_secs(10),
            reconnect_burst: 64,
            default_query_timeout: Duration::from_millis(86_400_000),
            wait_timeout: Duration::from_millis(28_800_000),
            max_transaction_idle_time: Duration::from_millis(14_400_000),
            max_transaction_time: Duration::from_millis(14_400_000),
            max_connections: 2048,
            free_connections_pct: 10,
            connection_max_age: Duration::from_secs(60),
            ping_interval_server: Duration::from_millis(120_000),
            max_allowed_packet: MAX_PACKET,
            default_schema: String::new(),
            server_version: FALLBACK_VERSION.into(),
            server_version_by_interface: Vec::new(),
            default_authentication_plugin: "mysql_native_password".into(),
            default_charset: "utf8mb4".into(),
            default_collation_connection: String::new(),
            protocol: MysqlProtocol::default(),
            options: OptionVariables::default(),
            routing_guard: GuardMode::Redirect,
            firewall_enabled: false,
            detects_injection: false,
            kills_on_disconnect: true,
            keeps_client_on_lost_transaction: true,
            bytes_per_second: 0,
            firewall_message: "Firewall blocked this query".into(),
            mirror_max_concurrency: 16,
            mirror_max_queue_length: 32_000,
            mirror_compare: false,
            read_consistency: ReadConsistency::Eventual,
            cache: CacheSettings::default(),
            hint_order: HintOrder::AfterRules,
            ignores_min_gtid: false,
            query_delay: 0,
            query_retries: 1,
            reconnect: true,
            long_query_micros: 1_000_000,
            logs: None,
            stats: StatsSettings::default(),
            query_digests: true,
            query_digests_track_hostname: false,
            digest_options: ScanOptions::MYSQL,
            auto_increment_delay_multiplex: 5,
            auto_increment_delay_multiplex_timeout: Duration::from_millis(10_000),
        }
    }
}

/// The variables for `fast_forward` sessions and for `SELECT VERSION()`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OptionVariables {
    /// `fast_forward_grace_close_ms`: the time that a client gets to read the rest of a replication
    /// stream that has ended.
    pub grace_close: Duration,
    /// `ffto_max_buffer_size`, if `ffto_enabled`: the longest statement of a `fast_forward` session
    /// that is counted under its digest.
    pub observed_length: Option<usize>,
    /// `select_version_forwarding`.
    pub version_source: VersionSource,
}

impl Default for OptionVariables {
    fn default() -> Self {
        Self {
            grace_close: Duration::from_secs(5),
            observed_length: None,
            version_source: VersionSource::Server,
        }
    }
}

/// `select_version_forwarding`: the source of the answer to `SELECT VERSION()`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VersionSource {
    /// 0: the proxy answers with the version of its greeting.
    Greeting,
    /// 2: the proxy answers, with a server's version if it knows one.
    Remembered,
    /// 1 and 3: a server answers.
    Server,
}

/// The variables of the query cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CacheSettings {
    /// `query_cache_size_MB`, in bytes; 0 disables the cache.
    pub size: usize,
    /// `threshold_resultset_size`: the size of the largest result that is stored, in bytes.
    pub max_result: usize,
    /// `query_cache_soft_ttl_pct`; 0 disables the soft TTL.
    pub soft_ttl_pct: u8,
    /// `query_cache_stores_empty_result`.
    pub stores_empty_result: bool,
    /// `query_cache_handle_warnings`: store results that have warnings, but drop the warnings.
    pub handle_warnings: bool,
}

impl Default for CacheSettings {
    fn default() -> Self {
        Self {
            size: 256 << 20,
            max_result: 4 << 20,
            soft_ttl_pct: 0,
            stores_empty_result: true,
            handle_warnings: false,
        }
    }
}

/// The variables that control one protocol's statistics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StatsSettings {
    /// `commands_stats`.
    pub counts_commands: bool,
    /// `stats_time_query_processor`.
    pub times_rules: bool,
    /// `processlist_max_query_length`.
    pub process_text_bytes: usize,
    /// `show_processlist_extended` is 2.
    pub indents_extended_info: bool,
}

impl Default for StatsSettings {
    fn default() -> Self {
        Self {
            counts_commands: true,
            times_rules: false,
            process_text_bytes: 2 << 20,
            indents_extended_info: false,
        }
    }
}

/// The databases whose clients wait instead of getting a connection.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Paused {
    /// All databases are paused, regardless of `databases`.
    pub all: bool,
    /// The databases that were paused by name.
    pub databases: BTreeSet<String>,
}

impl Paused {
    /// Whether `database` is paused.
    #[must_use]
    pub fn covers(&self, database: &str) -> bool {
        self.all || self.databases.contains(database)
    }
}
