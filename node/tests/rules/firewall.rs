//! The firewall: learning from all nodes, the three modes, and the ways that might lead around it.

use quorumsql_harness::client::{Client, FORMS, Form};
use quorumsql_harness::depth;

use crate::lab::Lab;

const READ: &str = "SELECT a FROM walled WHERE a = 1";
const OTHER_READ: &str = "SELECT a * 2 FROM walled";
const WRITE: &str = "DELETE FROM walled";

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    lab.rules(&[]).await;
    let mut client = lab.client(1).await;
    for sql in [
        "CREATE TABLE walled (a int)",
        "INSERT INTO walled VALUES (1)",
    ] {
        client.query(sql).await.unwrap();
    }
    stage!(the_list_is_learned_from_all_nodes(lab).await);
    stage!(detecting_counts_and_protecting_blocks(lab).await);
    stage!(no_text_leads_around_it(lab).await);
    stage!(it_judges_what_the_rules_make_of_a_statement(lab).await);
    step!(injections_are_refused_unless_their_fingerprint_is_listed(lab).await);
    step!(rows_are_checked_and_a_user_without_one_is_protected(lab).await);
    assert_eq!(lab.root("SELECT count(*) FROM walled"), "1");
    lab.set("firewall_whitelist_enabled", "false").await;
    client.query("DROP TABLE walled").await.unwrap();
}

async fn set_mode(lab: &Lab, mode: &str) {
    let update = format!("UPDATE {{p}}_firewall_whitelist_users SET mode = '{mode}'");
    lab.load("FIREWALL", &[&update]).await;
}

async fn assert_blocked(lab: &Lab, client: &mut Client, form: Form, sql: &str) {
    let error = client.run(form, sql).await.expect_err(sql);
    assert_eq!(
        (&*error.code, &*error.message),
        (lab.pick("1148", "42501"), "Firewall blocked this query"),
        "{form:?} {sql:.100}"
    );
}

async fn listed(lab: &Lab) -> Vec<String> {
    let sql = "SELECT comment FROM {p}_firewall_whitelist_rules ORDER BY 1";
    lab.admin(2, sql).await.concat()
}

async fn the_list_is_learned_from_all_nodes(lab: &Lab) {
    for node in 1..=3 {
        lab.admin(node, "TRUNCATE stats_{p}_query_digest").await;
    }
    lab.client(2).await.values(Form::Text, READ).await;
    let mut client = lab.client(3).await;
    client.values(Form::Prepared, OTHER_READ).await;
    // More than one INSERT holds.
    let many = depth(0, 600);
    for number in 0..many {
        client
            .query(&format!("SELECT 1 AS c{number}"))
            .await
            .unwrap();
    }
    lab.admin(1, "LEARN {p} FIREWALL USER 'nobody'").await;
    assert_eq!(listed(lab).await, [""; 0]);
    let warnings = lab.load("FIREWALL", &["LEARN {p} FIREWALL"]).await;
    assert!(warnings.contains("firewall_whitelist_enabled is false"));
    let learned = listed(lab).await;
    let last = &learned[many..];
    assert!(
        last.len() == 2 && last[0].contains('*') && last[1].contains("WHERE"),
        "{last:?}"
    );
    let users = "SELECT username, client_address, mode FROM runtime_{p}_firewall_whitelist_users";
    assert_eq!(lab.admin(3, users).await, [["demo", "", "DETECTING"]]);
    lab.set("firewall_whitelist_enabled", "true").await;
}

async fn detecting_counts_and_protecting_blocks(lab: &Lab) {
    let mut client = lab.client(2).await;
    assert_eq!(client.values(Form::Text, "SELECT 2 AS late").await, "2");
    let early = client.prepare("SELECT 3 AS early").await.unwrap();
    set_mode(lab, "PROTECTING").await;
    let error = client.execute(&early, &[]).await.unwrap_err();
    assert_eq!(error.message, "Firewall blocked this query");
    for form in FORMS {
        assert_eq!(client.values(form, &READ.replace('1', "0")).await, "");
        assert_eq!(client.values(form, OTHER_READ).await, "2");
        assert_blocked(lab, &mut client, form, WRITE).await;
        assert_blocked(lab, &mut client, form, &format!("{READ} OR 1 = 1")).await;
    }
    let counts = "SELECT digest_text, detected, blocked FROM stats_{p}_firewall_reset \
                  WHERE digest_text NOT LIKE '% OR %' ORDER BY 1";
    assert_eq!(
        lab.admin(2, &counts.replace("_reset", "")).await,
        [
            [WRITE, "0", "2"],
            ["SELECT ? AS early", "1", "1"],
            ["SELECT ? AS late", "1", "0"]
        ]
    );
    let totals = "SELECT Variable_Value FROM stats_{p}_global WHERE Variable_Name LIKE 'Firewall%'";
    assert_eq!(lab.admin(2, totals).await.concat(), ["2", "5"]);
    let explained = lab.explain(WRITE).await;
    assert!(explained.contains("is PROTECTING; schema 'demo', flagIN 0, digest 0x"));
    assert!(explained.ends_with("error: Firewall blocked this query"));

    let off = "UPDATE {p}_firewall_whitelist_rules SET active = 0 WHERE comment LIKE '%*%'";
    lab.load("FIREWALL", &[off, "LEARN {p} FIREWALL"]).await;
    assert_eq!(client.values(Form::Text, "SELECT 4 AS late").await, "4");
    client.execute(&early, &[]).await.unwrap();
    // Neither what was only blocked is learned, nor what the operator has turned off.
    assert_blocked(lab, &mut client, Form::Text, WRITE).await;
    assert_blocked(lab, &mut client, Form::Text, OTHER_READ).await;
    lab.admin(2, counts).await;
    set_mode(lab, "OFF").await;
    assert_eq!(client.values(Form::Text, OTHER_READ).await, "2");
    assert!(lab.admin(2, counts).await.is_empty());
}

async fn no_text_leads_around_it(lab: &Lab) {
    let long = format!(
        "SELECT coalesce({}) AS long_one FROM walled",
        ["a"; 1200].join(", ")
    );
    let code = lab.pick("PREPARE s FROM 'SELECT 1'", "DO 'BEGIN NULL; END'");
    set_mode(lab, "DETECTING").await;
    for sql in [&long, code, "BEGIN", "COMMIT"] {
        lab.client(3).await.query(sql).await.unwrap();
    }
    set_mode(lab, "PROTECTING").await;
    lab.load("FIREWALL", &["LEARN {p} FIREWALL"]).await;
    lab.client(1).await.query(code).await.unwrap();
    let mut client = lab.client(1).await;
    assert_eq!(client.values(Form::Text, &long).await, "1");
    for sql in [
        format!("{READ}; {READ}").as_str(),
        &format!("{READ}; {WRITE}"),
        &format!("ROLLBACK; {WRITE}"),
        &format!("{long}; {WRITE}"),
        &code.replace(lab.pick("SELECT 1", "NULL"), WRITE),
        lab.pick("SET sql_mode = ''", "SET work_mem = '8MB'"),
        lab.pick("/*!50000 DELETE FROM walled */", "COPY walled TO STDOUT"),
        lab.pick("SELECT a FROM walled -- \rWHERE a = 1", "TABLE walled"),
    ] {
        assert_blocked(lab, &mut client, Form::Text, sql).await;
    }
    client.query("BEGIN").await.unwrap();
    assert_blocked(lab, &mut client, Form::Prepared, WRITE).await;
    client.query("ROLLBACK").await.unwrap();
    assert_eq!(client.values(Form::Text, READ).await, "1");
    let elsewhere = lab.pick("information_schema", "postgres");
    let mut client = lab.login(1, ("demo", "demo"), elsewhere).await.unwrap();
    assert_blocked(lab, &mut client, Form::Text, "SELECT 4 AS late").await;
}

async fn it_judges_what_the_rules_make_of_a_statement(lab: &Lab) {
    lab.rules(&[
        &format!("match_pattern = '^SELECT 5 AS late$', replace_pattern = '{WRITE}', apply = 1"),
        &format!("match_pattern = '^SELECT unlisted$', replace_pattern = '{READ}', apply = 1"),
        "match_pattern = '^SELECT 6', flagOUT = 7",
        "flagIN = 7, apply = 1",
        "match_digest = '^DROP', error_msg = 'by a rule'",
    ])
    .await;
    let mut client = lab.client(3).await;
    for form in FORMS {
        assert_blocked(lab, &mut client, form, "SELECT 5 AS late").await;
        assert_eq!(client.values(form, "SELECT unlisted").await, "1");
        assert_blocked(lab, &mut client, form, "SELECT 6 AS late").await;
        let error = client.run(form, "DROP TABLE walled").await.unwrap_err();
        assert_eq!(error.message, "by a rule");
    }
    let flag = "UPDATE {p}_firewall_whitelist_rules SET flagIN = 7 WHERE comment LIKE '%late'";
    lab.load("FIREWALL", &[flag]).await;
    assert_eq!(client.values(Form::Text, "SELECT 6 AS late").await, "6");
    lab.rules(&[]).await;
}

async fn rows_are_checked_and_a_user_without_one_is_protected(lab: &Lab) {
    let bad = "UPDATE {p}_firewall_whitelist_rules SET digest = 'x' WHERE flagIN = 7";
    let refused = lab.try_load("FIREWALL", &[bad]).await.unwrap_err();
    assert!(refused.message.contains("digest must be 0x"), "{refused:?}");
    let empty = [
        "DELETE FROM {p}_firewall_whitelist_rules",
        "DELETE FROM {p}_firewall_whitelist_users",
    ];
    let warnings = lab.load("FIREWALL", &empty).await;
    assert!(warnings.contains("are PROTECTING"), "{warnings}");
    assert_blocked(lab, &mut lab.client(2).await, Form::Text, READ).await;
}

async fn injections_are_refused_unless_their_fingerprint_is_listed(lab: &Lab) {
    const INJECTED: &str = "SELECT a FROM walled WHERE 'b' = 'x' OR '1'='1'";
    let mut client = lab.client(1).await;
    set_mode(lab, "DETECTING").await;
    assert_eq!(client.values(Form::Text, INJECTED).await, "1");
    lab.set("automatic_detect_sqli", "true").await;
    for form in FORMS {
        assert_blocked(lab, &mut client, form, INJECTED).await;
    }
    let explained = lab.explain(INJECTED).await;
    let (_, rest) = explained
        .split_once("SQL injection, fingerprint ")
        .expect(&explained);
    let fingerprint = rest.split('\'').nth(1).unwrap();
    let allow = format!(
        "INSERT INTO {{p}}_firewall_whitelist_sqli_fingerprints (fingerprint) VALUES ('{fingerprint}')"
    );
    lab.load("FIREWALL", &[&allow]).await;
    assert_eq!(client.values(Form::Text, INJECTED).await, "1");
    lab.set("automatic_detect_sqli", "false").await;
    set_mode(lab, "PROTECTING").await;
}
