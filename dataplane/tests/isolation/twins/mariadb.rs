//! The twins on MariaDB.

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Row};
use quorumsql_config::{Protocol, ReadConsistency};
use quorumsql_dataplane::DataPlane;
use quorumsql_harness::servers::MariaDb;

use super::Twins;
use crate::fixtures::mysql_login;
use crate::mysql_support::{Proxy, Setup};

pub(super) struct Mariadb([MariaDb; 2]);

impl Mariadb {
    pub(super) fn start() -> Self {
        let servers = MariaDb::replicated();
        // A reset does not bring the account's time limit back.
        let _made = servers[0].root(
            "SET GLOBAL log_bin_trust_function_creators = 1, GLOBAL binlog_format = ROW; \
             CREATE USER app@'%' IDENTIFIED BY 'app' WITH MAX_STATEMENT_TIME 50; \
             CREATE USER guest@'%' IDENTIFIED BY 'guest'; \
             GRANT ALL ON demo.* TO app@'%', guest@'%'; GRANT ALL ON twin.* TO app@'%', guest@'%'",
        );
        let _set = servers[1].root("SET GLOBAL log_bin_trust_function_creators = 1");
        Self(servers)
    }
}

impl Twins for Mariadb {
    type Client = Conn;
    type Plane = Proxy;

    const PROTOCOL: Protocol = Protocol::Mysql;
    const ROUTINES: &[&str] = &[
        "CREATE OR REPLACE PROCEDURE called() BEGIN DECLARE v TEXT; BODY; SELECT v; END",
        "CREATE OR REPLACE FUNCTION in_view() RETURNS TEXT BEGIN DECLARE v TEXT; BODY; RETURN v; END",
        "CREATE OR REPLACE FUNCTION in_trigger() RETURNS TEXT BEGIN DECLARE v TEXT; BODY; RETURN v; END",
    ];
    const SCHEMA: &[&str] = &[
        "CREATE TABLE notes (who TEXT, fired TEXT)",
        "CREATE TABLE scratch AS SELECT 'real' AS s",
        "CREATE TRIGGER fires BEFORE INSERT ON notes FOR EACH ROW SET NEW.fired = in_trigger()",
        "CREATE VIEW seen AS SELECT in_view() AS v",
    ];
    const CLEAN: &[&str] = &["SET v = 'plain'", "SET v = @@time_zone", "SET v = @t"];
    const STATEFUL: &[&str] = &[
        "SELECT CONCAT_WS('', @n, 'x') INTO @n; SET v = @n",
        "CREATE TEMPORARY TABLE IF NOT EXISTS scratch AS SELECT 'temporary' AS s",
    ];
    const SETTINGS: &[&str] = &["SET time_zone = '+09:00'"];
    const STATEMENTS: &[&[&str]] = &[
        &["CALL called()"],
        &["SELECT v FROM seen"],
        &[
            "INSERT INTO notes (who) VALUES ('ME')",
            "SELECT * FROM notes WHERE who = 'ME'",
        ],
        &["BEGIN", "INSERT INTO notes (who) VALUES ('ME')", "COMMIT"],
        &["SELECT * FROM notes WHERE who = 'ME'"],
        &["SELECT s, @@max_statement_time FROM scratch"],
        &["SELECT s, @@max_statement_time FROM scratch FOR UPDATE"],
        &["SELECT @n", "SET @t = 'ME'"],
    ];

    const BUSY: &str = "/* hostgroup=10 */ SELECT SLEEP(0.01)";
    const NAMING: &str = "SET @t = 'ME'";
    const MARKING: &[&str] = &[
        "SELECT CONCAT_WS('', @n, @t) INTO @n",
        "CREATE TEMPORARY TABLE IF NOT EXISTS scratch AS SELECT @t AS s",
        // The name looks local, and the server reports nothing after an error.
        "BEGIN DECLARE default_master_connection TEXT; END; SET default_master_connection = @t",
        "BEGIN DECLARE default_master_connection TEXT; END; SET default_master_connection = @t; SIGNAL SQLSTATE '45000'",
    ];
    const PROBES: &[&str] =
        &["(SELECT s, @n, @@default_master_connection FROM scratch FOR UPDATE)"];

    const COUNTER: &[&str] = &["CREATE TABLE counter AS SELECT 0 AS n"];
    const READS: [&str; 2] = [
        "SELECT CONCAT('#', n, '#', FROM_UNIXTIME(1), CURRENT_USER(), 1 / 3) FROM counter",
        "SELECT CONCAT('#', n, '#', FROM_UNIXTIME(1), CURRENT_USER(), 1 / 3, ?) FROM counter",
    ];
    const CHANGES: &[&str] = &[
        "SET time_zone = '+09:00'",
        "SET time_zone = '+01:00'",
        "SET div_precision_increment = 2",
    ];

    fn data_plane(plane: &Self::Plane) -> &DataPlane {
        &plane.plane
    }

    fn begin(&self, caches: bool, connections: u32) -> Self::Plane {
        let _made =
            self.0[0].root("CREATE OR REPLACE DATABASE demo; CREATE OR REPLACE DATABASE twin");
        let mut setup = Setup::sharing(self.0[0].port);
        (setup.reader, setup.connections) = (Some(self.0[1].port), connections);
        setup
            .users
            .extend(["app", "guest"].map(|name| (name.into(), name.into())));
        setup.rules.extend(caches.then(super::cache::rule));
        setup.variables.read_consistency = ReadConsistency::Session;
        let proxy = setup.start();
        proxy.plane.watch_positions();
        proxy
    }

    async fn connect(&self, plane: Option<&Self::Plane>, user: &str) -> Conn {
        let (port, schema) = plane.map_or((self.0[0].port, "twin"), |proxy| (proxy.port, "demo"));
        let login = mysql_login(port, user, user).db_name(Some(schema));
        Conn::new(login).await.unwrap()
    }

    async fn ask(client: &mut Conn, sql: &str) -> String {
        let text = |row: Row| {
            row.unwrap()
                .iter()
                .map(|value| value.as_sql(true))
                .collect::<Vec<_>>()
        };
        match client.query::<Row, _>(sql).await {
            Ok(rows) => format!("{:?}", rows.into_iter().map(text).collect::<Vec<_>>()),
            Err(mysql_async::Error::Server(error)) => error.code.to_string(),
            Err(error) => panic!("{sql}: {error}"),
        }
    }

    async fn execute(client: &mut Conn, sql: &str, value: &str) -> String {
        client.exec_first(sql, (value,)).await.unwrap().unwrap()
    }

    async fn leave(client: Conn) {
        client.disconnect().await.unwrap();
    }

    fn catch_up(&self) {
        let _started = self.0[1].root("START SLAVE SQL_THREAD");
        self.0[1].catch_up(&self.0[0]);
        let _stopped = self.0[1].root("STOP SLAVE SQL_THREAD");
    }
}
