//! `replace_pattern`.

use quorumsql_harness::client::{Client, FORMS, Form};

use crate::lab::{HOME, Lab, OTHER};

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    lab.root(
        "CREATE TABLE old_notes (id INT, v INT); INSERT INTO old_notes VALUES (1, 10);
         CREATE TABLE new_notes (id INT, v INT, w INT); INSERT INTO new_notes VALUES (1, 20, 21)",
    );
    step!(a_match_is_replaced_once(lab).await);
    step!(rules_route_what_they_rewrite(lab).await);
    step!(a_prepared_statement_keeps_its_shape(lab).await);
    step!(later_steps_judge_the_text_that_is_sent(lab).await);
    step!(the_cache_knows_the_text_that_is_sent(lab).await);
    step!(bad_input_is_bounded(lab).await);
}

async fn a_match_is_replaced_once(lab: &Lab) {
    let warnings = lab
        .rules(&[
            "match_pattern = 'ann', replace_pattern = 'annann'",
            "match_pattern = 'bob', replace_pattern = 'bobbob', re_modifiers = 'GLOBAL'",
            r"match_pattern = '(\d+) swap (\d+)', replace_pattern = '\2, \1'",
            "match_pattern = ' dropped', replace_pattern = ''",
            "match_pattern = 'first', replace_pattern = 'second'",
            "match_pattern = 'second', replace_pattern = 'third'",
            "match_digest = 'AS digest_a', match_pattern = 'digest_a', replace_pattern = 'digest_b'",
            "match_digest = 'AS digest_b', error_msg = 'rules see the digest of the client'",
            "match_pattern = 'né(?=e)', replace_pattern = 'nü'",
        ])
        .await;
    assert!(warnings.contains("rule_id 9, column match_pattern"));
    assert_eq!(warnings.matches("rule_id").count(), 1, "{warnings}");
    let cases = [
        ("SELECT 'Ann', 'ann'", "annann,ann"),
        ("SELECT 'bob', 'BOB', 'bob'", "bobbob,BOB,bobbob"),
        ("SELECT 1 swap 2", "2,1"),
        ("SELECT 'is dropped'", "is"),
        ("SELECT 'first'", "third"),
        ("SELECT 1 AS digest_a", "1"),
        ("SELECT 'né née'", "né nüe"),
        ("SELECT 'as it is'", "as it is"),
    ];
    let mut client = lab.client(1).await;
    for ((sql, expected), form) in cases.iter().flat_map(|case| FORMS.map(|form| (case, form))) {
        assert_eq!(client.values(form, sql).await, *expected, "{form:?} {sql}");
    }
    let steps = lab.explain("SELECT 'first', 1 swap 2").await;
    let sent = "rewrite|NULL|applied|replace_pattern of the rules|SELECT 'third', 2, 1";
    assert!(
        steps.contains(sent) && steps.contains("SELECT ?,?,?"),
        "{steps}"
    );
}

async fn rules_route_what_they_rewrite(lab: &Lab) {
    rewrite_to_new_notes(lab).await;
    let mut client = lab.client(1).await;
    for form in FORMS {
        assert_eq!(client.values(form, "SELECT v FROM old_notes").await, "20");
        assert_eq!(lab.hostgroups_of(1, "FROM new_notes").await, [OTHER]);
        assert_eq!(client.values(form, "SELECT v FROM new_notes").await, "20");
        assert_eq!(lab.hostgroups_of(1, "FROM new_notes").await, [HOME]);
    }
    if let Client::Pgsql(client) = &client {
        // Parse, Bind and Execute of the unnamed statement in one batch.
        let rows = client.query_typed("SELECT v FROM old_notes", &[]).await;
        assert_eq!(rows.unwrap()[0].get::<_, i32>(0), 20);
    }
}

async fn rewrite_to_new_notes(lab: &Lab) {
    lab.rules(&[&format!(
        "match_pattern = 'old_notes', replace_pattern = 'new_notes', destination_hostgroup = {OTHER}"
    )])
    .await;
}

async fn a_prepared_statement_keeps_its_shape(lab: &Lab) {
    const SQL: &str = "SELECT * FROM old_notes WHERE id = ?";
    rewrite_to_new_notes(lab).await;
    let mut client = lab.client(1).await;
    let rewritten = client.prepare(SQL).await.unwrap();
    // The two statements run on different connections than at the prepare.
    lab.rules(&[]).await;
    let plain = client.prepare(SQL).await.unwrap();
    let rows = client.execute(&rewritten, &[1]).await.unwrap();
    assert_eq!(rows, [["1", "20", "21"]]);
    lab.rules(&[&format!(
        "match_pattern = 'SELECT [*]', replace_pattern = 'SELECT id', destination_hostgroup = {OTHER}"
    )])
    .await;
    assert_eq!(client.execute(&rewritten, &[1]).await.unwrap(), rows);
    assert_eq!(client.execute(&plain, &[1]).await.unwrap(), [["1", "10"]]);
    let newer = client.prepare(SQL).await.unwrap();
    assert_eq!(client.execute(&newer, &[1]).await.unwrap(), [["1"]]);
}

/// The demo's reader hostgroup 20 is empty, so only the guard can let these statements succeed.
async fn later_steps_judge_the_text_that_is_sent(lab: &Lab) {
    let temporary = "CREATE TEMPORARY TABLE mine AS SELECT 7 AS a";
    lab.rules(&[
        "match_pattern = '^SELECT 1 AS bump', replace_pattern = 'UPDATE old_notes SET v = v + 1', \
         destination_hostgroup = 20",
        &format!("match_pattern = '^SELECT 1 AS keep', replace_pattern = '{temporary}'"),
    ])
    .await;
    for (form, expected) in FORMS.into_iter().zip(["11", "12"]) {
        let mut client = lab.client(1).await;
        let mut other = lab.client(1).await;
        client.values(form, "SELECT 1 AS bump").await;
        assert_eq!(lab.root("SELECT v FROM old_notes"), expected);
        client.values(form, "SELECT 1 AS keep").await;
        let missing = other.query("SELECT a FROM mine").await.unwrap_err();
        assert_eq!(missing.code, lab.pick("1146", "42P01"));
        assert_eq!(client.values(Form::Text, "SELECT a FROM mine").await, "7");
    }
    lab.set("routing_guard", "reject").await;
    for form in FORMS {
        let refused = lab.client(1).await.run(form, "SELECT 1 AS bump").await;
        assert!(
            refused
                .unwrap_err()
                .message
                .starts_with("routing guard: a write")
        );
    }
    lab.set("routing_guard", "redirect").await;
}

async fn the_cache_knows_the_text_that_is_sent(lab: &Lab) {
    let mut client = lab.client(1).await;
    for tenant in ["one", "two"] {
        let rule =
            format!("match_pattern = 'tenant', replace_pattern = '{tenant}', cache_ttl = 600000");
        lab.rules(&[&rule]).await;
        for form in FORMS {
            assert_eq!(client.values(form, "SELECT 'tenant'").await, tenant);
        }
    }
}

async fn bad_input_is_bounded(lab: &Lab) {
    let doubles = r"match_pattern = 'x+', replace_pattern = '\0\0\0\0\0\0\0\0'";
    let explodes = r"match_pattern = '(a+)+\1(?<!a)', error_msg = 'matched'";
    let odd = r"match_pattern = 'odd', replace_pattern = '\2'";
    let warnings = lab.rules(&[doubles, doubles, explodes, odd]).await;
    assert!(warnings.contains("rule_id 4, column replace_pattern: match_pattern has no group 2"));
    let mut client = lab.client(1).await;
    let many = "a".repeat(60);
    for form in FORMS {
        let length = |count| format!("SELECT length('{}')", "x".repeat(count));
        assert_eq!(client.values(form, &length(10_000)).await, "640000");
        let refused = client.run(form, &length(20_000)).await.unwrap_err();
        assert_eq!(refused.code, lab.pick("1148", "42501"));
        let reason = "query rule 2 cannot rewrite: the statement would grow by more than 1 MiB";
        assert_eq!(refused.message, reason);
        let undecided = client.run(form, &format!("SELECT '{many}'")).await;
        let reason =
            "query rule 3 cannot be checked: its pattern needs too many steps for this statement";
        assert_eq!(undecided.unwrap_err().message, reason);
        let long = format!("SELECT length('{}')", "ab".repeat(40_000));
        assert_eq!(client.values(form, &long).await, "80000");
    }
    let steps = lab.explain(&format!("SELECT '{many}'")).await;
    assert!(steps.contains("given up at the step limit"), "{steps}");
}
