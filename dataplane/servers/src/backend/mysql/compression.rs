//! Protocol compression on connections to servers whose row in `mysql_servers` enables it.

use quorumsql_config::Server;
use quorumsql_io::Link;
use quorumsql_wire::mysql::Capabilities;
use quorumsql_wire::mysql::compression::Role;

/// The compression capabilities to request from `server`.
pub(super) fn wanted(server: &Server) -> Capabilities {
    server
        .compression
        .map_or(Capabilities::NONE, |_| Capabilities::COMPRESSION)
}

/// Prefers zstd if both sides support both algorithms, because zstd takes less CPU time.
pub(super) const fn choose(common: Capabilities) -> Capabilities {
    if common.contains(Capabilities::ZSTD) {
        common.without(Capabilities::COMPRESS)
    } else {
        common
    }
}

/// Turns on the negotiated compression. Call this directly after the login.
pub(super) fn start(link: &mut Link, server: &Server, agreed: Capabilities) {
    if let Some(level) = server.compression {
        crate::compression::start(link, Role::Client, agreed, level);
    }
}
