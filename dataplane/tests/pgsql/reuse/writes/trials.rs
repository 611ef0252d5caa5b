//! A write is repeated until it has a generic plan. Then comes an unusual value, or a migration
//! directly on the server.

use quorumsql_harness::wait::{equal, eventually};
use quorumsql_harness::wire::pgsql::query;

use super::{Lab, Pair, unnamed};
use crate::support::{POLLING, directly};

/// In all texts, `@` stands for the trial's table. In values, `#` counts, and `|` separates.
struct Trial {
    /// The columns besides the key `id`, and after a `;` further statements.
    table: &'static str,
    sql: &'static str,
    usual: &'static str,
    keeps_plan: bool,
    steps: Vec<Step>,
}

enum Step {
    /// The client runs the trial's statement with these values, in its [`Place`].
    Write(&'static str),
    /// The same in whatever transaction the client has open.
    Within(&'static str),
    /// The same, but the statement waits for a lock, until the other client has run this text.
    Blocked(&'static str, &'static str),
    Own(&'static str),
    Other(String),
}

/// Where a write stands, which decides what guards its attempt.
#[derive(Clone, Copy, Debug)]
enum Place {
    Alone,
    /// In a transaction that has written to another table.
    Late,
    /// In a transaction that has written to the same table.
    Repeated,
}

const PLACES: [Place; 3] = [Place::Alone, Place::Late, Place::Repeated];
const ADD: &str = "INSERT INTO @ (id, v) VALUES ($1, $2)";
const PUT: &str = "UPDATE @ SET v = $2 WHERE id = $1";
const JOURNAL: &str = "INSERT INTO journal VALUES (1)";
const WAITERS: &str = "SELECT count(*) FROM pg_locks WHERE NOT granted";
const OBJECTS: &str = "CREATE TABLE journal (id int); CREATE TABLE log (id int, text text);
    CREATE TABLE stale (id int PRIMARY KEY, v timestamp); INSERT INTO stale VALUES (1), (2);
    CREATE TABLE undone (LIKE stale INCLUDING ALL); INSERT INTO undone TABLE stale;
    CREATE TABLE called (LIKE stale INCLUDING ALL); INSERT INTO called TABLE stale;
    CREATE PROCEDURE migrate() LANGUAGE sql AS 'ALTER TABLE called ALTER v TYPE timestamptz';
    CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN INSERT INTO log VALUES (OLD.id, current_query()); RETURN NEW; END'";

fn other(sql: &str) -> Step {
    Step::Other(sql.into())
}

fn trial(table: &'static str, sql: &'static str, usual: &'static str, steps: Vec<Step>) -> Trial {
    Trial {
        table,
        sql,
        usual,
        keeps_plan: true,
        steps,
    }
}

fn without_plan(trial: Trial) -> Trial {
    Trial {
        keeps_plan: false,
        ..trial
    }
}

fn retyped(table: &'static str, usual: &'static str, new: &str, values: &'static str) -> Trial {
    let change = Step::Other(format!("ALTER TABLE @ ALTER v TYPE {new} USING NULL"));
    trial(table, ADD, usual, vec![change, Step::Write(values)])
}

fn valued(table: &'static str, usual: &'static str, values: &'static str) -> Trial {
    trial(table, PUT, usual, vec![Step::Write(values)])
}

fn changed(table: &'static str, sql: &'static str, usual: &'static str, change: &str) -> Trial {
    trial(table, sql, usual, vec![other(change), Step::Write(usual)])
}

fn trials() -> Vec<Trial> {
    use Step::{Blocked, Own, Within, Write};
    vec![
        retyped("v timestamp", "1000#|2026-01-01 12:00", "timestamptz", "999|2026-01-01 12:00+05"),
        retyped("v date", "1000#|2026-01-01", "timestamp", "999|2026-01-01 12:34"),
        retyped("v real", "1000#|0.5", "float8", "999|0.123456789012"),
        retyped("v int", "1000#|#", "bigint", "999|3000000000"),
        retyped("v text", "1000#|[#]", "jsonb", "999|[1]"),
        retyped("v jsonb", "1000#|[#]", "text", r#"999|{"b":1,"a":2}"#),
        trial("v int", "INSERT INTO @ (id, v) VALUES ($1, $2::bigint)", "1000#|#", vec![Write("998|3000000000"), other("ALTER TABLE @ ALTER v TYPE bigint"), Write("999|3000000000")]),
        changed("v int", "UPDATE @ SET v = $2 WHERE id = $1 RETURNING *", "#|#", "ALTER TABLE @ ADD w int DEFAULT 7"),
        changed("v varchar(10)", "SELECT v FROM @ WHERE id = $1 FOR UPDATE", "#", "ALTER TABLE @ ALTER v TYPE varchar(20)"),
        changed("v int", PUT, "#|#", "CREATE RULE r AS ON UPDATE TO @ DO INSTEAD NOTHING"),
        changed("v int", PUT, "#|#", "ALTER TABLE @ DROP v"),
        valued("v int", "#|#", "1|1.5"),
        valued("v text", "#|#", "1|007"),
        trial("v numeric", "UPDATE @ SET v = $2::numeric / 2 WHERE id = $1", "#|#", vec![Write("1|7.0")]),
        valued("v interval hour", "#|#", "1|5"),
        valued("v bit(3)", "#|101", "1|110"),
        valued("v int", "#|#", "1|abc"),
        valued("v varchar(5)", "#|#", "1|far too long"),
        valued("v varchar(5)", "#|#", "9999|far too long"),
        valued("v varchar(5)", "#|#", "9999|fits"),
        trial("v smallint", "UPDATE @ SET v = $2::int WHERE id = $1", "#|#", vec![Write("9999|70000")]),
        trial("v int", "DELETE FROM @ WHERE id = $1 RETURNING id", "#", vec![Write("9999")]),
        trial("v int", "INSERT INTO @ VALUES ($1, $2) ON CONFLICT (id) DO NOTHING", "1000#|#", vec![Write("1|1")]),
        without_plan(trial(
            "v int, kind int; CREATE UNIQUE INDEX ON @ (v) WHERE kind = 1",
            "INSERT INTO @ VALUES ($1, $2, 1) ON CONFLICT (v) WHERE kind = $3 DO NOTHING",
            "1000#|#|1",
            vec![Write("999|1|1")],
        )),
        valued("v int REFERENCES @ DEFERRABLE INITIALLY DEFERRED", "#|#", "1|9999"),
        trial("v text", PUT, "#|#", vec![Own("BEGIN"), Own(JOURNAL), Within("1|x"), Own("SELECT xmin = pg_current_xact_id()::xid FROM @ WHERE id = 1"), Own("COMMIT")]),
        trial("v int", PUT, "#|#", vec![Own("BEGIN"), Own("LOCK journal"), Within("1|abc"), other("BEGIN; LOCK journal NOWAIT; COMMIT"), Own("COMMIT")]),
        valued("v int; CREATE TRIGGER a AFTER UPDATE ON @ FOR EACH ROW EXECUTE FUNCTION audit()", "#|#", "1|42"),
        without_plan(valued("v varchar(5); CREATE TRIGGER a AFTER UPDATE ON @ EXECUTE FUNCTION audit()", "#|#", "9999|far too long")),
        without_plan(trial("n serial, v varchar(5)", ADD, "1000#|#", vec![Write("998|far too long"), Write("999|fits")])),
        trial("v int, text text DEFAULT current_query()", ADD, "1000#|#", vec![Write("999|42")]),
        without_plan(trial(
            "v int; DROP TABLE @; CREATE TABLE @ (id int PRIMARY KEY, v int) PARTITION BY RANGE (id);
            CREATE TABLE @_a PARTITION OF @ FOR VALUES FROM (0) TO (9000); CREATE TABLE @_b PARTITION OF @ DEFAULT",
            PUT,
            "#|#",
            vec![Own("BEGIN"), Within("1|1"), other("BEGIN; LOCK @_b IN SHARE MODE NOWAIT; COMMIT"), Own("COMMIT")],
        )),
        trial("v text", PUT, "#|#", vec![Own("BEGIN"), Own(JOURNAL), other("BEGIN; CREATE INDEX ON @ (v)"), Blocked("1|x", "ALTER TABLE @ ADD w int; COMMIT"), Own("COMMIT")]),
        trial("v timestamp", PUT, "#|2026-01-01", vec![
            Own("BEGIN"), Own("SAVEPOINT s"), Within("1|2026-01-01"), Own("ROLLBACK TO s"),
            other("ALTER TABLE @ ALTER v TYPE timestamptz"), Within("1|2026-01-01 12:00+05"), Own("COMMIT"),
        ]),
    ]
}

/// Each trial in each place that makes a difference to it, with the name of its table.
fn runs(trials: &[Trial]) -> impl Iterator<Item = (&Trial, Place, String)> {
    trials.iter().enumerate().flat_map(|(index, trial)| {
        let has_place = trial
            .steps
            .iter()
            .any(|step| matches!(step, Step::Write(_)));
        let places = if has_place {
            &PLACES[..]
        } else {
            &PLACES[1..2]
        };
        (places.iter())
            .map(move |place| (trial, *place, format!("t{index}_{place:?}").to_lowercase()))
    })
}

pub(super) fn objects() -> [String; 2] {
    let create = |(trial, _, name): (&Trial, Place, String)| {
        let (columns, more) = trial.table.split_once(';').unwrap_or((trial.table, ""));
        let sql = format!(
            "CREATE TABLE @ (id int PRIMARY KEY, {columns}); {more}; INSERT INTO @ (id) SELECT generate_series(1, 400);"
        );
        sql.replace('@', &name)
    };
    [OBJECTS.into(), runs(&trials()).map(create).collect()]
}

struct Run<'a> {
    lab: &'a Lab,
    client: &'a mut Pair,
    trial: &'a Trial,
    place: Place,
    table: String,
    count: u32,
}

impl Run<'_> {
    async fn own(&mut self, sql: &str) {
        self.client
            .ask(&sql.replace('@', &self.table), &self.table)
            .await;
    }

    /// Sends the trial's statement, and returns what was sent.
    async fn send(&mut self, values: &str) -> String {
        self.count += 1;
        let sql = self.trial.sql.replace('@', &self.table);
        let values = values.replace('#', &self.count.to_string());
        self.client
            .send(&[unnamed(&sql, &values.split('|').collect::<Vec<_>>())])
            .await;
        format!("{sql} with {values}")
    }

    async fn within(&mut self, values: &str) {
        let what = self.send(values).await;
        self.client.receive(&what).await;
    }

    async fn write(&mut self, values: &str) {
        if let Place::Alone = self.place {
            return self.within(values).await;
        }
        self.own("BEGIN").await;
        match self.place {
            Place::Repeated => self.within(self.trial.usual).await,
            _ => self.own(JOURNAL).await,
        }
        self.within(values).await;
        self.own("COMMIT").await;
    }

    /// From its sixth execution on, a statement may have the generic plan.
    async fn warm_up(&mut self) {
        self.lab.reuses().await;
        let mut reuses = 0;
        while self.count < 8 || self.trial.keeps_plan && reuses < 6 {
            assert!(
                self.count < 300,
                "{}: {reuses} reuses of {}",
                self.table,
                self.trial.sql
            );
            self.write(self.trial.usual).await;
            reuses += self.lab.reuses().await;
        }
        assert_eq!(reuses > 0, self.trial.keeps_plan, "{}", self.table);
    }
}

pub(super) async fn unusual_values_and_migrations_go_unnoticed(lab: &Lab) {
    let (mut client, mut other) = Pair::client_and_other(lab).await;
    for (trial, place, table) in runs(&trials()) {
        let mut run = Run {
            lab,
            client: &mut client,
            trial,
            place,
            table: table.clone(),
            count: 0,
        };
        run.warm_up().await;
        for step in &trial.steps {
            match step {
                Step::Write(values) => run.write(values).await,
                Step::Within(values) => run.within(values).await,
                Step::Own(sql) => run.own(sql).await,
                Step::Other(sql) => drop(other.ask(&sql.replace('@', &table), &table).await),
                Step::Blocked(values, sql) => {
                    let what = run.send(values).await;
                    eventually(&what, POLLING, async || {
                        equal(directly(&lab.server, WAITERS), "2")
                    })
                    .await;
                    other.ask(&sql.replace('@', &table), &table).await;
                    run.client.receive(&what).await;
                }
            }
        }
        other
            .ask(&format!("TABLE {table} ORDER BY id; TABLE log"), &table)
            .await;
        // The connection has room for only so many plans.
        run.own("SELECT count(*) FROM pg_prepared_statements").await;
    }
}

async fn until_reused(lab: &Lab, client: &mut Pair, request: Vec<u8>) {
    eventually("a reused plan", POLLING, async || {
        lab.reuses().await;
        client.send(std::slice::from_ref(&request)).await;
        client.receive("the warm-up").await;
        equal(lab.reuses().await, 1)
    })
    .await;
}

pub(super) async fn a_new_plan_vouches_for_no_older_one(lab: &Lab) {
    const READ: &str = "SELECT id FROM stale WHERE id = $1";
    const WRITE: &str = "UPDATE stale SET v = $2 WHERE id = $1";
    let (mut client, mut other) = Pair::client_and_other(lab).await;
    until_reused(lab, &mut client, unnamed(WRITE, &["1", "2026-01-01"])).await;
    other
        .ask("ALTER TABLE stale ALTER v TYPE timestamptz", "")
        .await;
    until_reused(lab, &mut client, unnamed(READ, &["1"])).await;
    let transaction = [
        query("BEGIN"),
        unnamed(READ, &["2"]),
        unnamed(WRITE, &["2", "2026-01-01 12:00+05"]),
        query("COMMIT"),
    ];
    client.send(&transaction).await;
    for _ in transaction {
        client.receive("the transaction").await;
    }
    other.ask("TABLE stale ORDER BY id", "").await;
}

pub(super) async fn a_check_vouches_no_longer_than_its_table_stays_the_same(lab: &Lab) {
    let (mut client, mut other) = Pair::client_and_other(lab).await;
    for (table, own, foreign) in [
        (
            "undone",
            "ROLLBACK TO s",
            "ALTER TABLE undone ALTER v TYPE timestamptz",
        ),
        ("called", "CALL migrate()", ""),
    ] {
        let write = format!("UPDATE {table} SET v = $2 WHERE id = $1");
        // The read gets its proof and its plan in the transaction, and has no type check.
        let read = format!("SELECT id FROM {table} WHERE id = 1");
        until_reused(lab, &mut client, unnamed(&write, &["1", "2026-01-01"])).await;
        for sql in ["BEGIN", "SAVEPOINT s", &read, &read, own] {
            client.ask(sql, table).await;
        }
        other.ask(foreign, table).await;
        client.ask(&read, table).await;
        client
            .send(&[unnamed(&write, &["2", "2026-01-01 12:00+05"])])
            .await;
        client.receive(table).await;
        client.ask("COMMIT", table).await;
        other
            .ask(&format!("TABLE {table} ORDER BY id"), table)
            .await;
    }
}
