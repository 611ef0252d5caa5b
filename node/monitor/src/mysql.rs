//! Role and lag of MySQL and MariaDB servers with asynchronous replication.

use quorumsql_dataplane::probe::QueryRows;
use quorumsql_topology::{CheckType, MysqlFacts, Position, ReplicationSource, ServerFacts};
use tokio::time::{Instant, timeout};

use super::check::{CheckAnswer, Failure, server_error};
use super::querier::Querier;
use super::row::ProbeRow;

/// Replication channels that are looked at; MySQL allows no more.
const MAX_SOURCES: usize = 256;

/// What is remembered of a server between probes. The replica status has some 60 columns, so it is not read with every role check.
#[derive(Default)]
pub(super) struct Replication {
    /// The server does not know `SHOW REPLICA STATUS` (before MySQL 8.0.22).
    old_syntax: bool,
    /// The flag with which `sources` were read, if they are not expected to change.
    steady_with: Option<bool>,
    sources: Option<Vec<ReplicationSource>>,
    /// Why `sources` are unknown or old.
    error: Option<String>,
}

impl Replication {
    /// Makes the next role check read the replica status.
    pub(super) fn expire(&mut self) {
        self.steady_with = None;
    }

    pub(super) async fn role(
        &mut self,
        server: &mut Querier<'_>,
        check: CheckType,
        deadline: Instant,
    ) -> Result<CheckAnswer, Failure> {
        let answer = server
            .query(&role_statement(check, server.connection.is_mariadb()))
            .await?;
        let facts = facts(ProbeRow::first(&answer)?, check);
        if self.steady_with.is_none() || self.steady_with != facts.read_only {
            self.read_sources(server, facts.read_only, deadline).await;
        }
        Ok(CheckAnswer::Role(
            ServerFacts::Mysql(MysqlFacts {
                sources: self.sources.clone(),
                ..facts
            }),
            self.error.clone(),
        ))
    }

    /// The status can hang while replication is being stopped, which must not make the server look silent.
    async fn read_sources(
        &mut self,
        server: &mut Querier<'_>,
        read_only: Option<bool>,
        deadline: Instant,
    ) {
        match timeout((deadline - Instant::now()) / 2, self.status(server)).await {
            Ok(Ok(status)) => {
                let sources: Vec<ReplicationSource> = ProbeRow::all(&status)
                    .take(MAX_SOURCES)
                    .map(source)
                    .collect();
                let runs = sources
                    .iter()
                    .all(|source| source.receiving && source.applying);
                self.steady_with =
                    read_only.filter(|read_only| runs && !(*read_only && sources.is_empty()));
                (self.sources, self.error) = (Some(sources), None);
            }
            Ok(Err(failure)) => {
                self.steady_with = read_only;
                (self.sources, self.error) = (
                    None,
                    Some(format!("cannot read the replica status: {}", failure.text)),
                );
            }
            Err(_) => self.expire(),
        }
    }

    /// By the heartbeat table if there is one, else by the replica status.
    pub(super) async fn lag(
        &mut self,
        server: &mut Querier<'_>,
        heartbeat: Option<&str>,
    ) -> Result<CheckAnswer, Failure> {
        let answer = match heartbeat {
            Some(table) => {
                let sql = format!(
                    "SELECT MAX(ROUND(TIMESTAMPDIFF(MICROSECOND, ts, SYSDATE(6))/1000000)) AS Seconds_Behind_Master FROM {table}"
                );
                server
                    .query(&sql)
                    .await
                    .map_err(|error| Failure::needing(&format!("SELECT ON {table}"), error))?
            }
            None => self.status(server).await?,
        };
        Ok(CheckAnswer::Lag(worst_lag(&answer)))
    }

    async fn status(&mut self, server: &mut Querier<'_>) -> Result<QueryRows, Failure> {
        if server.connection.is_mariadb() {
            return server
                .query("SHOW ALL SLAVES STATUS")
                .await
                .map_err(|error| Failure::needing("REPLICA MONITOR", error));
        }
        let statement = |old_syntax| {
            if old_syntax {
                "SHOW SLAVE STATUS"
            } else {
                "SHOW REPLICA STATUS"
            }
        };
        let mut answer = server.query(statement(self.old_syntax)).await;
        if answer
            .as_ref()
            .err()
            .and_then(server_error)
            .is_some_and(|error| error.code == 1064)
        {
            self.old_syntax = !self.old_syntax;
            answer = server.query(statement(self.old_syntax)).await;
        }
        answer.map_err(|error| Failure::needing("REPLICATION CLIENT", error))
    }
}

fn role_statement(check: CheckType, is_mariadb: bool) -> String {
    let flags = match check {
        CheckType::ReadOnly => "@@global.read_only read_only",
        CheckType::InnodbReadOnly => "@@global.innodb_read_only innodb_read_only",
        CheckType::SuperReadOnly => "@@global.super_read_only super_read_only",
        CheckType::Either | CheckType::Both => {
            "@@global.read_only read_only, @@global.innodb_read_only innodb_read_only"
        }
    };
    let position = if is_mariadb {
        "@@global.gtid_current_pos gtid_list, @@global.gtid_slave_pos replicated"
    } else {
        "@@global.gtid_executed gtid_set"
    };
    [
        "SELECT ",
        flags,
        ", @@global.server_id server_id, ",
        position,
    ]
    .concat()
}

fn facts(row: ProbeRow<'_>, check: CheckType) -> MysqlFacts {
    let both = || row.flag("read_only").zip(row.flag("innodb_read_only"));
    let read_only = match check {
        CheckType::ReadOnly | CheckType::InnodbReadOnly | CheckType::SuperReadOnly => {
            row.flag(check.as_str())
        }
        CheckType::Either => both().map(|(server, engine)| server || engine),
        CheckType::Both => both().map(|(server, engine)| server && engine),
    };
    let list = row
        .text("gtid_list")
        .map(|text| Position::GtidList(text.into()));
    let position =
        list.or_else(|| Some(Position::GtidSet(row.text("gtid_set")?.replace('\n', ""))));
    let replicated = row
        .text("replicated")
        .map(|text| Position::GtidList(text.into()));
    MysqlFacts {
        read_only,
        server_id: row.number("server_id").unwrap_or(0),
        position,
        replicated,
        sources: None,
    }
}

fn source(row: ProbeRow<'_>) -> ReplicationSource {
    let text = |new, old| row.text(new).or_else(|| row.text(old)).unwrap_or_default();
    ReplicationSource {
        host: text("Source_Host", "Master_Host").into(),
        port: text("Source_Port", "Master_Port").parse().unwrap_or(0),
        server_id: text("Source_Server_Id", "Master_Server_Id")
            .parse()
            .unwrap_or(0),
        receiving: text("Replica_IO_Running", "Slave_IO_Running") == "Yes",
        applying: text("Replica_SQL_Running", "Slave_SQL_Running") == "Yes",
        error: row.number("Last_IO_Errno").unwrap_or(0),
    }
}

/// Of all channels; NULL in one makes the whole unknown. Clocks that differ can make a lag negative.
fn worst_lag(answer: &QueryRows) -> Option<u64> {
    ProbeRow::all(answer).try_fold(0, |worst: u64, row| {
        let lag: i64 = row
            .number("Seconds_Behind_Source")
            .or_else(|| row.number("Seconds_Behind_Master"))?;
        Some(worst.max(lag.try_into().unwrap_or(0)))
    })
}

#[cfg(test)]
mod tests {
    use super::super::row::scripted;
    use super::*;

    fn read_only(answer: &str, check: CheckType) -> Option<bool> {
        facts(ProbeRow::first(&scripted(answer)).unwrap(), check).read_only
    }

    #[test]
    fn every_check_type_with_every_combination_of_flags() {
        // One digit for each combination; bit 0 of its number is read_only, bit 1 innodb_read_only, bit 2 super_read_only.
        for (check, expected) in [
            (CheckType::ReadOnly, "01010101"),
            (CheckType::InnodbReadOnly, "00110011"),
            (CheckType::SuperReadOnly, "00001111"),
            (CheckType::Either, "01110111"),
            (CheckType::Both, "00010001"),
        ] {
            for (bits, digit) in expected.chars().enumerate() {
                let flags = ["read_only", "innodb_read_only", "super_read_only"]
                    .into_iter()
                    .enumerate();
                let asked = flags.filter(|(_, name)| {
                    role_statement(check, false).contains(&format!("@@global.{name} {name}"))
                });
                let answer: Vec<String> = asked
                    .map(|(bit, name)| format!("{name}={}", bits >> bit & 1))
                    .collect();
                assert_eq!(
                    read_only(&answer.join(" "), check),
                    Some(digit == '1'),
                    "{check} {answer:?}"
                );
            }
        }
    }

    #[test]
    fn null_or_text_is_no_read_only_fact() {
        for (value, expected) in [
            ("off", Some(false)),
            ("ON", Some(true)),
            ("NO_LOCK", Some(true)),
            ("NULL", None),
            ("maybe", None),
        ] {
            assert_eq!(
                read_only(&format!("read_only={value}"), CheckType::ReadOnly),
                expected,
                "{value}"
            );
        }
    }

    #[test]
    fn the_worst_channel_counts() {
        for (lags, expected) in [
            (&[][..], Some(0)),
            (&[Some("3"), Some("7")], Some(7)),
            (&[Some("3"), None], None),
            (&[Some("-1")], Some(0)),
        ] {
            let rows = lags.iter().map(|lag| vec![lag.map(String::from)]).collect();
            assert_eq!(
                worst_lag(&QueryRows {
                    columns: vec!["Seconds_Behind_Source".into()],
                    rows
                }),
                expected,
                "{lags:?}"
            );
        }
    }
}
