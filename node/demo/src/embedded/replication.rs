//! Simulates replication between the embedded servers: roles, answers to monitors, and the
//! replacement of a lost writer.

use std::time::{Duration, Instant};

use quorumsql_sql::{Rows, Value};
use tokio::sync::watch;

/// The time between the writer's shutdown and the promotion of the next server.
const PROMOTION_DELAY: Duration = Duration::from_millis(500);

/// The state that all servers share. Server ids start at 1.
#[derive(Debug)]
pub(super) struct Replication {
    members: watch::Sender<Vec<Member>>,
    started: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Member {
    id: u8,
    mysql_port: u16,
    pgsql_port: u16,
    running: bool,
    read_only: bool,
    /// The PostgreSQL timeline that began with this server's last promotion.
    timeline: u32,
}

impl Replication {
    /// Creates servers with these MySQL and PostgreSQL ports. The first server is the writer.
    pub(super) fn new(ports: &[(u16, u16)]) -> Self {
        let member = |(id, &(mysql_port, pgsql_port))| Member {
            id,
            mysql_port,
            pgsql_port,
            running: true,
            read_only: id != 1,
            timeline: 1,
        };
        Self {
            members: watch::Sender::new((1..).zip(ports).map(member).collect()),
            started: Instant::now(),
        }
    }

    pub(super) fn is_read_only(&self, id: u8) -> bool {
        self.member(id).read_only
    }

    pub(super) fn set_read_only(&self, id: u8, read_only: bool) {
        self.members.send_modify(|members| {
            let newest = members
                .iter()
                .map(|member| member.timeline)
                .max()
                .unwrap_or(1);
            let member = &mut members[place(id)];
            if member.read_only && !read_only {
                member.timeline = newest + 1;
            }
            member.read_only = read_only;
        });
    }

    pub(super) fn shut_down(&self, id: u8) {
        self.members
            .send_modify(|members| members[place(id)].running = false);
    }

    pub(super) async fn wait_for_shutdown(&self, id: u8) {
        self.members
            .subscribe()
            .wait_for(|members| !members[place(id)].running)
            .await
            .expect("self has the sender");
    }

    /// Acts as an external failover manager after server `ended` has stopped. If no writer is left,
    /// promotes the next server and returns its id.
    pub(super) async fn replace(&self, ended: u8) -> Option<u8> {
        tokio::time::sleep(PROMOTION_DELAY).await;
        if self.writer().is_some() {
            return None;
        }
        let next = self
            .members
            .borrow()
            .iter()
            .filter(|member| member.running)
            .map(|member| member.id)
            .min_by_key(|id| *id < ended)?;
        self.set_read_only(next, false);
        Some(next)
    }

    /// `@@gtid_executed`.
    pub(super) fn gtid_executed(&self) -> String {
        format!("00000000-0000-0000-0000-000000000001:1-{}", self.position())
    }

    /// `SHOW REPLICA STATUS`.
    pub(super) fn replica_status(&self, id: u8) -> Rows {
        let source = self.source(id);
        let mut status = one_row(&[
            ("Source_Host", Some("127.0.0.1".into())),
            (
                "Source_Port",
                source.map(|source| source.mysql_port.to_string()),
            ),
            (
                "Source_Server_Id",
                source.map(|source| source.id.to_string()),
            ),
            (
                "Replica_IO_Running",
                Some(
                    if source.is_some() {
                        "Yes"
                    } else {
                        "Connecting"
                    }
                    .into(),
                ),
            ),
            ("Replica_SQL_Running", Some("Yes".into())),
            ("Seconds_Behind_Source", source.map(|_| "0".into())),
        ]);
        status.rows.retain(|_| self.is_read_only(id));
        status
    }

    /// Answers the monitor's query for PostgreSQL's role and positions, which SQLite cannot run.
    pub(super) fn recovery_status(&self, id: u8) -> Rows {
        let own = self.member(id);
        let source = self.source(id);
        let lsn = format!("0/{:X}", self.position());
        one_row(&[
            (
                "in_recovery",
                Some(if own.read_only { "t" } else { "f" }.into()),
            ),
            ("system_identifier", Some("1".into())),
            (
                "wal_file",
                (!own.read_only).then(|| format!("{:08X}{:016X}", own.timeline, 1)),
            ),
            ("replayed", own.read_only.then(|| lsn.clone())),
            ("lsn", Some(lsn)),
            ("pid", source.map(|_| "1".into())),
            ("status", source.map(|_| "streaming".into())),
            (
                "received_tli",
                source.map(|source| source.timeline.to_string()),
            ),
            ("sender_host", source.map(|_| "127.0.0.1".into())),
            (
                "sender_port",
                source.map(|source| source.pgsql_port.to_string()),
            ),
        ])
    }

    /// The replication position, equal on all servers. The position grows with time, because a
    /// former writer gets reads only after replicating something.
    fn position(&self) -> u128 {
        self.started.elapsed().as_millis() / 100 + 1
    }

    fn member(&self, id: u8) -> Member {
        self.members.borrow()[place(id)]
    }

    /// The server that the replicas follow. Among several writable servers, the one promoted first.
    fn writer(&self) -> Option<Member> {
        self.members
            .borrow()
            .iter()
            .filter(|member| member.running && !member.read_only)
            .min_by_key(|member| member.timeline)
            .copied()
    }

    fn source(&self, id: u8) -> Option<Member> {
        self.writer().filter(|_| self.is_read_only(id))
    }
}

fn place(id: u8) -> usize {
    usize::from(id) - 1
}

fn one_row(cells: &[(&str, Option<String>)]) -> Rows {
    let (names, values): (Vec<_>, _) = cells
        .iter()
        .map(|(name, value)| (*name, Value::from(value.clone())))
        .unzip();
    Rows::text(&names, vec![values])
}
