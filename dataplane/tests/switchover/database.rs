//! A server of any kind, with a table `t` of ids.

use quorumsql_config::Protocol;
use quorumsql_harness::own_file;
use quorumsql_harness::process::{Signal, signal_pid};
use quorumsql_harness::servers::{MariaDb, Mysql9, Postgres};
use quorumsql_harness::wait::{equal, eventually, wait_for};

use crate::client::{Client, LIMIT, POLLING};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Flavour {
    MariaDb,
    Mysql9,
    Postgres,
}

pub(crate) enum Database {
    MariaDb(MariaDb),
    Mysql9(Mysql9),
    Postgres(Postgres),
}

impl Database {
    pub(crate) fn start(flavour: Flavour) -> Self {
        let (server, rights) = match flavour {
            Flavour::MariaDb => {
                let options = ["--log-bin=binlog", "--rpl-semi-sync-master-timeout=1000000"];
                (
                    Self::MariaDb(MariaDb::start(1, &options)),
                    "REVOKE SUPER, READ_ONLY ADMIN ON *.* FROM demo",
                )
            }
            Flavour::Mysql9 => {
                let options = [
                    "--plugin-load-add=semisync_source.so",
                    "--rpl-semi-sync-source-timeout=1000000",
                ];
                (
                    Self::Mysql9(Mysql9::start(1, &options)),
                    "REVOKE SUPER, CONNECTION_ADMIN, PROCESS ON *.* FROM demo",
                )
            }
            Flavour::Postgres => (
                Self::Postgres(Postgres::start(&[])),
                "ALTER ROLE demo NOSUPERUSER; SET ROLE demo",
            ),
        };
        let object = server.pick("CREATE PROCEDURE p() DO 1", "CREATE SEQUENCE s");
        server.root(&format!(
            "{rights}; CREATE TABLE t (id INT PRIMARY KEY); {object}"
        ));
        server
    }

    /// Chooses the value for the server's protocol.
    pub(crate) fn pick<T>(&self, mysql: T, pgsql: T) -> T {
        if matches!(self, Self::Postgres(_)) {
            pgsql
        } else {
            mysql
        }
    }

    pub(crate) fn protocol(&self) -> Protocol {
        self.pick(Protocol::Mysql, Protocol::Pgsql)
    }

    pub(crate) fn port(&self) -> u16 {
        match self {
            Self::MariaDb(MariaDb { port, .. })
            | Self::Mysql9(Mysql9 { port, .. })
            | Self::Postgres(Postgres { port, .. }) => *port,
        }
    }

    pub(crate) fn root(&self, sql: &str) -> String {
        let output = match self {
            Self::MariaDb(server) => server.root(&format!("USE demo; {sql}")),
            Self::Mysql9(server) => server.root(&format!("USE demo; {sql}")),
            Self::Postgres(server) => server.root("demo", sql),
        };
        output.trim().replace('\n', " ")
    }

    /// The ids among the ten from `first`.
    pub(crate) fn ids(&self, first: u32) -> String {
        self.root(&format!(
            "SELECT id FROM t WHERE id BETWEEN {first} AND {first} + 9 ORDER BY id"
        ))
    }

    /// A direct client for whose transaction an INSERT of `id` waits.
    pub(crate) async fn lock(&self, id: u32) -> Client {
        let mut client = Client::connect(self.protocol(), self.port())
            .await
            .expect("demo logs in");
        client
            .run(&["BEGIN", &format!("INSERT INTO t VALUES ({id})")])
            .await;
        client
    }

    pub(crate) fn set_read_only(&self, is_on: bool) {
        self.set(
            self.pick("read_only", "default_transaction_read_only"),
            if is_on { "on" } else { "off" },
        );
    }

    /// Whether commits wait for a replica, of which there is none.
    pub(crate) fn require_acks(&self, is_on: bool) {
        let value = if is_on { "on" } else { "off" };
        match self {
            Self::MariaDb(_) => self.set("rpl_semi_sync_master_enabled", value),
            Self::Mysql9(_) => self.set("rpl_semi_sync_source_enabled", value),
            Self::Postgres(_) => {
                self.set(
                    "synchronous_standby_names",
                    if is_on { "absent" } else { "" },
                );
                // The checkpointer passes the change on to the sessions.
                self.root("CHECKPOINT");
            }
        }
    }

    fn set(&self, name: &str, value: &str) {
        self.root(&format!(
            "{} {name} = '{value}'",
            self.pick("SET GLOBAL", "ALTER SYSTEM SET")
        ));
        if self.protocol() == Protocol::Pgsql {
            self.root("SELECT pg_reload_conf()");
            wait_for("the new setting", LIMIT, || {
                self.root(&format!("SHOW {name}")) == value
            });
        }
    }

    /// The server's ids of the connections whose commits wait for a replica.
    pub(crate) fn ack_waiters(&self) -> String {
        self.root(self.pick(
            "SELECT ID FROM information_schema.PROCESSLIST WHERE STATE LIKE 'Waiting for semi-sync%'",
            "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'",
        ))
    }

    pub(crate) async fn until_a_commit_waits(&self) {
        eventually("a commit to wait for its replica", POLLING, async || {
            !self.ack_waiters().is_empty()
        })
        .await;
    }

    pub(crate) async fn until_an_insert_runs(&self, id: u32) {
        let running = self.pick(
            "information_schema.PROCESSLIST WHERE INFO",
            "pg_stat_activity WHERE state = 'active' AND query",
        );
        eventually("an INSERT to run", POLLING, async || {
            equal(
                self.root(&format!(
                    "SELECT 1 FROM {running} = 'INSERT INTO t VALUES ({id})'"
                )),
                "1",
            )
        })
        .await;
    }

    /// Stops the server's processes. The returned function resumes the server.
    pub(crate) fn freeze(&self) -> impl FnOnce() + use<> {
        let (Self::MariaDb(MariaDb { process, .. })
        | Self::Mysql9(Mysql9 { process, .. })
        | Self::Postgres(Postgres { process, .. })) = self;
        let others = self.root(self.pick(
            "DO 0",
            "SELECT pid FROM pg_stat_activity WHERE usename = 'demo'",
        ));
        let pids: Vec<u32> = others
            .split(' ')
            .filter_map(|pid| pid.parse().ok())
            .chain([process.pid()])
            .collect();
        for pid in &pids {
            signal_pid(*pid, Signal::STOP);
            let runs = |task: std::fs::DirEntry| {
                own_file::read_to_string(task.path().join("stat"))
                    .is_ok_and(|stat| stat.contains(") R") || stat.contains(") S"))
            };
            let tasks = || {
                std::fs::read_dir(format!("/proc/{pid}/task"))
                    .into_iter()
                    .flatten()
                    .flatten()
            };
            wait_for("all threads to stop", LIMIT, || !tasks().any(runs));
        }
        move || {
            pids.into_iter()
                .for_each(|pid| signal_pid(pid, Signal::CONT))
        }
    }

    pub(crate) fn kill(&mut self) {
        match self {
            Self::MariaDb(MariaDb { process, .. }) | Self::Mysql9(Mysql9 { process, .. }) => {
                process.kill()
            }
            Self::Postgres(server) => server.kill_all(),
        }
    }
}
