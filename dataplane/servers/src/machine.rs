//! Tells apart the machines behind one address.
//!
//! An address may be a load balancer or a name that moves, so two connections to it can reach
//! different servers. Each connection therefore asks, right after its login, which machine it has
//! reached. A replication position or a thread id is valid only for connections to that machine.

use quorumsql_positions::{mysql_status, pgsql_status};
use xxhash_rust::xxh3::Xxh3;

pub(crate) const MYSQL_QUERY: &str = concat!("SELECT ", mysql_status!(run, machine), " LIMIT 1");
pub(crate) const PGSQL_QUERY: &str = concat!("SELECT 0, ", pgsql_status!(machine));

/// One run of one database server. A restart makes another `Machine`, because a server may come
/// back with older data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Machine {
    /// Never 0.
    server: u64,
    /// MySQL's start time. The value also grows by one with every 2^24 calls of `UUID_SHORT()`.
    run: u64,
}

impl Machine {
    /// Reads the row of [`MYSQL_QUERY`] or [`PGSQL_QUERY`]; `None` if the server gave no such row.
    pub(crate) fn of_row(row: &[Option<impl AsRef<[u8]>>]) -> Option<Self> {
        let (run, names) = row.split_first()?;
        let run = str::from_utf8(run.as_ref()?.as_ref()).ok()?.parse().ok()?;
        let names = names
            .iter()
            .map(|name| name.as_ref().map_or(&[][..], AsRef::as_ref));
        let server = Self::server_of(names);
        Some(Self { server, run })
    }

    /// The [`Self::server`] of the machine whose row has `names` after its first column.
    pub(crate) fn server_of(names: impl IntoIterator<Item: AsRef<[u8]>>) -> u64 {
        let mut server = Xxh3::new();
        for name in names {
            server.update(name.as_ref());
            server.update(&[0]);
        }
        server.digest().max(1)
    }

    /// A number other than 0 for the server. Use it where a busy server that is mistaken for a
    /// restarted one would do harm.
    pub(crate) fn server(self) -> u64 {
        self.server
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_makes_another_machine_of_the_same_server() {
        let of = |row: [&str; 3]| Machine::of_row(&row.map(Some)).unwrap();
        let first = of(["7", "db1", "3306"]);
        let restarted = of(["9", "db1", "3306"]);
        assert!(first != restarted && first.server() == restarted.server());
        assert_ne!(first.server(), of(["7", "db", "13306"]).server());
        assert_eq!(Machine::of_row(&[None::<&str>; 0]), None);
    }
}
