//! `next_query_flagIN`, `flagOUTs`, `query_processor_iterations`, fast routing and `sticky_conn`.

use quorumsql_harness::client::{FORMS, Form};

use crate::lab::{HOME, Lab, OTHER};

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    step!(a_flag_holds_for_the_next_statement(lab).await);
    step!(flags_are_drawn(lab).await);
    step!(iterations_lead_back_and_loops_end(lab).await);
    step!(fast_routes_follow_the_last_flag(lab).await);
    step!(a_sticky_connection_is_kept(lab).await);
}

async fn a_flag_holds_for_the_next_statement(lab: &Lab) {
    lab.rules(&[
        "match_digest = 'AS marks', next_query_flagIN = 5, apply = 1",
        "match_digest = '^DELETE FROM marker', next_query_flagIN = 5, OK_msg = 'set', apply = 1",
        &format!(
            "flagIN = 5, match_pattern = 'plain', replace_pattern = 'flagged', \
             destination_hostgroup = {OTHER}"
        ),
    ])
    .await;
    let mut client = lab.client(1).await;
    let mut other = lab.client(1).await;
    for form in FORMS {
        for sets in ["SELECT 1 AS marks", "DELETE FROM marker"] {
            client.values(Form::Text, sets).await;
            assert_eq!(other.values(form, "SELECT 'plain'").await, "plain");
            let flagged = client.values(form, "SELECT 'plain' AS next").await;
            assert_eq!(flagged, "flagged", "{form:?} {sets}");
            assert_eq!(lab.hostgroups_of(1, "AS next").await, [OTHER]);
            assert_eq!(client.values(form, "SELECT 'plain'").await, "plain");
        }
    }
    let sets = client.prepare("SELECT 1 AS marks").await.unwrap();
    assert_eq!(client.values(Form::Text, "SELECT 'plain'").await, "plain");
    client.execute(&sets, &[]).await.unwrap();
    assert_eq!(client.values(Form::Text, "SELECT 'plain'").await, "flagged");
}

async fn flags_are_drawn(lab: &Lab) {
    let attributes = |flags: &str| format!(r#"attributes = '{{"flagOUTs": [{flags}]}}'"#);
    let refused = lab
        .try_rules(&[&attributes(r#"{"id": -1, "weight": 1}"#)])
        .await;
    assert!(
        refused
            .unwrap_err()
            .message
            .contains("(1): attributes has flagOUTs that are no list")
    );
    let weights = r#"{"id": 1, "weight": 1}, {"id": 2, "weight": 1}, {"id": 3, "weight": 0}"#;
    lab.rules(&[
        &attributes(weights),
        &format!("flagIN = 2, destination_hostgroup = {OTHER}"),
        "flagIN = 3, error_msg = 'drawn without weight'",
        "flagIN = 0, error_msg = 'not drawn'",
    ])
    .await;
    let mut client = lab.client(1).await;
    let statement = client.prepare("SELECT 1 AS prepared").await.unwrap();
    for _ in 0..40 {
        client.values(Form::Text, "SELECT 1 AS drawn").await;
    }
    assert_eq!(lab.hostgroups_of(1, "AS drawn").await, [HOME, OTHER]);
    for _ in 0..40 {
        client.execute(&statement, &[]).await.unwrap();
    }
    assert_eq!(lab.hostgroups_of(1, "AS prepared").await, [HOME, OTHER]);
    assert!(
        lab.explain("SELECT 1")
            .await
            .contains("(drawn from flagOUTs)")
    );
}

async fn iterations_lead_back_and_loops_end(lab: &Lab) {
    let warnings = lab
        .rules(&[
            "flagIN = 1, match_pattern = 'ahead', replace_pattern = 'behind', apply = 1",
            "flagIN = 1, match_pattern = 'loop', replace_pattern = 'loop!', flagOUT = 0",
            "flagIN = 0, match_pattern = 'ahead|loop', flagOUT = 1",
        ])
        .await;
    assert!(
        warnings.contains("only with query_processor_iterations"),
        "{warnings}"
    );
    let mut client = lab.client(1).await;
    assert_eq!(client.values(Form::Text, "SELECT 'ahead'").await, "ahead");
    let warnings = lab.set("query_processor_iterations", "1000000").await;
    assert!(
        warnings.contains("a loop of flags, which ends after 100 restarts"),
        "{warnings}"
    );
    for form in FORMS {
        assert_eq!(client.values(form, "SELECT 'ahead'").await, "behind");
        assert_eq!(client.values(form, "SELECT 'loop'").await, "loop!");
    }
    let steps = lab.explain("SELECT 'loop'").await;
    assert_eq!(steps.matches("the rules start again").count(), 100);
    assert!(steps.contains("query_processor_iterations is used up"));
    lab.set("query_processor_iterations", "0").await;
}

async fn fast_routes_follow_the_last_flag(lab: &Lab) {
    let route =
        format!("INSERT INTO {{p}}_query_rules_fast_routing VALUES ('', 'demo', 7, {OTHER}, '')");
    lab.admin(1, &route).await;
    let warnings = lab
        .rules(&[
            "match_digest = 'AS fast', flagOUT = 7",
            "flagIN = 7, match_digest = 'AS fast_not', apply = 1",
        ])
        .await;
    assert!(warnings.contains("rule_id 2, column apply"), "{warnings}");
    let mut client = lab.client(1).await;
    for form in FORMS {
        for (name, hostgroup) in [("fast", OTHER), ("fast_not", HOME), ("slow", HOME)] {
            client.values(form, &format!("SELECT 1 AS {name}")).await;
            assert_eq!(lab.hostgroups_of(1, name).await, [hostgroup], "{name}");
        }
    }
    lab.admin(1, "DELETE FROM {p}_query_rules_fast_routing")
        .await;
}

async fn a_sticky_connection_is_kept(lab: &Lab) {
    let warnings = lab
        .rules(&[
            "match_digest = 'AS sticks', sticky_conn = 1",
            "match_digest = 'AS sticks_not', sticky_conn = 0",
        ])
        .await;
    assert!(
        warnings.contains("rule_id 1, column sticky_conn"),
        "{warnings}"
    );
    for (form, name) in FORMS
        .into_iter()
        .flat_map(|form| [(form, "sticks"), (form, "sticks_not")])
    {
        let mut client = lab.client(1).await;
        client.values(form, &format!("SELECT 1 AS {name}")).await;
        let elsewhere = format!("/* hostgroup={OTHER} */ SELECT 1");
        let is_locked = client
            .query(&elsewhere)
            .await
            .is_err_and(|error| error.message.contains("locked"));
        assert_eq!(is_locked, name == "sticks", "{form:?} {name}");
    }
}
