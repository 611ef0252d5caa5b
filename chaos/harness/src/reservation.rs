//! Reserves ports and loopback nets among all threads and processes of the machine.
//!
//! A reservation is a bound abstract Unix socket: the kernel gives each name to one owner, and
//! frees the name however the owner ends.

use std::hash::{BuildHasher, RandomState};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use rustix::net::sockopt::set_socket_reuseaddr;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with};

/// Reserves one of `numbers` that is `usable`, until this process ends.
pub(crate) fn reserve(
    kind: &str,
    numbers: Range<u16>,
    usable: impl Fn(u16) -> bool,
) -> Option<u16> {
    // A random start avoids the leftovers of the last run, such as clients that still dial that
    // run's ports.
    let start = RandomState::new().hash_one(kind) as usize % numbers.len();
    numbers
        .clone()
        .cycle()
        .skip(start)
        .take(numbers.len())
        .find(|&number| {
            let name = SocketAddr::from_abstract_name(format!("quorumsql-{kind}-{number}"))
                .expect("the name is short");
            match UnixDatagram::bind_addr(&name) {
                Ok(reservation) => usable(number)
                    .then(|| std::mem::forget(reservation))
                    .is_some(),
                Err(error) if error.kind() == ErrorKind::AddrInUse => false,
                Err(error) => panic!("cannot reserve a {kind}: {error}"),
            }
        })
}

/// Whether a server could listen at this address. The check binds without listening, because a
/// child that another thread is starting would inherit a listener.
pub(crate) fn can_listen(host: Ipv4Addr, port: u16) -> bool {
    socket_with(
        AddressFamily::INET,
        SocketType::STREAM,
        SocketFlags::CLOEXEC,
        None,
    )
    .and_then(|socket| {
        set_socket_reuseaddr(&socket, true)?;
        bind(&socket, &SocketAddrV4::new(host, port))
    })
    .is_ok()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use super::*;
    use crate::process::free_port;

    #[test]
    fn each_usable_number_is_given_out_once() {
        let kind = format!("test{}", std::process::id());
        let take_all = || {
            std::iter::from_fn(|| reserve(&kind, 0..100, |number| number >= 10)).collect::<Vec<_>>()
        };
        let mut taken = thread::scope(|scope| {
            [(); 4]
                .map(|()| scope.spawn(take_all))
                .map(|thread| thread.join().unwrap())
                .concat()
        });
        taken.sort_unstable();
        assert_eq!(taken, (10..100).collect::<Vec<_>>());
    }

    #[test]
    fn a_port_is_reserved_before_its_server_listens() {
        let port = free_port();
        assert_eq!(reserve("port", port..port + 1, |_| true), None);
        let _server = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
        assert!(!can_listen(Ipv4Addr::UNSPECIFIED, port));
    }
}
