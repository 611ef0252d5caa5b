//! Says why the servers do not prove the writer, and what an operator can do without a quorum.

use quorumsql_types::ServerAddress;

use super::{Testimony, Witnesses, Writer};

/// What one server contributes to the lack of proof. Displayed as a clause after the server's name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProofGap {
    /// The node has no current answer.
    #[error("does not answer the monitor")]
    Silent,
    /// The writer takes no writes.
    #[error("is read-only")]
    ReadOnly,
    /// The writer of a Galera cluster or a replication group lacks its quorum.
    #[error("is not in its group's majority")]
    NoMajority,
    /// A server besides the writer is no replica.
    #[error("is a primary too")]
    Primary,
    /// A replica shows a source outside the domain, or a newer timeline.
    #[error("follows another primary")]
    OtherSource,
    /// The name leads to the writer, but may stand for a replica.
    #[error("leads to the primary, and so does not speak for a replica")]
    Alias,
    /// The monitor lacks the grant to see a replica's source.
    #[error("hides its replication from the monitor")]
    Hidden,
    /// In a managed domain, a replica does not confirm the writer's commits.
    #[error("confirms no commits of the primary")]
    NotConfirming,
}

impl ProofGap {
    /// The remedy, which needs no quorum.
    pub const fn remedy(self) -> &'static str {
        match self {
            Self::Silent => "start that server, or let the monitor log in there",
            Self::ReadOnly => "find out which server is the primary now",
            Self::NoMajority => "repair the group",
            Self::Primary | Self::OtherSource => {
                "find out which server is the primary now, and make the others its read-only replicas"
            }
            Self::Alias => "bring back the replica behind that name",
            Self::Hidden => {
                "grant the monitor pg_monitor, REPLICA MONITOR or REPLICATION CLIENT on the primary"
            }
            Self::NotConfirming => "repair its replication",
        }
    }
}

impl<Time: Ord + Copy> Witnesses<'_, Time> {
    /// The servers that keep the others from proving the writer. The caller must give only current
    /// testimonies, and have found no proof.
    pub fn gaps(&self) -> Vec<(&ServerAddress, ProofGap)> {
        let is_group = self.domain.kind.group().is_some();
        let Some(writer) = self.writer().filter(|_| !is_group) else {
            let gap = |server| match (self.testimony)(server) {
                None => (server, ProofGap::Silent),
                Some(_) if is_group => (server, ProofGap::NoMajority),
                Some(_) => (server, ProofGap::ReadOnly),
            };
            return self.writers().into_iter().map(gap).collect();
        };
        let misses_machine = self.misses_machine(&writer);
        let mut gaps = Vec::new();
        for server in self.members().map(|member| &member.address) {
            let gap = match (self.testimony)(server) {
                _ if server == writer.address => None,
                None => Some(ProofGap::Silent),
                Some((said, _)) if said.is_same_machine(&writer.said) => {
                    misses_machine.then_some(ProofGap::Alias)
                }
                Some((said, _)) => self.gap_of_replica(&said, &writer),
            };
            gaps.extend(gap.map(|gap| (server, gap)));
        }
        // Where another tool promotes, a grant helps only to do without another server's word.
        if !self.domain.is_managed() && gaps.iter().all(|(_, gap)| *gap == ProofGap::Hidden) {
            gaps.clear();
        }
        gaps
    }

    fn gap_of_replica(&self, replica: &Testimony, writer: &Writer<'_, Time>) -> Option<ProofGap> {
        self.sign_of_promotion(replica, writer).or_else(|| {
            if replica.facts.sources().is_none() {
                Some(ProofGap::Hidden)
            } else {
                self.domain.is_managed().then_some(ProofGap::NotConfirming)
            }
        })
    }
}
