//! Sets of transactions, in MySQL's terms and in MariaDB's.

use std::collections::BTreeMap;
use std::fmt;

/// A server's UUID, and a tag that may be empty.
pub(super) type Origin = (u128, String);

/// The global id of one transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Gtid {
    Mysql(Origin, u64),
    Mariadb {
        domain: u32,
        server: u32,
        sequence: u64,
    },
}

/// A set of transactions. Only the field for the server's kind is used.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Gtids {
    /// MySQL: the first and last number of each interval, ascending and not adjacent.
    runs: BTreeMap<Origin, Vec<(u64, u64)>>,
    /// MariaDB: the server and the sequence number of each domain's last transaction.
    domains: BTreeMap<u32, (u32, u64)>,
}

impl Gtids {
    /// Parses `uuid:1-5:tag:7,…` or `0-1-5,…`. If a domain has two GTIDs, the higher one counts.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut gtids = Self::default();
        for item in text.split(',').map(str::trim).filter(|one| !one.is_empty()) {
            match item.split_once(':') {
                Some((uuid, parts)) => gtids.parse_runs(uuid, parts)?,
                None => gtids.parse_domain(item)?,
            }
        }
        Some(gtids)
    }

    fn parse_runs(&mut self, uuid: &str, parts: &str) -> Option<()> {
        let uuid = u128::from_str_radix(&uuid.replace('-', ""), 16).ok()?;
        let mut tag = "";
        for part in parts.split(':') {
            if part.starts_with(|first: char| first.is_ascii_digit()) {
                let (first, last) = part.split_once('-').unwrap_or((part, part));
                self.add_run((uuid, tag.into()), first.parse().ok()?, last.parse().ok()?);
            } else {
                let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
                tag = Some(part).filter(|tag| tag.len() <= 32 && tag.bytes().all(is_letter))?;
            }
        }
        Some(())
    }

    fn parse_domain(&mut self, gtid: &str) -> Option<()> {
        let (domain, rest) = gtid.split_once('-')?;
        let (server, sequence) = rest.split_once('-')?;
        let new = (server.parse().ok()?, sequence.parse().ok()?);
        let known = self.domains.entry(domain.parse().ok()?).or_insert(new);
        if known.1 < new.1 {
            *known = new;
        }
        Some(())
    }

    /// Adds the next transaction of a log.
    pub(super) fn add(&mut self, gtid: Gtid) {
        match gtid {
            Gtid::Mysql(origin, number) => self.add_run(origin, number, number),
            Gtid::Mariadb {
                domain,
                server,
                sequence,
            } => drop(self.domains.insert(domain, (server, sequence))),
        }
    }

    fn add_run(&mut self, origin: Origin, mut first: u64, mut last: u64) {
        let runs = self.runs.entry(origin).or_default();
        let from = runs.partition_point(|run| run.1.saturating_add(1) < first);
        let to = from + runs[from..].partition_point(|run| run.0 <= last.saturating_add(1));
        for run in runs.drain(from..to) {
            (first, last) = (first.min(run.0), last.max(run.1));
        }
        runs.insert(from, (first, last));
    }

    /// Whether this set has every transaction of `other`.
    pub(super) fn contains(&self, other: &Self) -> bool {
        let has_runs = |(origin, needed): (&Origin, &Vec<(u64, u64)>)| {
            let own = self.runs.get(origin).map_or(&[][..], Vec::as_slice);
            let has = |run: &(u64, u64)| own.iter().any(|own| own.0 <= run.0 && run.1 <= own.1);
            needed.iter().all(has)
        };
        let has_domain = |(domain, needed): (&u32, &(u32, u64))| {
            let own = self.domains.get(domain);
            own.is_some_and(|own| own.1 >= needed.1)
        };
        other.runs.iter().all(has_runs) && other.domains.iter().all(has_domain)
    }

    /// The set in the form of MariaDB's `@slave_connect_state`.
    pub(super) fn for_mariadb(&self) -> String {
        let gtid =
            |(domain, (server, sequence)): (_, &(_, _))| format!("{domain}-{server}-{sequence}");
        self.domains.iter().map(gtid).collect::<Vec<_>>().join(",")
    }

    /// The set in the form of MySQL's COM_BINLOG_DUMP_GTID.
    pub(super) fn for_mysql(&self) -> Vec<u8> {
        let is_tagged = self.runs.keys().any(|(_, tag)| !tag.is_empty());
        let count = self.runs.len() as u64;
        // In the tagged format, the format's number is both the first and the last byte of the
        // count.
        let head = if is_tagged {
            1 << 56 | count << 8 | 1
        } else {
            count
        };
        let mut bytes = head.to_le_bytes().to_vec();
        for ((uuid, tag), runs) in &self.runs {
            bytes.extend(uuid.to_be_bytes());
            if is_tagged {
                // The lowest bit of a variable-length integer says that it has one byte.
                bytes.push((tag.len() << 1) as u8);
                bytes.extend(tag.as_bytes());
            }
            bytes.extend((runs.len() as u64).to_le_bytes());
            for (first, last) in runs {
                bytes.extend(first.to_le_bytes());
                bytes.extend(last.saturating_add(1).to_le_bytes());
            }
        }
        bytes
    }
}

impl fmt::Display for Gtids {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.for_mariadb())?;
        for (at, ((uuid, tag), runs)) in self.runs.iter().enumerate() {
            let mut text = format!("{uuid:032x}");
            for dash in [20, 16, 12, 8] {
                text.insert(dash, '-');
            }
            let is_first = at == 0 && self.domains.is_empty();
            write!(f, "{}{text}", if is_first { "" } else { "," })?;
            if !tag.is_empty() {
                write!(f, ":{tag}")?;
            }
            for (first, last) in runs {
                write!(f, ":{first}-{last}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

    fn gtids(text: &str) -> Gtids {
        Gtids::parse(&text.replace('U', UUID)).unwrap()
    }

    #[test]
    fn runs_are_joined_and_read_back() {
        let mut set = gtids("U:1-5:7:9-10:tag:2,\nU:20");
        let uuid = set.runs.keys().next().unwrap().0;
        for number in [6, 8, 3, 15] {
            set.add(Gtid::Mysql((uuid, String::new()), number));
        }
        let text = "U:1-10:15-15:20-20,U:tag:2-2".replace('U', UUID);
        assert_eq!(set.to_string(), text);
        assert_eq!(gtids(&text), set);
        assert_eq!(gtids("1-1-4,0-2-9,0-1-7").to_string(), "0-2-9,1-1-4");
        for wrong in ["0-1", "0-1-x", "z:1", "1:1-", "1:a'b:1"] {
            assert_eq!(Gtids::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_server_must_have_every_origin_and_domain() {
        for (server, position, expected) in [
            ("U:1-9", "U:1-7", true),
            ("U:1-5:7-9", "U:1-7", false),
            ("U:1-9", "U:1-7:tag:1", false),
            ("0-2-10,1-1-4", "0-1-9", true),
            ("0-1-9", "0-1-9,1-1-1", false),
            ("0-1-9", "U:1", false),
            ("", "", true),
        ] {
            let found = gtids(server).contains(&gtids(position));
            assert_eq!(found, expected, "{server} {position}");
        }
    }
}
