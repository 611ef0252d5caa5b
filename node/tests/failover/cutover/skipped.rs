//! Indexes in the wrong order, and the changes that a subscriber skips because it finds no row.

use quorumsql_harness::client::Rows;
use quorumsql_harness::servers::SideOptions;
use quorumsql_harness::wait::wait_for;
use tokio_postgres::NoTls;

use super::lab::{Lab, command};
use crate::support::LIMIT;

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_misses_rows_is_refused_until_it_is_repaired() {
    let options = SideOptions {
        schema: concat!(
            "CREATE TABLE ticks (id serial PRIMARY KEY); RESET ROLE;\n",
            include_str!("collation.sql")
        ),
        pg_upgrade: true,
        standbys: 1,
        ..SideOptions::default()
    };
    let lab = Lab::start(1, options).await;
    let copied = ("data", "public.tags_pkey were not rebuilt");
    lab.wait_findings("", &[copied]).await;
    lab.old.query("UPDATE tags SET uses = 1");
    // A worker publishes its counts at most once a second, and then only after a transaction or
    // a second of silence, which the polls for findings may prevent. These transactions miss no
    // row, because that count could be published after the repair has reset it.
    wait_for("the subscriber's count", LIMIT, || {
        lab.old.query("INSERT INTO ticks DEFAULT VALUES");
        let missed = "SELECT sum(confl_update_missing) > 0 FROM pg_stat_subscription_stats";
        (lab.new.query(missed) == "t").then_some(())
    });
    let skipped = ("data", "found no row");
    let found = lab.wait_findings("", &[copied, skipped]).await;
    assert_ne!(lab.new.query("SELECT sum(uses) FROM tags"), "400");
    repair(&lab, &found).await;

    // The host has got another library since the rebuild.
    let outdate = "UPDATE pg_collation SET collversion = '1' WHERE collname = 'und-x-icu'";
    lab.new.query(outdate);
    let outdated = "built with version 1 of the collation";
    let on_primary_and_standby = [("data", outdated), ("setup", outdated)];
    repair(&lab, &lab.wait_findings("", &on_primary_and_standby).await).await;

    // The last change before the fence finds no row.
    lab.new.query("DELETE FROM tags WHERE name = 'a1'");
    let login = format!(
        "host={} port=6133 user=demo password=demo",
        lab.cluster.demo.host(1)
    );
    let (client, connection) = tokio_postgres::connect(&login, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
        .batch_execute("BEGIN; UPDATE tags SET uses = 2")
        .await
        .unwrap();
    let cutover = lab.begin(command("CUTOVER", &lab.new, ""));
    lab.wait_step("drain").await;
    client.batch_execute("COMMIT").await.unwrap();
    let error = cutover.await.unwrap().unwrap_err();
    assert!(error.contains("1 of the replicated changes"), "{error}");
    lab.wait_serving(&lab.old).await;
    lab.new.query("INSERT INTO tags VALUES ('a1', NULL, 2)");
    repair(&lab, &lab.wait_findings("", &[skipped]).await).await;
    lab.cutover(&lab.new, "").await;
    assert_eq!(lab.new.query("SELECT sum(uses) FROM tags"), "800");

    // On the writer, a mismatch stops nothing.
    lab.new.query(outdate);
    lab.wait_ready(&lab.old).await;
    let notes = lab.findings(&lab.old, "").await;
    assert!(
        notes.iter().any(|row| row[1].contains(outdated)),
        "{notes:?}"
    );
}

/// Runs the SQL at the end of each remedy for the cause `data`.
async fn repair(lab: &Lab, findings: &Rows) {
    for finding in findings.iter().filter(|row| row[3] == "data") {
        let (_, sql) = finding[2].rsplit_once(": ").expect("a remedy with SQL");
        lab.new.query(sql);
    }
    lab.wait_ready(&lab.new).await;
}
