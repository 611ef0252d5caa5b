//! Divides the file descriptors of a node, so that clients cannot take them all.
//!
//! Linux gives each new descriptor the lowest free number. A descriptor's number therefore tells
//! how full the table is, and nothing has to be counted. Each [`Share`] has a ceiling, and whoever
//! gets a number above the ceiling of its share closes the descriptor again.
//!
//! ```text
//! 0 ──────────────── Client ───── Server ──── Brief ──── Node = the limit of open files
//!         limit 256:   128          160        192        256
//!       limit 32768:  30976        32000      32256      32768
//! ```
//! The ports for peers, health and gRPC refuse nobody. They keep fewer unknown callers while
//! descriptors are short ([`Position::max_strangers`]).
#![forbid(unsafe_code)]

use std::io;
use std::os::fd::{AsFd, AsRawFd as _};

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

/// An allowance for the files, threads, listeners and health checks of a node without clients.
const OWN_USE: u64 = 128;

/// What a descriptor is for. A later share may use all numbers of the earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Share {
    /// Clients of the data plane.
    Client,
    /// Server connections that clients cause. Clients cannot take the last of these numbers, so the
    /// clients that were let in get their answers.
    Server,
    /// Cancels and refusals, which end soon, and operators' sessions.
    Brief,
    /// Raft, files, health checks and `ctl`.
    Node,
}

impl Share {
    /// The first number that the share may not use, in a process with `limit` open files.
    #[must_use]
    pub fn ceiling(self, limit: u64) -> u64 {
        let reserve = reserve(limit);
        match self {
            Self::Client => Self::Server.ceiling(limit) - (limit / 8).min(1024),
            Self::Server => limit - reserve - reserve / 2,
            Self::Brief => limit - reserve,
            Self::Node => limit,
        }
    }

    /// Checks that `descriptor` is within the share.
    ///
    /// # Errors
    /// The error of a process that has no descriptors left.
    pub fn check(self, descriptor: impl AsFd) -> io::Result<()> {
        if Position::of(descriptor).is_within(self) {
            Ok(())
        } else {
            Err(Errno::MFILE.into())
        }
    }
}

/// The numbers that only [`Share::Node`] may use.
fn reserve(limit: u64) -> u64 {
    (limit / 8).clamp(64, 512).min(limit / 4)
}

/// Whether `error` says that the share, the process or the machine has no descriptors left.
#[must_use]
pub fn is_shortage(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE)
    )
}

/// The limit of open files with which `connections` of clients and to servers are open at once, and
/// no client is refused. A multiple of 256.
#[must_use]
pub fn limit_for(connections: u64) -> u64 {
    let wanted = connections + OWN_USE;
    let mut limit = wanted.next_multiple_of(256);
    while Share::Client.ceiling(limit) < wanted {
        limit += 256;
    }
    limit
}

/// A descriptor's number, and the limit of open files at the time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Position {
    number: u64,
    limit: u64,
}

impl Position {
    /// The position of a descriptor that had to be borrowed from a full table.
    pub const EXHAUSTED: Self = Self::new(0, 0);

    /// The position of the descriptor `number` under `limit`.
    #[must_use]
    pub const fn new(number: u64, limit: u64) -> Self {
        Self { number, limit }
    }

    /// Reads the limit anew, because `prlimit` changes it in a running process.
    pub fn of(descriptor: impl AsFd) -> Self {
        Self::new(
            descriptor.as_fd().as_raw_fd().unsigned_abs().into(),
            getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
        )
    }

    /// Whether `share` may keep the descriptor.
    #[must_use]
    pub fn is_within(self, share: Share) -> bool {
        self.number < share.ceiling(self.limit)
    }

    /// How many callers that have not logged in a port may keep in one list, counting the caller
    /// that has just got this descriptor. `usual` is the answer where descriptors abound.
    ///
    /// A node has at most ten such lists. Each is cut short whenever it gains a descriptor above
    /// the servers' share, so all of them together cannot fill the node's reserve.
    #[must_use]
    pub fn max_strangers(self, usual: usize) -> usize {
        let allowed = if self.is_within(Share::Server) {
            self.limit / 16
        } else {
            reserve(self.limit) / 16
        };
        usize::try_from(allowed.max(2)).map_or(usual, |allowed| allowed.min(usual))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ceilings(limit: u64) -> [u64; 4] {
        [Share::Client, Share::Server, Share::Brief, Share::Node].map(|share| share.ceiling(limit))
    }

    #[test]
    fn each_share_leaves_numbers_to_the_next() {
        assert_eq!(ceilings(256), [128, 160, 192, 256]);
        assert_eq!(ceilings(32_768), [30_976, 32_000, 32_256, 32_768]);
        assert_eq!(ceilings(20_000), [18_208, 19_232, 19_488, 20_000]);
        assert_eq!(ceilings(0), [0; 4]);
        for limit in (8..20_000).chain([u64::MAX]) {
            assert!(ceilings(limit).is_sorted_by(|a, b| a < b), "{limit}");
        }
    }

    #[test]
    fn the_advised_limit_is_the_lowest_that_refuses_nobody() {
        for connections in [0, 1, 500, 4096, 100_000] {
            let fits = |limit| Share::Client.ceiling(limit) >= connections + OWN_USE;
            let limit = limit_for(connections);
            assert!(fits(limit) && !fits(limit - 256), "{connections}");
        }
    }

    #[test]
    fn strangers_cannot_fill_the_reserve() {
        for limit in [256, 1024, 20_000, 1 << 20] {
            let short = Position::new(Share::Server.ceiling(limit), limit);
            assert!(10 * short.max_strangers(512) as u64 <= reserve(limit) * 5 / 8);
        }
        assert_eq!(Position::new(100, 20_000).max_strangers(512), 512);
    }
}
