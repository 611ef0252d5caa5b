//! Statements that wait for the scanner, which the tests keep busy. There is no server, so each
//! statement ends with an error that shows how it was planned.

use std::sync::Arc;
use std::time::Duration;

use mysql_async::prelude::Queryable as _;
use quorumsql_config::rules::{CompileOptions, RuleRow, RuleSet};
use quorumsql_config::{
    HostgroupId, Placement, Protocol, ProtocolConfig, RuntimeConfig, RuntimeState, User, Variables,
};
use quorumsql_harness::client::mysql_login;
use quorumsql_harness::wait::{Polling, eventually};
use quorumsql_policy::pipeline::Context as _;
use quorumsql_policy::pipeline::long::LONG_TEXT;
use quorumsql_wire::sql::{
    Dialect, ScanOptions, StatementFacts, scan_mysql, scan_pgsql, strict_digest,
};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;

use crate::worker::session::Signal;
use crate::{DataPlane, DataPlaneOptions};

const POLLING: Polling = Polling::every_ms(1, Duration::from_secs(120));
const PROTOCOLS: [Protocol; 2] = [Protocol::Mysql, Protocol::Pgsql];
const BY_RULE: &str = "no deletes";
const BY_PATTERN: &str = "no secrets";

fn state(revision: u64, firewall_enabled: bool) -> RuntimeState {
    let side = |digest_options, charset: &str| {
        let rule = RuleRow {
            rule_id: 1,
            match_digest: Some("^DELETE".into()),
            error_msg: Some(BY_RULE.into()),
            ..RuleRow::default()
        };
        let by_pattern = RuleRow {
            rule_id: 2,
            match_pattern: Some("'secret'".into()),
            error_msg: Some(BY_PATTERN.into()),
            ..RuleRow::default()
        };
        let user = User::new("demo", "demo", HostgroupId(0), 10);
        Arc::new(ProtocolConfig {
            users: [("demo".into(), Arc::new(user))].into(),
            rules: Arc::new(
                RuleSet::compile(vec![rule, by_pattern], CompileOptions::default())
                    .unwrap()
                    .0,
            ),
            variables: Arc::new(Variables {
                firewall_enabled,
                digest_options,
                default_charset: charset.into(),
                connect_timeout_server_max: Duration::from_millis(100),
                ..Variables::default()
            }),
            ..ProtocolConfig::default()
        })
    };
    RuntimeState {
        config: Arc::new(RuntimeConfig {
            index: revision,
            revision,
            mysql: side(ScanOptions::MYSQL, "utf8mb4"),
            pgsql: side(ScanOptions::PGSQL, "UTF8"),
        }),
        placement: Arc::new(Placement::new(Vec::new(), Vec::new())),
    }
}

fn long(start: &str) -> String {
    format!("{start} WHERE {}b", "a_column OR ".repeat(LONG_TEXT / 10))
}

enum Client {
    Mysql(mysql_async::Conn),
    Pgsql(tokio_postgres::Client),
}

impl Client {
    async fn query(&mut self, sql: &str) -> String {
        match self {
            Self::Mysql(it) => format!("{:?}", it.query_drop(sql).await.unwrap_err()),
            Self::Pgsql(it) => format!("{:?}", it.batch_execute(sql).await.unwrap_err()),
        }
    }

    async fn prepare(&mut self, sql: &str) -> String {
        match self {
            Self::Mysql(it) => format!("{:?}", it.prep(sql).await.err()),
            Self::Pgsql(it) => format!("{:?}", it.prepare(sql).await.err()),
        }
    }
}

/// A data plane with one worker.
struct Lab {
    plane: DataPlane,
    protocol: Protocol,
    port: u16,
    turn: Arc<Mutex<()>>,
}

impl Lab {
    async fn start(protocol: Protocol) -> Self {
        let options = DataPlaneOptions::of_environment(1, 1);
        let plane = DataPlane::start(options, state(1, false)).unwrap();
        let address = plane.listen(protocol, "127.0.0.1:0").unwrap();
        let port = address.rsplit_once(':').unwrap().1.parse().unwrap();
        let mut turns = plane
            .plane
            .shared
            .ask(|ctx| Arc::clone(&ctx.scanner.turn))
            .await;
        let turn = turns.recv().await.unwrap();
        Self {
            plane,
            protocol,
            port,
            turn,
        }
    }

    async fn client(&self, port: u16) -> Client {
        if self.protocol == Protocol::Mysql {
            let login = mysql_login(("127.0.0.1", port), ("demo", "demo"));
            let login = login
                .max_allowed_packet(Some(1 << 24))
                .wait_timeout(Some(28_800));
            return Client::Mysql(mysql_async::Conn::new(login).await.unwrap());
        }
        let login = format!("host=127.0.0.1 port={port} user=demo password=demo");
        let (client, connection) = tokio_postgres::connect(&login, tokio_postgres::NoTls)
            .await
            .unwrap();
        tokio::spawn(connection);
        Client::Pgsql(client)
    }

    async fn await_waiting(&self, count: usize) {
        // The worker and the test hold the other two pointers.
        let waiting = || Arc::strong_count(&self.turn) - 2;
        eventually("texts wait", POLLING, async || waiting() == count).await;
    }

    /// Runs `meanwhile` while the statement waits for the scanner.
    async fn during(
        &self,
        statement: impl Future<Output = String>,
        meanwhile: impl Future<Output = ()>,
    ) -> String {
        let busy = self.turn.lock().await;
        let other = async {
            self.await_waiting(1).await;
            meanwhile.await;
            drop(busy);
        };
        futures::join!(statement, other).0
    }

    async fn signal(&self, signal: Signal) {
        let id = self.plane.sessions(self.protocol).await[0].id;
        assert!(self.plane.signal_session(id, signal).await);
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        self.plane.shutdown();
    }
}

#[tokio::test]
async fn a_worker_serves_others_and_never_scans_a_long_text() {
    for protocol in PROTOCOLS {
        let lab = Lab::start(protocol).await;
        let sql = long("DELETE FROM t");
        let mut client = lab.client(lab.port).await;
        let mut other = lab.client(lab.port).await;
        let meanwhile = async {
            assert!(other.query("DELETE FROM t").await.contains(BY_RULE));
            // Any later scan on the worker panics, because its cache stays borrowed.
            let lock = lab
                .plane
                .plane
                .shared
                .ask(move |ctx| std::mem::forget(ctx.statements(protocol)));
            lock.await.recv().await.unwrap();
        };
        let error = lab.during(client.query(&sql), meanwhile).await;
        assert!(error.contains(BY_RULE), "{error}");
        let error = lab.during(client.prepare(&sql), async {}).await;
        assert!(error.contains(BY_RULE), "{error}");
    }
}

#[tokio::test]
async fn a_pattern_judges_each_of_the_texts_that_share_a_digest() {
    for protocol in PROTOCOLS {
        let lab = Lab::start(protocol).await;
        for value in ["public", "secret", "public"] {
            let sql = long(&format!("UPDATE t SET a = '{value}'"));
            for error in [
                lab.client(lab.port).await.query(&sql).await,
                lab.client(lab.port).await.prepare(&sql).await,
            ] {
                assert_eq!(error.contains(BY_PATTERN), value == "secret", "{error}");
            }
        }
    }
}

#[tokio::test]
async fn a_waiting_text_can_be_cancelled_and_its_session_killed() {
    for (protocol, cancelled) in PROTOCOLS.into_iter().zip(["code: 1317", "57014"]) {
        let lab = Lab::start(protocol).await;
        let sql = long("UPDATE t SET a = 1");
        let mut client = lab.client(lab.port).await;
        let error = lab
            .during(client.query(&sql), lab.signal(Signal::KillQuery))
            .await;
        assert!(error.contains(cancelled), "{error}");
        // This text has the same length, and probably the same address.
        assert!(
            client
                .query(&long("DELETE FROM orders"))
                .await
                .contains(BY_RULE)
        );
        let kill = async {
            lab.signal(Signal::Kill).await;
            lab.await_waiting(0).await;
        };
        lab.during(client.query(&sql), kill).await;
        assert!(lab.plane.sessions(protocol).await.is_empty());
    }
}

#[tokio::test]
async fn a_client_that_disconnects_gives_up_its_turn() {
    for protocol in PROTOCOLS {
        let lab = Lab::start(protocol).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let target = lab.port;
        let cable = tokio::spawn(async move {
            let mut near = listener.accept().await.unwrap().0;
            let mut far = TcpStream::connect(("127.0.0.1", target)).await.unwrap();
            tokio::io::copy_bidirectional(&mut near, &mut far).await
        });
        let mut client = lab.client(port).await;
        let cut = async {
            cable.abort();
            lab.await_waiting(0).await;
        };
        lab.during(client.query(&long("DELETE FROM t")), cut).await;
        assert!(lab.plane.sessions(protocol).await.is_empty());
    }
}

#[tokio::test]
async fn a_firewall_that_is_loaded_during_the_wait_judges_the_whole_text() {
    let sql = long("UPDATE t SET a = 1");
    let text = sql.as_bytes();
    let mut facts = StatementFacts::new();
    scan_mysql(text, &ScanOptions::MYSQL, &mut facts);
    let mysql = strict_digest(text, Dialect::Mysql, &ScanOptions::MYSQL, &facts);
    scan_pgsql(text, &ScanOptions::PGSQL, &mut facts);
    let pgsql = strict_digest(text, Dialect::Pgsql, &ScanOptions::PGSQL, &facts);
    for (protocol, digest) in PROTOCOLS.into_iter().zip([mysql, pgsql]) {
        let lab = Lab::start(protocol).await;
        let mut client = lab.client(lab.port).await;
        let load = async { lab.plane.swap(state(2, true)) };
        lab.during(client.query(&sql), load).await;
        let blocked = lab.plane.unlisted(protocol, false).await;
        assert_eq!(Vec::from_iter(blocked.keys().map(|it| it.digest)), [digest]);
    }
}
