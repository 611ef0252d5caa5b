//! Protects loopback ports against DNS rebinding. Any web site can make its own name resolve to
//! 127.0.0.1. The site's pages then call a loopback port like a local program, and only the header
//! `Host` gives them away.

use std::net::IpAddr;

/// Whether a `Host` header is an IP address or `localhost`, which no web site can own.
pub fn is_address_or_localhost(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => host.split(':').next(),
    };
    name.is_some_and(|name| {
        name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_others_can_own_are_told_from_addresses() {
        for host in ["127.0.0.1:6080", "LOCALHOST", "[::1]:6080", "10.0.0.7"] {
            assert!(is_address_or_localhost(host), "{host}");
        }
        for host in [
            "",
            "a.example:6080",
            "127.0.0.1.example",
            "localhost.example",
        ] {
            assert!(!is_address_or_localhost(host), "{host}");
        }
        bolero::check!().with_type::<String>().for_each(|prefix| {
            let label = prefix.replace([':', '[', ']'], "");
            assert!(!is_address_or_localhost(&format!("{label}.example:6080")));
        });
    }
}
