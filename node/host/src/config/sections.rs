//! The sections of the bootstrap file, with their defaults.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::Span;

/// `[node]`
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeSection {
    /// Name in the cluster, unique; empty = the host's name.
    pub name: String,
    /// No name was given, so `name` is that of the host.
    #[serde(skip)]
    pub is_named_after_host: bool,
    /// The directory for everything that this node stores.
    pub data_dir: PathBuf,
    /// The scheduler starts only programs below this directory; empty = none.
    pub programs_dir: PathBuf,
    /// Where admin statements read and write configuration files; a relative path is below `data_dir`.
    pub import_dir: PathBuf,
    /// Where the event, audit and slow logs are written; a relative path is below `data_dir`.
    pub logs_dir: PathBuf,
    /// Workers of the data plane; 0 = one per core.
    pub threads: usize,
    /// The I/O driver of the workers.
    pub io: Io,
    /// An idle worker gets this many clients before the next worker gets any; 0 spreads clients
    /// evenly.
    pub pack_clients: usize,
    /// The node's rack or availability zone. Servers that a hostgroup lists under this name are
    /// preferred.
    pub zone: String,
}

/// `[listen]`: `host:port`, several separated by `;` for the two traffic listeners; empty = not offered.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ListenSection {
    /// MySQL clients. A new or edited value sets this node's `mysql-interfaces`.
    pub mysql: String,
    /// PostgreSQL clients. A new or edited value sets this node's `pgsql-interfaces`.
    pub pgsql: String,
    /// Admin, MySQL protocol.
    pub admin_mysql: String,
    /// Admin, PostgreSQL protocol.
    pub admin_pgsql: String,
    /// Admin gRPC.
    pub grpc: String,
    /// Other nodes, mutual TLS.
    pub peer: String,
    /// Health and metrics.
    pub http: String,
    /// MCP clients, while `mcp-enabled` is set; this node's `mcp-interfaces`.
    pub mcp: String,
    /// The web console and REST, while `admin-web_enabled` is set.
    pub web: String,
    /// Allows the admin listeners off loopback without TLS.
    pub allow_insecure: bool,
}

/// `[cluster]`
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterSection {
    /// Address under which other nodes reach the peer listener; empty = `listen.peer`.
    pub advertise: String,
    /// The advertised addresses of the nodes that form a cluster automatically, separated by `;`.
    pub seeds: String,
    /// The file with the secret that the seeds share.
    pub secret_file: PathBuf,
    /// The file with the password of `admin` for the new cluster; empty for a random password.
    pub admin_password_file: PathBuf,
}

/// The driver of the workers' sockets.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", try_from = "String")]
pub enum Io {
    /// io_uring where it works well, otherwise epoll.
    Auto,
    /// io_uring. The node does not start without it.
    IoUring,
    /// epoll.
    Epoll,
}

/// Which store holds the Raft log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", try_from = "String")]
pub enum LogStore {
    /// The embedded key-value store sled.
    #[default]
    Sled,
    /// SQLite.
    Sqlite,
}

/// `[raft]`: must be equal on all nodes.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RaftSection {
    /// `sled` or `sqlite`.
    pub log_store: LogStore,
    /// Interval of the leader's heartbeats.
    pub heartbeat: Span,
    /// The shortest time that a follower waits, after the leader's lease ends, before it stands for
    /// election.
    pub election_min: Span,
    /// The longest such wait, which is also the length of the leader's lease.
    pub election_max: Span,
    /// The node suspends consensus while its disk takes longer than this to make the log or a commit
    /// durable.
    pub storage_timeout: Span,
}

/// `[tls]`: the paths of the operator's certificate and key; empty for the generated files under
/// `data_dir/tls`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TlsSection {
    /// The certificate that clients are shown.
    pub server_cert: PathBuf,
    /// The certificate's private key.
    pub server_key: PathBuf,
    /// Further host names and IP addresses of the generated certificate, separated by `;`.
    pub extra_names: String,
}

impl TlsSection {
    /// The entries of `extra_names`.
    pub fn names(&self) -> Vec<&str> {
        let names = self.extra_names.split(';').map(str::trim);
        names.filter(|name| !name.is_empty()).collect()
    }

    /// The first entry of `extra_names` that is neither a host name nor an IP address.
    pub(super) fn invalid_name(&self) -> Option<&str> {
        let is_label = |label: &str| {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-';
            (1..=63).contains(&label.len()) && label.chars().all(is_allowed)
        };
        self.names().into_iter().find(|name| {
            let is_host = name.len() <= 253 && name.split('.').all(is_label);
            !is_host && name.parse::<std::net::IpAddr>().is_err()
        })
    }
}

/// The format of log lines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", try_from = "String")]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

/// `[log]`
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LogSection {
    /// A level, or tracing directives such as `info,quorumsql_raft=debug`.
    pub level: String,
    /// `text` or `json`.
    pub format: LogFormat,
    /// File to append to, reopened on SIGUSR1; empty = standard error.
    pub file: PathBuf,
}

/// `[otel]`
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OtelSection {
    /// OTLP/gRPC endpoint such as `http://127.0.0.1:4317`; empty = that of the environment, if any.
    pub endpoint: String,
    /// Samples one in this many statements that have no `traceparent`; 0 samples none.
    pub one_in: u32,
    /// Slow statements without a `traceparent` are sampled too.
    pub keep_slow: bool,
    /// The most statements a second that get spans.
    pub max_per_second: u32,
    /// Spans include the statements' literals.
    pub literals: bool,
}

impl Default for OtelSection {
    fn default() -> Self {
        Self {
            endpoint: String::new(),
            one_in: 100,
            keep_slow: true,
            max_per_second: 1000,
            literals: false,
        }
    }
}

/// `[drain]`
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DrainSection {
    /// The time for load balancers to see `/readyz` fail, during which the node still serves.
    pub initial_wait: Span,
    /// Time over which idle clients are closed.
    pub idle_spread: Span,
    /// Time for open transactions to end.
    pub transactions: Span,
}

impl TryFrom<String> for Io {
    type Error = String;

    fn try_from(word: String) -> Result<Self, String> {
        let choices = [
            ("auto", Self::Auto),
            ("io_uring", Self::IoUring),
            ("epoll", Self::Epoll),
        ];
        one_of(&word, choices)
    }
}

impl TryFrom<String> for LogStore {
    type Error = String;

    fn try_from(word: String) -> Result<Self, String> {
        one_of(&word, [("sled", Self::Sled), ("sqlite", Self::Sqlite)])
    }
}

impl TryFrom<String> for LogFormat {
    type Error = String;

    fn try_from(word: String) -> Result<Self, String> {
        one_of(&word, [("text", Self::Text), ("json", Self::Json)])
    }
}

/// The choice that `word` names, in any letter case.
fn one_of<T: Copy, const N: usize>(word: &str, choices: [(&str, T); N]) -> Result<T, String> {
    let names = choices.map(|(name, _)| format!("`{name}`")).join(" or ");
    choices
        .into_iter()
        .find_map(|(name, choice)| name.eq_ignore_ascii_case(word).then_some(choice))
        .ok_or_else(|| format!("unknown variant `{word}`, expected {names}"))
}

impl Default for NodeSection {
    fn default() -> Self {
        Self {
            name: String::new(),
            is_named_after_host: false,
            data_dir: "/var/lib/quorumsql".into(),
            programs_dir: PathBuf::new(),
            import_dir: "import".into(),
            logs_dir: PathBuf::new(),
            threads: 0,
            io: Io::Auto,
            pack_clients: 8,
            zone: String::new(),
        }
    }
}

impl ListenSection {
    /// Whether the admin listener at `address` requires TLS, as every listener off loopback does
    /// unless `allow_insecure` is set.
    pub fn demands_tls(&self, address: &str) -> bool {
        !self.allow_insecure
            && address
                .parse()
                .is_ok_and(|address: std::net::SocketAddr| !is_loopback(address.ip()))
    }
}

impl Default for ListenSection {
    fn default() -> Self {
        Self {
            mysql: "0.0.0.0:6033".into(),
            pgsql: "0.0.0.0:6133".into(),
            admin_mysql: "127.0.0.1:6032".into(),
            admin_pgsql: "127.0.0.1:6132".into(),
            grpc: "127.0.0.1:6034".into(),
            peer: "127.0.0.1:6035".into(),
            http: "127.0.0.1:6070".into(),
            mcp: "127.0.0.1:6071".into(),
            web: "127.0.0.1:6080".into(),
            allow_insecure: false,
        }
    }
}

impl Default for RaftSection {
    fn default() -> Self {
        Self {
            log_store: LogStore::Sled,
            heartbeat: Span::from_millis(200),
            election_min: Span::from_millis(300),
            election_max: Span::from_millis(600),
            storage_timeout: Span::from_millis(5000),
        }
    }
}

impl Default for LogSection {
    fn default() -> Self {
        Self {
            level: "info".into(),
            format: LogFormat::Text,
            file: PathBuf::new(),
        }
    }
}

impl Default for DrainSection {
    fn default() -> Self {
        Self {
            initial_wait: Span::from_millis(5_000),
            idle_spread: Span::from_millis(10_000),
            transactions: Span::from_millis(30_000),
        }
    }
}

/// Whether `address` is in 127.0.0.0/8 or is `::1`.
pub fn is_loopback(address: std::net::IpAddr) -> bool {
    address.to_canonical().is_loopback()
}
