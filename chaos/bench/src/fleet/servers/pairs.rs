//! The addresses and roles of the scripted servers. A pair has the sides 0 and 1.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use crate::rig::Protocol;

/// The second byte of the addresses on side 0, above the nets that the harness gives to nodes.
const FIRST_NET: usize = 220;

pub(in crate::fleet) fn protocol_of(pair: usize) -> Protocol {
    Protocol::BOTH[pair % 2]
}

pub(in crate::fleet) fn host(pair: usize, side: usize) -> Ipv4Addr {
    let [high, low] = (pair as u16).to_be_bytes();
    Ipv4Addr::new(127, (FIRST_NET + side) as u8, high, low)
}

/// A pattern for `LIKE` that matches the hosts of one side.
pub(in crate::fleet) fn hosts_like(side: usize) -> String {
    format!("127.{}.%", FIRST_NET + side)
}

/// The state that all connections share.
pub(super) struct Pairs {
    /// How often each pair has swapped its roles. Both servers change in one step, so that they are
    /// never both writable.
    flips: Vec<AtomicUsize>,
    trouble: Mutex<Option<String>>,
}

impl Pairs {
    pub(super) fn new(count: usize) -> Self {
        Self {
            flips: (0..count).map(|_| AtomicUsize::new(0)).collect(),
            trouble: Mutex::default(),
        }
    }

    /// Returns the side of the new writer.
    pub(super) fn flip(&self, pair: usize) -> usize {
        (self.flips[pair].fetch_add(1, Ordering::Relaxed) + 1) % 2
    }

    /// Keeps only the first trouble, because thousands of servers would repeat it.
    pub(super) fn note_trouble(&self, text: String) {
        self.trouble.lock().get_or_insert(text);
    }

    pub(super) fn trouble(&self) -> Option<String> {
        self.trouble.lock().clone()
    }
}

/// One server of a pair.
pub(super) struct Server {
    pairs: Arc<Pairs>,
    pub(super) pair: usize,
    pub(super) side: usize,
    pub(super) port: u16,
}

/// A server's role at one moment.
pub(super) struct Role {
    pub(super) is_writer: bool,
    /// Each promotion begins a new one.
    pub(super) timeline: usize,
}

impl Server {
    /// The inverse of [`host`].
    pub(super) fn at(address: SocketAddr, pairs: Arc<Pairs>) -> Option<Self> {
        let IpAddr::V4(ip) = address.ip() else {
            return None;
        };
        let [_, net, high, low] = ip.octets();
        let side = usize::from(net).checked_sub(FIRST_NET)?;
        let pair = usize::from(u16::from_be_bytes([high, low]));
        let exists = side < 2 && pair < pairs.flips.len();
        exists.then_some(Self {
            pairs,
            pair,
            side,
            port: address.port(),
        })
    }

    pub(super) fn role(&self) -> Role {
        let flips = self.pairs.flips[self.pair].load(Ordering::Relaxed);
        Role {
            is_writer: flips % 2 == self.side,
            timeline: flips + 1,
        }
    }

    /// A number that no other server has, for this pair's server on `side`.
    pub(super) fn id_of(&self, side: usize) -> usize {
        2 * self.pair + side + 1
    }

    /// The side of the pair's other server.
    pub(super) fn other_side(&self) -> usize {
        1 - self.side
    }

    /// Notes a request that the script lacks, and returns the text of the error for the node.
    pub(super) fn refuse(&self, request: &[u8]) -> String {
        let text = format!("no script for {:?}", String::from_utf8_lossy(request));
        self.pairs.note_trouble(text.clone());
        text
    }
}
