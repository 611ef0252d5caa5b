//! The warnings of `LOAD PROXYSQL SERVERS TO RUNTIME`. Tools connect to every listed member, and consider an
//! unreachable admin port dead.

use std::net::SocketAddr;
use std::sync::Arc;

use quorumsql_store::state_machine::{AdminPort, admin_ports};

use super::context::Context;

/// Warns only for a LOAD of this module alone: admin ports are on loopback by default, so every `LOAD ALL` would warn.
pub(super) async fn warnings(context: &Arc<Context>, loaded: &[String]) -> Vec<String> {
    if loaded != ["PROXYSQL SERVERS"] {
        return Vec::new();
    }
    let members = context
        .read(None, |_, connection| Ok(admin_ports(connection)?))
        .await;
    members
        .unwrap_or_default()
        .iter()
        .filter_map(warning)
        .collect()
}

fn warning(
    AdminPort {
        name,
        host,
        port,
        listener,
        requires_tls,
        ..
    }: &AdminPort,
) -> Option<String> {
    let obstacle = match listener.parse::<SocketAddr>() {
        Err(_) => "is turned off ([listen] admin_mysql)",
        Ok(address) if address.ip().to_canonical().is_loopback() => {
            "is loopback-only, so tools on other hosts cannot reach it ([listen] admin_mysql)"
        }
        Ok(_) if *requires_tls => {
            "demands TLS, so tools without TLS cannot log in ([listen] allow_insecure)"
        }
        Ok(_) => return None,
    };
    Some(format!(
        "proxysql_servers ({host}, {port}): the admin port of {name} {obstacle}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_that_tools_cannot_use_are_named() {
        for (listener, requires_tls, expected) in [
            ("127.0.0.1:6032", false, Some("of b is loopback-only")),
            ("[::1]:6032", false, Some("of b is loopback-only")),
            ("0.0.0.0:6032", true, Some("of b demands TLS")),
            ("", false, Some("of b is turned off")),
            ("0.0.0.0:6032", false, None),
        ] {
            let member = AdminPort {
                node_id: 4,
                name: "b".into(),
                host: "h".into(),
                port: 6032,
                listener: listener.into(),
                requires_tls,
            };
            let found =
                warning(&member).map(|text| expected.is_some_and(|part| text.contains(part)));
            assert_eq!(found, expected.map(|_| true), "{listener}");
        }
    }
}
