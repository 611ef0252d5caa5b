//! Hosts that have only IPv6 addresses, at which a listener on `0.0.0.0` is not reached.

use std::net::{SocketAddr, ToSocketAddrs as _};

use super::NodeConfig;

/// Whether `HOST:PORT` resolves, and to IPv6 addresses alone. Waits for the resolver.
pub(super) fn is_ipv6_only(address: &str) -> bool {
    (address.to_socket_addrs()).is_ok_and(|mut all| all.all(|found| found.is_ipv6()))
}

impl NodeConfig {
    /// Advice if the advertised address cannot lead to the peer listener. That is no error, because
    /// a relay may stand between the two. Waits for the resolver.
    pub fn ipv6_advice(&self) -> Option<String> {
        let peer: SocketAddr = self.listen.peer.parse().ok()?;
        let advertise = self.advertise();
        (peer.is_ipv4() && is_ipv6_only(advertise)).then(|| {
            format!(
                "{advertise} has only IPv6 addresses, but listen.peer is {peer}, so other nodes \
                 cannot connect: set listen.peer to \"[::]:{}\"",
                peer.port()
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_ipv4_listener_behind_an_ipv6_address_gets_advice() {
        for (peer, advertise, expected) in [
            ("0.0.0.0:6035", "[fd00::1]:6035", true),
            ("[::]:6035", "[fd00::1]:6035", false),
            ("0.0.0.0:6035", "10.0.0.1:6035", false),
        ] {
            let mut config = NodeConfig::default();
            config.listen.peer = peer.into();
            config.cluster.advertise = advertise.into();
            assert_eq!(
                config.ipv6_advice().is_some(),
                expected,
                "{peer} {advertise}"
            );
        }
    }
}
