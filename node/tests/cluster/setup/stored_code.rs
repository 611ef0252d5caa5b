//! Import, setup and doctor name the stored code that pins for life, before any client has come.

use std::fs;

use quorumsql_harness::client::{Client, Form, Protocol};
use quorumsql_harness::servers::{MariaDb, Postgres, Server};
use quorumsql_harness::wait::{PATIENCE, wait_for};

use super::lab::Lab;
use crate::support::{MYSQL, PGSQL, run};

const WARNING: &str = "keeps its server connection until it ends";

/// The names of the lock and of the setting are computed, so no question can show them.
const MYSQL_CODE: &str = "CREATE USER app IDENTIFIED BY 'p'; GRANT ALL ON demo.* TO app; \
    CREATE TABLE orders (id int); CREATE TABLE notes (id int); \
    CREATE TRIGGER marks BEFORE INSERT ON orders FOR EACH ROW DO GET_LOCK(CONCAT('o', NEW.id), 0); \
    CREATE TRIGGER harmless BEFORE INSERT ON notes FOR EACH ROW SET NEW.id = @user_id";
const PGSQL_CODE: &str = "CREATE ROLE app LOGIN PASSWORD 'p'; \
    CREATE TABLE orders (id int); CREATE TABLE notes (id int); GRANT ALL ON orders TO app; \
    CREATE FUNCTION mark() RETURNS trigger LANGUAGE plpgsql AS \
    $$ BEGIN PERFORM set_config('app.o' || new.id, 'x', false); RETURN new; END $$; \
    CREATE TRIGGER marks BEFORE INSERT ON orders FOR EACH ROW EXECUTE FUNCTION mark(); \
    CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN new; END $$; \
    CREATE TRIGGER harmless BEFORE INSERT ON notes FOR EACH ROW EXECUTE FUNCTION touch()";

#[test]
fn code_that_pins_for_life_is_named_beforehand() {
    let lab = Lab::start(1);
    steps!(postgresql = is_named(&lab, &Server::Postgres(Postgres::start(&["ssl=off"]))));
    lab.sql("DELETE FROM pgsql_servers; LOAD PGSQL SERVERS TO RUNTIME FORCE");
    steps!(mariadb = is_named(&lab, &Server::MariaDb(MariaDb::start(1, &[]))));
}

#[has_steps]
fn is_named(lab: &Lab, server: &Server) {
    let protocol = server.protocol();
    let port = server.port();
    let _made = server.root(protocol.pick(MYSQL_CODE, PGSQL_CODE));
    let object = protocol.pick(
        "trigger demo.marks (",
        "trigger marks on public.orders in database demo (",
    );
    let url = protocol.pick("--mysql mysql", "postgresql");
    let import = import_command(lab, protocol, port);
    let flag = protocol.pick("mysql", "pgsql");
    lab.ctl(&import)
        .says(&format!("ctl setup --dry-run --{flag} HOST:PORT"));
    for command in [
        format!("{import} --apply --accept-findings"),
        format!("setup --dry-run {url}://app@127.0.0.1:{port}/demo"),
        "doctor".into(),
    ] {
        lab.ctl(&command)
            .says(WARNING)
            .says_once(object)
            .says("To pool connections, ")
            .does_not_say("harmless");
    }
    step!(the_gauge_counts_pinned_sessions(lab, protocol));
    let _dropped = server.root(protocol.pick("DROP TRIGGER marks", "DROP FUNCTION mark CASCADE"));
    lab.ctl("doctor").does_not_say(WARNING);
}

fn import_command(lab: &Lab, protocol: Protocol, port: u16) -> String {
    let file = lab.directory.path().join(protocol.name());
    let text = protocol.pick(
        format!(
            r#"mysql_servers = ( {{ hostgroup = 3, address = "127.0.0.1", port = {port} }} )
               mysql_users = ( {{ username = "app", password = "p", default_hostgroup = 3 }} )"#
        ),
        format!(
            "[databases]\ndemo = host=127.0.0.1 port={port}\n\
             [pgbouncer]\npool_mode = transaction\nauth_file = users.txt"
        ),
    );
    fs::write(&file, text).unwrap();
    fs::write(file.with_file_name("users.txt"), r#""app" "p""#).unwrap();
    let source = protocol.pick("proxysql-config", "pgbouncer");
    let file = file.display();
    format!("import {source} {file}")
}

fn the_gauge_counts_pinned_sessions(lab: &Lab, protocol: Protocol) {
    let await_gauge = |sessions: u8| {
        let sql = protocol.expand(
            "SELECT 'is ' || Variable_Value FROM stats_{p}_global \
             WHERE Variable_Name = 'Client_Connections_pinned'",
        );
        wait_for("the gauge", PATIENCE, || {
            lab.sql(&sql).contains(&format!("is {sessions}"))
        });
    };
    run(async {
        let address = (&*lab.host(1), protocol.pick(MYSQL, PGSQL));
        let client = Client::connect(protocol, address, ("app", "p"), "demo").await;
        let mut client = client.unwrap();
        await_gauge(0);
        (client.values(Form::Text, "INSERT INTO orders VALUES (1)")).await;
        await_gauge(1);
    });
    await_gauge(0);
}
