//! Replication positions: GTIDs, Galera's sequence numbers and LSNs.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// A server's replication position. GTIDs stay text until they are compared.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Position {
    /// MySQL's `gtid_executed`: `uuid:1-5:7:tag:1-2,uuid:1-9`.
    GtidSet(String),
    /// MariaDB's `gtid_current_pos`: `domain-server-sequence` for each replication domain.
    GtidList(String),
    /// Galera's sequence number.
    Seqno(u64),
    /// PostgreSQL's LSN.
    Lsn(u64),
}

/// A GTID of MariaDB.
#[derive(Clone, Copy, Debug)]
pub struct Gtid {
    /// The replication domain.
    pub domain: u64,
    /// The server that ran the transaction first.
    pub server_id: u64,
    /// The number of the transaction in its domain.
    pub sequence: u64,
}

impl Gtid {
    /// Parses `domain-server-sequence`.
    pub fn parse(text: &str) -> Option<Self> {
        let (domain, rest) = text.trim().split_once('-')?;
        let (server_id, sequence) = rest.split_once('-')?;
        Some(Self {
            domain: domain.parse().ok()?,
            server_id: server_id.parse().ok()?,
            sequence: sequence.parse().ok()?,
        })
    }
}

/// Ranges of transaction numbers (first and last), by origin: a UUID with a tag, or a replication
/// domain.
type Runs<'a> = BTreeMap<(&'a str, &'a str), Vec<(u64, u64)>>;

impl Position {
    /// Whether this position is at least as far as `other` in every origin of `other`.
    pub fn contains(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Lsn(own), Self::Lsn(other)) | (Self::Seqno(own), Self::Seqno(other)) => {
                return own >= other;
            }
            _ if self == other => return true,
            _ => {}
        }
        let own = self.runs();
        let has = |origin, (first, last): (u64, u64)| {
            own.get(origin)
                .is_some_and(|runs| runs.iter().any(|run| run.0 <= first && last <= run.1))
        };
        other
            .runs()
            .iter()
            .all(|(origin, runs)| runs.iter().all(|run| has(origin, *run)))
    }

    /// Whether `other` is part of this history. Two MariaDB servers can give different transactions
    /// the same number, so the `server_id` must agree too, and `self` must list the last
    /// transaction of each `server_id`.
    pub fn includes(&self, other: &Self) -> bool {
        if !matches!(other, Self::GtidList(_)) {
            return self.contains(other);
        }
        other.gtids().all(|wanted| {
            self.gtids().any(|own| {
                (own.domain, own.server_id) == (wanted.domain, wanted.server_id)
                    && own.sequence >= wanted.sequence
            })
        })
    }

    /// The GTIDs that `history` does not [include](Self::includes); `None` if there are none, and
    /// for positions that are no GTIDs.
    pub fn beyond(&self, history: &Self) -> Option<Self> {
        let (parts, kind): (Vec<String>, fn(String) -> Self) = match self {
            Self::GtidList(text) => {
                let is_beyond = |gtid: &&str| !history.includes(&Self::GtidList((*gtid).into()));
                let gtids = text.split(',').filter(is_beyond).map(String::from);
                (gtids.collect(), Self::GtidList)
            }
            Self::GtidSet(_) => {
                let known = history.runs();
                let origins = self.runs().into_iter().filter_map(|(origin, runs)| {
                    let known = known.get(&origin).map_or(&[][..], Vec::as_slice);
                    let left = runs.into_iter().flat_map(|run| subtract(run, known));
                    gtid_text(origin, left)
                });
                (origins.collect(), Self::GtidSet)
            }
            Self::Seqno(_) | Self::Lsn(_) => return None,
        };
        (!parts.is_empty()).then(|| kind(parts.join(",")))
    }

    /// The number of transactions or bytes so far. The number orders the servers of one cluster,
    /// and grows as a server advances.
    pub fn progress(&self) -> u64 {
        self.runs()
            .values()
            .flatten()
            .map(|(first, last)| last.saturating_add(1).saturating_sub(*first))
            .fold(0, u64::saturating_add)
    }

    /// MariaDB's `current` position, extended by the replication domains that only `logged` has.
    /// `gtid_current_pos` forgets replicated transactions when `gtid_slave_pos` is cleared; the
    /// binary log does not.
    pub fn completed(current: Option<&Self>, logged: Option<&Self>) -> Option<Self> {
        let mut gtids: Vec<Gtid> = logged.into_iter().flat_map(Self::gtids).collect();
        gtids.sort_by_key(|gtid| gtid.sequence);
        gtids.extend(current.into_iter().flat_map(Self::gtids));
        let by_domain: BTreeMap<_, _> = gtids.iter().map(|gtid| (gtid.domain, gtid)).collect();
        let texts: Vec<String> = by_domain
            .values()
            .map(|gtid| format!("{}-{}-{}", gtid.domain, gtid.server_id, gtid.sequence))
            .collect();
        (!texts.is_empty()).then(|| Self::GtidList(texts.join(",")))
    }

    /// The GTIDs of each origin, as positions of their own; none for the other kinds.
    pub fn parts(&self) -> impl Iterator<Item = Self> {
        let (text, kind): (&str, fn(String) -> Self) = match self {
            Self::GtidSet(text) => (text, Self::GtidSet),
            Self::GtidList(text) => (text, Self::GtidList),
            Self::Seqno(_) | Self::Lsn(_) => ("", Self::GtidSet),
        };
        let parts = text.split(',').map(str::trim).filter(|it| !it.is_empty());
        parts.map(move |part| kind(part.into()))
    }

    /// The entries of a MariaDB position; none for the other kinds.
    pub fn gtids(&self) -> impl Iterator<Item = Gtid> {
        let text = match self {
            Self::GtidList(text) => text.as_str(),
            _ => "",
        };
        text.split(',').filter_map(Gtid::parse)
    }

    /// Whether all transactions of a MySQL position come from this `server_uuid`.
    pub fn is_only_from(&self, uuid: &str) -> bool {
        self.runs().keys().all(|(origin, _)| *origin == uuid)
    }

    /// Whether the two positions have a UUID or a replication domain in common.
    pub fn shares_origin_with(&self, other: &Self) -> bool {
        let own = self.runs();
        other.runs().keys().any(|origin| own.contains_key(origin))
    }

    fn runs(&self) -> Runs<'_> {
        match self {
            Self::GtidSet(text) => gtid_set(text),
            Self::GtidList(text) => {
                let gtids = text.split(',').filter_map(|gtid| {
                    Some((
                        gtid.split_once('-')?.0,
                        gtid.rsplit_once('-')?.1.parse().ok()?,
                    ))
                });
                gtids
                    .map(|(domain, sequence)| ((domain, ""), vec![(1, sequence)]))
                    .collect()
            }
            Self::Seqno(number) | Self::Lsn(number) => Runs::from([(("", ""), vec![(1, *number)])]),
        }
    }
}

/// The parts of `run` that are in none of the ascending runs `known`.
fn subtract((mut first, last): (u64, u64), known: &[(u64, u64)]) -> Vec<(u64, u64)> {
    let mut left = Vec::new();
    for &(from, to) in known.iter().take_while(|(from, _)| *from <= last) {
        if first < from {
            left.push((first, from - 1));
        }
        first = first.max(to.saturating_add(1));
    }
    left.extend((first <= last).then_some((first, last)));
    left
}

/// Formats `uuid:tag:1-5:7`; `None` without runs.
fn gtid_text((uuid, tag): (&str, &str), runs: impl Iterator<Item = (u64, u64)>) -> Option<String> {
    let run = |(first, last)| {
        if first == last {
            format!(":{first}")
        } else {
            format!(":{first}-{last}")
        }
    };
    let runs: String = runs.map(run).collect();
    let colon = if tag.is_empty() { "" } else { ":" };
    (!runs.is_empty()).then(|| format!("{uuid}{colon}{tag}{runs}"))
}

fn gtid_set(text: &str) -> Runs<'_> {
    let mut runs = Runs::new();
    for (uuid, parts) in text.split(',').filter_map(|set| set.trim().split_once(':')) {
        let mut tag = "";
        for part in parts.split(':') {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            match (first.parse(), last.parse()) {
                (Ok(first), Ok(last)) => runs.entry((uuid, tag)).or_default().push((first, last)),
                _ => tag = part,
            }
        }
    }
    runs
}

/// Parses an LSN as PostgreSQL prints it: two hexadecimal halves of 32 bits, as in `16/B374D848`
/// (the manual's section "pg_lsn Type").
#[must_use]
pub fn parse_lsn(text: &str) -> Option<u64> {
    let (high, low) = text.split_once('/')?;
    let half = |hex| u32::from_str_radix(hex, 16).ok().map(u64::from);
    Some(half(high)? << 32 | half(low)?)
}

/// Formats the position in the server's own notation.
impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::GtidSet(text) | Self::GtidList(text) => f.write_str(text),
            Self::Seqno(number) => write!(f, "{number}"),
            Self::Lsn(lsn) => write!(f, "{:X}/{:X}", lsn >> 32, lsn & 0xffff_ffff),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_compared_origin_by_origin() {
        let set = |text: &str| Position::GtidSet(text.into());
        let list = |text: &str| Position::GtidList(text.into());
        for (own, other, contains, progress) in [
            (set("a:1-5,\nb:1"), set("a:1-4,b:1"), true, 6),
            (set("a:1-3:5-9"), set("a:1-5"), false, 8),
            (set("a:1-9"), set("a:1-2:tag:1"), false, 9),
            (set("a:1-9"), set("b:1"), false, 9),
            (list("0-2-8,1-1-3"), list("0-1-7"), true, 11),
            (list("0-1-8"), list("0-1-7,1-1-1"), false, 8),
            (Position::Lsn(7), Position::Lsn(7), true, 7),
            (Position::Seqno(6), Position::Seqno(7), false, 6),
        ] {
            assert_eq!(
                (own.contains(&other), own.progress()),
                (contains, progress),
                "{own} and {other}"
            );
        }
    }

    #[test]
    fn only_what_a_history_lacks_is_beyond_it() {
        let set: fn(_) -> _ = Position::GtidSet;
        let list: fn(_) -> _ = Position::GtidList;
        for (kind, own, history, expected) in [
            (set, "a:1-9,b:1", "a:1-12", "b:1"),
            (set, "a:1-9:t:1-2", "a:2-3:5-7:11:t:1", "a:1:4:8-9,a:t:2"),
            (set, "a:1-4:6", "a:1-6", ""),
            (list, "0-2-8,1-1-3", "0-1-9,0-2-4,1-1-3", "0-2-8"),
            (list, "", "0-1-9", ""),
        ] {
            let beyond = kind(own.into()).beyond(&kind(history.into()));
            let text = beyond.as_ref().map(ToString::to_string);
            assert_eq!(text.as_deref(), Some(expected).filter(|it| !it.is_empty()));
        }
    }

    #[test]
    fn the_binary_log_gives_the_domains_that_the_current_position_lacks() {
        let list = |text: &str| (!text.is_empty()).then(|| Position::GtidList(text.into()));
        for (current, logged, expected) in [
            ("", "", ""),
            ("", "0-1-9,0-2-4", "0-1-9"),
            ("1-2-3", "0-1-9,1-2-3,1-3-8", "0-1-9,1-2-3"),
        ] {
            let completed = Position::completed(list(current).as_ref(), list(logged).as_ref());
            assert_eq!(completed, list(expected));
        }
    }

    #[test]
    fn an_lsn_has_two_halves_of_32_bits() {
        for lsn in [0, 0x16_B374_D848, u64::MAX] {
            assert_eq!(parse_lsn(&Position::Lsn(lsn).to_string()), Some(lsn));
        }
        assert_eq!(parse_lsn("0/01000028"), Some(0x100_0028));
        for text in ["", "16", "16/", "1/2/3", "0/100000000", "G/0"] {
            assert_eq!(parse_lsn(text), None, "{text}");
        }
    }
}
