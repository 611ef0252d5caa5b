//! Only state pins a session. Random stored code runs in two equal databases: one is used directly,
//! the other through a pool that is smaller than the number of clients. Meanwhile the code is
//! redefined, tables are altered, and clients come and go.
//!
//! - An answer that differs from the direct one is a leak, or lost state.
//! - The direct connections show which clients have state. No more sessions than these may stay
//!   pinned.
//!
//! The code has nothing that pins for life, such as a lock or setting with a computed name.

mod dialects;

use std::time::{Duration, Instant};

use quorumsql_basics::random::SeededRandom;
use quorumsql_config::{Protocol, Server as PlacedServer};
use quorumsql_harness::client::{Client, Rows};
use quorumsql_harness::depth;
use quorumsql_harness::servers::{MariaDb, Mysql9, Postgres, Server};
use quorumsql_harness::wait::{PATIENCE, Polling, eventually};
use tokio::time::timeout;

use self::dialects::{Dialect, MYSQL, PGSQL};
use crate::fixtures::change_servers;
use crate::node::Node;
use crate::script::dice;
use crate::{block_on, variable};

const CLIENTS: usize = 6;
/// The most clients that keep state at once. A further one makes the first of them leave.
const MAX_STATEFUL: usize = 2;
/// Enough for the clients with state, a bystander's transaction, and one statement.
const POOL: u32 = 4;
const TURNS: usize = 100;
/// The routines' argument is below this.
const ARGUMENTS: usize = 4;
/// The first routine is called by the others.
const ROUTINES: [&str; 4] = ["helper", "called", "in_trigger", "in_view"];

/// A client of each database.
struct Pair {
    direct: Client,
    pooled: Client,
    marker: String,
    /// The client has had state that pins until the end of its session.
    had_lasting_state: bool,
    has_state: bool,
}

struct Run<'a> {
    dialect: &'a Dialect,
    server: &'a Server,
    node: Node,
    protocol: Protocol,
    dice: SeededRandom,
    /// The seed and all steps so far, for the report of a failure.
    history: Vec<String>,
}

/// The rows of `sql`, or the code of its error.
async fn answer(client: &mut Client, sql: &str, database: &str) -> Result<Rows, String> {
    let rows = client.query(&sql.replace("{db}", database)).await;
    rows.map_err(|error| match error.code.as_str() {
        "" | "9001" | "08001" => error.to_string(),
        code => code.into(),
    })
}

impl Run<'_> {
    async fn connect(&self, port: u16, database: &str) -> Client {
        let address = ("127.0.0.1", port);
        let client = Client::connect(self.server.protocol(), address, ("app", "demo"), database);
        client.await.unwrap()
    }

    async fn log_in(&mut self) -> Pair {
        let marker = format!("c{}", self.history.len());
        self.history.push(format!("{marker} logs in"));
        Pair {
            direct: self.connect(self.server.port(), "twin").await,
            pooled: self.connect(self.node.port, "demo").await,
            marker,
            had_lasting_state: false,
            has_state: false,
        }
    }

    /// Disconnects without any clean-up, and waits until the server has freed the client's lock.
    async fn leave(&mut self, mut pair: Pair) {
        self.history.push(format!("{} leaves", pair.marker));
        let Some([is_mine, is_free]) = self.dialect.exclusive_lock else {
            return;
        };
        let had_lock = answer(&mut pair.direct, is_mine, "twin").await.unwrap() == [["1"]];
        drop(pair);
        if had_lock {
            let mut watcher = self.connect(self.server.port(), "twin").await;
            watcher.await_values(is_free, "1,1").await;
        }
    }

    /// Sends `sql` to both databases, and returns whether it has succeeded.
    async fn send(&mut self, pair: &mut Pair, sql: &str) -> bool {
        let sql = sql.replace("{me}", &pair.marker);
        let wanted = answer(&mut pair.direct, &sql, "twin").await;
        // A statement that hangs must fail with the history too.
        let seen = timeout(PATIENCE, answer(&mut pair.pooled, &sql, "demo")).await;
        let seen = seen.unwrap_or_else(|_| Err("no answer".into()));
        let step = format!("{}: {sql} => {wanted:?}", pair.marker);
        self.history.push(step);
        let history = || self.history.join("\n");
        assert!(seen == wanted, "{}\nthrough the pool: {seen:?}", history());
        // PostgreSQL does not answer in a failed transaction, whose ROLLBACK is still to come.
        if let Ok(rows) = answer(&mut pair.direct, self.dialect.state, "twin").await {
            pair.had_lasting_state |= rows[0][1] == "1";
            pair.has_state = pair.had_lasting_state || rows[0][0] == "1";
        }
        wanted.is_ok()
    }

    async fn must_send(&mut self, pair: &mut Pair, sql: &str) {
        let has_succeeded = self.send(pair, sql).await;
        assert!(has_succeeded, "{}", self.history.join("\n"));
    }

    /// One to three statements, each of which runs always, for one argument, or never.
    fn body(&mut self, routine: &str) -> String {
        let mut body = String::new();
        for _ in 0..=self.dice.below(3) {
            let (code, is_rare) = match self.dice.below(8) {
                0 | 1 => (self.dice.of(self.dialect.leaving), true),
                2 => (self.dice.of(self.dialect.removing), false),
                3 if routine != ROUTINES[0] => (self.dialect.nested_call, false),
                4 => (self.dialect.failing, true),
                _ => (self.dice.of(self.dialect.tidy), false),
            };
            let condition = match self.dice.below(4) {
                0 => "n < 0".into(),
                1 | 2 if !is_rare => "true".into(),
                _ => format!("n = {}", self.dice.below(ARGUMENTS)),
            };
            body += &format!("IF {condition} THEN {code}; END IF; ");
        }
        body
    }

    async fn define(&mut self, author: &mut Pair, routine: &str) {
        let body = self.body(routine);
        for sql in (self.dialect.definition)(routine, &body) {
            self.must_send(author, &sql).await;
        }
    }

    /// Runs one of the `choices`, each of which is a list of statements.
    async fn send_any(&mut self, pair: &mut Pair, choices: &[&[&str]]) {
        let argument = self.dice.below(ARGUMENTS).to_string();
        let unique = self.history.len().to_string();
        for sql in self.dice.of(choices) {
            let sql = sql.replace("{n}", &argument).replace("{unique}", &unique);
            self.send(pair, &sql).await;
        }
    }

    /// Waits until no session without state is pinned. A session counts as pinned while the server
    /// is asked for its state.
    async fn await_pins(&self, clients: &[Pair]) {
        let stateful = clients.iter().filter(|pair| pair.has_state).count();
        let polling = Polling::every_ms(2, PATIENCE);
        eventually("only sessions with state are pinned", polling, async || {
            let gauges = self.node.plane.gauges(self.protocol).await;
            let pinned: u64 = gauges.iter().map(|worker| worker.pinned).sum();
            if pinned <= stateful as u64 {
                return Ok(());
            }
            let mut causes = self.node.plane.pins(self.protocol);
            causes.retain(|cause| cause.sessions > 0);
            let history = self.history.join("\n");
            Err(format!(
                "{history}\n{pinned} are pinned, {stateful} have state: {causes:?}"
            ))
        })
        .await;
    }

    /// Plays all turns. Returns the number of turns after which the client had state.
    async fn play(&mut self) -> usize {
        let dialect = self.dialect;
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            clients.push(self.log_in().await);
        }
        for routine in ROUTINES {
            self.define(&mut clients[0], routine).await;
        }
        for sql in dialect.schema {
            self.must_send(&mut clients[0], sql).await;
        }
        // Its open transaction takes the connection that the last client has just given back.
        let mut bystander = self.connect(self.node.port, "demo").await;
        let mut stateful_turns = 0;
        for _ in 0..TURNS {
            let place = self.dice.below(CLIENTS);
            match self.dice.below(20) {
                0 | 1 => {
                    let routine = self.dice.of(&ROUTINES);
                    self.define(&mut clients[place], routine).await;
                }
                2 => {
                    // On MySQL, an ALTER may have renamed the session's temporary table.
                    let author = &mut clients[place];
                    author.had_lasting_state |=
                        author.has_state && self.protocol == Protocol::Mysql;
                    self.send_any(author, dialect.migrations).await;
                }
                3 => self.replace(&mut clients, place).await,
                4..=6 => {
                    self.history.push("the bystander changes connection".into());
                    for sql in ["COMMIT", "BEGIN", "SELECT 1"] {
                        bystander.query(sql).await.unwrap();
                    }
                }
                7..=11 => self.send_any(&mut clients[place], dialect.probes).await,
                _ => self.send_any(&mut clients[place], dialect.calls).await,
            }
            stateful_turns += usize::from(clients[place].has_state);
            self.await_pins(&clients).await;
            if clients.iter().filter(|pair| pair.has_state).count() > MAX_STATEFUL {
                let first = clients.iter().position(|pair| pair.has_state).unwrap();
                self.replace(&mut clients, first).await;
            }
        }
        for mut pair in clients {
            for sql in dialect.probes.concat() {
                self.send(&mut pair, sql).await;
            }
            self.leave(pair).await;
        }
        stateful_turns
    }

    async fn replace(&mut self, clients: &mut Vec<Pair>, place: usize) {
        self.leave(clients.remove(place)).await;
        clients.push(self.log_in().await);
    }
}

fn hunt(server: &Server) {
    let dialect = server.protocol().pick(&MYSQL, &PGSQL);
    let protocol = server.protocol().pick(Protocol::Mysql, Protocol::Pgsql);
    let number = |name| variable(name).map(|text| text.parse::<u64>().unwrap());
    let first = number("SEED").unwrap_or(1);
    let end = Instant::now() + Duration::from_secs(number("SECONDS").unwrap_or(depth(0, 60)));
    for sql in dialect.accounts {
        server.root(sql);
    }
    let mut stateful_turns = 0;
    for seed in first.. {
        // Few bodies leave state that pins, so three seeds may meet none.
        let least = if stateful_turns > 0 { 3 } else { 20 };
        if seed >= first + least && Instant::now() >= end {
            break;
        }
        empty_databases(server);
        let node = Node::start(protocol, server.port(), &["app".into()]);
        change_servers(&node.plane, protocol, |server| PlacedServer {
            max_connections: POOL,
            ..server
        });
        let mut run = Run {
            dialect,
            server,
            node,
            protocol,
            dice: dice(seed),
            history: vec![format!("QUORUMSQL_MARKER_SEED={seed}")],
        };
        block_on(async { stateful_turns += run.play().await });
    }
    assert!(stateful_turns > 0, "no code has left any state");
}

fn empty_databases(server: &Server) {
    for name in ["demo", "twin"] {
        let _emptied = match server {
            Server::Postgres(server) => server.root(
                name,
                "DROP SCHEMA public CASCADE; CREATE SCHEMA public AUTHORIZATION app",
            ),
            _ => server.root(&format!("DROP DATABASE {name}; CREATE DATABASE {name}")),
        };
    }
}

#[test]
fn only_state_pins_on_postgresql() {
    hunt(&Server::Postgres(Postgres::start(&[])));
}

#[test]
fn only_state_pins_on_mariadb() {
    hunt(&Server::MariaDb(MariaDb::start(1, &[])));
}

#[test]
fn only_state_pins_on_mysql_9() {
    hunt(&Server::Mysql9(Mysql9::start(
        1,
        &["--performance-schema=ON"],
    )));
}
