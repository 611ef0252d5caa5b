//! Turns the hosts of another program's listen setting into addresses that this machine has.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, ToSocketAddrs as _};

use rustix::net::sockopt::ipv6_v6only;

/// What a listener on `[::]` gets on this machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ipv6 {
    /// The machine has no IPv6.
    Absent,
    /// Clients of IPv6 and of IPv4, which is Linux's default.
    DualStack,
    /// Only clients of IPv6, because `net.ipv6.bindv6only` is set.
    Only,
}

impl Ipv6 {
    /// Tries a listener.
    pub fn of_machine() -> Self {
        match TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0)) {
            Err(_) => Self::Absent,
            Ok(listener) if ipv6_v6only(&listener) == Ok(true) => Self::Only,
            Ok(_) => Self::DualStack,
        }
    }

    /// The addresses whose listeners together take all clients.
    pub fn wildcards(self) -> Vec<IpAddr> {
        let v4 = Ipv4Addr::UNSPECIFIED.into();
        let v6 = Ipv6Addr::UNSPECIFIED.into();
        match self {
            Self::Absent => vec![v4],
            Self::DualStack => vec![v6],
            Self::Only => vec![v4, v6],
        }
    }
}

/// The addresses of `name` on which this machine can listen. `localhost` has `::1` even where IPv6
/// is turned off. Waits for the resolver.
///
/// # Errors
/// The name is unknown, or the machine has none of its addresses.
pub fn own_addresses(name: &str) -> io::Result<Vec<IpAddr>> {
    let resolved = (name, 0).to_socket_addrs()?;
    let own = resolved.filter(|address| TcpListener::bind(address).is_ok());
    let own: Vec<_> = own.map(|address| address.ip()).collect();
    if own.is_empty() {
        return Err(io::ErrorKind::AddrNotAvailable.into());
    }
    Ok(own)
}
