//! The sections of the node's configuration file, with their defaults. The comments of the sections
//! and their keys are the text of `docs/reference/node-file.md`.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::Span;

/// `[node]`
///
/// A relative `import_dir` or `logs_dir` is below `data_dir`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeSection {
    /// A unique name of up to 63 letters, digits, `-`, `_` or `.`. Empty means the host's name at
    /// the first start. To change it later, replace the node.
    pub name: String,
    /// No name was given, so `name` is that of the host.
    #[serde(skip)]
    pub is_named_after_host: bool,
    /// The directory for everything that the node stores.
    pub data_dir: PathBuf,
    /// The only directory from which the scheduler, REST routes and password references start
    /// programs. Empty means that no program starts.
    pub programs_dir: PathBuf,
    /// Where admin statements read and write configuration files.
    pub import_dir: PathBuf,
    /// An existing directory for the query, audit and slow logs. Empty means `data_dir`.
    pub logs_dir: PathBuf,
    /// Worker threads, at most 255. 0 means one per core.
    pub threads: usize,
    /// `auto` takes `io_uring` from Linux 6.15 on, and otherwise `epoll`. `io_uring` needs Linux 6.1,
    /// and the node does not start if the system refuses it.
    pub io: Io,
    /// How many new clients an idle worker gets before the next worker gets any. 0 spreads clients
    /// evenly.
    pub pack_clients: usize,
    /// The node's rack or availability zone. The node prefers the servers that a hostgroup lists
    /// under this name.
    pub zone: String,
}

/// `[listen]`
///
/// Each value is `ADDRESS:PORT`. An empty value turns the listener off, except for `peer`. `mysql`,
/// `pgsql` and `mcp` also take host names, and several listeners separated by `;`. `mysql` and
/// `pgsql` also take the path of a Unix socket.
///
/// The `*-interfaces` variables change the same listeners, as in `SET NODE id mysql-interfaces =
/// …`. **The later change wins**, whether in the file or in the variable. The node warns at its
/// start while a variable overrules the file, and `quorumsql run --reset-interfaces` returns to the
/// file's values.
///
/// If the node cannot listen on an address of the file, it exits with code 1. For `mcp` and `web`,
/// it starts and tries again every second. If the address is from `mysql-interfaces` or
/// `pgsql-interfaces`, the node starts with the variable's other addresses, and raises
/// `node_trouble`. **If none is left, it uses the file's value, which may be open to more
/// networks.** `PROXYSQL RESUME` and `PROXYSQL RESTART` fail instead, and change nothing.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ListenSection {
    /// MySQL clients (`mysql-interfaces`).
    pub mysql: String,
    /// PostgreSQL clients (`pgsql-interfaces`).
    pub pgsql: String,
    /// The admin interface, MySQL protocol.
    pub admin_mysql: String,
    /// The admin interface, PostgreSQL protocol.
    pub admin_pgsql: String,
    /// `quorumsql ctl` and gRPC.
    pub grpc: String,
    /// The other nodes, with mutual TLS.
    pub peer: String,
    /// Health checks and metrics.
    pub http: String,
    /// The MCP server, while `mcp-enabled` is set (`mcp-interfaces`).
    pub mcp: String,
    /// The web console and REST, while `admin-web_enabled` is set.
    pub web: String,
    /// Outside loopback, the admin, gRPC and web listeners require TLS, and `/metrics` requires TLS
    /// and an account. `true` lifts both requirements.
    pub allow_insecure: bool,
}

/// `[cluster]`
///
/// `init --advertise` and `join --advertise` add `advertise`, and put `peer` and `http` on all
/// addresses unless the file sets them. If the advertised name has only IPv6 addresses, `peer` must
/// listen on IPv6, as with `[::]:6035`; `--advertise` chooses that by itself.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterSection {
    /// The `HOST` or `HOST:PORT` at which other nodes reach this node. Empty means the value of
    /// `peer`, which must then not be `0.0.0.0`. The default port is that of `peer`. Only a cluster
    /// of one node adopts a changed value; in a larger cluster, replace the node.
    pub advertise: String,
    /// The advertised addresses of 3 to 9 nodes, this node included, separated by `;`. They form a
    /// cluster without `init` and `join`. The default port is 6035.
    pub seeds: String,
    /// Required with `seeds`: a file with their shared secret, one line of at least 32 random
    /// characters.
    pub secret_file: PathBuf,
    /// With `seeds`, a file with the first password of `admin`. Empty means a generated password.
    /// To change the password later, set `admin-admin_credentials`.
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

/// `[raft]`
///
/// Use the same values on all nodes. With the defaults, an election starts after 0.9 to 1.2 s
/// without a leader. For a cluster across continents, double `heartbeat`, `election_min` and
/// `election_max`. Slow disks need no other timings: an election waits for their flushes, and at a
/// second for each flush, changes resume after about 8 s.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RaftSection {
    /// The storage engine of the Raft log: `sled` or `sqlite`. A node does not start with a changed
    /// value; replace the node instead.
    pub log_store: LogStore,
    /// The interval of the leader's heartbeats. No leader lasts unless a round trip between voters
    /// is shorter.
    pub heartbeat: Span,
    /// The shortest wait for an election after the leader's lease expires; at least 1.5 heartbeats.
    pub election_min: Span,
    /// The longest such wait, and the lease; at least 3 heartbeats, and above `election_min`. If
    /// you set only `election_min`, to 600 ms or more, this is twice that value, but at most
    /// `storage_timeout`.
    pub election_max: Span,
    /// The longest disk flush before the node suspends its part in Raft; at least `election_max`.
    pub storage_timeout: Span,
}

/// `[tls]`
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TlsSection {
    /// The PEM certificate chain for [TLS](docs/configure/tls.md) on the client, admin and gRPC
    /// ports. Empty means the generated `tls/server-cert.pem` in `data_dir`.
    pub server_cert: PathBuf,
    /// The certificate's private key. Empty means `tls/server-key.pem` in `data_dir`.
    pub server_key: PathBuf,
    /// Further host names and IP addresses for the generated certificates of all nodes, separated
    /// by `;`.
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
    /// `off`, `error`, `warn`, `info`, `debug`, `trace`, or directives such as
    /// `info,quorumsql_raft=debug`.
    pub level: String,
    /// `text` or `json`.
    pub format: LogFormat,
    /// The file to append to. Empty means standard error. SIGUSR1 or `PROXYSQL FLUSH LOGS` reopens
    /// the file.
    pub file: PathBuf,
}

/// `[otel]`
///
/// The standard variables work too: `OTEL_EXPORTER_OTLP_*` with their `_TRACES_` forms (gRPC only),
/// `OTEL_TRACES_SAMPLER` and its `_ARG` (which replace `one_in`), `OTEL_BSP_*`,
/// `OTEL_SERVICE_NAME`, `OTEL_RESOURCE_ATTRIBUTES` and `OTEL_SDK_DISABLED`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OtelSection {
    /// An OpenTelemetry collector (OTLP over gRPC), such as `https://collector:4317`. Without this
    /// key or `OTEL_EXPORTER_OTLP_ENDPOINT`, nothing is traced.
    pub endpoint: String,
    /// Samples one in this many statements that have no `traceparent`; 0 samples none.
    pub one_in: u32,
    /// Also samples statements that exceed `*-long_query_time`.
    pub keep_slow: bool,
    /// The most traced statements a second.
    pub max_per_second: u32,
    /// Puts the statements' values into spans.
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
///
/// The three phases of a graceful shutdown.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DrainSection {
    /// The node still serves, while load balancers notice that `/readyz` fails.
    pub initial_wait: Span,
    /// Idle clients are disconnected gradually.
    pub idle_spread: Span,
    /// Open transactions may finish. Then all sessions are disconnected.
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
