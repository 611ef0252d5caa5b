//! Unnamed writes that keep their plans. A client does the same through the plane and, in a second
//! database, directly. Both must get the same answers, and store the same rows.

mod dialogues;
mod trials;

use quorumsql_config::Variables;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wire::pgsql::{
    Connection, ErrorFields, Message, Target, bind, describe, execute, parse, query, sync,
};

use super::Lab;
use crate::support::{Setup, UTF8, directly, quick};

/// The `application_name` of the client that goes through the plane.
const CLIENT: &str = "writer";

/// The same client in both databases. The first connection is in the database that the plane serves.
struct Pair([Connection; 2]);

fn unnamed(sql: &str, values: &[&str]) -> Vec<u8> {
    let messages = [
        parse("", sql),
        bind("", "", values),
        describe(Target::Portal, ""),
        execute("", 0),
        sync(),
    ];
    messages.concat()
}

/// What a driver makes of an answer. A kept plan may refuse a value at its Execute, and not at its Bind.
fn seen_by_driver(messages: &[Message]) -> Vec<String> {
    let show = |(tag, body): &Message| match tag {
        b'E' | b'N' => {
            let fields = ErrorFields::decode(body).unwrap();
            Some(format!(
                "{} {} {}",
                char::from(*tag),
                fields.code,
                fields.message
            ))
        }
        b'D' | b'C' | b'Z' => Some(format!("{} {}", char::from(*tag), body.escape_ascii())),
        _ => None,
    };
    messages.iter().filter_map(show).collect()
}

impl Pair {
    async fn open(ports: [u16; 2], name: &str) -> Self {
        let log_in = async |port, database| {
            let mut raw = Connection::open(("127.0.0.1", port)).await.unwrap();
            let parameters = [("database", database), ("application_name", name), UTF8];
            raw.log_in(("demo", "demo"), &parameters).await.unwrap();
            raw
        };
        Self([
            log_in(ports[0], "demo").await,
            log_in(ports[1], "twin").await,
        ])
    }

    /// The client under test, and another that reaches both databases directly.
    async fn client_and_other(lab: &Lab) -> (Self, Self) {
        drop(lab.plane.raw_client().await);
        let client = Self::open([lab.plane.port, lab.server.port], CLIENT).await;
        (client, Self::open([lab.server.port; 2], "other").await)
    }

    async fn send(&mut self, requests: &[Vec<u8>]) {
        for connection in &mut self.0 {
            connection.send(requests).await;
        }
    }

    /// Reads an answer on both connections, and returns it if they agree.
    async fn receive(&mut self, what: &str) -> Vec<String> {
        let seen = seen_by_driver(&self.0[0].messages().await);
        assert_eq!(seen, seen_by_driver(&self.0[1].messages().await), "{what}");
        seen
    }

    async fn ask(&mut self, sql: &str, what: &str) -> Vec<String> {
        self.send(&[query(sql)]).await;
        self.receive(&format!("{what}: {sql}")).await
    }
}

#[test]
async fn frequent_writes_reuse_their_plans_unnoticed() {
    let server = Postgres::start(&["autovacuum=off"]);
    for objects in trials::objects()
        .iter()
        .map(String::as_str)
        .chain([dialogues::OBJECTS])
    {
        directly(&server, objects);
    }
    directly(&server, "CREATE DATABASE twin TEMPLATE demo OWNER demo");
    let variables = Variables {
        plan_reuse_threshold: 1,
        ..quick()
    };
    let plane = Setup::writer(&server, 1).variables(variables).start();
    let lab = Lab { server, plane };
    step!(trials::unusual_values_and_migrations_go_unnoticed(&lab).await);
    step!(trials::a_new_plan_vouches_for_no_older_one(&lab).await);
    step!(trials::a_check_vouches_no_longer_than_its_table_stays_the_same(&lab).await);
    step!(dialogues::random_transactions_store_the_same_rows(&lab).await);
}
