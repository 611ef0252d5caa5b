//! The writer and reader hostgroups of all failover domains.

use std::ops::Deref;

use quorumsql_types::HostgroupId;

use crate::hostgroups::ReplicationPair;

/// One protocol's pairs. Derefs to them in the order of their writer hostgroups. Each statement looks
/// up a pair, and a fleet has thousands.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Pairs {
    by_writer: Vec<ReplicationPair>,
    by_reader: Vec<ReplicationPair>,
}

impl Pairs {
    /// The pair whose writer hostgroup is `writer`.
    #[inline]
    pub fn of_writer(&self, writer: HostgroupId) -> Option<ReplicationPair> {
        let at = (self.by_writer).binary_search_by_key(&writer, |pair| pair.writer);
        Some(self.by_writer[at.ok()?])
    }

    /// The pair whose reader hostgroup is `reader`.
    #[inline]
    pub fn of_reader(&self, reader: HostgroupId) -> Option<ReplicationPair> {
        let at = (self.by_reader).binary_search_by_key(&reader, |pair| pair.reader);
        Some(self.by_reader[at.ok()?])
    }

    /// The pair that includes `hostgroup`.
    #[inline]
    pub fn of(&self, hostgroup: HostgroupId) -> Option<ReplicationPair> {
        self.of_writer(hostgroup)
            .or_else(|| self.of_reader(hostgroup))
    }

    /// Whether `pair` is one of the pairs.
    pub fn has(&self, pair: ReplicationPair) -> bool {
        self.of_writer(pair.writer) == Some(pair)
    }
}

impl FromIterator<ReplicationPair> for Pairs {
    fn from_iter<I: IntoIterator<Item = ReplicationPair>>(pairs: I) -> Self {
        let mut by_writer = Vec::from_iter(pairs);
        let mut by_reader = by_writer.clone();
        by_writer.sort_unstable_by_key(|pair| pair.writer);
        by_reader.sort_unstable_by_key(|pair| pair.reader);
        Self {
            by_writer,
            by_reader,
        }
    }
}

impl From<ReplicationPair> for Pairs {
    fn from(pair: ReplicationPair) -> Self {
        Self::from_iter([pair])
    }
}

impl Deref for Pairs {
    type Target = [ReplicationPair];

    fn deref(&self) -> &[ReplicationPair] {
        &self.by_writer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pair_is_found_by_either_hostgroup_in_any_order() {
        let pair = |(writer, reader)| ReplicationPair {
            writer: HostgroupId(writer),
            reader: HostgroupId(reader),
        };
        let all = [(5, 2), (1, 9), (3, 4)].map(pair);
        let pairs = Pairs::from_iter(all);
        for own in all {
            assert_eq!(
                [own.writer, own.reader].map(|id| pairs.of(id)),
                [Some(own); 2]
            );
            assert!(pairs.has(own) && pairs.of_reader(own.writer).is_none());
        }
        assert!(pairs.of(HostgroupId(6)).is_none() && !pairs.has(pair((5, 4))));
    }
}
