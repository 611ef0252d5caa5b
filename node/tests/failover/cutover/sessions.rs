//! Clients' sessions during a cutover: which wait, which go on and which end.

use bytes::Bytes;
use quorumsql_harness::client::{Client, Error, Form, Rows};
use quorumsql_harness::cluster::PATIENT;
use quorumsql_harness::servers::{Side, SideOptions};
use tokio::task::JoinHandle;

use super::lab::{Lab, command};
use crate::job_queue::JobQueue;
use crate::support::{LIMIT, eventually};

const SCHEMA: &str = "CREATE TABLE notes (id serial PRIMARY KEY); CREATE TABLE brake (id serial PRIMARY KEY); \
    RESET ROLE; CREATE ROLE tunneller LOGIN PASSWORD 'tunneller' IN ROLE demo; \
    CREATE ROLE stranger LOGIN PASSWORD 'stranger' IN ROLE demo; GRANT SELECT ON pg_authid TO demo";
const WRITE: &str = "INSERT INTO notes DEFAULT VALUES RETURNING inet_server_port()";
const READ: &str = "SELECT inet_server_port()";
const BRAKE: &str = "INSERT INTO brake DEFAULT VALUES RETURNING inet_server_port()";
const ABORT: &str = "FAILOVER ABORT PGSQL HOSTGROUP 10";

/// A statement on its way, with its client.
struct Pending(JoinHandle<(Client, Result<Rows, Error>)>);

impl Pending {
    fn send(mut client: Client, sql: &'static str) -> Self {
        Self(tokio::spawn(async move {
            let answer = client.query(sql).await;
            (client, answer)
        }))
    }

    async fn runs_on(self, side: &Side) -> Client {
        let (client, answer) = self.0.await.expect("no panic");
        assert_eq!(
            answer.expect("an answer"),
            [[side.primary.port.to_string()]]
        );
        client
    }

    async fn fails_with(self, code: &str) -> Client {
        let (client, answer) = self.0.await.expect("no panic");
        let error = answer.expect_err("an error");
        assert_eq!(error.code, code, "{error:?}");
        client
    }
}

/// A client that has run `statements`.
async fn client(lab: &Lab, node: usize, user: &str, statements: &[&str]) -> Client {
    let host = lab.cluster.demo.host(node);
    let login = Client::pgsql((&host, 6133), (user, user), "demo").await;
    let mut client = login.expect("a login");
    for sql in statements {
        client.query(sql).await.expect(sql);
    }
    client
}

/// A session on the primary of `side` that makes [`BRAKE`] wait.
async fn lock_brake(side: &Side) -> Client {
    let address = ("127.0.0.1", side.primary.port);
    let login = Client::pgsql(address, ("postgres", "postgres"), "demo").await;
    let mut session = login.expect("a login");
    session
        .values(Form::Text, "BEGIN; LOCK brake IN SHARE MODE")
        .await;
    session
}

/// The number of drains that each node has brought to their second phase.
fn second_phases(lab: &Lab) -> Vec<usize> {
    let line = "the drain holds all new statements";
    let count = |node: &usize| lab.cluster.demo.logs(*node).matches(line).count();
    lab.cluster.nodes.iter().map(count).collect()
}

/// A cutover that a transaction on the first node keeps in the first phase of step `drain`.
struct FirstPhase {
    answer: JoinHandle<Result<(), String>>,
    transaction: Client,
}

impl FirstPhase {
    async fn start(lab: &Lab, target: &Side, options: &str) -> Self {
        let transaction = client(lab, 1, "demo", &["BEGIN", READ]).await;
        let mut answer = lab.begin(command("CUTOVER", target, options));
        tokio::select! {
            () = lab.wait_step("drain") => {}
            early = &mut answer => panic!("{early:?}"),
        }
        Self {
            answer,
            transaction,
        }
    }

    /// Ends the transaction with `sql`, and waits until every node holds all new statements.
    async fn end(&mut self, lab: &Lab, before: &[usize], sql: &str) {
        self.transaction.values(Form::Text, sql).await;
        eventually("the second phase", LIMIT, async || {
            let counts = second_phases(lab);
            counts.iter().zip(before).all(|(now, then)| now > then)
        })
        .await;
    }
}

/// A cutover that a statement on the first node keeps in the second phase of step `drain`.
struct Draining {
    answer: JoinHandle<Result<(), String>>,
    /// Lets the statement finish when dropped.
    lock: Option<Client>,
    statement: Pending,
}

impl Draining {
    async fn start(lab: &Lab, target: &Side, options: &str) -> Self {
        let is_forward = target.primary.port == lab.new.primary.port;
        let source = if is_forward { &lab.old } else { &lab.new };
        let before = second_phases(lab);
        let mut first = FirstPhase::start(lab, target, options).await;
        let lock = lock_brake(source).await;
        // The first phase holds neither a login nor a statement outside a transaction.
        let statement = Pending::send(client(lab, 1, "demo", &[]).await, BRAKE);
        let is_blocked = "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)";
        source.primary.wait_true(is_blocked);
        first.end(lab, &before, "COMMIT").await;
        Self {
            answer: first.answer,
            lock: Some(lock),
            statement,
        }
    }

    /// Lets the cutover pass its fence. Step `catch_up` lasts until the result is dropped.
    async fn fence(&mut self, lab: &Lab, target: &Side) -> Client {
        let brake = lock_brake(target).await;
        self.lock = None;
        lab.wait_step("catch_up").await;
        brake
    }

    /// Lets the statement finish on `source`, and returns the cutover's answer.
    async fn outcome(self, source: &Side) -> Result<(), String> {
        drop(self.lock);
        self.statement.runs_on(source).await;
        self.answer.await.expect("no panic")
    }
}

async fn wait_sessions(lab: &Lab, condition: &str, count: usize) {
    let sql = format!("SELECT COUNT(*) FROM stats_pgsql_processlist WHERE {condition}");
    lab.cluster.wait(&sql, &count.to_string()).await;
}

async fn wait_held(lab: &Lab, count: usize) {
    wait_sessions(lab, "command = 'Connect'", count).await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_wait_and_only_those_with_state_end() {
    let options = SideOptions {
        schema: SCHEMA,
        ..SideOptions::default()
    };
    let mut lab = Lab::start(1, options).await;
    lab.cluster.demo.add_member(2, "satellite", 1, &PATIENT);
    lab.cluster.nodes.push(2);
    lab.cluster.wait_writer(lab.old.primary.port).await;
    let users = "INSERT INTO pgsql_users (username, password, default_hostgroup, fast_forward) \
        VALUES ('tunneller', 'tunneller', 10, 1), ('*', 'unused', 10, 0)";
    lab.cluster
        .execute(&[users, "LOAD PGSQL USERS TO RUNTIME"])
        .await;
    lab.cluster
        .set(&["auth_user = 'demo'", "connect_timeout_client = 120000"])
        .await;

    step!(a_long_statement_is_named_before_anyone_is_held(&lab).await);
    step!(a_copy_may_wait_for_a_second_connection(&lab).await);
    step!(a_drain_that_is_given_up_ends_nobody(&lab).await);
    step!(a_session_that_is_pinned_after_the_checks_is_named_and_survives(&lab).await);
    step!(clients_go_on_after_an_undone_fence(&lab).await);
    stage!(accepted_sessions_end_and_the_others_move(&lab).await);
    stage!(other_types_end_all_earlier_sessions(&lab).await);
    stage!(transactions_may_wait_for_a_second_connection(&lab).await);
    step!(a_node_without_a_leader_ends_its_hold(&mut lab).await);
}

async fn a_long_statement_is_named_before_anyone_is_held(lab: &Lab) {
    lab.wait_ready(&lab.new).await;
    lab.cluster.set_policy("drain_ms = 1000").await;
    let sleeper = client(lab, 2, "demo", &[]).await;
    let sleeper = Pending::send(sleeper, "SELECT pg_sleep(600), 'secret'");
    let is_named = |text: &str| {
        text.contains("of user demo") && text.contains("pg_sleep(?)") && !text.contains("secret")
    };
    eventually("the statement's finding", LIMIT, async || {
        let found = lab.obstacles(&lab.new, "").await;
        found
            .iter()
            .any(|row| is_named(&row[1]) && row[3] == "drain")
    })
    .await;
    for options in ["DRY RUN", "ACCEPT 'sessions'"] {
        let error = lab.try_cutover(&lab.new, options).await.expect_err(options);
        assert!(is_named(&error), "{error}");
    }
    let holds = "SELECT COUNT(*) FROM failover_decisions WHERE action = 'drain'";
    assert_eq!(lab.cluster.ask(holds).await, "0");
    lab.old
        .query("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'");
    sleeper.fails_with("57014").await;
    lab.cluster.set_policy("drain_ms = 30000").await;
}

async fn transactions_may_wait_for_a_second_connection(lab: &Lab) {
    lab.wait_serving(&lab.old).await;
    lab.wait_ready(&lab.new).await;
    let queue = JobQueue::start(&lab.cluster).await;
    lab.cutover(&lab.new, "").await;
    queue.finish().await;
}

/// The server works on the `COPY` all the time, but waits for the application.
async fn a_copy_may_wait_for_a_second_connection(lab: &Lab) {
    lab.wait_ready(&lab.new).await;
    let Client::Pgsql(loader) = client(lab, 1, "demo", &["BEGIN"]).await else {
        unreachable!()
    };
    let copy = loader.copy_in::<_, Bytes>("COPY brake FROM STDIN").await;
    let copy = copy.expect("a COPY");
    let answer = lab.begin(command("CUTOVER", &lab.new, ""));
    lab.wait_step("drain").await;
    client(lab, 1, "demo", &["BEGIN", BRAKE, "COMMIT"]).await;
    lab.cluster.execute(&[ABORT]).await;
    let error = answer.await.expect("no panic").expect_err("an undo");
    assert!(error.contains("aborted: "), "{error}");
    drop(copy);
    loader.batch_execute("ROLLBACK").await.expect("a rollback");
    lab.wait_serving(&lab.old).await;
}

async fn a_drain_that_is_given_up_ends_nobody(lab: &Lab) {
    lab.wait_ready(&lab.new).await;
    let listener = client(lab, 1, "demo", &["LISTEN news"]).await;
    let tunnel = client(lab, 2, "tunneller", &[]).await;
    let found = format!("{:?}", lab.obstacles(&lab.new, "").await);
    assert!(
        found.contains("(LISTEN)") && found.contains("(fast forward)"),
        "{found}"
    );

    let cutover = Draining::start(lab, &lab.new, "ACCEPT 'sessions'").await;
    let Client::Pgsql(driver) = &listener else {
        unreachable!()
    };
    let cancel = driver.cancel_token();
    let [tunnel, listener] = [tunnel, listener].map(|it| Pending::send(it, WRITE));
    wait_held(lab, 1).await;
    cancel
        .cancel_query(tokio_postgres::NoTls)
        .await
        .expect("a cancel request");
    let listener = Pending::send(listener.fails_with("57014").await, WRITE);
    wait_held(lab, 1).await;
    assert_eq!(lab.old.query("SELECT count(*) FROM notes"), "0");

    lab.cluster.execute(&[ABORT]).await;
    tunnel.runs_on(&lab.old).await;
    let mut listener = listener.runs_on(&lab.old).await;
    assert_eq!(
        listener
            .values(Form::Text, "SELECT pg_listening_channels()")
            .await,
        "news"
    );
    assert!(cutover.outcome(&lab.old).await.is_err());
}

async fn a_session_that_is_pinned_after_the_checks_is_named_and_survives(lab: &Lab) {
    lab.wait_ready(&lab.new).await;
    let before = second_phases(lab);
    let mut cutover = FirstPhase::start(lab, &lab.new, "").await;
    cutover.end(lab, &before, "LISTEN news; COMMIT").await;
    let late = Pending::send(cutover.transaction, WRITE);
    wait_held(lab, 1).await;
    lab.cluster.set_policy("drain_ms = 5000").await;
    let error = cutover
        .answer
        .await
        .expect("no panic")
        .expect_err("a refusal");
    assert!(
        error.contains("of user demo") && error.contains("(LISTEN)"),
        "{error}"
    );
    late.runs_on(&lab.old).await;
    lab.cluster.set_policy("drain_ms = 30000").await;
}

async fn clients_go_on_after_an_undone_fence(lab: &Lab) {
    lab.wait_ready(&lab.new).await;
    let writer = client(lab, 2, "demo", &[WRITE, "SELECT nextval('notes_id_seq')"]).await;
    let reader = client(lab, 2, "demo", &[READ]).await;
    let mut cutover = Draining::start(lab, &lab.new, "").await;
    let pending = [Pending::send(writer, WRITE), Pending::send(reader, READ)];
    wait_held(lab, 2).await;
    let _brake = cutover.fence(lab, &lab.new).await;
    lab.cluster.execute(&[ABORT]).await;
    for statement in pending {
        statement.runs_on(&lab.old).await;
    }
    assert!(cutover.outcome(&lab.old).await.is_err());
}

async fn accepted_sessions_end_and_the_others_move(lab: &Lab) {
    lab.wait_ready(&lab.new).await;
    let locker = client(lab, 2, "demo", &["SELECT pg_advisory_lock(1)"]).await;
    let _tunnel = client(lab, 1, "tunneller", &[]).await;
    let mut drawer = client(lab, 2, "demo", &[]).await;
    let prepared = drawer.prepare(WRITE).await.expect("a statement");
    let number = drawer
        .values(Form::Text, "SELECT nextval('notes_id_seq')")
        .await;

    let mut cutover = Draining::start(lab, &lab.new, "ACCEPT 'sessions'").await;
    assert_eq!(drawer.values(Form::Text, "SELECT lastval()").await, number);
    let [locker, drawer] = [locker, drawer].map(|it| Pending::send(it, WRITE));
    wait_held(lab, 2).await;
    let brake = cutover.fence(lab, &lab.new).await;
    locker.fails_with("57P01").await;
    wait_sessions(lab, "user = 'tunneller'", 0).await;
    let (looked_up, ()) = tokio::join!(client(lab, 2, "stranger", &[]), async {
        wait_sessions(lab, "command = 'Connecting client'", 1).await;
        drop(brake);
    });
    assert_eq!(cutover.outcome(&lab.old).await, Ok(()));
    Pending::send(looked_up, WRITE).runs_on(&lab.new).await;
    let mut drawer = drawer.runs_on(&lab.new).await;
    let port = drawer.execute(&prepared, &[]).await.expect("an answer");
    assert_eq!(port, [[lab.new.primary.port.to_string()]]);
}

async fn other_types_end_all_earlier_sessions(lab: &Lab) {
    lab.wait_serving(&lab.new).await;
    lab.wait_ready(&lab.old).await;
    // Whatever OIDs are next on the two sides, one of these types gets different ones.
    lab.old
        .query("CREATE TYPE a AS ENUM (); CREATE TYPE b AS ENUM ()");
    lab.new
        .query("CREATE TYPE b AS ENUM (); CREATE TYPE a AS ENUM ()");
    let _idle = client(lab, 1, "demo", &[READ]).await;
    let waiting = client(lab, 2, "demo", &[]).await;
    let cutover = Draining::start(lab, &lab.old, "ACCEPT 'types'").await;
    let waiting = Pending::send(waiting, WRITE);
    wait_held(lab, 1).await;
    assert_eq!(cutover.outcome(&lab.new).await, Ok(()));
    waiting.fails_with("57P01").await;
    wait_sessions(lab, "user = 'demo'", 0).await;
    Pending::send(client(lab, 2, "demo", &[]).await, WRITE)
        .runs_on(&lab.old)
        .await;
    for side in [&lab.old, &lab.new] {
        side.query("DROP TYPE a, b");
    }
}

async fn a_node_without_a_leader_ends_its_hold(lab: &mut Lab) {
    lab.wait_ready(&lab.old).await;
    let waiting = client(lab, 2, "demo", &[]).await;
    let _cutover = Draining::start(lab, &lab.old, "").await;
    let waiting = Pending::send(waiting, WRITE);
    wait_held(lab, 1).await;
    lab.cluster.demo.kill(1);
    waiting.runs_on(&lab.new).await;
    assert_eq!(
        lab.cluster
            .ask_node(2, "SELECT step FROM failover_state")
            .await,
        "drain"
    );
}
