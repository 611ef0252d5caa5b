//! What is in force: the committed configuration, and beside it where servers stand now. Both are immutable and swapped whole.
//!
//! `node::runtime` parses committed rows into these types ("parse, don't validate"); sessions, rules, routing and
//! pools only read them. A statement sees one `RuntimeConfig` from its first byte to its end; the pool looks at the newest
//! `Placement` whenever it chooses a server.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_wire::mysql::compression::DEFAULT_LEVEL;
use quorumsql_wire::proxy_protocol::Networks;
use quorumsql_wire::sql::ScanOptions;

pub use crate::access::Access;
pub use crate::attributes::{ConnectionSetup, HostgroupAttributes, Hostgroups};
pub use crate::cache::CacheSettings;
pub use crate::consistency::ReadConsistency;
use crate::firewall::Whitelist;
pub use crate::ids::{HostgroupId, Protocol, RuleId, ServerAddress, ServerStatus, TlsMode};
pub use crate::logins::config::{ANY_NAME, Accounts, AuthMethod, Database, LoginSettings};
use crate::logs::LogSettings;
pub use crate::options::{Isolation, OptionVariables, UserOptions, VersionSource};
pub use crate::pool::Paused;
pub use crate::pool::choice::{Balance, ServerChoice, ZoneMember};
use crate::probe::ProbeAccount;
use crate::rules::RuleSet;
pub use crate::sharing::UserSharing;
use crate::stats::StatsSettings;
use crate::tls::{ClientTls, ServerTls};
use crate::workload::{Class, WorkloadConfig};

/// The version of a MySQL greeting where none is set and no server has told its own.
pub const FALLBACK_VERSION: &str = "8.0.11";

/// The default of `max_allowed_packet`.
pub(crate) const MAX_PACKET: u32 = 64 << 20;

/// What is in force on a node. Published in one step, so that rules never name a hostgroup whose servers are yet to come; a part
/// that has not changed keeps its `Arc`, and nothing is derived from it anew.
#[derive(Clone, Debug, Default)]
pub struct RuntimeState {
    /// What the cluster has committed.
    pub config: Arc<RuntimeConfig>,
    /// What this node observes.
    pub placement: Arc<Placement>,
}

/// Everything that is committed and that a worker needs to serve, of one log index.
#[derive(Clone, Debug, Default)]
pub struct RuntimeConfig {
    /// Log index of the last entry that is part of this configuration.
    pub index: u64,
    /// Number of the last change of RUNTIME.
    pub revision: u64,
    /// The MySQL side.
    pub mysql: Arc<ProtocolConfig>,
    /// The PostgreSQL side.
    pub pgsql: Arc<ProtocolConfig>,
}

impl RuntimeConfig {
    /// The side that `protocol` names.
    #[must_use]
    pub fn side(&self, protocol: Protocol) -> &Arc<ProtocolConfig> {
        match protocol {
            Protocol::Mysql => &self.mysql,
            Protocol::Pgsql => &self.pgsql,
        }
    }
}

/// One protocol's part of the configuration.
#[derive(Clone, Debug, Default)]
pub struct ProtocolConfig {
    /// Active frontend users by name.
    pub users: HashMap<String, Arc<User>>,
    /// Accounts on the servers, names of databases, and how other users are looked up.
    pub accounts: Arc<Accounts>,
    /// Active rules, compiled.
    pub rules: Arc<RuleSet>,
    /// The firewall's rows. They count only if [`Variables::firewall_enabled`].
    pub firewall: Arc<Whitelist>,
    /// Routes, limits, tenants and breakers; `None` = there is no active row.
    pub workload: Option<Arc<WorkloadConfig>>,
    /// The writer and reader hostgroups of each domain: replication pairs, Galera clusters, replication groups.
    pub pairs: Vec<ReplicationPair>,
    /// Attributes by hostgroup.
    pub hostgroups: Hostgroups,
    /// Variables with an effect.
    pub variables: Arc<Variables>,
    /// What clients that ask for TLS get; `None` = it is not offered.
    pub client_tls: Option<Arc<ClientTls>>,
    /// The monitor's account; `None` = the monitor is disabled.
    pub monitor: Option<Arc<ProbeAccount>>,
}

impl ProtocolConfig {
    /// Whether statements are timed: for their digests, or for the breakers.
    #[inline]
    pub(crate) fn times_statements(&self) -> bool {
        self.variables.query_digests || self.workload.is_some()
    }

    /// Whether `hostgroup` is the writer hostgroup of a domain.
    pub(crate) fn is_writer(&self, hostgroup: HostgroupId) -> bool {
        self.pairs.iter().any(|pair| pair.writer == hostgroup)
    }

    /// The hostgroup where what `hostgroup` has is written.
    #[inline]
    pub(crate) fn writer_of(&self, hostgroup: HostgroupId) -> HostgroupId {
        let pair = self.pairs.iter().find(|pair| pair.reader == hostgroup);
        pair.map_or(hostgroup, |pair| pair.writer)
    }

    /// Whether it is the writer or the reader hostgroup of one.
    pub(crate) fn is_in_domain(&self, hostgroup: HostgroupId) -> bool {
        self.pairs
            .iter()
            .any(|pair| pair.writer == hostgroup || pair.reader == hostgroup)
    }

    /// How long a statement may run: the `timeout` of its rules in milliseconds, else its hostgroup's, else the variable. Zero = no limit.
    pub(crate) fn query_timeout(&self, rule: Option<u32>, hostgroup: HostgroupId) -> Duration {
        let default = self
            .hostgroups
            .of(hostgroup)
            .query_timeout
            .unwrap_or(self.variables.default_query_timeout);
        rule.filter(|millis| *millis > 0)
            .map_or(default, |millis| Duration::from_millis(millis.into()))
    }
}

/// A pair of hostgroups whose reader side the routing guard protects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicationPair {
    /// `writer_hostgroup`.
    pub writer: HostgroupId,
    /// `reader_hostgroup`.
    pub reader: HostgroupId,
}

/// One row of `*_users`.
#[derive(Clone, PartialEq, Eq)]
pub struct User {
    /// `username`.
    pub name: String,
    /// `password` as stored: clear text, `*HEX`, `$A$005$…`, `SCRAM-SHA-256$…`, `md5…`; empty = no password.
    pub password: String,
    /// `attributes.additional_password`, in the same forms.
    pub additional_password: Option<String>,
    /// `attributes.sharing`.
    pub sharing: UserSharing,
    /// `use_ssl`: the client must use TLS.
    pub require_tls: bool,
    /// `attributes.allowed_networks` and `attributes.spiffe_id`.
    pub access: Access,
    /// `default_hostgroup`.
    pub default_hostgroup: HostgroupId,
    /// `default_schema`; `None` = the variable `default_schema`. Not used by PostgreSQL.
    pub default_schema: Option<String>,
    /// `fast_forward`, `schema_locked` and the isolation level.
    pub options: UserOptions,
    /// `transaction_persistent`.
    pub transaction_persistent: bool,
    /// `attributes.hints`: the comment hints of its statements count.
    pub hints: bool,
    /// `attributes.read_consistency`; `None` = the variable.
    pub read_consistency: Option<ReadConsistency>,
    /// `attributes.workload_class`; `None` = the text of each statement decides.
    pub workload_class: Option<Class>,
    /// `max_connections` of clients.
    pub max_connections: u32,
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User")
            .field("name", &self.name)
            .field("default_hostgroup", &self.default_hostgroup)
            .finish_non_exhaustive()
    }
}

/// Which server stands in which hostgroup now: configured servers, moved by what this node observes of them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Placement {
    /// MySQL's and PostgreSQL's servers in the order (hostgroup, hostname, port).
    servers: [Vec<Arc<Server>>; 2],
    demotions: Vec<Demotion>,
}

/// A member of a domain that is not a writer now. If it was one, this says what becomes of the work that is still on it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Demotion {
    /// The domain's protocol.
    pub protocol: Protocol,
    /// Its writer hostgroup.
    pub hostgroup: HostgroupId,
    /// The server.
    pub address: ServerAddress,
    /// How long transactions and pinned connections may go on after a planned change; zero = a failover, which ends everything at once.
    pub drain: Duration,
}

impl Placement {
    /// Of servers in any order.
    #[must_use]
    pub fn new(mysql: Vec<Server>, pgsql: Vec<Server>) -> Self {
        let sorted = |mut servers: Vec<Server>| {
            servers.sort_by(|a, b| (a.hostgroup, &a.address).cmp(&(b.hostgroup, &b.address)));
            servers.into_iter().map(Arc::new).collect()
        };
        Self {
            servers: [sorted(mysql), sorted(pgsql)],
            demotions: Vec::new(),
        }
    }

    /// With the members of domains that are not writers.
    #[must_use]
    pub fn with_demotions(self, demotions: Vec<Demotion>) -> Self {
        Self { demotions, ..self }
    }

    /// The members of domains that are not writers.
    #[must_use]
    pub fn demotions(&self) -> &[Demotion] {
        &self.demotions
    }

    /// All servers of a protocol.
    #[must_use]
    pub fn servers(&self, protocol: Protocol) -> &[Arc<Server>] {
        match protocol {
            Protocol::Mysql => &self.servers[0],
            Protocol::Pgsql => &self.servers[1],
        }
    }
}

/// One row of `*_servers` as it is in force on this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Server {
    /// Hostgroup in which it is now.
    pub hostgroup: HostgroupId,
    /// Address.
    pub address: ServerAddress,
    /// Status of the row combined with this node's observations.
    pub status: ServerStatus,
    /// Share of traffic; 0 = never chosen.
    pub weight: u32,
    /// Most connections of this node to it in this hostgroup, used and free together.
    pub max_connections: u32,
    /// `use_ssl` and `*-ssl_p2s_*` resolved.
    pub tls: ServerTls,
    /// The level, if its row asks for `compression` (MySQL).
    pub compression: Option<u32>,
    /// Those of its hostgroup.
    pub attributes: Arc<HostgroupAttributes>,
    /// Last monitor ping in microseconds; 0 = unknown.
    pub latency_us: u64,
    /// Why the monitor finds it unreachable, for the texts of statements that wait for it in vain.
    pub trouble: Option<Arc<str>>,
    /// For a domain's writer that has a host name: the address at which the monitor checked it.
    /// If the name has moved since, nobody knows yet whether the new machine may get writes.
    pub probed_at: Option<std::net::IpAddr>,
}

impl Server {
    /// One that is ONLINE with a weight of 1, without TLS, and of which nothing has been observed.
    #[must_use]
    pub fn new(hostgroup: HostgroupId, address: ServerAddress, max_connections: u32) -> Self {
        let (status, tls) = (ServerStatus::Online, ServerTls::DISABLE);
        Self {
            hostgroup,
            address,
            status,
            weight: 1,
            max_connections,
            tls,
            compression: None,
            attributes: Arc::default(),
            latency_us: 0,
            trouble: None,
            probed_at: None,
        }
    }
}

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
