//! An operator's view of plan reuse, at its defaults. `dataplane/tests/pgsql/reuse` has the hazards.

use quorumsql_harness::client::{Client, Form};
use quorumsql_harness::wait::{PATIENCE, eventually};

use crate::lab::{Lab, OTHER};

const LOOKUP: &str = "SELECT n FROM planned WHERE id = 1";

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    lab.root(
        "CREATE TABLE planned AS SELECT n AS id, -n AS n FROM generate_series(1, 20) n;
         ALTER TABLE planned ADD PRIMARY KEY (id), OWNER TO demo",
    );
    step!(explain_rules_names_what_prevents_reuse(lab).await);
    step!(the_metrics_count_what_the_server_is_spared(lab).await);
    step!(a_rule_or_the_variable_turns_reuse_off(lab).await);
    step!(the_cache_keeps_the_answer_of_a_reused_plan(lab).await);
}

/// Looks up every row, and returns the plans that were reused since the last call.
async fn look_up_all(lab: &Lab, client: &mut Client) -> u64 {
    for id in 1..=20 {
        let sql = format!("SELECT n FROM planned WHERE id = {id}");
        assert_eq!(client.values(Form::Text, &sql).await, format!("-{id}"));
    }
    let sum = "SELECT COALESCE(SUM(plan_reuses), 0) FROM stats_pgsql_query_digest_reset";
    lab.admin(1, sum).await[0][0].parse().unwrap()
}

async fn await_reuse(lab: &Lab, client: &mut Client) {
    let reuses = async || look_up_all(lab, client).await > 0;
    eventually("reused plans", PATIENCE, reuses).await;
}

async fn explain_rules_names_what_prevents_reuse(lab: &Lab) {
    lab.rules(&[]).await;
    let client = &mut lab.client(1).await;
    await_reuse(lab, client).await;
    let is_explained = async || {
        for n in 1..=20 {
            let sql = format!("SELECT id FROM planned WHERE n = {n}");
            client.values(Form::Text, &sql).await;
        }
        let steps = lab.explain("SELECT id FROM planned WHERE n = 1").await;
        steps.contains("its values do not select rows by unique keys")
    };
    eventually("the server's verdict", PATIENCE, is_explained).await;
    for (sql, expected) in [
        (LOOKUP, "all values reuse one plan"),
        (
            "SELECT id AS rare FROM planned",
            "no connection of this node has run it",
        ),
        ("SELECT n FROM planned WHERE id > $1", "it has a parameter"),
        ("SELECT 'now'::date FROM planned", "the present time"),
    ] {
        let steps = lab.explain(sql).await;
        assert!(steps.contains(expected), "{steps}");
    }
}

async fn the_metrics_count_what_the_server_is_spared(lab: &Lab) {
    lab.rules(&[]).await;
    await_reuse(lab, &mut lab.client(1).await).await;
    let (_, page) = lab.demo.http(1, "/metrics").unwrap();
    let events = ["reused", "made", "explained"]
        .map(|event| format!("quorumsql_plans_total{{protocol=\"pgsql\",event=\"{event}\"}} "));
    // No plan is kept before the node has read the triggers and functions.
    let catalog = r#"quorumsql_catalog_reads_total{protocol="pgsql",result="read"} "#.to_owned();
    for series in events.into_iter().chain([catalog]) {
        let count = page.lines().find_map(|line| line.strip_prefix(&series));
        assert!(count.is_some_and(|count| count != "0"), "{series}");
    }
}

async fn a_rule_or_the_variable_turns_reuse_off(lab: &Lab) {
    let client = &mut lab.client(1).await;
    let route = format!("match_digest = 'planned', destination_hostgroup = {OTHER}");
    lab.rules(&[&route]).await;
    await_reuse(lab, client).await;
    let rule = r#"match_digest = 'planned', attributes = '{"plan_reuse": false}'"#;
    assert_eq!(lab.rules(&[rule]).await, "");
    assert_eq!(look_up_all(lab, client).await, 0);
    assert!(lab.explain(LOOKUP).await.contains("plan_reuse=0 of a rule"));
    lab.rules(&[]).await;
    lab.set("plan_reuse_threshold", "0").await;
    assert_eq!(look_up_all(lab, client).await, 0);
    lab.set("plan_reuse_threshold", "5").await;
}

async fn the_cache_keeps_the_answer_of_a_reused_plan(lab: &Lab) {
    lab.rules(&[]).await;
    let client = &mut lab.client(1).await;
    await_reuse(lab, client).await;
    (lab.rules(&["match_digest = 'planned', cache_ttl = 3600000"])).await;
    look_up_all(lab, client).await;
    lab.root("UPDATE planned SET n = 0");
    assert_eq!(look_up_all(lab, client).await, 0);
}
