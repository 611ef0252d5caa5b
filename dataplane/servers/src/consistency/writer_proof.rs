//! The time until which this node is sure of a domain's writer. After that time another server may
//! have been promoted, so writes and `strong` reads wait for a new proof.

use std::time::Duration;

use quorumsql_types::{HostgroupId, Protocol};

use crate::fence::BootTime;

/// The proof of one domain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriterProof {
    /// The domain's protocol.
    pub protocol: Protocol,
    /// The domain's writer hostgroup.
    pub writer: HostgroupId,
    /// No other writer is opened before this time; `None` if the node has had no proof yet.
    pub until: Option<BootTime>,
}

impl WriterProof {
    /// Whether the proof serves a read that may miss the writes of the last `max_lag`.
    #[must_use]
    pub fn holds(&self, max_lag: Duration) -> bool {
        self.until
            .is_some_and(|until| BootTime::now().0 < until.0.saturating_add(max_lag))
    }
}

/// The proofs of all domains that need one, sorted by each of the domains' hostgroups.
#[derive(PartialEq, Eq, Debug, Default)]
pub struct WriterProofs(Vec<((usize, u32), WriterProof)>);

impl WriterProofs {
    /// The proof for `hostgroup`; `None` if its domain needs none.
    #[inline]
    #[must_use]
    pub fn of(&self, protocol: Protocol, hostgroup: HostgroupId) -> Option<WriterProof> {
        let wanted = (protocol.index(), hostgroup.0);
        let at = self.0.binary_search_by_key(&wanted, |(key, _)| *key).ok()?;
        Some(self.0[at].1)
    }

    /// The proofs that have ended, one for each domain.
    pub fn ended(&self) -> impl Iterator<Item = &WriterProof> {
        let of_writers =
            (self.0.iter()).filter(|((_, hostgroup), proof)| *hostgroup == proof.writer.0);
        of_writers
            .map(|(_, proof)| proof)
            .filter(|proof| !proof.holds(Duration::ZERO))
    }
}

impl FromIterator<(HostgroupId, WriterProof)> for WriterProofs {
    fn from_iter<I: IntoIterator<Item = (HostgroupId, WriterProof)>>(proofs: I) -> Self {
        let keyed = proofs
            .into_iter()
            .map(|(hostgroup, proof)| ((proof.protocol.index(), hostgroup.0), proof));
        let mut all: Vec<_> = keyed.collect();
        all.sort_unstable_by_key(|(key, _)| *key);
        Self(all)
    }
}
