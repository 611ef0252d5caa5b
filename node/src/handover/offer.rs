//! The facts by which a new process binds its listeners while the old process still has the data
//! directory.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use quorumsql_host::config::{ListenSection, LogStore, NodeConfig};
use quorumsql_runtime::Runtime;
use serde::{Deserialize, Serialize};

use super::Sockets;
use super::sockets::Wanted;
use crate::interfaces::{self, Interfaces, Rows};
use crate::web_port;

#[derive(Serialize, Deserialize)]
pub(super) struct Offer {
    data_dir: PathBuf,
    log_store: LogStore,
    variables: PortVariables,
    /// The addresses of MCP and the console that the old process cannot bind either.
    unbound: Vec<String>,
}

/// The replicated variables that decide where a node listens.
#[derive(Serialize, Deserialize)]
struct PortVariables {
    interfaces: Rows,
    is_mcp_enabled: bool,
    mcp_port: Option<u16>,
    /// `admin-web_port`, if the console is on.
    web_port: Option<u16>,
}

impl Offer {
    pub(super) fn new(
        config: &NodeConfig,
        interfaces: &Interfaces,
        runtime: &Runtime,
        sockets: &Sockets,
    ) -> Self {
        let variables = PortVariables::of(runtime);
        let optional = variables.optional(&config.listen, interfaces);
        let addresses = optional.into_iter().map(|one| one.address);
        Self {
            data_dir: config.node.data_dir.clone(),
            log_store: config.raft.log_store,
            unbound: addresses.filter(|one| !sockets.is_lent(one)).collect(),
            variables,
        }
    }

    /// Checks that `config` fits the running node, and binds the addresses that `sockets` lacks.
    pub(super) fn prepare(
        &self,
        config: &NodeConfig,
        interfaces: &Interfaces,
        sockets: &mut Sockets,
    ) -> anyhow::Result<()> {
        let data_dir = config
            .node
            .data_dir
            .canonicalize()
            .context("node.data_dir")?;
        ensure!(
            self.data_dir
                .canonicalize()
                .is_ok_and(|old| old == data_dir),
            "node.data_dir cannot change while the node runs"
        );
        ensure!(
            self.log_store == config.raft.log_store,
            "raft.log_store is not the store that has this node's log"
        );
        let mut wanted = self.variables.required(&config.listen, interfaces);
        let mut optional = self.variables.optional(&config.listen, interfaces);
        optional.retain(|one| !self.unbound.contains(&one.address));
        wanted.extend(optional);
        sockets.hold(&wanted)
    }
}

/// Binds new addresses beside the inherited sockets, in case the old process has made no offer.
pub(crate) fn hold_listeners(
    listen: &ListenSection,
    interfaces: &Interfaces,
    runtime: &Runtime,
    sockets: &mut Sockets,
) {
    let wanted = PortVariables::of(runtime).required(listen, interfaces);
    let _reported_by_the_port = sockets.hold(&wanted);
}

impl PortVariables {
    fn of(runtime: &Runtime) -> Self {
        let effective = runtime.effective();
        let mcp = &effective.committed.mcp.settings;
        Self {
            interfaces: interfaces::rows(runtime),
            is_mcp_enabled: mcp.is_enabled,
            mcp_port: mcp.port,
            web_port: web_port::port(&effective),
        }
    }

    fn required(&self, listen: &ListenSection, interfaces: &Interfaces) -> Vec<Wanted> {
        // The sockets of the admin ports are known by their parsed addresses.
        let parsed = |text: &str| {
            let address = text.parse::<SocketAddr>();
            address.map_or_else(|_| text.to_owned(), |address| address.to_string())
        };
        let of_control = [
            ("listen.peer", listen.peer.clone()),
            ("listen.http", listen.http.clone()),
            ("listen.grpc", parsed(&listen.grpc)),
            ("listen.admin_mysql", parsed(&listen.admin_mysql)),
            ("listen.admin_pgsql", parsed(&listen.admin_pgsql)),
        ];
        of_control
            .into_iter()
            .filter(|(_, address)| !address.is_empty())
            .map(|(key, address)| Wanted::new(key, &address))
            .chain(interfaces.of_clients(&self.interfaces))
            .collect()
    }

    /// The listeners without which a node starts.
    fn optional(&self, listen: &ListenSection, interfaces: &Interfaces) -> Vec<Wanted> {
        let web = self
            .web_port
            .and_then(|port| web_port::address(listen, port));
        let mut wanted = Vec::from_iter(web.map(|one| Wanted::new("listen.web", &one.to_string())));
        if self.is_mcp_enabled {
            let mcp = interfaces.of_mcp(&self.interfaces, self.mcp_port);
            wanted.extend(mcp.iter().map(|one| Wanted::new("listen.mcp", one)));
        }
        wanted
    }
}
