//! The GTID variables of MySQL and MariaDB, and the positions that follow from them.

use std::collections::BTreeMap;

use super::Columns;
use crate::proof::mariadb_commits;
use crate::{Gtid, Position, mysql_status};

/// Asks a MariaDB server for its [`Gtids::positions`].
pub const MARIADB: &str = concat!(
    "SELECT ",
    mysql_status!(gtid_slave_pos, gtid_binlog_pos, gtid_binlog_state)
);

/// Asks a MariaDB writer for its commits. Here and in MySQL's queries, `is_on` says whether the
/// position counts. The variables are read in this order, so each has at least the transactions of
/// the one before.
pub const MARIADB_WRITER: &str = concat!(
    "SELECT @@global.log_bin is_on, @@global.server_id server_id, ",
    mysql_status!(gtid_slave_pos, gtid_binlog_pos, gtid_binlog_state)
);

/// Avoids `gtid_current_pos`, which a local write on the replica would advance.
pub const MARIADB_READER: &str = concat!("SELECT ", mysql_status!(gtid_slave_pos));

/// Without a binary log, a write gets no GTID.
pub const MYSQL_WRITER: &str = concat!(
    "SELECT @@global.gtid_mode = 'ON' AND @@global.log_bin is_on, @@global.server_id server_id, ",
    mysql_status!(gtid_executed)
);

/// Asks a MySQL replica for the transactions that its reads see.
pub const MYSQL_READER: &str = concat!(
    "SELECT @@global.gtid_mode = 'ON' is_on, ",
    mysql_status!(gtid_executed)
);

/// A row with some of the GTID columns of [`mysql_status`].
#[derive(Clone, Copy, Debug)]
pub struct Gtids<Row>(pub Row);

/// The positions by which a promotion compares servers.
#[derive(Debug)]
pub struct Positions {
    /// The transactions that the server has committed.
    pub applied: Position,
    /// Like `applied`, on MariaDB with the last transaction of each `server_id`.
    pub history: Position,
    /// Like `applied`, with the transactions that wait in the relay log.
    pub received: Position,
}

/// An answer that gives no [`Positions`].
#[derive(Debug, thiserror::Error)]
pub enum GtidError {
    /// This variable is NULL, or was not selected.
    #[error("the server does not show {0}")]
    Missing(&'static str),
    /// This entry of a list is not `domain-server-sequence`.
    #[error("the server shows {0} as a GTID")]
    Malformed(String),
}

impl<'a, Row: Columns<'a>> Gtids<Row> {
    /// MySQL's `gtid_executed`.
    pub fn executed(self) -> Option<&'a str> {
        self.0.get("gtid_set")
    }

    /// MariaDB's `gtid_current_pos`.
    pub fn current(self) -> Option<&'a str> {
        self.0.get("gtid_list")
    }

    /// MariaDB's `gtid_slave_pos`.
    pub fn replicated(self) -> Option<&'a str> {
        self.0.get("replicated")
    }

    /// MariaDB's `gtid_binlog_pos`: the last GTID of each domain.
    pub fn last_logged(self) -> Option<&'a str> {
        self.0.get("last_logged")
    }

    /// MariaDB's `gtid_binlog_state`: the last GTID of each domain and server.
    pub fn logged(self) -> Option<&'a str> {
        self.0.get("logged")
    }

    /// The position that covers a MariaDB writer's commits.
    pub fn commits(self) -> Option<Position> {
        Some(mariadb_commits(
            self.last_logged()?,
            self.logged()?,
            self.replicated()?,
        ))
    }

    /// Combines MariaDB's variables with `fetched`, the `Gtid_IO_Pos` of its channel. A replica that
    /// was restored from a backup has its position only in `gtid_slave_pos`, and a former writer
    /// only in its binary log.
    pub fn positions(self, fetched: &str) -> Result<Positions, GtidError> {
        let last_logged = (self.last_logged()).ok_or(GtidError::Missing("gtid_binlog_pos"))?;
        let replicated = (self.replicated()).ok_or(GtidError::Missing("gtid_slave_pos"))?;
        let logged = (self.logged()).ok_or(GtidError::Missing("gtid_binlog_state"))?;
        let by_domain = |gtid: Gtid| (gtid.domain, 0);
        let by_server = |gtid: Gtid| (gtid.domain, gtid.server_id);
        let applied = latest(&[last_logged, replicated], by_domain)?;
        let history = Position::GtidList(latest(&[logged, &applied, replicated], by_server)?);
        // An errant transaction takes the next number of its domain. It must not hide a fetched
        // transaction with the same or a lower number, which the replica may have confirmed.
        let is_pending = |gtid: &&str| !history.includes(&Position::GtidList((*gtid).into()));
        let pending = Vec::from_iter(fetched.split(',').map(str::trim).filter(is_pending));
        let domain = |gtid: &str| gtid.split('-').next().map(String::from);
        let settled = applied
            .split(',')
            .filter(|gtid| pending.iter().all(|other| domain(other) != domain(gtid)));
        let received: Vec<_> = settled.chain(pending.iter().copied()).collect();
        Ok(Positions {
            received: Position::GtidList(latest(&received, by_domain)?),
            history,
            applied: Position::GtidList(applied),
        })
    }
}

/// The last GTID for each `key`. The earlier list wins a tie.
fn latest(lists: &[&str], key: fn(Gtid) -> (u64, u64)) -> Result<String, GtidError> {
    let mut latest = BTreeMap::new();
    let texts = lists.iter().flat_map(|list| list.split(',')).map(str::trim);
    for text in texts.filter(|text| !text.is_empty()) {
        let gtid = Gtid::parse(text).ok_or_else(|| GtidError::Malformed(text.into()))?;
        let last = latest.entry(key(gtid)).or_insert((gtid.sequence, text));
        if gtid.sequence > last.0 {
            *last = (gtid.sequence, text);
        }
    }
    Ok(Vec::from_iter(latest.into_values().map(|(_, text)| text)).join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_may_be_in_the_binary_log_or_in_gtid_slave_pos() {
        let texts = |values: [&str; 3], fetched| {
            let names = ["last_logged", "replicated", "logged"];
            let row = Vec::from_iter(names.into_iter().zip(values));
            let all = Gtids(&row[..]).positions(fetched).unwrap();
            [all.applied, all.history, all.received].map(|position| position.to_string())
        };
        let restored = texts(["", "0-1-9", ""], "0-1-12");
        assert_eq!(restored, ["0-1-9", "0-1-9", "0-1-12"]);
        let former_writer = texts(["0-2-20", "0-1-9,1-1-3", "0-1-9,0-2-20"], "");
        assert_eq!(
            former_writer,
            ["0-2-20,1-1-3", "0-1-9,0-2-20,1-1-3", "0-2-20,1-1-3"]
        );
    }
}
