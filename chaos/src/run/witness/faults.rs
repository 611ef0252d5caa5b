//! The faults of an ordinary year, and their combinations.

use std::fmt;
use std::str::FromStr;

use clap::ValueEnum;
use quorumsql_basics::random::SeededRandom;

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Fault {
    /// The leader's disk ends no flush.
    DiskPause,
    /// No node's disk ends a flush.
    AllDisksPause,
    /// The leader's process is stopped.
    NodePause,
    /// A copy of the leader's machine starts at another address.
    NodeClone,
    /// The leader's machine goes back to a snapshot.
    NodeRevert,
    /// A backup of the cluster is restored and started on another host.
    RestoredBackup,
    /// No node's name lookups end.
    NamePause,
    /// The monitor's account may not log in.
    MonitorLocked,
    /// The monitor's password has expired.
    MonitorExpired,
    /// The monitor's account may have one connection for each node.
    MonitorLimited,
    /// The monitor's account loses its grants.
    MonitorUngranted,
    /// The executor's account may not log in.
    ExecutorLocked,
    /// The executor's password has expired.
    ExecutorExpired,
    /// The executor's account may have one connection.
    ExecutorLimited,
    /// The executor's account loses its grants for monitoring.
    ExecutorUngranted,
    /// Another program takes every free connection of the primary.
    PrimaryFull,
    /// Another program takes every free connection of a replica.
    ReplicaFull,
    /// A backup holds its locks on a replica.
    Backup,
    /// A transaction stays open, and DDL queues behind it.
    LongTransaction,
    /// A migration locks one tenant's table, and gives all others new triggers.
    Migration,
    /// A replica's processes are stopped.
    ReplicaPause,
    /// A replica is shut down, and started at the end.
    ReplicaRestart,
    /// A client floods the nodes with right and wrong logins.
    LoginFlood,
    /// A client raises every class of error.
    Errors,
    /// At a quiet hour, a client's long writes fail as if the disk were full.
    FalseFullDisk,
}

/// The thing that a fault changes. Two faults of a round have different subjects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Subject {
    Node,
    Monitor,
    Executor,
    Replica,
    /// A neighbour needs new connections to the primary, so it does not run beside one that takes them all.
    Neighbour,
    Other(Fault),
}

impl Fault {
    fn subject(self) -> Subject {
        match self {
            Self::DiskPause
            | Self::AllDisksPause
            | Self::NodePause
            | Self::NodeClone
            | Self::NodeRevert => Subject::Node,
            Self::MonitorLocked
            | Self::MonitorExpired
            | Self::MonitorLimited
            | Self::MonitorUngranted => Subject::Monitor,
            Self::ExecutorLocked
            | Self::ExecutorExpired
            | Self::ExecutorLimited
            | Self::ExecutorUngranted => Subject::Executor,
            Self::ReplicaFull | Self::Backup | Self::ReplicaPause | Self::ReplicaRestart => {
                Subject::Replica
            }
            Self::PrimaryFull | Self::LongTransaction | Self::Migration => Subject::Neighbour,
            Self::RestoredBackup
            | Self::NamePause
            | Self::LoginFlood
            | Self::Errors
            | Self::FalseFullDisk => Subject::Other(self),
        }
    }

    /// Whether the fault needs a whole cluster and all servers in order to begin and to end.
    fn comes_first(self) -> bool {
        self == Self::RestoredBackup
            || matches!(self.subject(), Subject::Monitor | Subject::Executor)
    }
}

/// The faults of one round, in the order in which they begin.
#[derive(Clone, Debug)]
pub(super) struct Faults(pub(super) Vec<Fault>);

impl Faults {
    fn new(mut faults: Vec<Fault>) -> Option<Self> {
        faults.sort_by_key(|fault| !fault.comes_first());
        let is_valid = match faults[..] {
            [first, second] => first.subject() != second.subject(),
            _ => faults.len() == 1,
        };
        is_valid.then_some(Self(faults))
    }

    pub(super) fn each_alone() -> impl Iterator<Item = Self> {
        Fault::value_variants()
            .iter()
            .map(|fault| Self(vec![*fault]))
    }

    pub(super) fn pair(dice: &mut SeededRandom) -> Self {
        let all = Fault::value_variants();
        loop {
            if let Some(pair) = Self::new(vec![dice.of(all), dice.of(all)]) {
                return pair;
            }
        }
    }

    /// Whether a node may lose its lease while its monitor cannot log in. Nothing then proves the
    /// writer, and the node must refuse `strong` reads.
    pub(super) fn may_end_both_proofs(&self) -> bool {
        let costs_lease = |fault: &Fault| fault.subject() == Subject::Node;
        let hinders_monitor =
            |fault: &Fault| fault.subject() == Subject::Monitor || *fault == Fault::PrimaryFull;
        self.0.iter().any(costs_lease) && self.0.iter().any(hinders_monitor)
    }

    /// Whether the node that is the victim cannot be expected to serve.
    pub(super) fn stop_victim(&self) -> bool {
        self.0
            .iter()
            .any(|fault| matches!(fault, Fault::NodePause | Fault::NodeRevert))
    }
}

impl FromStr for Faults {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let faults: Result<_, _> = text
            .split('+')
            .map(|name| Fault::from_str(name, false))
            .collect();
        Self::new(faults?)
            .ok_or_else(|| "a round has one fault, or two that concern different things".into())
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let values = self.0.iter().filter_map(Fault::to_possible_value);
        f.write_str(&Vec::from_iter(values.map(|value| value.get_name().to_owned())).join("+"))
    }
}

pub(super) fn help() -> String {
    let values = Fault::value_variants()
        .iter()
        .filter_map(Fault::to_possible_value);
    let lines: Vec<_> = values
        .filter_map(|value| Some(format!("- {}: {}", value.get_name(), value.get_help()?)))
        .collect();
    format!(
        "The rounds, each a fault or two joined by `+`. Default: each fault alone.\n\n{}",
        lines.join("\n")
    )
}
