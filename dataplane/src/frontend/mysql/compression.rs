//! Compression towards a client that asks for it.

use quorumsql_config::Protocol;
use quorumsql_wire::mysql::Capabilities;
use quorumsql_wire::mysql::compression::{Algorithm, Role};

use super::MysqlSession;

/// Why a client is refused that asks for compression although it was not offered. PHP's driver
/// does, and compresses whatever the answer is: both sides would wait for ever.
pub(super) fn refusal(asked: Capabilities, offered: Capabilities) -> Option<&'static str> {
    (Algorithm::of(asked).is_some() && Algorithm::of(offered).is_none())
        .then_some("The client asks for compression, and mysql-have_compress is false")
}

impl MysqlSession {
    /// Right behind the OK of the login. From here on, only the link knows of compression.
    pub(super) fn start_compression(&mut self) {
        let config = self.ctx.config();
        let level = config.variables(Protocol::Mysql).protocol.compression_level;
        quorumsql_servers::compression::start(
            &mut self.link,
            Role::Server,
            self.capabilities,
            level,
        );
        self.capabilities = self.capabilities.without(Capabilities::COMPRESSION);
    }
}
