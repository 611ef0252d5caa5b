//! The global variables that have an effect on the data plane.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_wire::mysql::compression::DEFAULT_LEVEL;
use quorumsql_wire::proxy_protocol::Networks;
use quorumsql_wire::sql::ScanOptions;

use crate::consistency::ReadConsistency;
use crate::logs::LogSettings;

/// The version of a MySQL greeting where none is set and no server has told its own.
pub const FALLBACK_VERSION: &str = "8.0.11";

/// The default of `max_allowed_packet`.
pub const MAX_PACKET: u32 = 64 << 20;

/// Variables with an effect on the data plane. One struct for both protocols: the prefix (`mysql-`, `pgsql-`) decides
/// which instance a variable fills; a field that a protocol does not have keeps its default.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Variables {
    /// `connect_timeout_client`: time that a client has to log in.
    pub connect_timeout_client: Duration,
    /// `proxy_protocol_networks`: the balancers that may name their clients.
    pub proxy_protocol_networks: Networks,
    /// `tcp_keepalive_time`, of clients and servers; `None` = `use_tcp_keepalive` is false.
    pub keepalive: Option<Duration>,
    /// `client_host_cache_size`.
    pub host_cache_size: usize,
    /// `client_host_error_counts`.
    pub host_error_limit: u32,
    /// `connect_timeout_server`: time for one attempt to open a server connection.
    pub connect_timeout_server: Duration,
    /// `connect_timeout_server_max`: longest wait for a connection before the statement fails (9001).
    pub connect_timeout_server_max: Duration,
    /// `monitor_local_dns_cache_refresh_interval`: between two lookups of a host name; zero = no cache.
    pub dns_refresh_interval: Duration,
    /// `monitor_local_dns_cache_ttl`: for how long addresses are used while lookups fail; zero = no cache.
    pub dns_ttl: Duration,
    /// `connect_retries_on_failure`.
    pub connect_retries_on_failure: u32,
    /// `connect_retries_delay`: between a failed attempt to open a connection and the next.
    pub connect_retries_delay: Duration,
    /// `ping_timeout_server`: time for an idle connection to answer its ping.
    pub ping_timeout_server: Duration,
    /// `log_unhealthy_connections`: a server connection that a session loses gets a line in the log.
    pub log_unhealthy_connections: bool,
    /// What `PAUSE` has paused (PostgreSQL).
    pub paused: Paused,
    /// `shun_on_failures`: connect errors within a second that shun a server; 0 = never.
    pub shun_on_failures: u32,
    /// `shun_recovery_time_sec`.
    pub shun_recovery_time: Duration,
    /// `failover-reconnect_burst`: by how many a second the connections to a new writer may grow.
    pub reconnect_burst: u32,
    /// `default_query_timeout`; zero = none.
    pub default_query_timeout: Duration,
    /// `wait_timeout`: idle clients are closed after it; zero = never.
    pub wait_timeout: Duration,
    /// `max_transaction_idle_time`; zero = never.
    pub max_transaction_idle_time: Duration,
    /// `max_transaction_time`.
    pub max_transaction_time: Duration,
    /// `max_connections` of clients, all listeners of the protocol together.
    pub max_connections: u32,
    /// `free_connections_pct`: share of `max_connections` of a server that may stay idle.
    pub free_connections_pct: u32,
    /// `connection_max_age_ms`; zero = no limit. What a server grants, revokes or sets for new connections is in force after it.
    pub connection_max_age: Duration,
    /// `ping_interval_server_msec`: idle server connections are pinged this often.
    pub ping_interval_server: Duration,
    /// `max_allowed_packet`, bytes.
    pub max_allowed_packet: u32,
    /// `default_schema` (MySQL).
    pub default_schema: String,
    /// `server_version` in greetings (MySQL: the text, empty = the servers'; PostgreSQL: `server_version` parameter).
    pub server_version: String,
    /// `server_version_by_interface` (MySQL): listeners as `interfaces` names them, with their versions.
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
    pub outlives_transaction: bool,
    /// `throttle_max_bytes_per_second_to_client`; 0 = no limit.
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
    /// `query_processor_iterations`.
    pub rule_iterations: u32,
    /// `long_query_time`: a statement that takes longer counts as slow.
    pub long_query_micros: u64,
    /// `eventslog_*`, `auditlog_*` and `slowlog_*`; `None` = nothing is logged.
    pub logs: Option<Arc<LogSettings>>,
    /// What statistics count and show.
    pub stats: StatsSettings,
    /// `query_digests`: statements are counted by digest.
    pub query_digests: bool,
    /// `query_digests_track_hostname`: one row per client address.
    pub query_digests_track_hostname: bool,
    /// The other `query_digests_*`: how a statement becomes its digest. Sessions set `backslash_escapes` as theirs are.
    pub digest_options: ScanOptions,
    /// `query_processor_regex`: `false` = linear-time engine only (value 2).
    pub regex_backtracking: bool,
    /// `auto_increment_delay_multiplex`: statements for which a connection is kept after one that made an insert id.
    pub auto_increment_delay_multiplex: u32,
    /// `auto_increment_delay_multiplex_timeout_ms`: how long a connection is kept for that, and for the counts of a CALL;
    /// zero = no limit.
    pub auto_increment_delay_multiplex_timeout: Duration,
}

impl Variables {
    /// Whether all MySQL greetings have the servers' version.
    #[must_use]
    pub fn follows_server_versions(&self) -> bool {
        self.server_version.is_empty() && self.server_version_by_interface.is_empty()
    }
}

/// What MySQL clients are offered beyond the basic protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MysqlProtocol {
    /// `have_compress`.
    pub compression: bool,
    /// `protocol_compression_level`, from 0 to 9.
    pub compression_level: u32,
    /// `enable_load_data_local_infile`.
    pub local_infile: bool,
    /// `enable_client_deprecate_eof` and `enable_server_deprecate_eof`. Answers are relayed as they are, so both sides have it or neither.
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

/// `mysql-routing_guard`, `pgsql-routing_guard`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GuardMode {
    /// A statement that is no plain read goes from the reader hostgroup to the writer.
    Redirect,
    /// It gets an error instead.
    Reject,
    /// ProxySQL's behaviour: it goes where the rules say.
    Off,
}

/// When a statement's comment hint is applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HintOrder {
    /// 0.
    Never,
    /// 1: a rule's column wins.
    BeforeRules,
    /// 2: the hint wins.
    AfterRules,
    /// 3: so does one that a rule has written into the statement.
    AlsoRewritten,
}

impl Default for Variables {
    /// The defaults of variables.tsv (MySQL's where the two differ), but for the version, which takes a monitor.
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
            default_schema: "information_schema".into(),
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
            outlives_transaction: true,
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
            rule_iterations: 0,
            long_query_micros: 1_000_000,
            logs: None,
            stats: StatsSettings::default(),
            query_digests: true,
            query_digests_track_hostname: false,
            digest_options: ScanOptions::MYSQL,
            regex_backtracking: true,
            auto_increment_delay_multiplex: 5,
            auto_increment_delay_multiplex_timeout: Duration::from_millis(10_000),
        }
    }
}

/// The variables.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OptionVariables {
    /// `fast_forward_grace_close_ms`: time for a client to take the end of its stream.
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

/// Who answers `SELECT VERSION()`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VersionSource {
    /// 0: the node, with the version of its greeting.
    Greeting,
    /// 2: the node, with a server's version if it knows one.
    Remembered,
    /// 1 and 3.
    Server,
}

/// The variables of the cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CacheSettings {
    /// `query_cache_size_MB`, in bytes; 0 = off.
    pub size: usize,
    /// `threshold_resultset_size`: bytes of the largest result that is stored.
    pub max_result: usize,
    /// `query_cache_soft_ttl_pct`; 0 = off.
    pub soft_ttl_pct: u8,
    /// `query_cache_stores_empty_result`.
    pub stores_empty_result: bool,
    /// `query_cache_handle_warnings`: results with warnings are stored, without them.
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

/// Of one protocol.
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
    /// Every database, whatever `databases` says.
    pub all: bool,
    /// Those that were paused by name.
    pub databases: BTreeSet<String>,
}

impl Paused {
    /// Whether the clients of `database` wait.
    #[must_use]
    pub fn covers(&self, database: &str) -> bool {
        self.all || self.databases.contains(database)
    }
}
