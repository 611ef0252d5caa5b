//! A session holds its connection for variables, dynamic SQL and a connection's id, and gives way to
//! other clients. Real state still pins.

use std::cell::Cell;

use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use quorumsql_config::{Protocol, Variables};
use quorumsql_harness::servers::{MariaDb, Mysql9};
use quorumsql_harness::wait::{PATIENCE, equal, eventually};
use quorumsql_harness::wire::mysql::{Client, PLAIN};

use crate::fixtures::block_on;
use crate::isolation::{close, direct, outcome, outcomes};
use crate::support::{Proxy, Setup, error, own_id, run, text};

const OBJECTS: &[&str] = &[
    "CREATE TABLE orders (n INT, note TEXT)",
    "INSERT INTO orders (n) VALUES (1), (2), (3)",
    "CREATE TABLE jobs (statement TEXT)",
    "INSERT INTO jobs VALUES ('CREATE TEMPORARY TABLE orders (n INT)')",
    "CREATE TABLE visits (n INT)",
    "CREATE TABLE numbered (id INT PRIMARY KEY AUTO_INCREMENT)",
    "CREATE PROCEDURE idles() DO 1",
    "CREATE TRIGGER counts BEFORE INSERT ON visits FOR EACH ROW SET @x = IFNULL(@x, 0) + NEW.n",
    "CREATE PROCEDURE counted(extra INT, OUT total INT) SELECT COUNT(*) + extra INTO total FROM orders",
    "CREATE PROCEDURE sorted(direction TEXT) BEGIN \
     SET @text = CONCAT('SELECT n FROM orders ORDER BY n ', direction); PREPARE s FROM @text; \
     EXECUTE s; DEALLOCATE PREPARE s; END",
    "CREATE PROCEDURE stores(value TEXT) BEGIN \
     SET @text = CONCAT('UPDATE orders', ' SET note = ', value); PREPARE s FROM @text; \
     EXECUTE s; SET @text = NULL; END",
    "CREATE PROCEDURE runs(statement TEXT) BEGIN SET @text = statement; PREPARE s FROM @text; \
     SET @text = NULL; EXECUTE s; DEALLOCATE PREPARE s; END",
    "CREATE PROCEDURE scratches() CALL runs(CONCAT('CREATE TEMPORARY TABLE ', 'orders (n INT)'))",
    "CREATE PROCEDURE works() BEGIN SELECT statement INTO @text FROM jobs; PREPARE s FROM @text; \
     EXECUTE s; DEALLOCATE PREPARE s; END",
    "CREATE PROCEDURE prepares() PREPARE kept FROM 'SELECT 7'",
    "CREATE FUNCTION takes() RETURNS INT NO SQL RETURN GET_LOCK('job', 0)",
    "CREATE PROCEDURE claims() DO GET_LOCK(CONCAT('job ', @me), 0)",
    "CREATE USER app@'%' IDENTIFIED BY 'app'",
    "GRANT ALL ON demo.* TO app@'%'",
];

/// Statements after which a session gives way. `{}` is the client's number.
const GIVING_WAY: &[&[&str]] = &[
    &["CALL counted({}, @x)"],
    &["CALL counted({}, @x); SELECT @x"],
    &[
        "INSERT INTO visits VALUES ({})",
        "INSERT INTO visits VALUES (1)",
    ],
    &["SET @x = CAST('x{}' AS SIGNED)"],
    &["SET @x = {} + 0", "SELECT @x := @x + 1, missing"],
    &["CALL sorted('DESC LIMIT {}')"],
    &["CALL stores(CONCAT('@', 'x := {}'))"],
    &["SET @x = 1", "CALL runs('DO @x := NULL')"],
    &[
        "PREPARE p FROM 'SELECT ? INTO @x'",
        "SET @y = {}",
        "EXECUTE p USING @y",
        "DROP PREPARE P",
    ],
    &[
        "SET @text = CONCAT('DO @', 'x := {}'); PREPARE p FROM @text; EXECUTE p; DEALLOCATE PREPARE p",
    ],
];

/// Statements that leave real state, the reason of their pin, and a statement that shows the state.
const PINNING: &[(&[&str], &str, &str)] = &[
    (
        &["CALL runs('CREATE TEMPORARY TABLE orders (n INT)')"],
        ROUTINE,
        COUNT,
    ),
    (
        &[
            "SET @a = 'CREATE TEMPORARY TABLE orders (n INT)'",
            "CALL runs(CONCAT(@a))",
        ],
        ROUTINE,
        COUNT,
    ),
    (&["CALL scratches()"], ROUTINE, COUNT),
    (&["CALL works()"], ROUTINE, COUNT),
    (
        &["CALL runs('SET max_sort_length = 777')"],
        ROUTINE,
        "SELECT @@max_sort_length",
    ),
    (&["CALL runs('DO takes()')"], "GET_LOCK", RELEASE),
    (&["CALL prepares()"], ROUTINE, "EXECUTE kept"),
    (
        &["PREPARE p FROM 'DO takes()'", "EXECUTE p", "DROP PREPARE p"],
        "PREPARE",
        RELEASE,
    ),
    (
        &[
            "PREPARE p FROM 'SELECT 1'",
            "PREPARE q FROM 'SELECT 2'",
            "DROP PREPARE p",
        ],
        "PREPARE",
        "EXECUTE q",
    ),
    (
        &["SET @x = 1 + 0", "CREATE TEMPORARY TABLE orders (n INT)"],
        "temporary table",
        COUNT,
    ),
];
const ROUTINE: &str = quorumsql_servers::pins::ROUTINE;
const COUNT: &str = "SELECT COUNT(*) FROM orders";
const RELEASE: &str = "SELECT RELEASE_LOCK('job') <=> 1";

#[test]
fn idle_clients_of_mariadb_shut_nobody_out() {
    let server = MariaDb::start(1, &[]);
    block_on(async { steps!(any_product(server.port).await) });
    block_on(async { step!(a_geometry_pins(server.port).await) });
}

#[test]
fn idle_clients_of_mysql_9_shut_nobody_out() {
    let server = Mysql9::start(1, &["--performance-schema=ON"]);
    block_on(async { steps!(any_product(server.port).await) });
    block_on(async { step!(unlisted_variables_exceed_the_pool(server.port).await) });
}

#[has_steps]
async fn any_product(server: u16) {
    let mut admin = direct(server).await;
    run(
        &mut admin,
        &["SET GLOBAL log_bin_trust_function_creators = 1"],
    )
    .await;
    run(&mut admin, OBJECTS).await;
    step!(clients_take_turns_at_one_connection(server).await);
    step!(busy_clients_take_turns(server).await);
    step!(a_client_that_never_pauses_lets_others_in(server).await);
    step!(a_count_waits_for_its_question(server).await);
    step!(an_old_client_gives_way(server));
    step!(an_idle_client_gives_way_to_nobody(server).await);
    step!(real_state_pins(server).await);
    step!(a_parameter_can_pin(server).await);
    step!(a_read_id_names_no_other_client(server).await);
    step!(unreadable_routines_exceed_the_pool(server, &mut admin).await);
    step!(a_tenth_of_the_server_stays_free(server, &mut admin).await);
    close(admin).await;
}

fn start(server: u16, connections: u32) -> Proxy {
    let mut setup = Setup::pool(server, connections);
    setup.users = vec![("app".into(), "app".into())];
    setup.variables.connect_timeout_server_max = PATIENCE;
    setup.start()
}

/// The reason of each pinned session.
fn pins(proxy: &Proxy) -> Vec<&'static str> {
    let rows = proxy.plane.pins(Protocol::Mysql).into_iter();
    (rows.flat_map(|row| vec![row.reason; row.sessions as usize])).collect()
}

pub(crate) async fn await_pin(proxy: &Proxy, reason: &'static str) {
    eventually(reason, PATIENCE, async || pins(proxy).contains(&reason)).await;
}

async fn clients_take_turns_at_one_connection(server: u16) {
    let proxy = start(server, 1);
    for script in GIVING_WAY {
        let directly = take_turns(server, script).await;
        assert_eq!(take_turns(proxy.port, script).await, directly, "{script:?}");
    }
}

/// What two clients with the `script` see, and a third without.
async fn take_turns(port: u16, script: &[&str]) -> Vec<String> {
    let mut clients = [direct(port).await, direct(port).await, direct(port).await];
    let mut seen = Vec::new();
    for (number, client) in ["1", "2"].into_iter().zip(&mut clients) {
        for sql in script {
            seen.push(outcome(client, &sql.replace("{}", number)).await);
        }
    }
    for client in &mut clients {
        seen.push(outcomes(client, &["SHOW WARNINGS", "SELECT @x, @text", "EXECUTE p"]).await);
    }
    for client in clients {
        close(client).await;
    }
    seen
}

async fn busy_clients_take_turns(server: u16) {
    let proxy = start(server, 2);
    let mut tasks = tokio::task::JoinSet::new();
    for number in 0..6 {
        let mut client = proxy.client().await;
        tasks.spawn(async move {
            run(&mut client, &[&format!("SET @sum = {number} + 0")]).await;
            for round in 1..=20 {
                run(
                    &mut client,
                    &["CALL sorted('ASC')", "CALL counted(@sum, @sum)"],
                )
                .await;
                let sum = text(&mut client, "SELECT @sum").await;
                assert_eq!(sum, (number + 3 * round).to_string());
            }
            // The client stays, so the others finish only if it has given way.
            client
        });
    }
    assert_eq!(tasks.join_all().await.len(), 6);
    assert_eq!(proxy.plane.pins(Protocol::Mysql), []);
}

/// Each statement renews the reason to keep the only connection: an id, a count, a call or a warning.
async fn a_client_that_never_pauses_lets_others_in(server: u16) {
    const INSERT: &str = "INSERT INTO numbered VALUES ()";
    const DELETE: &str = "DELETE FROM numbered WHERE id = 0";
    let mut setup = Setup::pool(server, 1);
    setup.variables = Variables::default();
    let proxy = setup.start();
    proxy.await_schema().await;
    for script in [
        &[INSERT][..],
        &[INSERT, "SELECT ROW_COUNT() + 0 * LAST_INSERT_ID()"],
        &["BEGIN", INSERT, "COMMIT"],
        &[DELETE, "SET @count = ROW_COUNT()"],
        &[DELETE],
        &["CALL idles()"],
        &["DO CAST('x' AS SIGNED)", "DO 1 / 0"],
    ] {
        let (mut busy, mut other) = (proxy.client().await, proxy.client().await);
        let expected = outcomes(&mut busy, script).await;
        let is_served = Cell::new(false);
        let repeat = async {
            while !is_served.get() {
                assert_eq!(outcomes(&mut busy, script).await, expected);
            }
        };
        tokio::join!(repeat, async {
            for _ in 0..3 {
                assert_eq!(text(&mut other, "SELECT COUNT(*) FROM jobs").await, "1");
            }
            is_served.set(true);
        });
    }
}

/// Other clients wait for the only connection all the time.
async fn a_count_waits_for_its_question(server: u16) {
    const UPDATE: &str = "UPDATE orders SET note = UUID() LIMIT 2";
    const QUESTION: &str = "SELECT ROW_COUNT() + 0, LAST_INSERT_ID()";
    let proxy = start(server, 1);
    proxy.await_schema().await;
    // A slow machine may miss the short wait of a new write, which teaches the node the long one.
    let mut teacher = proxy.client().await;
    outcomes(&mut teacher, &[UPDATE, QUESTION]).await;
    close(teacher).await;
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..12 {
        let login = proxy.quiet_options("demo");
        tasks.spawn(async move {
            let mut client = Conn::new(login).await.unwrap();
            run(&mut client, &[COUNT, UPDATE]).await;
            let count = text(&mut client, QUESTION).await;
            run(&mut client, &[UPDATE]).await;
            let row: Option<(i64, u64)> = client.exec_first(QUESTION, ()).await.unwrap();
            (count, row)
        });
    }
    for answers in tasks.join_all().await {
        assert_eq!(answers, ("2".into(), Some((2, 0))));
    }
}

/// MySQL reports the changes of a result set to such a client only with the next answer.
fn an_old_client_gives_way(server: u16) {
    let proxy = start(server, 1);
    let mut clients = [(); 2].map(|()| Client::log_in(proxy.port, PLAIN));
    for (number, client) in clients.iter_mut().enumerate() {
        client.row(&format!("SELECT @x := {number}"));
        client.run("DO 1");
    }
    for (number, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.row("SELECT @x")[1..], number.to_string());
    }
}

async fn an_idle_client_gives_way_to_nobody(server: u16) {
    let proxy = start(server, 2);
    let mut client = proxy.client().await;
    run(&mut client, &["SET @t = NOW(6)"]).await;
    let time = text(&mut client, "SELECT @t").await;
    let used = || proxy.plane.stats().pool[0].used;
    eventually("the end of the hold", PATIENCE, async || used() == 0).await;
    let mut admin = direct(server).await;
    crate::isolation::kill(&mut admin, &own_id(&mut client).await).await;
    assert_eq!(text(&mut client, "SELECT @t").await, time);
}

async fn real_state_pins(server: u16) {
    let proxy = start(server, 2);
    let mut watcher = direct(server).await;
    for (script, reason, probe) in PINNING {
        let mut seen = Vec::new();
        for port in [server, proxy.port] {
            let mut owner = direct(port).await;
            let mut other = direct(port).await;
            run(&mut owner, script).await;
            if port != server {
                await_pin(&proxy, reason).await;
            }
            run(&mut other, &["BEGIN", COUNT]).await;
            seen.push([
                outcome(&mut other, probe).await,
                outcome(&mut owner, probe).await,
            ]);
            close(owner).await;
            close(other).await;
        }
        assert_eq!(seen[1], seen[0], "{script:?}");
        assert_ne!(seen[0][0], seen[0][1], "{script:?} has left nothing");
        eventually("the end of the pin", PATIENCE, async || {
            pins(&proxy).is_empty()
        })
        .await;
        let is_free = text(&mut watcher, "SELECT IS_FREE_LOCK('job')").await;
        assert_eq!(is_free, "1");
    }
}

async fn a_parameter_can_pin(server: u16) {
    let proxy = start(server, 2);
    let mut client = proxy.client().await;
    let statement = ("CREATE TEMPORARY TABLE orders (n INT)",);
    client.exec_drop("CALL runs(?)", statement).await.unwrap();
    await_pin(&proxy, ROUTINE).await;
    assert_eq!(text(&mut client, COUNT).await, "0");
}

async fn a_geometry_pins(server: u16) {
    let proxy = start(server, 2);
    let mut client = proxy.client().await;
    run(&mut client, &["SET @g = POINT(1, 2)"]).await;
    await_pin(&proxy, "user variable").await;
    assert_eq!(text(&mut client, "SELECT ST_Y(@g)").await, "2");
}

async fn a_read_id_names_no_other_client(server: u16) {
    const ID: &str = "SELECT CONNECTION_ID() + 0";
    let proxy = start(server, 1);
    let mut first = proxy.client().await;
    let mut second = proxy.client().await;
    let id = text(&mut first, ID).await;
    run(&mut first, &["SET @x = 1 + 0", COUNT]).await;
    assert_eq!(text(&mut first, ID).await, id);
    assert_ne!(own_id(&mut second).await, id);
    assert_eq!(error(&mut second, &format!("KILL {id}")).await, 1094);
    assert_eq!(text(&mut first, "SELECT @x").await, "1");

    // A row may keep state under the id.
    run(&mut first, &["INSERT INTO visits VALUES (CONNECTION_ID())"]).await;
    await_pin(&proxy, "connection id or profiling").await;
}

/// Lets this many clients of `app` run `sql` in turn. Each has its number in `@me`.
async fn callers(proxy: &Proxy, count: usize, sql: &str) -> Vec<Conn> {
    let mut clients = Vec::new();
    for number in 0..count {
        let mut client = proxy.login("app", "app").await.unwrap();
        run(&mut client, &[&format!("SET @me = {number}"), sql]).await;
        clients.push(client);
    }
    clients
}

/// Ends the `clients`, and runs the GRANT that the node names for their exempt connections.
async fn grant_what_is_named(proxy: &Proxy, clients: Vec<Conn>, admin: &mut Conn) {
    let exempt = proxy.plane.exempt_connections().remove(0);
    assert_eq!(exempt.count as usize, clients.len() - 2);
    for client in clients {
        close(client).await;
    }
    eventually("the pool's own size", PATIENCE, async || {
        let row = &proxy.plane.stats().pool[0];
        proxy.plane.exempt_connections().is_empty() && row.used + row.free <= 2
    })
    .await;
    run(admin, &[&exempt.missing_grant]).await;
}

async fn unreadable_routines_exceed_the_pool(server: u16, admin: &mut Conn) {
    let proxy = start(server, 2);
    let mut clients = callers(&proxy, 5, "CALL claims()").await;
    for client in &mut clients {
        let release = "SELECT RELEASE_LOCK(CONCAT('job ', @me))";
        assert_eq!(text(client, release).await, "1");
    }
    grant_what_is_named(&proxy, clients, admin).await;
    let proxy = start(server, 2);
    let _clients = callers(&proxy, 5, "CALL counted(1, @x)").await;
    assert_eq!(proxy.plane.exempt_connections(), []);
}

async fn a_tenth_of_the_server_stays_free(server: u16, admin: &mut Conn) {
    const CONNECTED: &str = "SELECT COUNT(*) FROM information_schema.PROCESSLIST \
        WHERE USER NOT IN ('event_scheduler', 'system user')";
    let account = [
        "CREATE USER guest@'%' IDENTIFIED BY 'guest'",
        "GRANT ALL ON demo.* TO guest@'%'",
        "SET GLOBAL max_connections = 20",
    ];
    run(admin, &account).await;
    let mut setup = Setup::pool(server, 2);
    setup.users = vec![("guest".into(), "guest".into())];
    let proxy = setup.start();
    let mut clients = Vec::new();
    let refusal = loop {
        let mut client = Conn::new(proxy.quiet_options("guest")).await.unwrap();
        match client.query_drop("CALL sorted('ASC')").await {
            Ok(()) => clients.push(client),
            Err(refusal) => break refusal.to_string(),
        }
    };
    assert!(refusal.contains("9001") && clients.len() > 2, "{refusal}");
    assert_eq!(proxy.plane.stats().pool[0].refused, 0);
    eventually("two free connections", PATIENCE, async || {
        let connected: u32 = text(admin, CONNECTED).await.parse().unwrap();
        equal(connected.max(18), 18)
    })
    .await;
    run(admin, &["SET GLOBAL max_connections = DEFAULT"]).await;
}

/// `app` may read the routines by now, but not the variables of its connections.
async fn unlisted_variables_exceed_the_pool(server: u16) {
    const STORE: &str = "CALL stores(CONCAT('@', 'x := ', @me))";
    let mut admin = direct(server).await;
    let proxy = start(server, 2);
    let mut clients = callers(&proxy, 5, STORE).await;
    for (number, client) in clients.iter_mut().enumerate() {
        assert_eq!(text(client, "SHOW COUNT(*) ERRORS").await, "0");
        assert_eq!(text(client, "SELECT @x").await, number.to_string());
    }
    grant_what_is_named(&proxy, clients, &mut admin).await;
    let proxy = start(server, 2);
    for (number, client) in callers(&proxy, 5, STORE).await.iter_mut().enumerate() {
        assert_eq!(text(client, "SELECT @x").await, number.to_string());
    }
    assert_eq!(proxy.plane.exempt_connections(), []);
}
