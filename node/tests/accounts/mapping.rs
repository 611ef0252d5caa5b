//! Clients' names that stand for other accounts and databases.

use quorumsql_harness::client::{Client, Form};

use crate::lab::{HOME, Lab, OTHER, await_hit};
use crate::{NODES, create, denied, seen};

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    stage!(users(lab).await);
    step!(sessions_follow_the_default_hostgroup(lab).await);
    if lab.is_pgsql() {
        step!(databases(lab).await);
    }
}

async fn value(client: &mut Client, sql: &str) -> String {
    client.values(Form::Text, sql).await
}

async fn set_backend(lab: &Lab, user: &str, backend: &str) -> Result<String, String> {
    let update = format!(
        "UPDATE {{p}}_users SET attributes = json_object('backend_user', '{backend}') WHERE username = '{user}'"
    );
    lab.try_load("USERS", &[&update])
        .await
        .map_err(|error| error.message)
}

async fn users(lab: &Lab) {
    create(lab, "shop", "of the server");
    create(lab, "stock", "of the server");
    let rows = [
        "INSERT INTO {p}_users (username, password, frontend) VALUES ('shop', 'of the server', 0), ('stock', 'of the server', 0)",
        &format!(
            "INSERT INTO {{p}}_users (username, password, backend, default_hostgroup, attributes) \
             SELECT column1, column2, 0, {HOME}, json_object('backend_user', 'shop') FROM (VALUES ('ann', 'hers'), ('bob', 'his'))"
        ),
    ];
    let warnings = lab.load("USERS", &rows).await;
    assert!(
        warnings.contains("(stock): frontend is 0") && !warnings.contains("(shop)"),
        "{warnings}"
    );
    for node in NODES {
        assert_eq!(seen(lab, node, ("ann", "hers"), "demo").await, "shop/demo");
    }
    for account in [
        ("ann", "of the server"),
        ("ann", "his"),
        ("shop", "of the server"),
    ] {
        assert_eq!(seen(lab, 1, account, "demo").await, denied(lab));
    }

    // Two users of one account share no connection, no cached result, and no right to kill.
    let mut ann = lab.login(1, ("ann", "hers"), "demo").await.unwrap();
    let mut bob = lab.login(1, ("bob", "his"), "demo").await.unwrap();
    lab.root("CREATE TABLE price (n INT); INSERT INTO price VALUES (1); GRANT SELECT ON price TO shop, stock");
    lab.rules(&["match_digest = 'FROM price', cache_ttl = 600000, apply = 1"])
        .await;
    let price = "SELECT n FROM price";
    await_hit(lab, 1, &mut ann, price).await;
    lab.root("UPDATE price SET n = 2");
    assert_eq!(value(&mut ann, price).await, "1", "it is cached");
    assert_eq!(value(&mut bob, price).await, "2");
    let connection = lab.pick(
        "SELECT id FROM information_schema.processlist WHERE info LIKE '%of this%'",
        "SELECT pid FROM pg_stat_activity WHERE state = 'active' AND query LIKE '%of this%'",
    );
    assert_ne!(
        value(&mut ann, connection).await,
        value(&mut bob, connection).await
    );
    let session = "SELECT SessionID FROM stats_{p}_processlist WHERE user = 'bob'";
    let id = lab.admin(1, session).await.concat().concat();
    let kill = lab.pick(
        format!("KILL {id}"),
        format!("SELECT pg_terminate_backend({id})"),
    );
    let outcome = ann
        .query(&kill)
        .await
        .map(|rows| rows.concat().concat())
        .unwrap_or_else(|error| error.code);
    assert_eq!(outcome, lab.pick("1095", "f"));
    assert_eq!(value(&mut bob, "SELECT 3").await, "3");

    // A user does not get the cached results of the former account either.
    assert_eq!(set_backend(lab, "ann", "stock").await, Ok(String::new()));
    let ended = ann.query(price).await.unwrap_err();
    assert_eq!(ended.code, lab.pick("1053", "57P01"), "{ended:?}");
    let mut again = lab.login(1, ("ann", "hers"), "demo").await.unwrap();
    assert_eq!(value(&mut again, price).await, "2");
    assert_eq!(seen(lab, 1, ("ann", "hers"), "demo").await, "stock/demo");
    if let Client::Mysql(conn) = &mut again {
        let bob = mysql_async::ChangeUserOpts::new()
            .with_user(Some("bob".into()))
            .with_pass(Some("his".into()));
        conn.change_user(bob).await.unwrap();
        assert_eq!(value(&mut again, "SELECT CURRENT_USER()").await, "shop@%");
    }
    lab.rules(&[]).await;

    let refusal = set_backend(lab, "ann", "nobody").await.unwrap_err();
    assert!(
        refusal.contains("(ann): backend_user names 'nobody'"),
        "{refusal}"
    );
    set_backend(lab, "ann", "stock").await.unwrap();
}

async fn sessions_follow_the_default_hostgroup(lab: &Lab) {
    let move_to = async |hostgroup| {
        let update = format!(
            "UPDATE {{p}}_users SET default_hostgroup = {hostgroup} WHERE username = 'demo'"
        );
        lab.load("USERS", &[&update]).await;
    };
    let session = async |sql| {
        let mut client = lab.client(2).await;
        client.query(sql).await.unwrap();
        client
    };
    let write = "INSERT INTO followed (n) VALUES (1)";
    session("CREATE TABLE followed (id SERIAL, n INT)").await;
    let mut pinned = session("CREATE TEMPORARY TABLE own (n INT)").await;
    let mut open = session("BEGIN").await;
    let mut recent = session(write).await;
    move_to(OTHER).await;
    open.query(write).await.unwrap();
    open.query("COMMIT").await.unwrap();
    assert_eq!(lab.hostgroups_of(2, "followed").await, [HOME]);
    for client in [&mut open, &mut recent] {
        client.query(write).await.unwrap();
    }
    assert_eq!(lab.hostgroups_of(2, "followed").await, [OTHER]);
    pinned.query("BEGIN").await.unwrap_err();
    move_to(HOME).await;
    pinned.query("SELECT 1").await.unwrap_err();
}

/// Reuses the accounts and the table of [`users`].
async fn databases(lab: &Lab) {
    let demo = ("demo", "demo");
    let rows = format!(
        "INSERT INTO pgsql_databases (name, active, dbname, hostgroup, backend_user) VALUES \
         ('sales', 1, 'demo', NULL, ''), ('far', 1, 'sbtest', {OTHER}, ''), ('forced', 1, 'demo', NULL, 'shop'), \
         ('postgres', 0, '', NULL, '')"
    );
    lab.load("USERS", &[&rows]).await;
    for node in NODES {
        for (account, database, expected) in [
            (demo, "sales", "demo/demo"),
            (demo, "far", "demo/sbtest"),
            (demo, "forced", "shop/demo"),
            (("ann", "hers"), "forced", "shop/demo"),
            (demo, "sbtest", "demo/sbtest"),
            (demo, "postgres", "login 3D000"),
        ] {
            assert_eq!(
                seen(lab, node, account, database).await,
                expected,
                "{database}"
            );
        }
    }
    assert_eq!(
        seen(lab, 1, ("demo", "wrong"), "postgres").await,
        denied(lab)
    );
    let mut far = lab.login(2, demo, "far").await.unwrap();
    lab.rules(&[]).await;
    value(&mut far, "SELECT 1 AS far_away").await;
    assert_eq!(lab.hostgroups_of(2, "far_away").await, [OTHER]);
    let steps = lab
        .admin(2, "EXPLAIN PGSQL RULES 'SELECT 1' USER 'demo' SCHEMA 'far'")
        .await
        .concat()
        .join("|");
    assert!(
        steps.contains(&format!("pgsql_databases|hostgroup {OTHER}")),
        "{steps}"
    );

    // Stored code is read in the real database: this trigger's setting must not reach the next client.
    let mut first = lab.login(1, demo, "sales").await.unwrap();
    let code = "CREATE TABLE marks (n INT); CREATE FUNCTION mark() RETURNS trigger LANGUAGE plpgsql AS \
        $$ BEGIN PERFORM set_config('app.mark', 'first', false); RETURN NEW; END $$; \
        CREATE TRIGGER mark BEFORE INSERT ON marks FOR EACH ROW EXECUTE FUNCTION mark()";
    first.query(code).await.unwrap();
    first.query("INSERT INTO marks VALUES (1)").await.unwrap();
    let mark = "SELECT coalesce(current_setting('app.mark', true), '')";
    let mut second = lab.login(1, demo, "sales").await.unwrap();
    assert_eq!(value(&mut second, mark).await, "");
    assert_eq!(value(&mut first, mark).await, "first");
    first
        .query("DROP TABLE marks; DROP FUNCTION mark")
        .await
        .unwrap();

    // A name that is mapped to another database loses the cached results.
    lab.rules(&["match_digest = 'FROM price', cache_ttl = 600000, apply = 1"])
        .await;
    lab.root("GRANT SELECT ON price TO demo");
    let mut before = lab.login(3, demo, "sales").await.unwrap();
    await_hit(lab, 3, &mut before, "SELECT n FROM price").await;
    assert_eq!(value(&mut before, "SELECT n FROM price").await, "2");
    lab.load(
        "USERS",
        &["UPDATE pgsql_databases SET dbname = 'sbtest' WHERE name = 'sales'"],
    )
    .await;
    let mut after = lab.login(3, demo, "sales").await.unwrap();
    assert_eq!(
        after.query("SELECT n FROM price").await.unwrap_err().code,
        "42P01"
    );
    assert_eq!(
        value(&mut before, "SELECT current_database()").await,
        "sbtest"
    );
    lab.rules(&[]).await;

    lab.load(
        "USERS",
        &["INSERT INTO pgsql_databases (name, active) VALUES ('*', 0)"],
    )
    .await;
    assert_eq!(seen(lab, 1, demo, "sbtest").await, "login 3D000");
    assert_eq!(seen(lab, 1, demo, "far").await, "demo/sbtest");
    lab.load(
        "USERS",
        &["UPDATE pgsql_databases SET active = 1, dbname = 'demo' WHERE name = '*'"],
    )
    .await;
    assert_eq!(seen(lab, 1, demo, "anything").await, "demo/demo");
    lab.load("USERS", &["DELETE FROM pgsql_databases"]).await;
}
