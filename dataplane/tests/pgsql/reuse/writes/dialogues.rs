//! Random transactions with writes and savepoints, between migrations, cancel requests and lost
//! connections.

use quorumsql_basics::random::SeededRandom;
use quorumsql_harness::wait::{equal, eventually};
use quorumsql_harness::wire::pgsql::query;

use super::super::dialogues::seeds;
use super::{CLIENT, Lab, Pair, unnamed};
use crate::support::{POLLING, directly};

pub(super) const OBJECTS: &str = "
    CREATE TABLE stock (id int PRIMARY KEY, name varchar(6), count int CHECK (count < 90), at timestamp);
    CREATE TABLE orders (id serial PRIMARY KEY, item int);
    CREATE TABLE gate (id int PRIMARY KEY, count int);
    INSERT INTO stock SELECT n, 'item', 0 FROM generate_series(1, 20) n; INSERT INTO gate VALUES (1, 0)";

const ORDER: &str = "INSERT INTO orders (item) VALUES ($1) RETURNING id";
const PASS: &str = "UPDATE gate SET count = count + 1 WHERE id = $1";
const CONTENTS: &str = "TABLE stock ORDER BY id; TABLE orders ORDER BY id; TABLE gate";
/// Each statement with the kinds of its values. `$tag` keeps a dialogue's verdicts apart from others'.
const STATEMENTS: &[(&str, &[Value])] = &[
    ("SELECT * FROM stock $tag WHERE id = $1", &[Value::Id]),
    (
        "SELECT count FROM stock $tag WHERE id = $1::BIGINT FOR UPDATE",
        &[Value::Id],
    ),
    (
        "INSERT INTO stock (id, name, count, at) VALUES ($1, $2, 0, $3)",
        &[Value::NewId, Value::Name, Value::Time],
    ),
    (
        "UPDATE stock $tag SET count = count + $2 WHERE id = $1 RETURNING count",
        &[Value::Id, Value::Count],
    ),
    (
        "UPDATE stock $tag SET name = $2, at = $3 WHERE id = $1",
        &[Value::Id, Value::Name, Value::Time],
    ),
    ("DELETE FROM stock $tag WHERE id = $1", &[Value::NewId]),
    (ORDER, &[Value::Id]),
];
const COMMANDS: &[&str] = &[
    "SAVEPOINT a",
    "SAVEPOINT a",
    "SAVEPOINT b",
    "RELEASE a",
    "RELEASE SAVEPOINT b",
    "ROLLBACK TO a",
    "ROLLBACK TO b",
    "COMMIT",
    "COMMIT",
    "ROLLBACK",
    "COMMIT AND CHAIN",
];
const MIGRATIONS: &[&str] = &[
    "ALTER TABLE stock ALTER at TYPE timestamptz",
    "ALTER TABLE stock ALTER at TYPE timestamp",
    "ALTER TABLE stock ALTER name TYPE varchar(20)",
    "ALTER TABLE stock ALTER name TYPE varchar(6) USING left(name, 6)",
    "ALTER TABLE stock ADD IF NOT EXISTS note text DEFAULT 'new'",
    "ALTER TABLE stock DROP IF EXISTS note",
    "UPDATE stock SET count = 0; ANALYZE stock",
];

#[derive(Clone, Copy)]
enum Value {
    Id,
    NewId,
    Name,
    Count,
    Time,
}

struct Dialogue<'a> {
    lab: &'a Lab,
    dice: SeededRandom,
    client: Pair,
    other: Pair,
    /// Another client of the plane, whose sequence values the connection then has.
    stranger: Pair,
    seed: u64,
    /// The last ReadyForQuery.
    status: String,
    history: Vec<String>,
}

impl Value {
    fn draw(self, dice: &mut SeededRandom) -> String {
        let is_unusual = dice.once_in(25);
        match self {
            Self::Id if is_unusual && dice.once_in(3) => "9999".into(),
            Self::Id => (1 + dice.below(20)).to_string(),
            Self::NewId => (21 + dice.below(40)).to_string(),
            Self::Name => (if is_unusual { "far too long" } else { "name" }).into(),
            Self::Count => (if is_unusual {
                dice.of(&["many", "100"])
            } else {
                "1"
            })
            .into(),
            Self::Time => format!("2026-01-01 12:00+0{}", dice.below(9)),
        }
    }
}

impl Dialogue<'_> {
    fn context(&self) -> String {
        let recent = &self.history[self.history.len().saturating_sub(20)..];
        format!("QUORUMSQL_SEED={}: {recent:#?}", self.seed)
    }

    fn request(&mut self) -> Vec<u8> {
        let dice = &mut self.dice;
        let command = match &*self.status {
            "Z I" if !dice.once_in(3) => Some("BEGIN"),
            "Z T" if dice.once_in(3) => Some(dice.of(COMMANDS)),
            "Z E" if !dice.once_in(5) => Some(dice.of(&["ROLLBACK TO a", "ROLLBACK"])),
            _ => None,
        };
        let (sql, kinds) = command.map_or_else(|| dice.of(STATEMENTS), |sql| (sql, &[]));
        let sql = sql.replace(
            "$tag",
            &format!("s{}_{}", self.seed, self.history.len() / 200),
        );
        let values: Vec<_> = kinds.iter().map(|kind| kind.draw(dice)).collect();
        if dice.once_in(if command.is_some() { 2 } else { 6 }) {
            let fill = |sql: String, (at, value): (usize, &String)| {
                sql.replace(&format!("${}", at + 1), &format!("'{value}'"))
            };
            let sql = values.iter().enumerate().fold(sql, fill);
            self.history.push(sql.clone());
            return query(sql);
        }
        self.history.push(format!("unnamed {sql} {values:?}"));
        unnamed(&sql, &values.iter().map(String::as_str).collect::<Vec<_>>())
    }

    async fn receive(&mut self) {
        let context = self.context();
        self.status = self.client.receive(&context).await.pop().unwrap();
    }

    /// Requests in one write leave no pause in which a deferred command would go alone.
    async fn work(&mut self) {
        let requests: Vec<_> = (0..=self.dice.below(3)).map(|_| self.request()).collect();
        self.client.send(&requests).await;
        for _ in requests {
            self.receive().await;
        }
    }

    async fn work_of_others(&mut self) {
        let migration = self.dice.of(MIGRATIONS);
        self.history.push(migration.into());
        self.other.ask(migration, "a migration").await;
        self.stranger
            .send(&[unnamed(ORDER, &["1"]), unnamed(PASS, &["1"])])
            .await;
        for _ in 0..2 {
            self.stranger.receive("the stranger").await;
        }
    }

    /// Cancels a write that waits for its table or for its row.
    async fn cancel(&mut self) {
        const WAITERS: &str = "SELECT count(*) FROM pg_locks WHERE NOT granted";
        let lock = self
            .dice
            .of(&["BEGIN; LOCK gate", "BEGIN; TABLE gate FOR UPDATE"]);
        let opening = if self.status == "Z I" {
            "BEGIN"
        } else {
            "SAVEPOINT a"
        };
        self.history.push(format!(
            "{opening}, and a write that is cancelled behind {lock}"
        ));
        self.other.ask(lock, "the lock").await;
        self.client
            .send(&[query(opening), unnamed(PASS, &["1"])])
            .await;
        self.receive().await;
        let wait = async || equal(directly(&self.lab.server, WAITERS), "2");
        eventually("the writes' waits", POLLING, wait).await;
        for connection in &self.client.0 {
            connection.cancel().await;
        }
        self.receive().await;
        self.other.ask("COMMIT", "the lock").await;
    }

    async fn lose_connection(&mut self) {
        self.history.push("the connection is lost".into());
        let kill = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = 'demo' AND application_name = '{CLIENT}'"
        );
        directly(&self.lab.server, &kill);
        self.lab.plane.await_used(0, "the lost connection").await;
        self.client.send(&[query("ROLLBACK")]).await;
        self.receive().await;
    }
}

pub(super) async fn random_transactions_store_the_same_rows(lab: &Lab) {
    lab.reuses().await;
    for seed in seeds(2, 100) {
        let (client, other) = Pair::client_and_other(lab).await;
        let mut dialogue = Dialogue {
            lab,
            dice: SeededRandom::stream(seed, &[]),
            client,
            other,
            stranger: Pair::open([lab.plane.port, lab.server.port], "stranger").await,
            seed,
            status: "Z I".into(),
            history: Vec::new(),
        };
        for _ in 0..500 {
            match (&*dialogue.status, dialogue.dice.below(100)) {
                ("Z I", 0..10) => dialogue.work_of_others().await,
                ("Z I" | "Z T", 10..12) => dialogue.cancel().await,
                ("Z T" | "Z E", 12) => dialogue.lose_connection().await,
                _ => dialogue.work().await,
            }
        }
        let context = dialogue.context();
        dialogue.client.ask("COMMIT", &context).await;
        dialogue.other.ask(CONTENTS, &context).await;
        let reuses = lab.reuses().await;
        assert!(reuses > 20, "{reuses} reuses: {context}");
    }
}
