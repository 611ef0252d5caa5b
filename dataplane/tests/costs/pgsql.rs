//! The costs on PostgreSQL, from the server's log. A real PgBouncer gets the same work.

use std::collections::HashMap;

use futures::TryStreamExt as _;
use quorumsql_config::Protocol;
use quorumsql_harness::client::pgsql_login;
use quorumsql_harness::depth;
use quorumsql_harness::servers::{PgBouncer, Postgres};
use quorumsql_harness::wait::{PATIENCE, eventually};
use tokio_postgres::Client;
use tokio_postgres::types::Type;

use crate::node::{Node, keep_busy};
use crate::table::{Clients, Costs, Pattern, TENANTS, check};

const SCHEMA: &str = "ALTER ROLE demo NOSUPERUSER; SET ROLE demo;
    CREATE TABLE orders (id serial PRIMARY KEY, note text);
    CREATE TABLE notes AS SELECT 'a' AS tenant;
    ALTER TABLE notes ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
    CREATE POLICY own ON notes USING (tenant = current_setting('app.tenant', true));
    CREATE FUNCTION enter(tenant text) RETURNS text LANGUAGE sql
      AS $$ SELECT set_config('app.tenant', tenant, false) $$";

/// A cached sequence changes the costs of all writes in the database, so only the pattern about
/// sequences has one.
const EVENTS: &str = "SET ROLE demo;
    CREATE TABLE events (id int GENERATED ALWAYS AS IDENTITY (CACHE 100), note text)";

const READ: &str = "SELECT count(*) FROM orders";
const READ_NOTES: &str = "SELECT count(*) FROM notes";
const SET_TENANT: &str = "SET LOCAL app.tenant = 'a'";

const PATTERNS: [Pattern; 14] = [
    Pattern {
        name: "Reads with a parameter",
        clients: Clients::Four,
        request: &["SELECT id FROM orders WHERE note = $1"],
    },
    Pattern {
        name: "Transactions",
        clients: Clients::Four,
        request: &["BEGIN", READ, "UPDATE orders SET note = $1", "COMMIT"],
    },
    Pattern {
        name: "`INSERT … RETURNING`",
        clients: Clients::Four,
        request: &["INSERT INTO orders (note) VALUES ($1) RETURNING id"],
    },
    Pattern {
        name: "`INSERT … RETURNING`, sequence with `CACHE 100`",
        clients: Clients::Four,
        request: &["INSERT INTO events (note) VALUES ($1) RETURNING id"],
    },
    Pattern {
        name: "`SET` and a write in one text",
        clients: Clients::Four,
        request: &["SET lock_timeout = '9s'; DELETE FROM orders"],
    },
    Pattern {
        name: "Temporary table `ON COMMIT DROP`",
        clients: Clients::Four,
        request: &[
            "BEGIN",
            "CREATE TEMP TABLE cart (item int) ON COMMIT DROP",
            "COMMIT",
        ],
    },
    Pattern {
        name: "`COPY (SELECT …) TO STDOUT`",
        clients: Clients::Four,
        request: &["COPY (SELECT * FROM orders) TO STDOUT"],
    },
    Pattern {
        name: "New clients: a read",
        clients: Clients::PerRequest,
        request: &[READ],
    },
    Pattern {
        name: "New clients: `SET TIME ZONE`, a read",
        clients: Clients::PerRequest,
        request: &["SET TIME ZONE 'Asia/Tokyo'", READ],
    },
    Pattern {
        name: "New clients: `BEGIN`, `SET LOCAL app.tenant`",
        clients: Clients::PerRequest,
        request: &["BEGIN", SET_TENANT, READ_NOTES, "COMMIT"],
    },
    Pattern {
        name: "New clients: `BEGIN`, `set_config('app.tenant', $1, true)`",
        clients: Clients::PerRequest,
        request: &[
            "BEGIN",
            "SELECT set_config('app.tenant', $1, true)",
            READ_NOTES,
            "COMMIT",
        ],
    },
    Pattern {
        name: "New clients: a function sets `app.tenant` for the session",
        clients: Clients::PerRequest,
        request: &["SELECT enter($1)", READ_NOTES],
    },
    Pattern {
        name: "New clients: `BEGIN`, a read, then `SET LOCAL app.tenant`",
        clients: Clients::PerRequest,
        request: &["BEGIN", READ, SET_TENANT, READ_NOTES, "COMMIT"],
    },
    Pattern {
        name: "New clients: a write in one of 50 databases",
        clients: Clients::Tenants,
        request: &["INSERT INTO orders (note) VALUES ($1)"],
    },
];

/// A server whose log shows each login and statement, with the databases `t0`, `t1` and so on.
fn start(tenants: usize) -> Postgres {
    let server = Postgres::start(&[
        "log_connections=on",
        "log_statement=all",
        "log_line_prefix=%u|",
        "timezone=Asia/Kathmandu",
    ]);
    let _schema = server.root("demo", SCHEMA);
    for at in 0..tenants {
        let sql = format!("CREATE DATABASE t{at} OWNER demo TEMPLATE demo STRATEGY FILE_COPY");
        let _created = server.root("postgres", &sql);
    }
    server
}

/// The server's log from the creation of this value onwards.
struct Log<'s> {
    server: &'s Postgres,
    start: usize,
}

impl<'s> Log<'s> {
    fn from_now(server: &'s Postgres) -> Self {
        let start = server.process.output().len();
        Self { server, start }
    }

    fn count(&self, user: &str, is_counted: impl Fn(&str) -> bool) -> usize {
        let log = self.server.process.output();
        let prefix = format!("{user}|LOG:  ");
        let lines = log[self.start..].lines();
        let messages = lines.filter_map(|line| line.strip_prefix(&prefix));
        messages.filter(|message| is_counted(message)).count()
    }

    fn logins(&self, user: &str) -> usize {
        self.count(user, |message| message.starts_with("connection authorized"))
    }

    /// The polls of catalogs on connections of the pool.
    fn polls(&self) -> usize {
        self.count("demo", |message| message.contains("txid_current_snapshot"))
    }

    /// The statements on connections of the pool, except for polls, whose number depends on time.
    fn statements(&self) -> usize {
        let is_statement =
            |message: &str| message.starts_with("statement: ") || message.starts_with("execute ");
        self.count("demo", is_statement) - self.polls()
    }
}

async fn connect(port: u16, database: &str) -> Client {
    let login = format!("host=127.0.0.1 port={port} user=demo password=demo dbname={database}");
    pgsql_login(&login).await.unwrap()
}

async fn run(client: &Client, sql: &str) {
    if sql.starts_with("COPY") {
        let data = client.copy_out(sql).await.expect(sql);
        data.try_collect::<Vec<_>>().await.expect(sql);
        // The driver closes its statement in the background, which would overlap the next request.
        client.check_connection().await.unwrap();
    } else if sql.contains("$1") {
        let rows = client.query_typed(sql, &[(&"a", Type::TEXT)]).await;
        rows.expect(sql);
    } else if sql == READ_NOTES {
        let rows = client.query_typed(sql, &[]).await.expect(sql);
        assert_eq!(rows[0].get::<_, i64>(0), 1, "the policy sees the tenant");
    } else {
        client.batch_execute(sql).await.expect(sql);
    }
}

/// Runs the pattern's requests. `on_leave` runs after a client has left.
async fn play(pattern: &Pattern, port: u16, on_leave: impl AsyncFn()) {
    let mut kept = HashMap::new();
    for request in 0..pattern.requests() {
        let (database, number) = pattern.client_of(request);
        let client = match kept.remove(&number) {
            Some(client) => client,
            None => connect(port, &database).await,
        };
        for sql in pattern.request {
            run(&client, sql).await;
        }
        if number.is_some() {
            kept.insert(number, client);
        } else {
            drop(client);
            on_leave().await;
        }
    }
}

async fn measure(server: &Postgres, pattern: &Pattern) -> Costs {
    let ini = format!(
        "[databases]\n* = host=127.0.0.1 port={}\n[pgbouncer]\npool_mode = transaction\n\
         auth_type = md5\nauth_file = {{dir}}/users",
        server.port
    );
    let pgbouncer = PgBouncer::start_from(&ini, &[("users", "\"demo\" \"demo\"\n")]);
    let log = Log::from_now(server);
    play(pattern, pgbouncer.port, async || {}).await;
    let pgbouncer_logins = Some(log.logins("demo"));
    drop(pgbouncer);

    let log = Log::from_now(server);
    let node = Node::start(Protocol::Pgsql, server.port, &["demo".into()]);
    play(pattern, node.port, async || node.await_release().await).await;
    Costs {
        logins: log.logins("demo"),
        catalog_logins: log.logins("monitor"),
        pins: node.pins(),
        extra: (log.statements()).saturating_sub(pattern.requests() * pattern.request.len()),
        pgbouncer_logins,
    }
}

#[test]
async fn patterns_cost_postgresql_what_the_manual_says() {
    let server = start(TENANTS);
    let mut measured = Vec::new();
    for pattern in &PATTERNS {
        let has_events = pattern.request[0].contains("events");
        let setup = if has_events {
            EVENTS
        } else {
            "DROP TABLE IF EXISTS events"
        };
        let _prepared = server.root("demo", setup);
        measured.push((pattern, measure(&server, pattern).await));
    }
    check("| PostgreSQL | Logins |", &measured);
}

#[test]
async fn busy_databases_are_polled_without_logins() {
    let databases = depth(8, 20);
    let server = start(databases);
    let node = Node::start(Protocol::Pgsql, server.port, &["demo".into()]);
    let mut clients = Vec::new();
    for at in 0..databases {
        let client = connect(node.port, &format!("t{at}")).await;
        // The catalog poll must neither depend on nor change a client's settings.
        let settings = "CREATE SCHEMA own; CREATE TABLE own.pg_proc (); \
            SET search_path = own, pg_catalog, public";
        for sql in settings.split("; ") {
            run(&client, sql).await;
        }
        clients.push(client);
    }
    let log = Log::from_now(&server);
    keep_busy(async || {
        for client in &clients {
            run(client, "INSERT INTO orders SELECT FROM pg_proc").await;
            run(client, "INSERT INTO orders (note) VALUES ($1)").await;
        }
    })
    .await;
    let polls = log.polls();
    let logins = log.logins("monitor");
    println!("{databases} databases: {polls} polls on the pool, {logins} logins");
    assert!(logins < polls);
    assert_eq!(
        server
            .root("t0", "SELECT count(*) FROM orders WHERE note IS NULL")
            .trim(),
        "0"
    );

    // The last databases have taken the turns, so the first learns of new code from such a poll.
    let trigger = "CREATE FUNCTION remember() RETURNS trigger LANGUAGE plpgsql AS
        $$ BEGIN PERFORM set_config('app.last', new.note, false); RETURN new; END $$;
        CREATE TRIGGER remembers BEFORE INSERT ON orders FOR EACH ROW EXECUTE FUNCTION remember()";
    let _created = server.root("t0", trigger);
    eventually("the trigger", PATIENCE, async || {
        run(&clients[0], READ).await;
        !node.plane.sharing(Protocol::Pgsql)[0].objects.is_empty()
    })
    .await;
}
