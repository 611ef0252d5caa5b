//! One plan for all values of a unique key.

use quorumsql_harness::wait::{equal, eventually};
use quorumsql_harness::wire::pgsql::{Target, bind, describe, execute, parse, run_prepared, sync};

use super::{Lab, Twins, close_plans};
use crate::support::{POLLING, directly};

pub(super) const OBJECTS: &str = "CREATE EXTENSION citext; SET ROLE demo;
    CREATE TABLE users (id int PRIMARY KEY, name varchar UNIQUE, born date UNIQUE, team int);
    CREATE INDEX ON users (team);
    INSERT INTO users SELECT n, 'User' || n, date '2024-01-01' + n, n % 3 FROM generate_series(1, 200) n;
    CREATE TABLE parts (id int PRIMARY KEY) PARTITION BY HASH (id);
    CREATE TABLE part_0 PARTITION OF parts FOR VALUES WITH (MODULUS 2, REMAINDER 0);
    CREATE TABLE part_1 PARTITION OF parts FOR VALUES WITH (MODULUS 2, REMAINDER 1);
    ANALYZE users; RESET ROLE";

/// The three forms with a literal, and the one with a parameter.
const ALL_FORMS: u64 = 4;

pub(super) fn with_parameter(sql: &str, value: &str) -> [Vec<u8>; 5] {
    [
        parse("", sql),
        bind("", "", &[value]),
        describe(Target::Portal, ""),
        execute("", 0),
        sync(),
    ]
}

impl Twins {
    /// Runs `sql` with the `literal` in place of `$1`, and then with its value as a parameter.
    pub(super) async fn look_up(&mut self, sql: &str, literal: &str) {
        self.ask_in_all_forms(&sql.replace("$1", literal)).await;
        let messages = with_parameter(sql, literal.trim_matches('\''));
        self.compare(&messages, sql).await;
    }
}

impl Lab {
    /// Repeats a lookup until a value that has never come before reuses a plan in all forms.
    async fn warm_up_keys(&self, twins: &mut Twins, sql: &str, literal: impl Fn(u32) -> String) {
        let mut number = 0;
        eventually("plans for all values", POLLING, async || {
            close_plans(twins).await;
            twins.look_up(sql, &literal(1)).await;
            self.reuses().await;
            number += 1;
            twins.look_up(sql, &literal(1 + number)).await;
            equal(self.reuses().await, ALL_FORMS)
        })
        .await;
    }
}

pub(super) async fn a_unique_key_shares_one_plan(lab: &Lab) {
    let twins = &mut lab.twins().await;
    for sql in [
        "SELECT * FROM users WHERE id = $1",
        "SELECT * FROM users u JOIN users o ON o.id = u.team WHERE (u.id IN ($1)) LIMIT 21",
    ] {
        lab.warm_up_keys(twins, sql, |id| id.to_string()).await;
        // From its sixth execution on, a statement may have the generic plan.
        for value in ["7", "0", "200", "3000000000", "'8'", "'x'", "1.0", "NULL"] {
            twins.look_up(sql, value).await;
        }
    }
}

pub(super) async fn other_values_are_planned_each_time(lab: &Lab) {
    let twins = &mut lab.twins().await;
    for sql in [
        "SELECT * FROM users WHERE team = $1 ORDER BY id",
        "SELECT * FROM users u JOIN users o ON o.team = u.id WHERE u.id = $1 ORDER BY o.id",
        "SELECT * FROM users u JOIN parts p ON p.id = u.id WHERE u.id = $1",
        "SELECT * FROM users ORDER BY id LIMIT $1",
    ] {
        lab.warm_up(twins, "SELECT 'control' FROM items").await;
        for value in 1..10 {
            twins.ask(&sql.replace("$1", &value.to_string())).await;
            let messages = with_parameter(sql, &value.to_string());
            twins.compare(&messages, sql).await;
        }
        assert_eq!(lab.reuses().await, 0, "{sql}");
    }
}

pub(super) async fn a_parameter_follows_the_type_of_its_column(lab: &Lab) {
    let twins = &mut lab.twins().await;
    let name = |number| format!("'User{number}'");
    let day = |number| format!("'{}-01-02'", 2023 + number);
    for (column, literal, kind, unusual) in [
        ("name", &name as &dyn Fn(_) -> _, "citext", "'user1'"),
        ("born", &day, "timestamp", "'2024-01-02 10:00'"),
    ] {
        let sql = format!("SELECT id FROM users WHERE {column} = $1");
        lab.warm_up_keys(twins, &sql, literal).await;
        let change = format!("ALTER TABLE users ALTER {column} TYPE {kind}");
        directly(&lab.server, &change);
        twins.look_up(&sql, unusual).await;
    }
}

pub(super) async fn an_unnamed_statement_takes_other_values(lab: &Lab) {
    const SQL: &str = "SELECT team FROM users AS again WHERE id = $1";
    let twins = &mut lab.twins().await;
    lab.warm_up_keys(twins, SQL, |id| id.to_string()).await;
    let again = [run_prepared("", &["5"]), sync()];
    assert_eq!(twins.compare(&again, SQL).await, "2DCZ");
    let described = [describe(Target::Statement, ""), sync()];
    assert_eq!(twins.compare(&described, SQL).await, "tTZ");
}
