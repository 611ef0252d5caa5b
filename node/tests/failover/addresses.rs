//! An address is not a machine: load balancers in front of servers, and addresses that leave their
//! host name.

use std::fs;

use mysql_async::prelude::Queryable as _;
use quorumsql_harness::client::{Protocol, pgsql_login};
use quorumsql_harness::nodes::Nodes;
use quorumsql_harness::process::free_port;
use quorumsql_harness::servers::{MariaDb, Postgres, Relay};
use tokio::time::timeout;
use tokio_postgres::SimpleQueryMessage;

use crate::clients::{MYSQL, PGSQL};
use crate::support::{Cluster, LIMIT, eventually};

const TABLES: &str = "CREATE TABLE counter (n INT); INSERT INTO counter VALUES (0); \
    CREATE TABLE notes (n INT)";

enum Database {
    MariaDb(MariaDb),
    Postgres(Postgres),
}

impl Database {
    fn pick<T>(&self, mysql: T, pgsql: T) -> T {
        match self {
            Self::MariaDb(_) => mysql,
            Self::Postgres(_) => pgsql,
        }
    }

    fn port(&self) -> u16 {
        let (Self::MariaDb(MariaDb { port, .. }) | Self::Postgres(Postgres { port, .. })) = self;
        *port
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port())
    }

    fn root(&self, mysql: &str, pgsql: &str) -> String {
        let output = match self {
            Self::MariaDb(server) => server.root(&format!("USE demo; {mysql}")),
            Self::Postgres(server) => server.root("demo", pgsql),
        };
        output.trim().to_owned()
    }

    fn pause_replay(&self) {
        self.root("STOP SLAVE SQL_THREAD", "SELECT pg_wal_replay_pause()");
        if let Self::Postgres(server) = self {
            server.wait_true("SELECT pg_get_wal_replay_pause_state() = 'paused'");
        }
    }

    fn resume_replay(&self) {
        self.root("START SLAVE", "SELECT pg_wal_replay_resume()");
    }

    fn promote(&self) {
        match self {
            Self::MariaDb(server) => server.promote(),
            Self::Postgres(server) => server.promote(),
        }
    }

    /// Waits until a client's statement with this text runs on the server.
    async fn until_running(&self, sql: &str) {
        let is_running = async || {
            let count = |sessions| format!("SELECT COUNT(*) FROM {sessions} = '{sql}'");
            self.root(
                &count("information_schema.PROCESSLIST WHERE INFO"),
                &count("pg_stat_activity WHERE state = 'active' AND query"),
            ) == "1"
        };
        eventually(sql, LIMIT, is_running).await;
    }
}

enum Client {
    Mysql(mysql_async::Conn),
    Pgsql(tokio_postgres::Client),
}

impl Client {
    async fn connect(protocol: &str, address: &str) -> Self {
        if protocol == "mysql" {
            let url = format!("mysql://demo:demo@{address}/demo?prefer_socket=false");
            return Self::Mysql(mysql_async::Conn::from_url(url).await.expect("a login"));
        }
        let url = format!("postgres://demo:demo@{address}/demo");
        Self::Pgsql(pgsql_login(&url).await.expect("a login"))
    }

    async fn of(cluster: &Cluster) -> Self {
        let port = if cluster.protocol == "mysql" {
            MYSQL
        } else {
            PGSQL
        };
        Self::connect(
            cluster.protocol,
            &format!("{}:{port}", cluster.demo.host(1)),
        )
        .await
    }

    /// The first value of the result, or the text of the error.
    async fn try_ask(&mut self, sql: &str) -> Result<Option<String>, String> {
        let first = |message: &SimpleQueryMessage| match message {
            SimpleQueryMessage::Row(row) => row.get(0).map(String::from),
            _ => None,
        };
        let answer = async {
            match self {
                Self::Mysql(conn) => conn
                    .query_first(sql)
                    .await
                    .map_err(|error| error.to_string()),
                Self::Pgsql(client) => (client.simple_query(sql).await)
                    .map(|messages| messages.iter().find_map(first))
                    .map_err(|error| format!("{error:?}")),
            }
        };
        let answer = timeout(LIMIT, answer).await;
        answer.unwrap_or_else(|_| panic!("{sql} hangs"))
    }

    async fn ask(&mut self, sql: &str) -> String {
        let answer = self.try_ask(sql).await;
        let value = answer.unwrap_or_else(|error| panic!("{sql}: {error}"));
        value.unwrap_or_default()
    }
}

/// A node in front of a primary and two replicas, with a load balancer at each address.
struct Lab {
    cluster: Cluster,
    primary: Database,
    first: Database,
    second: Database,
    writer: Relay,
    reader: Relay,
}

impl Lab {
    async fn start([primary, first, second]: [Database; 3]) -> Self {
        let [writer, reader] = [&primary, &first]
            .map(|server| Relay::start("127.0.0.1", free_port(), &server.address()));
        let ports = [&writer, &reader].map(|relay| relay.address.port());
        let cluster = Cluster::start(1, primary.pick("mysql", "pgsql"), &ports);
        cluster
            .set(&["monitor_writer_is_also_reader = 'false'"])
            .await;
        cluster.wait_online(20, &ports[1..]).await;
        Self {
            cluster,
            primary,
            first,
            second,
            writer,
            reader,
        }
    }

    async fn set_consistency(&self, consistency: &str) {
        let assignment = format!("read_consistency = '{consistency}'");
        self.cluster.set(&[&assignment]).await;
    }

    async fn client(&self, consistency: &str) -> Client {
        self.set_consistency(consistency).await;
        Client::of(&self.cluster).await
    }

    /// Does at once what the age of the pool's connections does in a minute.
    async fn renew_connections(&self) {
        let flush = format!("PROXYSQL FLUSH {} POOL", self.cluster.protocol);
        self.cluster.execute(&[&flush]).await;
    }

    /// Writes, and returns a query for the answering server's port, or for 0 if that server lacks
    /// the write.
    async fn write(&self, client: &mut Client) -> String {
        let before = client.ask("SELECT n FROM counter FOR UPDATE").await;
        client.ask("UPDATE counter SET n = n + 1").await;
        let port = self.primary.pick("@@port", "inet_server_port()");
        format!("SELECT CASE WHEN n > {before} THEN {port} ELSE 0 END FROM counter")
    }

    async fn until_reads_on(&self, server: &Database, client: &mut Client) {
        let read = self.write(client).await;
        let is_there = async || {
            let port = client.ask(&read).await;
            assert_ne!(port, "0", "a read has missed the write before it");
            port == server.port().to_string()
        };
        eventually("a read on the replica", LIMIT, is_there).await;
    }
}

async fn a_position_holds_only_for_the_replica_that_told_it(lab: &Lab) {
    let mut client = lab.client("strong").await;
    lab.until_reads_on(&lab.first, &mut client).await;
    lab.second.pause_replay();
    lab.reader.point_to(&[&lab.second.address()]);
    lab.renew_connections().await;
    let mut session = lab.client("session").await;
    let read = lab.write(&mut session).await;
    // The first replica soon has the write, so the plan chooses the address for these reads.
    let logins = lab.reader.accepted();
    for consistency in ["session", "strong"] {
        lab.set_consistency(consistency).await;
        let mut reads = 0;
        let is_done = async || {
            assert_eq!(session.ask(&read).await, lab.primary.port().to_string());
            reads += 1;
            reads >= 10 && lab.reader.accepted() > logins
        };
        eventually("reads that try the second replica", LIMIT, is_done).await;
    }
    lab.second.resume_replay();
    lab.until_reads_on(&lab.second, &mut client).await;
}

/// While the only known replica lags, no read goes to the address and meets the other.
async fn reads_find_the_replica_that_keeps_up(lab: &Lab) {
    let mut client = lab.client("strong").await;
    lab.second.pause_replay();
    lab.reader.close_connections();
    let read = lab.write(&mut client).await;
    let logins = lab.reader.accepted();
    let is_back = async || {
        assert_eq!(client.ask(&read).await, lab.primary.port().to_string());
        lab.reader.accepted() >= logins + 2
    };
    eventually("the monitor's logins to the second replica", LIMIT, is_back).await;
    lab.reader.point_to(&[&lab.first.address()]);
    lab.until_reads_on(&lab.first, &mut client).await;

    lab.second.resume_replay();
    lab.reader.point_to(&[&lab.second.address()]);
    lab.reader.close_connections();
    lab.until_reads_on(&lab.second, &mut client).await;
}

/// Thread ids of different servers overlap, so a KILL on the wrong one may end any session.
async fn a_kill_goes_to_the_machine_of_its_statement(lab: &Lab) {
    const SLOW: &str = "SELECT COUNT(*) FROM counter WHERE SLEEP(600)";
    let mut victim = lab.client("eventual").await;
    let mut killer = Client::of(&lab.cluster).await;
    let Client::Mysql(conn) = &victim else {
        return;
    };
    let kill = format!("KILL QUERY {}", conn.id());
    let [first, second] = [&lab.first, &lab.second].map(Database::address);
    let (_ended, ()) = tokio::join!(victim.try_ask(SLOW), async {
        lab.second.until_running(SLOW).await;
        lab.reader.point_to(&[&first, &first, &first, &second]);
        killer.ask(&kill).await;
    });
    let kills = |server: &Database| server.root("SHOW GLOBAL STATUS LIKE 'Com_kill'", "");
    assert_eq!(
        [&lab.first, &lab.second].map(kills),
        ["Com_kill\t0", "Com_kill\t1"]
    );
}

/// The former primary goes on answering, and has a replica that is up to date.
async fn the_position_of_the_writer_follows_its_address(lab: &Lab) {
    lab.reader.point_to(&[&lab.second.address()]);
    lab.reader.close_connections();
    let mut client = lab.client("strong").await;
    lab.until_reads_on(&lab.second, &mut client).await;
    lab.first.promote();
    lab.writer.point_to(&[&lab.first.address()]);
    lab.renew_connections().await;
    let read = lab.write(&mut client).await;
    assert_eq!(client.ask(&read).await, lab.first.port().to_string());
}

async fn work_ends_on_a_former_address_that_falls_silent(lab: &mut Lab) {
    const READ: &str = "SELECT COUNT(*) FROM counter";
    let cluster = &mut lab.cluster;
    let server = &lab.first;
    let port = free_port();
    let [old, new] = [21, 22].map(|host| {
        Relay::start(
            &format!("{}.{host}", cluster.demo.net),
            port,
            &server.address(),
        )
    });
    let hosts = cluster.demo.node_dir(1).join("hosts");
    let point_to = |relay: &Relay| {
        fs::write(&hosts, format!("{} db.test\n", relay.address.ip()))
            .expect("the directory is ours")
    };
    point_to(&old);
    cluster.remove_servers().await;
    cluster.demo.kill(1);
    cluster.demo.restart_with_hosts(1, &hosts);
    let p = cluster.protocol;
    cluster.execute(&[
        &format!("INSERT INTO {p}_servers (hostgroup_id, hostname, port) VALUES (10, 'db.test', {port})"),
        &format!("DELETE FROM {p}_query_rules"),
        &format!("SET {p}-monitor_local_dns_cache_refresh_interval = 200"),
        &format!("SET {p}-monitor_ping_interval = 200"),
        "LOAD ALL TO RUNTIME FORCE",
    ]).await;
    let nodes = Nodes::of(&cluster.demo, server.pick(Protocol::Mysql, Protocol::Pgsql));
    nodes.await_verdict(1, 10).await;
    let mut writes = Client::of(cluster).await;
    let mut reads = Client::of(cluster).await;
    let mut locks = Client::connect(p, &server.address()).await;
    for sql in ["BEGIN", "INSERT INTO notes VALUES (1)"] {
        writes.ask(sql).await;
    }
    locks
        .ask(server.pick("LOCK TABLE counter WRITE", "BEGIN; LOCK TABLE counter"))
        .await;

    let (count, ()) = tokio::join!(reads.ask(READ), async {
        server.until_running(READ).await;
        let logins = old.accepted();
        point_to(&new);
        let is_probed = async || new.accepted() > 0 && old.accepted() > logins;
        eventually("a probe at each address", LIMIT, is_probed).await;
        writes.ask("INSERT INTO notes VALUES (2)").await;
        let mut spared = Client::of(cluster).await;
        for sql in ["BEGIN", "INSERT INTO notes VALUES (3)"] {
            spared.ask(sql).await;
        }

        old.freeze();
        locks.ask(server.pick("UNLOCK TABLES", "COMMIT")).await;
        let error = writes.try_ask("INSERT INTO notes VALUES (4)").await;
        let error = error.expect_err("the address is silent");
        assert!(error.contains("transaction rolled back"), "{error}");
        spared.ask("COMMIT").await;
    });
    assert_eq!(count, "1", "the read runs again at the new address");
    assert_eq!(reads.ask("SELECT SUM(n) FROM notes").await, "3");
}

#[has_steps]
async fn all_cases(servers: [Database; 3]) {
    let mut lab = Lab::start(servers).await;
    stage!(a_position_holds_only_for_the_replica_that_told_it(&lab).await);
    step!(reads_find_the_replica_that_keeps_up(&lab).await);
    step!(a_kill_goes_to_the_machine_of_its_statement(&lab).await);
    stage!(the_position_of_the_writer_follows_its_address(&lab).await);
    step!(work_ends_on_a_former_address_that_falls_silent(&mut lab).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn an_address_is_not_a_machine_on_mariadb() {
    let servers = MariaDb::replicated::<3>();
    let _made = servers[0].root(&format!("USE demo; {TABLES}"));
    (servers[1..].iter()).for_each(|replica| replica.catch_up(&servers[0]));
    steps!(cases = all_cases(servers.map(Database::MariaDb)).await);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn an_address_is_not_a_machine_on_postgresql() {
    let primary = Postgres::start(&["wal_level=replica"]);
    let _made = primary.root("demo", TABLES);
    let [first, second] = [(); 2].map(|()| primary.standby());
    steps!(cases = all_cases([primary, first, second].map(Database::Postgres)).await);
}
