//! The bootstrap configuration of one node, from a file and the environment. A change takes effect
//! at a restart.
//!
//! A setting belongs here if it may differ between nodes and must be known before there is a Raft
//! log. Every other setting is a replicated variable. Unknown keys are errors, in the file and in
//! the environment.

mod advertise;
mod cluster;
mod environment;
mod ipv6;
mod listeners;
pub mod resolve;
mod sections;
pub mod served;
mod span;

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

pub use self::advertise::{BootstrapEdit, StagedEdit, peer_address};
pub use self::sections::{
    ClusterSection, DrainSection, Io, ListenSection, LogFormat, LogSection, LogStore, NodeSection,
    OtelSection, RaftSection, TlsSection, is_loopback,
};
pub use self::span::Span;
use crate::own_file;
use crate::telemetry::normalize_level;
use crate::toml_file;
use crate::user_file::{self, FileError};

/// The bootstrap file's path if `--config` is not given.
pub const DEFAULT_FILE: &str = "/etc/quorumsql/quorumsql.toml";

/// The bootstrap file, section by section.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeConfig {
    /// The node's name, directories and workers.
    pub node: NodeSection,
    /// The addresses on which the node listens.
    pub listen: ListenSection,
    /// How other nodes reach this node.
    pub cluster: ClusterSection,
    /// Log store and timings.
    pub raft: RaftSection,
    /// The operator's certificates, instead of the generated certificates.
    pub tls: TlsSection,
    /// The log of the process.
    pub log: LogSection,
    /// Export of spans.
    pub otel: OtelSection,
    /// How long a stopping node waits for its clients.
    pub drain: DrainSection,
}

/// Why a configuration cannot be used.
#[derive(thiserror::Error, Debug)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read {path}")]
    Read {
        /// The file's path.
        path: PathBuf,
        /// The cause.
        source: FileError,
    },
    /// A syntax error, an unknown key or a wrong type in the file.
    #[error("{path}: {message}")]
    Parse {
        /// The file's path.
        path: PathBuf,
        /// The mistake and its line.
        message: String,
    },
    /// A `QUORUMSQL_…` variable that names no key or has a value of the wrong type.
    #[error("environment variable {name}: {message}")]
    Environment {
        /// The variable's name.
        name: String,
        /// The mistake.
        message: String,
    },
    /// A value that contradicts another or is out of range.
    #[error("{key}: {message}")]
    Value {
        /// `section.key`.
        key: &'static str,
        /// The mistake.
        message: String,
    },
}

impl ConfigError {
    fn value(key: &'static str, message: impl Into<String>) -> Self {
        Self::Value {
            key,
            message: message.into(),
        }
    }
}

impl NodeConfig {
    /// Reads `file`, applies the process's environment, and checks the result. Only the default
    /// file may be absent.
    pub fn load(file: Option<&Path>) -> Result<Self, ConfigError> {
        let path = file.unwrap_or_else(|| Path::new(DEFAULT_FILE));
        let text = match user_file::read(path, toml_file::MAX_BYTES) {
            Ok(text) => text,
            Err(FileError::Io(error))
                if file.is_none() && error.kind() == std::io::ErrorKind::NotFound =>
            {
                String::new()
            }
            Err(source) => {
                return Err(ConfigError::Read {
                    path: path.into(),
                    source,
                });
            }
        };
        Self::parse(path, &text, environment::of_process())
    }

    /// The pure part of [`Self::load`].
    fn parse(
        path: &Path,
        text: &str,
        environment: impl Iterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        let in_file = |error: &dyn std::fmt::Display| ConfigError::Parse {
            path: path.into(),
            message: error.to_string().trim_end().to_owned(),
        };
        let text = toml_file::lower_names(&toml_file::lower_booleans(text));
        let of_file: toml::Table = toml::from_str(&text).map_err(|error| in_file(&error))?;
        toml_file::check_encoding(&text, &of_file).map_err(|error| in_file(&error))?;
        // Parse the file alone first, so that a mistake in the file is reported with its line.
        toml::from_str::<Self>(&text).map_err(|error| in_file(&error))?;
        let mut table = of_file.clone();
        environment::overlay(&mut table, environment)?;
        let config: Self = table.clone().try_into().map_err(|error| in_file(&error))?;
        config.complete(&table).map_err(|error| {
            let line = match &error {
                ConfigError::Value { key, .. } if given(&table, key) == given(&of_file, key) => {
                    toml_file::line_of(&text, key)
                }
                _ => None,
            };
            match line {
                Some(line) => in_file(&format_args!("line {line}: {error}")),
                None => error,
            }
        })
    }

    /// Fills in the defaults that depend on the machine or on other keys, and checks the result.
    fn complete(self, table: &toml::Table) -> Result<Self, ConfigError> {
        let mut config = self;
        let raft = &mut config.raft;
        if given(table, "raft.election_max").is_none() && raft.election_max <= raft.election_min {
            raft.election_max = (raft.election_min * 2).min(raft.storage_timeout);
        }
        config.log.level = normalize_level(&config.log.level)
            .map_err(|why| ConfigError::value("log.level", why))?;
        if config.node.name.is_empty() {
            config.node.is_named_after_host = true;
            config.node.name = own_file::read_to_string("/proc/sys/kernel/hostname")
                .map_or_else(|_| "quorumsql".into(), |name| name.trim().to_owned());
        }
        if config.node.threads == 0 {
            config.node.threads = std::thread::available_parallelism().map_or(1, usize::from);
        }
        if let Ok(peer) = config.listen.peer.parse::<std::net::SocketAddr>()
            && !config.cluster.advertise.is_empty()
        {
            config.cluster.advertise = advertise::with_port(&config.cluster.advertise, peer.port());
        }
        config.check()?;
        Ok(config)
    }

    fn check(&self) -> Result<(), ConfigError> {
        let wrong = |key, message: &str| Err(ConfigError::value(key, message));
        let name = &self.node.name;
        if name.len() > 63
            || !name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
        {
            return wrong(
                "node.name",
                "must be at most 63 letters, digits, `-`, `_` or `.`",
            );
        }
        if self.node.data_dir.as_os_str().is_empty() {
            return wrong("node.data_dir", "must not be empty");
        }
        if self.node.threads > 255 {
            return wrong("node.threads", "must be between 0 and 255");
        }
        let raft = &self.raft;
        if raft.heartbeat.is_zero() || raft.election_max < raft.heartbeat * 3 {
            return wrong("raft.election_max", "must be at least three heartbeats");
        }
        if raft.election_min * 2 < raft.heartbeat * 3 {
            return wrong(
                "raft.election_min",
                "must be at least one and a half heartbeats",
            );
        }
        if raft.election_max <= raft.election_min {
            return wrong("raft.election_max", "must be more than raft.election_min");
        }
        if *raft.storage_timeout < *raft.election_max {
            return wrong(
                "raft.storage_timeout",
                "must not be less than raft.election_max",
            );
        }
        self.listen.check()?;
        if let Some(name) = self.tls.invalid_name() {
            return wrong(
                "tls.extra_names",
                &format!("must be host names or IP addresses, separated by `;`, not {name:?}"),
            );
        }
        if !listeners::is_host_and_port(self.advertise()) {
            return wrong("cluster.advertise", "must be HOST or HOST:PORT");
        }
        if self
            .advertise()
            .parse::<std::net::SocketAddr>()
            .is_ok_and(|address| address.ip().is_unspecified())
        {
            return wrong(
                "cluster.advertise",
                "must name an address that the other nodes reach: listen.peer is on all addresses",
            );
        }
        self.cluster.check(self.advertise())
    }

    /// The address at which other nodes reach the peer listener.
    pub fn advertise(&self) -> &str {
        if self.cluster.advertise.is_empty() {
            &self.listen.peer
        } else {
            &self.cluster.advertise
        }
    }

    /// The paths of the certificate and the key that clients are shown.
    pub fn server_certificate(&self) -> (PathBuf, PathBuf) {
        (
            self.tls_file(&self.tls.server_cert, "server-cert.pem"),
            self.tls_file(&self.tls.server_key, "server-key.pem"),
        )
    }

    fn tls_file(&self, configured: &Path, name: &str) -> PathBuf {
        if configured.as_os_str().is_empty() {
            self.node.data_dir.join("tls").join(name)
        } else {
            configured.to_owned()
        }
    }
}

/// The value of `section.key`, if the file or the environment sets the key.
fn given<'a>(table: &'a toml::Table, name: &str) -> Option<&'a toml::Value> {
    let (section, key) = name.split_once('.')?;
    table.get(section)?.get(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str, environment: &[(&str, &str)]) -> Result<NodeConfig, String> {
        let environment = environment
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        NodeConfig::parse(Path::new("f.toml"), text, environment).map_err(|error| error.to_string())
    }

    #[test]
    fn an_empty_file_gives_the_documented_defaults() {
        let config = parse("", &[]).unwrap();
        assert_eq!(config.listen.mysql, "0.0.0.0:6033");
        assert_eq!(config.listen.admin_mysql, "127.0.0.1:6032");
        assert_eq!(config.advertise(), "127.0.0.1:6035");
        assert!(!config.node.name.is_empty());
        assert!(config.node.threads >= 1);
        assert_eq!(
            config.server_certificate().0,
            Path::new("/var/lib/quorumsql/tls/server-cert.pem")
        );
    }

    #[test]
    fn an_address_without_a_port_gets_that_of_peers() {
        for (text, expected) in [
            ("[cluster]\nadvertise = 'node1'", "node1:6035"),
            (
                "[listen]\npeer = '[::]:7000'\n[cluster]\nadvertise = 'fd00::1'",
                "[fd00::1]:7000",
            ),
        ] {
            assert_eq!(parse(text, &[]).unwrap().advertise(), expected);
        }
        assert_eq!(peer_address("[::1]").unwrap(), "[::1]:6035");
        assert_eq!(peer_address("node1:7000").unwrap(), "node1:7000");
        assert!(peer_address("https://node1").is_err());
    }

    #[test]
    fn the_environment_wins_over_the_file() {
        let text =
            "[node]\nname = 'a'\nthreads = 3\n[raft]\nlog_store = 'sled'\nheartbeat = '50ms'\n";
        let config = parse(
            text,
            &[
                ("QUORUMSQL_RAFT__LOG_STORE", "sqlite"),
                ("QUORUMSQL_NODE__NAME", "5"),
                ("QUORUMSQL_LISTEN__ALLOW_INSECURE", "true"),
                ("QUORUMSQL_DRAIN__INITIAL_WAIT", "0s"),
                ("QUORUMSQL_NODE__THREADS", "7"),
                ("QUORUMSQL_BIN", "no key of the file: has no section"),
                ("HOME", "/root"),
            ],
        )
        .unwrap();
        assert_eq!(
            (config.raft.log_store, config.raft.heartbeat),
            (LogStore::Sqlite, Span::from_millis(50))
        );
        assert_eq!((config.node.name.as_str(), config.node.threads), ("5", 7));
        assert!(config.listen.allow_insecure && config.drain.initial_wait.is_zero());
    }

    #[test]
    fn letter_case_and_foreign_comments_make_no_difference() {
        let clean = "[node]\nname = 'N'\n[listen]\nallow_insecure = true\n[raft]\nlog_store = 'sqlite'\n\
                     heartbeat = '50ms'\n[log]\nlevel = 'warn'\nformat = 'json'\n";
        let saved = clean.to_ascii_uppercase().replace("WARN", "Warning");
        assert_eq!(
            parse(&saved.replace('\n', " # B\u{fdd0}ro\n"), &[]),
            Ok(parse(clean, &[]).unwrap())
        );
    }

    #[test]
    fn election_max_follows_an_election_min_that_reaches_it() {
        for (min, max) in [("500ms", 600), ("700ms", 1400), ("3s", 5000)] {
            let config = parse(&format!("[raft]\nelection_min = '{min}'"), &[]).unwrap();
            assert_eq!(config.raft.election_max, Span::from_millis(max));
        }
    }

    #[test]
    fn what_cannot_be_used_is_refused_with_its_place() {
        for (text, environment, expected) in [
            ("[node]\nnmae = 'a'\n", &[][..], "unknown field `nmae`"),
            ("[nodes]\nname = 'a'\n", &[], "unknown field `nodes`"),
            ("[node]\nthreads = 'many'\n", &[], "line 2"),
            (
                "[node]\nthreads = 300\n",
                &[],
                "node.threads: must be between 0 and 255",
            ),
            ("[node]\nname = 'a b'\n", &[], "node.name: must be"),
            (
                "[raft]\nlog_store = 'rocksdb'\n",
                &[],
                "unknown variant `rocksdb`",
            ),
            (
                "[raft]\nheartbeat = '300ms'\n",
                &[],
                "raft.election_max: must be at least three heartbeats",
            ),
            (
                "[raft]\nelection_min = '250ms'\n",
                &[],
                "raft.election_min: must be at least one and a half",
            ),
            (
                "[raft]\nelection_min = '600ms'\nelection_max = '600ms'\n",
                &[],
                "line 3: raft.election_max: must be more",
            ),
            (
                "[listen]\nmysql = '127.0.0.1:6O33'",
                &[],
                "f.toml: line 2: listen.mysql: must be HOST:PORT",
            ),
            (
                "[listen]\nmysql = 'a:1, b:2'",
                &[],
                "line 2: listen.mysql: must be HOST:PORT",
            ),
            (
                "[listen]\ngrpc = '127.0.0.1:6033'",
                &[],
                "line 2: listen.grpc: port 6033 is also that of listen.mysql",
            ),
            (
                "[cluster]\nadvertise = 'node1:x'",
                &[],
                "line 2: cluster.advertise: must be HOST or HOST:PORT",
            ),
            (
                "[log]\nlevel = 'verbose'",
                &[],
                "line 2: log.level: must be one of",
            ),
            (
                "# \u{fdd0}\n[node]\nzone = 'B\u{fdd0}ro'",
                &[],
                "line 3: the text is not UTF-8",
            ),
            (
                "[raft]\nstorage_timeout = '500ms'\n",
                &[],
                "raft.storage_timeout: must not be less",
            ),
            (
                "[raft]\nheartbeat = '5 parsecs'\n",
                &[],
                "a number and one of ms, s, m, h, d",
            ),
            (
                "[listen]\ngrpc = 'localhost'\n",
                &[],
                "listen.grpc: must be ADDRESS:PORT",
            ),
            (
                "[listen]\npeer = ''\n",
                &[],
                "listen.peer: must be ADDRESS:PORT",
            ),
            (
                "[listen]\npeer = '0.0.0.0:6035'\n",
                &[],
                "cluster.advertise: must name an address",
            ),
            (
                "",
                &[("QUORUMSQL_NODE__NMAE", "a")],
                "environment variable QUORUMSQL_NODE__NMAE: no such key",
            ),
            (
                "",
                &[("QUORUMSQL_NODES__NAME", "a")],
                "environment variable QUORUMSQL_NODES__NAME: no such key",
            ),
            (
                "",
                &[("QUORUMSQL_NODE__THREADS", "many")],
                "environment variable QUORUMSQL_NODE__THREADS: not a number",
            ),
            (
                "",
                &[("QUORUMSQL_LISTEN__ALLOW_INSECURE", "maybe")],
                "must be true or false",
            ),
        ] {
            let error = parse(text, environment).unwrap_err();
            assert!(
                error.contains(expected),
                "{text:?} {environment:?}: {error}"
            );
        }
    }
}
