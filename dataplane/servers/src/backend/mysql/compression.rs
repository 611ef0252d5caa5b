//! Compression towards servers whose row asks for it.

use quorumsql_config::Server;
use quorumsql_io::Link;
use quorumsql_wire::mysql::Capabilities;
use quorumsql_wire::mysql::compression::Role;

/// What a login at `server` asks for.
pub(super) fn wanted(server: &Server) -> Capabilities {
    server
        .compression
        .map_or(Capabilities::NONE, |_| Capabilities::COMPRESSION)
}

/// Of two algorithms that both sides have, keeps zstd, which takes less processor time.
pub(super) const fn choose(common: Capabilities) -> Capabilities {
    if common.contains(Capabilities::ZSTD) {
        common.without(Capabilities::COMPRESS)
    } else {
        common
    }
}

/// Right behind the login.
pub(super) fn start(link: &mut Link, server: &Server, agreed: Capabilities) {
    if let Some(level) = server.compression {
        crate::compression::start(link, Role::Client, agreed, level);
    }
}
