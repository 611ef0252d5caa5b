use super::*;

fn rule(rule_id: i64, pattern: &str, change: impl FnOnce(&mut ai::Rule)) -> ai::Rule {
    let mut rule = ai::Rule {
        rule_id,
        match_pattern: (!pattern.is_empty()).then(|| pattern.into()),
        caseless: true,
        apply: true,
        ..ai::Rule::default()
    };
    change(&mut rule);
    rule
}

fn text(text: &str) -> Option<String> {
    Some(text.into())
}

fn config(rules: Vec<ai::Rule>) -> ai::Config {
    let target = ai::Target {
        id: "shop".into(),
        db_username: "reader".into(),
        default_schema: "Sales".into(),
        ..ai::Target::default()
    };
    ai::Config {
        rules,
        targets: vec![target],
        ..ai::Config::default()
    }
}

/// The steps as `result: detail`.
fn steps(config: &ai::Config, user: &str, tool: &str, subject: &str) -> Vec<String> {
    let input = ai::RuleQuestion {
        subject: subject.into(),
        user: user.into(),
        tool: tool.into(),
        ..ai::RuleQuestion::default()
    };
    let steps = explain(config, &input).unwrap();
    steps
        .iter()
        .map(|step| format!("{}: {}", step.result, step.detail))
        .collect()
}

fn verdict(config: &ai::Config, sql: &str) -> String {
    steps(config, "bob", "", sql).pop().unwrap()
}

#[test]
fn the_first_rule_with_apply_decides_and_comments_hide_nothing() {
    let config = config(vec![
        rule(1, "salary", |r| r.username = text("a*")),
        rule(2, "^select.* salary from", |r| {
            r.error_msg = text("private")
        }),
    ]);
    let sql = "/* x */ SELECT 'a\nb',/**/salary\n FROM t";
    assert_eq!(
        steps(&config, "ann", "", sql),
        [
            "matched: apply",
            "skipped: an earlier rule has decided",
            "allow: "
        ]
    );
    assert_eq!(
        steps(&config, "bob", "", sql),
        [
            "no match: username does not fit",
            "matched: error_msg; apply",
            "block: private"
        ]
    );
}

#[test]
fn chains_see_the_rewritten_text_and_limits_only_fall() {
    let config = config(vec![
        rule(1, r"old_(\w+)", |r| {
            (r.replace_pattern, r.global) = (text(r"new_\1$1\\"), true);
            (r.apply, r.flag_out, r.timeout_ms) = (false, Some(7), Some(100));
        }),
        rule(2, "", |r| r.error_msg = text("other chain")),
        rule(3, "", |r| {
            (r.flag_in, r.shadow, r.error_msg) = (7, true, text("counted"))
        }),
        rule(4, "new_b", |r| {
            (r.flag_in, r.timeout_ms, r.max_rows) = (7, Some(900), Some(5))
        }),
    ]);
    assert_eq!(
        verdict(&config, "SELECT old_a, old_b;"),
        r"rewrite: SELECT new_a$1\, new_b$1\; timeout_ms 100; max_rows 5"
    );
}

#[test]
fn each_condition_must_hold() {
    let fitting = rule(1, "secret", |r| {
        (r.target_id, r.db_username) = (text("shop"), text("reader"));
        (r.schemaname, r.tool_name) = (text("sales"), text("catalog.*"));
        (r.negate_match_pattern, r.ok_msg) = (true, text("fine"));
    });
    let first = |rule: &ai::Rule, subject: &str| {
        steps(
            &config(vec![rule.clone()]),
            "bob",
            "catalog_search",
            subject,
        )
        .remove(0)
    };
    assert_eq!(
        first(&fitting, r#"{"query": "x"}"#),
        "matched: OK_msg; apply"
    );
    assert_eq!(
        first(&fitting, r#"{"query": "secret"}"#),
        "no match: match_pattern does not fit"
    );
    assert_eq!(
        first(&fitting, r#"{"schema": "hr"}"#),
        "no match: schemaname does not fit"
    );
    type Column = fn(&mut ai::Rule) -> &mut Option<String>;
    let columns: [(&str, Column); 3] = [
        ("target_id", |r| &mut r.target_id),
        ("db_username", |r| &mut r.db_username),
        ("tool_name", |r| &mut r.tool_name),
    ];
    for (name, column) in columns {
        let mut other = fitting.clone();
        *column(&mut other) = text("other");
        assert_eq!(
            first(&other, "{}"),
            format!("no match: {name} does not fit")
        );
    }
}

#[test]
fn under_the_policy_block_only_a_rule_with_apply_allows() {
    let mut config = config(vec![
        rule(1, "", |r| (r.apply, r.timeout_ms) = (false, Some(50))),
        rule(2, "orders", |r| r.require_where = true),
    ]);
    config.settings.get_or_insert_default().block_by_default = true;
    assert_eq!(
        verdict(&config, "SELECT 1"),
        "block: no rule allows this call"
    );
    assert_eq!(
        verdict(&config, "SELECT 'where' FROM orders"),
        "block: the statement needs a WHERE clause"
    );
    assert_eq!(
        verdict(&config, "SELECT 1 FROM orders WHERE id = 1"),
        "timeout: timeout_ms 50"
    );
}

#[test]
fn a_rewriting_cannot_grow_without_bound() {
    let config = config(vec![rule(1, "a", |r| {
        (r.replace_pattern, r.global) = (Some("b".repeat(2_000)), true);
    })]);
    assert_eq!(
        verdict(&config, &"a".repeat(1_000)),
        "block: the rewritten call is longer than 1 MiB"
    );
}

#[test]
fn rules_that_cannot_work_are_refused() {
    let refusal = |rule| check(&[rule]).unwrap_err();
    assert_eq!(
        refusal(rule(12, "(", |_| {})),
        "rule_id 12: match_pattern: unclosed group"
    );
    assert!(refusal(rule(1, "a(?!b)", |_| {})).contains("use negate_match_pattern"));
    assert!(
        refusal(rule(1, "", |r| r.replace_pattern = text("x"))).contains("needs a match_pattern")
    );
}
