//! How far history and audit reach back.

use quorumsql_store::revisions;

use super::*;
use crate::Draft;

fn draft(lab: &Lab) -> Result<Draft, Rejection> {
    Draft::open(lab.state.path(), lab.validator.clone())
}

fn rollback(lab: &Lab, revision: u64) -> Op {
    let mut draft = draft(lab).expect("opens");
    let (modules, _) = draft.restore(revision, &[]).expect("history has it");
    draft
        .execute(&Op::LayerCopy(LayerCopy {
            modules,
            ..load("")
        }))
        .expect("loads");
    draft.into_commit(&[].into()).expect("is small")
}

#[tokio::test]
async fn a_rollback_across_an_upgrade_keeps_its_columns_and_variables() {
    let lab = Lab::new().await;
    lab.ok("INSERT INTO mysql_query_rules (active, comment) VALUES (1, 'first')")
        .await;
    let first = lab
        .copy(load("MYSQL QUERY RULES"))
        .await
        .revision
        .expect("a revision");
    lab.ok("UPDATE mysql_query_rules SET comment = 'second'")
        .await;
    lab.copy(load("MYSQL QUERY RULES")).await;
    assert!(
        draft(&lab).is_err_and(|refusal| refusal.message.contains("is newer than this cluster"))
    );
    upgrade::finalize(&lab).await;
    let variables = lab.rows("SELECT variable_name FROM base_runtime_global_variables");
    assert!(matches!(
        lab.outcome(rollback(&lab, first)).await,
        Outcome::Committed(_)
    ));
    assert_eq!(
        lab.rows("SELECT comment FROM base_runtime_mysql_query_rules"),
        ["first"]
    );
    assert_eq!(
        lab.rows("SELECT variable_name FROM base_runtime_global_variables"),
        variables
    );

    // A row that is staged after a rollback was planned would be loaded too, so the commit must
    // fail.
    let planned = rollback(&lab, first + 1);
    lab.ok("INSERT INTO mysql_query_rules (active) VALUES (1)")
        .await;
    assert_eq!(lab.refused(planned).await.mysql_code, 1213);

    lab.state.on_writer(|connection| {
        connection
            .execute("DELETE FROM config_history WHERE revision <= 3", [])
            .expect("forgets")
    });
    let forgotten = revisions::between(&lab.reader(), &[], 2, 5).expect_err("too old");
    assert_eq!(
        forgotten.to_string(),
        "revision 2 is not in the history, which reaches from 3 to 5"
    );
}

#[tokio::test]
async fn the_audit_keeps_the_newest_changes() {
    let lab = Lab::new().await;
    upgrade::finalize(&lab).await;
    let fill = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 10000) \
                INSERT INTO config_audit SELECT NULL, 0, 0, 0, '', '', '', '', '', '', NULL FROM n";
    lab.state
        .on_writer(|connection| connection.execute(fill, []).expect("fills"));
    lab.ok("INSERT INTO disk.mysql_servers (hostname) VALUES ('a')")
        .await;
    assert_eq!(
        lab.rows("SELECT count(*), max(result) FROM config_audit"),
        ["10000|disk.mysql_servers +(0, 'a', 3306)"]
    );
}
