//! The server version and capabilities in the greeting.
//!
//! Drivers choose their SQL by the greeting, which is sent before the user is known. Unless the
//! operator has set a version, the greeting therefore has the lowest version among the servers of
//! all users' default hostgroups.

use std::cell::RefCell;
use std::collections::HashSet;
use std::net::SocketAddr;

use quorumsql_config::{
    FALLBACK_VERSION, HostgroupId, MysqlProtocol, Protocol, Variables, VersionSource,
};
use quorumsql_io::{Endpoint, Link};
use quorumsql_servers::versions::{MARIADB_PREFIX, ServerVersion, is_mariadb};
use quorumsql_wire::mysql::{Capabilities, Status, charset};

use crate::frontend::mysql::{MysqlCore, MysqlWorker};
use crate::worker::WorkerContext;

/// Ticks for which the first clients of a new configuration wait until the monitor has reached a
/// server.
const PATIENCE: u64 = 10;

/// The server's properties in a greeting.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct ServerProfile {
    pub(crate) version: String,
    /// The server's collation, which is also used for clients that name none.
    pub(crate) collation: u8,
    pub(crate) capabilities: Capabilities,
    /// The status flags, by which drivers escape the values of their first statement.
    pub(crate) status: Status,
}

/// One worker's summary of the servers' versions.
#[derive(Default)]
pub(crate) struct VersionSummary {
    /// The worker's generation and the number of version changes when the summary was made.
    stamp: (u64, u64),
    /// Log index of the configuration that has these default hostgroups.
    index: u64,
    defaults: HashSet<HostgroupId>,
    waits_until: u64,
    lowest: Option<ServerVersion>,
    /// The different versions of all servers: rules may send a client to any.
    all: Vec<ServerVersion>,
    is_mixed: bool,
    /// All servers of the default hostgroups have a global `autocommit = 0`.
    lacks_autocommit: bool,
}

/// The profile for a client that has connected to `local`.
pub(crate) async fn profile(
    ctx: &WorkerContext,
    summary: &RefCell<VersionSummary>,
    variables: &Variables,
    local: &Endpoint,
) -> ServerProfile {
    let of_listener = of_listener(
        &variables.server_version_by_interface,
        local.ip().zip(local.port()).map(SocketAddr::from),
    );
    let is_set = of_listener.is_some() || !variables.server_version.is_empty();
    while !summary.borrow_mut().refresh(ctx) && !is_set {
        ctx.ticker().next_tick().await;
    }
    summary.borrow().choose(variables, of_listener)
}

/// The version for a client that connects to `local` now.
fn own_version(
    ctx: &WorkerContext,
    summary: &RefCell<VersionSummary>,
    variables: &Variables,
    local: &Endpoint,
) -> String {
    let local = local.ip().zip(local.port()).map(SocketAddr::from);
    let of_listener = of_listener(&variables.server_version_by_interface, local);
    let mut summary = summary.borrow_mut();
    summary.refresh(ctx);
    summary.choose(variables, of_listener).version
}

impl VersionSummary {
    /// Updates the summary. Returns `false` if no version is known yet but one may be soon.
    fn refresh(&mut self, ctx: &WorkerContext) -> bool {
        let config = ctx.config();
        let versions = &ctx.dialer.versions;
        let now = ctx.ticker().now();
        if std::mem::replace(&mut self.index, config.index) != config.index {
            self.defaults = config
                .mysql
                .users
                .values()
                .map(|user| user.default_hostgroup)
                .collect();
            self.waits_until = now + PATIENCE;
        }
        let stamp = (ctx.generation(), versions.changes());
        if std::mem::replace(&mut self.stamp, stamp) != stamp {
            let candidates = ctx.candidates();
            let servers = || {
                candidates
                    .all(Protocol::Mysql)
                    .iter()
                    .map(|candidate| &candidate.server)
            };
            let own: Vec<_> = servers()
                .filter(|server| self.defaults.contains(&server.hostgroup))
                .map(|server| server.address.clone())
                .collect();
            self.all = servers()
                .filter_map(|server| versions.of(&server.address))
                .collect();
            self.all.sort_by_cached_key(ServerVersion::numbers);
            self.all.dedup();
            let lowest = own
                .iter()
                .filter_map(|address| versions.of(address))
                .min_by_key(ServerVersion::numbers);
            // A writer hostgroup is empty during a failover.
            let known = own.iter().filter_map(|address| versions.of(address));
            let all_lack = known
                .map(|version| !version.autocommit)
                .reduce(|all, next| all && next);
            self.lacks_autocommit = all_lack.unwrap_or(self.lacks_autocommit);
            self.lowest = lowest
                .or_else(|| self.lowest.take())
                .or_else(|| self.all.first().cloned());
            let warning = versions
                .mixed(&own)
                .filter(|_| config.mysql.variables.follows_server_versions());
            if let (false, Some(warning)) = (
                std::mem::replace(&mut self.is_mixed, warning.is_some()),
                warning,
            ) {
                tracing::warn!("{warning}");
            }
        }
        self.lowest.is_some() || self.defaults.is_empty() || now >= self.waits_until
    }

    fn choose(&self, variables: &Variables, of_listener: Option<&str>) -> ServerProfile {
        let set = of_listener.unwrap_or(&variables.server_version);
        let (version, collation) = match (&self.lowest, default_collation(variables)) {
            (_, collation) if !set.is_empty() => (set, collation),
            // The variables have their default, so the operator has chosen no collation.
            (Some(lowest), charset::UTF8_GENERAL_CI) => (lowest.text.as_str(), lowest.collation),
            (lowest, collation) => (
                lowest
                    .as_ref()
                    .map_or(FALLBACK_VERSION, |lowest| &lowest.text),
                collation,
            ),
        };
        let mut capabilities = offered(variables.protocol);
        if is_mariadb(version) {
            capabilities = capabilities.without(Capabilities::LONG_PASSWORD);
            // Commands and answers are relayed unchanged, so every server that the client may reach
            // must have these capabilities.
            let reached = self
                .all
                .iter()
                .filter(|server| of_listener.is_none() || is_mariadb(&server.text));
            let all_have = |has: fn(&ServerVersion) -> bool| {
                reached.clone().next().is_some() && reached.clone().all(has)
            };
            if all_have(|server| server.has_extended_metadata) {
                capabilities = capabilities.with(Capabilities::EXTENDED_METADATA);
            }
            if all_have(|server| server.has_bulk) {
                capabilities = capabilities.with(Capabilities::BULK);
            }
        }
        let mut status = if self.lacks_autocommit {
            Status::default()
        } else {
            Status::AUTOCOMMIT
        };
        if !self.all.is_empty() && self.all.iter().all(|server| server.no_backslash_escapes) {
            status = status.with(Status::NO_BACKSLASH_ESCAPES);
        }
        ServerProfile {
            version: version.to_owned(),
            collation,
            capabilities,
            status,
        }
    }
}

/// The capabilities that do not depend on the servers.
fn offered(protocol: MysqlProtocol) -> Capabilities {
    let optional = [
        (protocol.compression, Capabilities::COMPRESSION),
        (protocol.local_infile, Capabilities::LOCAL_FILES),
        (protocol.deprecate_eof, Capabilities::DEPRECATE_EOF),
    ];
    let always = Capabilities::SERVER_DEFAULT.with(Capabilities::IGNORE_SPACE);
    optional.into_iter().fold(always, |all, (is_on, bits)| {
        if is_on {
            all.with(bits)
        } else {
            all.without(bits)
        }
    })
}

/// The version for the listener at `local`, which is `None` for a Unix socket. A listener with a
/// host name is matched by its port.
fn of_listener(versions: &[(String, String)], local: Option<SocketAddr>) -> Option<&str> {
    let is_it = |listener: &str| match (local, listener.parse::<SocketAddr>()) {
        (None, _) => listener.starts_with('/'),
        (Some(local), Ok(bound)) => {
            bound == local || bound.ip().is_unspecified() && bound.port() == local.port()
        }
        (Some(local), Err(_)) => listener.ends_with(&format!(":{}", local.port())),
    };
    versions
        .iter()
        .find(|(listener, _)| is_it(listener))
        .map(|(_, version)| version.as_str())
}

/// `default_collation_connection`, else that of `default_charset`.
fn default_collation(variables: &Variables) -> u8 {
    charset::collation_id(&variables.default_collation_connection)
        .or_else(|| charset::default_collation_id(&variables.default_charset.to_ascii_lowercase()))
        .and_then(|id| u8::try_from(id).ok())
        .unwrap_or(charset::UTF8_GENERAL_CI)
}

impl MysqlCore {
    /// The version in the last greeting of a server of the session's default hostgroup.
    pub(crate) fn server_version(&self) -> Option<String> {
        let candidates = self.ctx.candidates();
        let servers = candidates.of(Protocol::Mysql, self.default_hostgroup.get());
        let mut open = servers.iter().filter(|candidate| candidate.is_open());
        let version = open.find_map(|open| self.ctx.dialer.versions.of(&open.server.address));
        version.map(|version| version.text)
    }

    /// The node's answer to `SELECT VERSION()`; `None` if a server must answer.
    #[cold]
    pub(crate) fn local_version(&self, worker: &MysqlWorker, link: &Link) -> Option<String> {
        let config = self.ctx.config();
        let variables = config.variables(Protocol::Mysql);
        let known = match variables.options.version_source {
            _ if self.default_hostgroup.is_fixed() => return None,
            VersionSource::Server => return None,
            VersionSource::Remembered => self.server_version(),
            VersionSource::Greeting => None,
        };
        let text = known.unwrap_or_else(|| {
            own_version(&self.ctx, &worker.versions, variables, link.local_addr())
        });
        Some(
            text.strip_prefix(MARIADB_PREFIX)
                .unwrap_or(&text)
                .to_owned(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_greeting_follows_the_servers_unless_a_version_is_set() {
        let mysql = &ServerVersion::new("9.1.0", 255, false);
        let old = &ServerVersion::new("5.5.5-10.4.9-MariaDB", 8, false);
        let new = &ServerVersion::new("11.4.2-MariaDB", 45, true);
        assert!(mysql.numbers() < old.numbers() && old.numbers() < new.numbers());
        // Each case has the servers (the first is the lowest of the default hostgroups), the
        // variable, and the listener's version.
        for (servers, set, of_listener, expected) in [
            (vec![], "", None, ("8.0.11", 33, false)),
            (vec![mysql], "", None, ("9.1.0", 255, false)),
            (vec![new], "", None, ("11.4.2-MariaDB", 45, true)),
            (vec![new, old], "", None, ("11.4.2-MariaDB", 45, false)),
            (vec![new, mysql], "", None, ("11.4.2-MariaDB", 45, false)),
            (vec![new], "8.4.0", None, ("8.4.0", 33, false)),
            (
                vec![],
                "11.4.0-MariaDB",
                None,
                ("11.4.0-MariaDB", 33, false),
            ),
            (
                vec![mysql, new],
                "8.4.0",
                Some("11.4.0-MariaDB"),
                ("11.4.0-MariaDB", 33, true),
            ),
        ] {
            let all: Vec<_> = servers.into_iter().cloned().collect();
            let summary = VersionSummary {
                lowest: all.first().cloned(),
                all,
                ..VersionSummary::default()
            };
            let variables = Variables {
                server_version: set.into(),
                default_charset: "utf8".into(),
                ..Variables::default()
            };
            let ServerProfile {
                version,
                collation,
                capabilities,
                ..
            } = summary.choose(&variables, of_listener);
            assert_eq!(
                (
                    version.as_str(),
                    collation,
                    capabilities.contains(Capabilities::EXTENDED_METADATA)
                ),
                expected
            );
        }
    }

    #[test]
    fn listeners_are_found_by_the_address_that_the_client_reached() {
        let versions = ["10.0.0.1:1", "0.0.0.0:2", "proxy:3", "/run/socket"]
            .map(|listener| (listener.to_owned(), listener.to_owned()));
        for (local, expected) in [
            ("10.0.0.1:1", Some("10.0.0.1:1")),
            ("10.0.0.2:1", None),
            ("10.0.0.2:2", Some("0.0.0.0:2")),
            ("10.0.0.2:3", Some("proxy:3")),
            ("", Some("/run/socket")),
        ] {
            assert_eq!(
                of_listener(&versions, local.parse().ok()),
                expected,
                "{local}"
            );
        }
    }
}
