//! The one server of its hostgroup that a session of a private listener asks for.

use quorumsql_config::ServerAddress;

use crate::machine::Machine;

/// An address, and the machines behind it whose idle connections will do. A load balancer decides
/// where a new connection leads, so the session must still check which machine it has reached.
#[derive(Debug)]
pub struct NamedServer {
    address: ServerAddress,
    machines: Machines,
}

/// Values of [`Machine::server`].
#[derive(Debug)]
enum Machines {
    Only(Vec<u64>),
    Except(Vec<u64>),
}

impl NamedServer {
    /// Reads these lines: `HOST:PORT`, then `only` or `except`, then one line for each machine. That
    /// line has the names by which the machine [tells itself apart](crate::machine), between tabs.
    pub fn parse(text: &str) -> Option<Self> {
        let mut lines = text.split('\n');
        let (host, port) = lines.next()?.rsplit_once(':')?;
        let word = lines.next()?;
        let listed = lines.map(|line| Machine::server_of(line.split('\t')));
        Some(Self {
            address: ServerAddress {
                host: host.into(),
                port: port.parse().ok()?,
            },
            machines: match word {
                "only" => Machines::Only(listed.collect()),
                "except" => Machines::Except(listed.collect()),
                _ => return None,
            },
        })
    }

    #[cold]
    pub(crate) fn is_at(&self, address: &ServerAddress) -> bool {
        self.address == *address
    }

    /// Whether a connection to `machine` will do. A machine that has not named itself always does.
    #[cold]
    pub(crate) fn accepts(&self, machine: Option<Machine>) -> bool {
        machine.is_none_or(|machine| match &self.machines {
            Machines::Only(listed) => listed.contains(&machine.server()),
            Machines::Except(listed) => !listed.contains(&machine.server()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_is_named_by_its_own_row() {
        let machine = Machine::of_row(&["7", "db1", "3306"].map(Some));
        for (text, expected) in [
            ("::1:3306\nonly\ndb1\t3306", Some(true)),
            ("lb:3306\nonly\ndb2\t3306", Some(false)),
            ("lb:3306\nexcept", Some(true)),
            ("lb:3306\nexcept\ndb2\t3306\ndb1\t3306", Some(false)),
            ("lb\nexcept", None),
        ] {
            let found = NamedServer::parse(text).map(|named| named.accepts(machine));
            assert_eq!(found, expected, "{text}");
        }
    }
}
