//! The MCP listeners. The node owns the sockets, so clients wait in the kernel while a worker or
//! the node restarts.

use std::net::{TcpListener, ToSocketAddrs as _};
use std::os::fd::OwnedFd;

use quorumsql_host::channel::LentSockets;
use quorumsql_runtime::mcp::McpSettings;

/// Makes `sockets` listen on `addresses` and nowhere else. An error closes all sockets.
pub(super) fn listen(
    sockets: &LentSockets,
    addresses: &[String],
    settings: &McpSettings,
) -> Result<(), String> {
    let mut open = std::mem::take(&mut *sockets.lock());
    open.retain(|(address, _)| addresses.contains(address));
    if addresses.is_empty() {
        return Err("mcp-interfaces is empty".into());
    }
    let needs_loopback = !settings.of_worker.use_ssl && !settings.allow_insecure;
    for address in addresses {
        let cannot = |error| format!("cannot listen on {address}: {error}; see mcp-interfaces");
        if needs_loopback && !is_loopback(address).map_err(cannot)? {
            return Err(format!(
                "tokens would reach {address} in clear: set mcp-use_ssl or mcp-allow_insecure to true"
            ));
        }
        if open.iter().all(|(other, _)| other != address) {
            open.push((address.clone(), bind(address).map_err(cannot)?));
        }
    }
    *sockets.lock() = open;
    Ok(())
}

fn is_loopback(address: &str) -> std::io::Result<bool> {
    Ok(address.to_socket_addrs()?.all(|one| one.ip().is_loopback()))
}

fn bind(address: &str) -> std::io::Result<OwnedFd> {
    let listener = TcpListener::bind(address)?;
    // Use the longest backlog that the system allows.
    rustix::net::listen(&listener, i32::MAX)?;
    listener.set_nonblocking(true)?;
    Ok(listener.into())
}
