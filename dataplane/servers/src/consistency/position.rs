//! Replication positions of MySQL, MariaDB, Galera and PostgreSQL, and their comparison.

use std::collections::BTreeMap;

/// Inclusive ranges of transaction numbers by origin: a server UUID with its tag (MySQL), or a
/// replication domain (MariaDB).
type Runs = BTreeMap<String, Vec<(u64, u64)>>;

/// How far a writer has committed, or a reader has applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Position {
    /// The server cannot report a position.
    Absent,
    /// PostgreSQL's WAL position. `timeline` is `None` if the account may not see it.
    Lsn { timeline: Option<u32>, lsn: u64 },
    /// A PostgreSQL standby without a WAL receiver. It may be on an abandoned timeline.
    Detached,
    /// MySQL's GTID set.
    GtidSet(Runs),
    /// MariaDB's last GTID of each replication domain.
    GtidList(Runs),
    /// Galera's sequence number.
    Seqno { cluster: String, number: u64 },
}

impl Position {
    /// Parses a MySQL GTID set such as `uuid:1-5:7:tag:1-2,uuid:1-9`.
    pub(super) fn gtid_set(text: &str) -> Self {
        let mut runs = Runs::new();
        for (uuid, parts) in text.split(',').filter_map(|set| set.trim().split_once(':')) {
            let mut tag = "";
            for part in parts.split(':') {
                let (first, last) = part.split_once('-').unwrap_or((part, part));
                match first.parse().ok().zip(last.parse().ok()) {
                    Some(run) => runs.entry(format!("{uuid}:{tag}")).or_default().push(run),
                    None => tag = part,
                }
            }
        }
        Self::GtidSet(runs)
    }

    /// Parses a MariaDB GTID list: `domain-server-sequence,…`.
    pub(super) fn gtid_list(text: &str) -> Self {
        let run = |gtid: &str| {
            let (domain, sequence) = (gtid.split_once('-')?.0, gtid.rsplit_once('-')?.1);
            Some((domain.trim().to_owned(), vec![(1, sequence.parse().ok()?)]))
        };
        Self::GtidList(text.split(',').filter_map(run).collect())
    }

    /// Whether a reader at this position has applied everything up to `writer`; `None` if the two
    /// cannot be compared.
    pub(super) fn contains(&self, writer: &Self) -> Option<bool> {
        match (self, writer) {
            (
                Self::Lsn { timeline, lsn },
                Self::Lsn {
                    timeline: current,
                    lsn: needed,
                },
            ) => Some(lsn >= needed && (timeline.is_none() || timeline == current)),
            (Self::Detached, Self::Lsn { .. }) => Some(false),
            (Self::GtidSet(own), Self::GtidSet(needed))
            | (Self::GtidList(own), Self::GtidList(needed)) => Some(covers(own, needed)),
            (
                Self::Seqno { cluster, number },
                Self::Seqno {
                    cluster: writers,
                    number: needed,
                },
            ) => (cluster == writers).then_some(number >= needed),
            _ => None,
        }
    }
}

fn covers(own: &Runs, needed: &Runs) -> bool {
    needed.iter().all(|(origin, needed)| {
        let own = own.get(origin).map_or(&[][..], Vec::as_slice);
        let has = |run: &(u64, u64)| own.iter().any(|own| own.0 <= run.0 && run.1 <= own.1);
        needed.iter().all(has)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_must_have_everything_of_the_same_history() {
        let (set, list) = (Position::gtid_set, Position::gtid_list);
        let lsn = |timeline, lsn| Position::Lsn { timeline, lsn };
        let seqno = |cluster: &str, number| Position::Seqno {
            cluster: cluster.into(),
            number,
        };
        for (reader, writer, expected) in [
            (set("a:1-9,\nb:1-2"), set("a:1-7"), Some(true)),
            (set("a:1-5:7-9"), set("a:1-7"), Some(false)),
            (set("a:1-9"), set("a:1-7:tag:1"), Some(false)),
            (set("a:1-7:tag:1-2"), set("a:1-7:tag:1"), Some(true)),
            (set(""), set("a:1"), Some(false)),
            (list("0-2-10,1-1-4"), list("0-1-9"), Some(true)),
            (list("0-1-9"), list("0-1-9,1-1-1"), Some(false)),
            (list(""), list(""), Some(true)),
            (lsn(Some(2), 9), lsn(Some(2), 9), Some(true)),
            (lsn(None, 9), lsn(Some(2), 10), Some(false)),
            (lsn(None, 10), lsn(Some(2), 10), Some(true)),
            (lsn(Some(1), 99), lsn(Some(2), 9), Some(false)),
            (Position::Detached, lsn(Some(2), 9), Some(false)),
            (seqno("a", 4), seqno("a", 5), Some(false)),
            (seqno("a", 5), seqno("a", 5), Some(true)),
            (seqno("b", 9), seqno("a", 5), None),
            (list("0-1-9"), seqno("a", 5), None),
            (Position::Absent, lsn(Some(1), 1), None),
            (set("a:1"), Position::Absent, None),
        ] {
            assert_eq!(reader.contains(&writer), expected, "{reader:?} {writer:?}");
        }
    }
}
