//! Who of the embedded servers runs and writes, what they tell a monitor about it, and the manager that replaces a lost writer.

use std::time::{Duration, Instant};

use quorumsql_sql::{Rows, Value};
use tokio::sync::watch;

/// From the end of the writer to the promotion of the next server.
const PROMOTION_DELAY: Duration = Duration::from_millis(500);

/// Shared by all servers, whose ids count from 1.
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
    /// The one that began with its last promotion.
    timeline: u32,
}

impl Replication {
    /// Servers with these MySQL and PostgreSQL ports; the first one writes.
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

    /// `SHUTDOWN`.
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

    /// What an outside manager does after server `ended` is gone: if no writer is left, it promotes the next server, whose id it gives.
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

    /// The answer to the questions for PostgreSQL's role and positions, whose SQL is beyond SQLite.
    pub(super) fn recovery_status(&self, id: u8) -> Rows {
        let (own, source) = (self.member(id), self.source(id));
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

    /// The same on all servers. It grows as if a heartbeat were written, because a former writer reads again only once it replicates.
    fn position(&self) -> u128 {
        self.started.elapsed().as_millis() / 100 + 1
    }

    fn member(&self, id: u8) -> Member {
        self.members.borrow()[place(id)]
    }

    /// Of several writable servers, replicas stay with the one that was promoted first.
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
