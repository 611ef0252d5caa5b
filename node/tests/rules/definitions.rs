//! What statements define, and what the nodes make of it: DDL through another node, and views that
//! write.

use quorumsql_harness::client::{Client, FORMS, Form};
use quorumsql_harness::process::Signal;
use quorumsql_harness::wait::{PATIENCE, equal, eventually};

use crate::lab::{HOME, Lab, OTHER};

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    lab.rules(&[]).await;
    let migration = &mut lab.client(1).await;
    step!(all_nodes_know_new_code_at_its_commit(lab, migration).await);
    stage!(a_view_that_writes_is_not_cached(lab, migration).await);
    step!(a_view_that_writes_is_not_mirrored_to_the_same_data(lab).await);
    step!(a_view_that_writes_runs_on_the_writer(lab).await);
    step!(a_silent_node_stops_no_ddl(lab, migration).await);
    lab.rules(&[]).await;
}

async fn run(client: &mut Client, statements: &[&str]) {
    for sql in statements {
        client.query(sql).await.unwrap();
    }
}

/// Creates the view `name`, which writes a row to `{name}_log` for each read, and yields `cut me`.
pub(crate) async fn create_writing_view(lab: &Lab, client: &mut Client, name: &str) {
    let insert = format!("INSERT INTO {name}_log VALUES (1)");
    let body = lab.pick(
        format!("DETERMINISTIC BEGIN {insert}; RETURN 'cut'; END"),
        format!("LANGUAGE sql AS $$ {insert} RETURNING 'cut'::text $$"),
    );
    let statements = [
        &*format!("CREATE TABLE {name}_log (a INT)"),
        &format!("CREATE FUNCTION {name}_draw() RETURNS TEXT {body}"),
        &format!("CREATE VIEW {name} AS SELECT CONCAT({name}_draw(), ' me') AS a"),
    ];
    run(client, &statements).await;
}

/// A poll would take up to two seconds, so several rounds rule out luck.
async fn all_nodes_know_new_code_at_its_commit(lab: &Lab, migration: &mut Client) {
    for round in 0..3 {
        let create = |value: &str| {
            let head = format!("FUNCTION enter{round}() RETURNS TEXT");
            lab.pick(
                format!("CREATE {head} DETERMINISTIC RETURN {value}"),
                format!("CREATE OR REPLACE {head} LANGUAGE sql AS $$ SELECT {value} $$"),
            )
        };
        let call = format!("SELECT enter{round}()");
        let node = 2 + round % 2;
        let mut tenant = lab.client(node).await;
        let mut stranger = lab.client(node).await;
        run(migration, &[&create("'a'")]).await;
        run(&mut tenant, &[&call, &call]).await;

        let replace = create(lab.pick("@tenant := 'a'", "set_config('app.tenant', 'a', false)"));
        let drop = format!("DROP FUNCTION enter{round}");
        match (lab.is_pgsql(), round) {
            (true, 0) => run(migration, &[&replace]).await,
            (true, 1) => run(migration, &["BEGIN", &replace, "COMMIT"]).await,
            (true, _) => run(migration, &["BEGIN", &replace, "COMMIT AND CHAIN"]).await,
            (false, _) => run(migration, &[&drop, &replace]).await,
        }
        run(&mut tenant, &[&call]).await;
        let ask = lab.pick(
            "SELECT CONCAT('is ', COALESCE(@tenant, ''))",
            "SELECT concat('is ', current_setting('app.tenant', true))",
        );
        assert_eq!(stranger.values(Form::Text, ask).await, "is ", "{round}");
        assert_eq!(tenant.values(Form::Text, ask).await, "is a", "{round}");
    }
    run(migration, &["COMMIT"]).await;
}

fn tickets(lab: &Lab) -> u32 {
    lab.root("SELECT count(*) FROM ticket_log").parse().unwrap()
}

async fn a_view_that_writes_is_not_cached(lab: &Lab, migration: &mut Client) {
    lab.rules(&["match_digest = 'FROM ticket$', cache_ttl = 3600000"])
        .await;
    create_writing_view(lab, migration, "ticket").await;
    let mut client = lab.client(1).await;
    for form in FORMS {
        for _ in 0..2 {
            assert_eq!(client.values(form, "SELECT a FROM ticket").await, "cut me");
        }
    }
    assert_eq!(tickets(lab), 4);
}

async fn a_view_that_writes_is_not_mirrored_to_the_same_data(lab: &Lab) {
    let rule = format!("match_digest = 'FROM ticket$', mirror_hostgroup = {HOME}");
    lab.rules(&[&rule]).await;
    let before = tickets(lab);
    let skipped = lab.counter(1, "Mirror_skipped").await;
    let mut client = lab.client(1).await;
    for form in FORMS {
        client.values(form, "SELECT a FROM ticket").await;
    }
    eventually("the skipped copies", PATIENCE, async || {
        equal(lab.counter(1, "Mirror_skipped").await, skipped + 2)
    })
    .await;
    assert_eq!(tickets(lab), before + 2);
}

/// The reader is the writer's own server, which would not refuse the write.
async fn a_view_that_writes_runs_on_the_writer(lab: &Lab) {
    let pair =
        |reader| format!("UPDATE {{p}}_replication_hostgroups SET reader_hostgroup = {reader}");
    let select = "SELECT reader_hostgroup FROM {p}_replication_hostgroups";
    let reader = lab.admin(1, select).await.concat().concat();
    lab.load("SERVERS", &[&pair(OTHER.to_string())]).await;
    let rule = format!("match_digest = 'FROM ticket', destination_hostgroup = {OTHER}");
    lab.rules(&[&rule]).await;
    eventually("a read on the reader", PATIENCE, async || {
        let mut client = lab.client(1).await;
        run(&mut client, &["SELECT a FROM ticket_log"]).await;
        equal(lab.hostgroups_of(1, "FROM ticket").await, vec![OTHER])
    })
    .await;
    for form in FORMS {
        let mut client = lab.client(1).await;
        client.values(form, "SELECT a FROM ticket").await;
    }
    assert_eq!(lab.hostgroups_of(1, "FROM ticket").await, [HOME]);
    lab.rules(&[]).await;
    lab.load("SERVERS", &[&pair(reader)]).await;
}

async fn a_silent_node_stops_no_ddl(lab: &Lab, migration: &mut Client) {
    lab.demo.signal(3, Signal::STOP);
    let mut results = Vec::new();
    for view in 0..3 {
        let create = format!("CREATE VIEW unheard{view} AS SELECT 1 AS a");
        results.push(migration.query(&create).await);
    }
    lab.demo.signal(3, Signal::CONT);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    let mut client = lab.client(3).await;
    assert_eq!(
        client.values(Form::Text, "SELECT a FROM unheard2").await,
        "1"
    );
}
