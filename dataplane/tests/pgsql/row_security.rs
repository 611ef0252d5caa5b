//! Row-level security: each client connects for one transaction and sets a tenant there. The
//! clients share server connections, and must get the answers of a new direct connection.

use quorumsql_config::{Protocol, UnsetSettings};
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wire::pgsql::{
    ErrorFields, Target, describe, parse, query, run_prepared, run_unnamed, sync,
};

use crate::fixtures::await_first_verdicts;
use crate::support::{Plane, Setup, UTF8, raw_client_with, user};
use Request::{Bound, Execute, Pipeline, Prepare, Query};

const OBJECTS: &str = "
    CREATE TABLE notes AS SELECT 't' || n AS tenant FROM generate_series(0, 20) n;
    ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
    ALTER TABLE notes FORCE ROW LEVEL SECURITY;
    CREATE POLICY own ON notes USING (tenant = current_setting('app.tenant', true));
    CREATE ROLE member ROLE demo;
    GRANT SELECT ON notes TO demo, member;
    ALTER ROLE demo NOSUPERUSER;
    CREATE FUNCTION enter(text) RETURNS text LANGUAGE sql AS $$SELECT set_config('app.tenant', $1, true)$$;
";
const CLIENTS: usize = 8;

/// A round trip. `TENANT` in a text or value stands for the client's tenant.
#[derive(Clone, Copy, Debug)]
enum Request {
    Query(&'static str),
    /// Unnamed statements before one Sync.
    Pipeline(&'static [&'static str]),
    /// An unnamed statement with these values.
    Bound(&'static str, &'static [&'static str]),
    /// Prepares and describes a named statement.
    Prepare(&'static str),
    /// Runs the named statement with these values.
    Execute(&'static [&'static str]),
}

const SET_LOCAL: &str = "SET LOCAL app.tenant = 'TENANT'";
const SET_CONFIG: &str = "SELECT set_config('app.tenant', $1, true)";
const BEGIN: Request = Query("BEGIN");
const SET: Request = Query(SET_LOCAL);
const NOTES: Request = Query("SELECT tenant FROM notes");
const LOOK: Request = Query("SELECT current_setting('app.tenant', true)");
const END: Request = Query("COMMIT");

/// The ways in which drivers set a tenant first.
#[rustfmt::skip]
const POOLED: &[&[Request]] = &[
    &[BEGIN, SET, NOTES, END, LOOK],
    &[Query("BEGIN; SET LOCAL app.tenant = 'TENANT'; TABLE notes; COMMIT"), LOOK],
    &[Pipeline(&["BEGIN", SET_LOCAL, "TABLE notes"]), END],
    &[Pipeline(&["BEGIN ISOLATION LEVEL REPEATABLE READ"]), Bound(SET_CONFIG, &["TENANT"]), NOTES, END],
    &[BEGIN, Prepare(SET_CONFIG), Execute(&["TENANT"]), NOTES, END],
    &[Prepare(SET_CONFIG), BEGIN, Execute(&["TENANT"]), NOTES, END],
    &[BEGIN, Bound("SELECT set_config($1, $2, true)", &["App.Tenant", "TENANT"]), NOTES, END],
    &[BEGIN, Query("SET LOCAL app.role = 'r'; SET LOCAL app.tenant = 'TENANT'"), NOTES, END],
    &[BEGIN, Query("SELECT enter('TENANT')"), NOTES, END],
    &[Query("SET app.tenant = 'TENANT'"), BEGIN, NOTES, END, LOOK],
    &[BEGIN, Query("SET app.tenant = 'TENANT'"), NOTES, Query("ROLLBACK"), LOOK],
];

const ROLE: Request = Query("SET LOCAL ROLE member");
/// Shows whatever an earlier client has left, except a bare name.
const VALUES: Request = Query(
    "SELECT current_user, nullif(current_setting('app.tenant', true), ''), \
     nullif(current_setting('app.person', true), ''), (SELECT count(*) FROM notes)",
);

/// The ways to set a tenant after another statement.
#[rustfmt::skip]
const LATE: &[&[Request]] = &[
    &[BEGIN, ROLE, SET, NOTES, END, LOOK],
    &[BEGIN, SET, Query("SET LOCAL app.person = 'TENANT'"), VALUES, END],
    &[BEGIN, ROLE, Bound(SET_CONFIG, &["TENANT"]), NOTES, END],
    &[BEGIN, Prepare("SELECT set_config($1, $2, true)"), Execute(&["role", "member"]), Execute(&["app.tenant", "TENANT"]), VALUES, END],
    &[BEGIN, ROLE, Query("SELECT enter('TENANT')"), NOTES, END],
    &[BEGIN, ROLE, Query("SELECT set_config('app.tenant', lower('TENANT'), true)"), NOTES, END],
    &[BEGIN, VALUES, Query("SAVEPOINT s"), SET, Query("SELECT 1/0"), Query("ROLLBACK TO s"), VALUES, END],
    &[Query("SET ROLE member"), Query("SET app.tenant = 'TENANT'"), VALUES],
    &[BEGIN, ROLE, Query("SET app.tenant = 'TENANT'"), END, VALUES],
    &[BEGIN, ROLE, Query("SELECT set_config('app.tenant', lower('TENANT'), false)"), END, VALUES],
];

/// Clients that leave a tenant behind in ways that may cost their connection.
#[rustfmt::skip]
const UNTIDY: &[&[Request]] = &[
    &[BEGIN, ROLE, SET],
    &[Query("BEGIN; SET app.tenant = 'TENANT'; COMMIT; SELECT 1/0")],
    &[Query("SELECT set_config(lower('app.tenant'), 'TENANT', false)")],
    &[Query("DO $$BEGIN EXECUTE 'SET app.' || 'tenant = TENANT'; END$$")],
];

/// Clients that could tell a connection with the name from a new one.
#[rustfmt::skip]
const EXACT: &[&[Request]] = &[
    &[LOOK, NOTES],
    &[BEGIN, END, LOOK],
    &[BEGIN, LOOK, NOTES, END],
    &[BEGIN, Query("SHOW app.tenant"), LOOK, END],
    &[BEGIN, LOOK, SET, LOOK, END, LOOK],
    &[Query("SELECT current_setting('app.tenant', true); SET LOCAL app.tenant = 'TENANT'")],
    &[Pipeline(&["BEGIN", "SELECT current_setting('app.tenant', true)", SET_LOCAL]), END],
    &[Query("SELECT set_config('app.tenant', coalesce(current_setting('app.tenant', true), 'none'), true)")],
    &[Prepare(SET_CONFIG), LOOK],
    &[BEGIN, Query("SET LOCAL app.other = 1"), LOOK, END],
    &[BEGIN, Query("SET LOCAL app.tenant = 1, 2"), LOOK, END, LOOK],
    &[BEGIN, Query("SET LOCAL app.tenant = 1; nonsense"), END, LOOK],
    &[BEGIN, Query("SELECT 1/0"), SET, END, LOOK],
    &[BEGIN, Bound(SET_CONFIG, &[]), END, LOOK],
    &[BEGIN, Prepare("SELECT set_config('app.tenant', nonsense, true)"), LOOK, END, LOOK],
    &[Query("BEGIN; SET LOCAL app.tenant = 'TENANT'; SELECT 1/0"), END, LOOK],
];

impl Request {
    fn encode(self, tenant: &str) -> Vec<u8> {
        let own = |text: &str| text.replace("TENANT", tenant);
        let run = |name: &str, values: &[&str]| {
            let values: Vec<_> = values.iter().map(|value| own(value)).collect();
            run_prepared(name, &Vec::from_iter(values.iter().map(String::as_str)))
        };
        let batch = match self {
            Query(sql) => return query(own(sql)),
            Pipeline(texts) => texts.iter().flat_map(|sql| run_unnamed(own(sql))).collect(),
            Bound(sql, values) => [parse("", sql), run("", values)].concat(),
            Prepare(sql) => [parse("named", sql), describe(Target::Statement, "named")].concat(),
            Execute(values) => run("named", values),
        };
        [batch, sync()].concat()
    }
}

/// Makes the requests as a new client on `port`, and returns the received messages.
async fn visit(
    port: u16,
    startup: &[(&str, &str)],
    requests: &[Request],
    tenant: usize,
) -> Vec<String> {
    let mut client = raw_client_with(port, &[&[UTF8], startup].concat()).await;
    let mut messages = Vec::new();
    for request in requests {
        client.send(&[request.encode(&format!("t{tenant}"))]).await;
        for (tag, body) in client.messages().await {
            messages.push(match tag {
                b'E' => ErrorFields::decode(&body).unwrap().code,
                _ => format!("{} {}", char::from(tag), body.escape_ascii()),
            });
        }
    }
    messages
}

/// A node in front of a server, where a client's answers are compared with direct ones.
struct Lab<'a> {
    server: &'a Postgres,
    plane: Plane,
    startup: &'a [(&'a str, &'a str)],
}

impl<'a> Lab<'a> {
    fn new(server: &'a Postgres, max_connections: u32) -> Self {
        let plane = Setup::writer(server, max_connections).start();
        Self {
            server,
            plane,
            startup: &[],
        }
    }

    async fn check(&self, requests: &[Request], tenant: usize) {
        let direct = visit(self.server.port, self.startup, requests, tenant).await;
        let shared = visit(self.plane.port, self.startup, requests, tenant).await;
        assert_eq!(shared, direct, "{requests:?}");
    }

    /// Lets clients of each kind take turns, and returns the number of server logins.
    async fn logins_for(&self, kinds: &[&[Request]]) -> u64 {
        // Only a verdict lets a connection pass to another client.
        self.check(&[], 0).await;
        await_first_verdicts(&self.plane.plane, Protocol::Pgsql).await;
        for tenant in 0..CLIENTS {
            for requests in kinds {
                self.check(requests, tenant).await;
            }
        }
        self.plane.opened()
    }
}

#[test]
async fn tenants_share_connections_and_see_only_their_own_settings() {
    let server = Postgres::start(&[]);
    let _made = server.root("demo", OBJECTS);
    step!(early_settings_cost_no_logins(&server).await);
    step!(late_settings_leave_few_connections(&server).await);
    step!(an_unset_name_stays_unset(&server).await);
    step!(late_settings_pool_if_unset_ones_may_be_empty(&server).await);
}

async fn early_settings_cost_no_logins(server: &Postgres) {
    // Each bound allows one login for a client that comes while the catalog's reader has borrowed
    // the idle connection.
    for (at, requests) in POOLED.iter().enumerate() {
        let logins = Lab::new(server, [100, 1][at % 2])
            .logins_for(&[requests])
            .await;
        assert!(logins <= 2, "{logins} logins for {requests:?}");
    }
    let mixed = [POOLED[0], &[BEGIN, LOOK, END]];
    let logins = Lab::new(server, 100).logins_for(&mixed).await;
    assert!(
        logins <= 3,
        "{logins} logins for clients with and without a tenant"
    );

    let mut lab = Lab::new(server, 100);
    lab.startup = &[("options", "-c app.tenant=t20")];
    let logins = lab.logins_for(&[POOLED[0], &[BEGIN, LOOK, END]]).await;
    assert!(
        logins <= 2,
        "{logins} logins with a name from the start-up packet"
    );
}

async fn late_settings_leave_few_connections(server: &Postgres) {
    let lab = Lab::new(server, 100);
    lab.logins_for(&[&[BEGIN, LOOK, SET, NOTES, END]]).await;
    let rows = lab.plane.plane.stats().pool;
    let left: u64 = rows.iter().map(|row| row.used + row.free).sum();
    assert!(
        left <= 3,
        "{left} connections are left by clients that set a name late"
    );
}

async fn an_unset_name_stays_unset(server: &Postgres) {
    for max_connections in [100, 1] {
        let lab = Lab::new(server, max_connections);
        for requests in EXACT {
            lab.check(POOLED[0], 1).await;
            lab.check(requests, 2).await;
        }
    }
}

async fn late_settings_pool_if_unset_ones_may_be_empty(server: &Postgres) {
    let mut lab = Lab::new(server, 100);
    lab.logins_for(&LATE[..1]).await;
    let named = lab.plane.plane.named_connections().remove(0);
    assert_eq!(named.settings, ["app.tenant"]);
    assert_eq!(named.connections, CLIENTS as u64);

    let mut setup = Setup::writer(server, 1);
    let mut demo = user("demo", "demo");
    demo.options.unset_settings = UnsetSettings::Empty;
    setup.users.push(demo);
    lab.plane = setup.start();
    lab.logins_for(&[]).await;
    for (tenant, requests) in LATE.iter().chain(POOLED).enumerate() {
        lab.check(requests, tenant).await;
        lab.check(&[VALUES], 0).await;
        assert!(lab.plane.opened() <= 2, "{requests:?}");
    }
    for requests in UNTIDY {
        lab.check(requests, 1).await;
        lab.check(&[VALUES], 0).await;
    }
    assert_eq!(lab.plane.plane.named_connections(), []);
}
