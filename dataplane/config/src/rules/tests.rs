use std::sync::{Arc, LazyLock};

use super::*;
use crate::origin::{NO_SCHEMA, Origin, OriginCache};

fn rule(rule_id: i64) -> RuleRow {
    RuleRow {
        rule_id,
        caseless: true,
        ..RuleRow::default()
    }
}

fn to(rule_id: i64, match_digest: &str, hostgroup: u32) -> RuleRow {
    let destination_hostgroup = Some(HostgroupId(hostgroup));
    RuleRow {
        match_digest: Some(match_digest.into()),
        destination_hostgroup,
        apply: true,
        ..rule(rule_id)
    }
}

fn compile(rows: Vec<RuleRow>) -> RuleSet {
    RuleSet::compile(rows, CompileOptions::default()).unwrap().0
}

fn origin(user: &str, schema: &str, client: &str, proxy_port: u16) -> Origin {
    Origin {
        user: user.into(),
        schema: schema.into(),
        client_addr: client.into(),
        proxy_addr: "127.0.0.1".into(),
        proxy_port,
        is_looked_up: false,
    }
}

fn input(sql: &str) -> RuleInput<'_> {
    static APP: LazyLock<Arc<Origin>> =
        LazyLock::new(|| Arc::new(origin("app", "shop", "10.1.2.3", 6033)));
    RuleInput {
        origin: &APP,
        digest: 7,
        digest_text: sql.as_bytes(),
        sql: sql.as_bytes(),
        flag: 0,
        seed: 1,
    }
}

/// Returns the outcome and the positions of the matching rules. Asserts that two cached
/// evaluations, one after `match_text`, and `explain` agree.
fn evaluate(
    rules: &RuleSet,
    cache: &mut RuleCache,
    input: &RuleInput<'_>,
) -> (RuleOutcome, Vec<usize>) {
    let mut hits = [Vec::new(), Vec::new()];
    let (tried, plain) = rules.explain(input);
    let matched =
        |tried: &RuleStep| tried.rule_id.is_some() && matches!(tried.result, "matched" | "applied");
    let position = |tried: &RuleStep| rules.ids().position(|id| Some(id) == tried.rule_id);
    let told = tried.iter().filter(|tried| matched(tried));
    let told: Vec<usize> = told.filter_map(position).collect();
    let fresh = rules.evaluate(input, &OriginCache::default(), cache, |position| {
        hits[0].push(position)
    });
    let cached = rules.evaluate(input, &OriginCache::default(), cache, |position| {
        hits[1].push(position)
    });
    assert_eq!((&fresh, &hits[0]), (&plain, &told), "fresh, {input:?}");
    assert_eq!((&cached, &hits[1]), (&plain, &told), "cached, {input:?}");
    if let Some(matched) = rules.match_text(input) {
        // An evaluation from flag 0 does not read the text again.
        let sql = if input.flag == 0 { b"" } else { input.sql };
        let later = RuleInput { sql, ..*input };
        let mut hits = Vec::new();
        let outcome = rules.evaluate(&later, &matched.into_cache(), cache, |at| hits.push(at));
        assert_eq!((&outcome, &hits), (&plain, &told), "matched, {input:?}");
    }
    (plain, told)
}

fn destination(rules: &RuleSet, sql: &str) -> Option<u32> {
    evaluate(rules, &mut RuleCache::default(), &input(sql))
        .0
        .destination
        .map(|hostgroup| hostgroup.0)
}

#[test]
fn the_classic_two_rules_split_reads_and_writes() {
    let rules = compile(vec![to(2, "^SELECT", 20), to(1, "^SELECT.*FOR UPDATE", 10)]);
    assert_eq!(rules.ids().collect::<Vec<_>>(), [RuleId(1), RuleId(2)]);
    assert_eq!(destination(&rules, "SELECT ?"), Some(20));
    assert_eq!(destination(&rules, "select a from t for update"), Some(10));
    assert_eq!(destination(&rules, "INSERT INTO t VALUES (?)"), None);
}

#[test]
fn every_criterion_can_exclude() {
    let with = |change: fn(&mut RuleRow)| {
        let mut row = RuleRow {
            destination_hostgroup: Some(HostgroupId(1)),
            ..rule(1)
        };
        change(&mut row);
        compile(vec![row])
    };
    let table: [(&str, RuleSet, bool); 18] = [
        ("user", with(|row| row.username = Some("app".into())), true),
        (
            "other user",
            with(|row| row.username = Some("APP".into())),
            false,
        ),
        (
            "any user",
            with(|row| row.username = Some(String::new())),
            true,
        ),
        (
            "schema",
            with(|row| row.schemaname = Some("shop".into())),
            true,
        ),
        (
            "other schema",
            with(|row| row.schemaname = Some("x".into())),
            false,
        ),
        ("flag", with(|row| row.flag_in = 1), false),
        (
            "client",
            with(|row| row.client_addr = Some("10.1.2.3".into())),
            true,
        ),
        (
            "client prefix",
            with(|row| row.client_addr = Some("10.1.%".into())),
            true,
        ),
        (
            "any client",
            with(|row| row.client_addr = Some("%".into())),
            true,
        ),
        (
            "other client",
            with(|row| row.client_addr = Some("10.2.%".into())),
            false,
        ),
        (
            "listener",
            with(|row| row.proxy_addr = Some("127.0.0.1".into())),
            true,
        ),
        ("other port", with(|row| row.proxy_port = Some(6034)), false),
        ("digest", with(|row| row.digest = Some(7)), true),
        ("other digest", with(|row| row.digest = Some(8)), false),
        (
            "digest text",
            with(|row| row.match_digest = Some("^select".into())),
            true,
        ),
        (
            "case",
            with(|row| (row.match_digest, row.caseless) = (Some("^select".into()), false)),
            false,
        ),
        (
            "negated",
            with(|row| {
                (row.match_digest, row.negate_match_pattern) = (Some("UPDATE".into()), true)
            }),
            true,
        ),
        (
            "pattern",
            with(|row| row.match_pattern = Some(r"\bt$".into())),
            true,
        ),
    ];
    for (name, rules, want) in table {
        assert_eq!(
            destination(&rules, "SELECT a FROM t").is_some(),
            want,
            "{name}"
        );
    }
}

#[test]
fn later_rules_overwrite_earlier_ones_column_by_column() {
    let rules = compile(vec![
        RuleRow {
            destination_hostgroup: Some(HostgroupId(1)),
            multiplex: Some(Multiplex::Pin),
            ..rule(1)
        },
        RuleRow {
            destination_hostgroup: Some(HostgroupId(2)),
            error_msg: Some("no".into()),
            ..rule(2)
        },
        RuleRow {
            ok_msg: Some("yes".into()),
            apply: true,
            ..rule(3)
        },
        RuleRow {
            destination_hostgroup: Some(HostgroupId(4)),
            ..rule(4)
        },
    ]);
    let (decision, hits) = evaluate(&rules, &mut RuleCache::default(), &input("SELECT ?"));
    assert_eq!(decision.destination, Some(HostgroupId(2)));
    assert_eq!(decision.destination_rule, Some(1));
    assert_eq!(
        (
            decision.multiplex,
            decision.error_msg.as_deref(),
            decision.ok_msg.as_deref()
        ),
        (Some(Multiplex::Pin), Some("no"), Some("yes"))
    );
    assert_eq!(hits, [0, 1, 2]);
}

#[test]
fn flags_chain_forwards_only() {
    let rules = compile(vec![
        RuleRow {
            flag_in: 1,
            destination_hostgroup: Some(HostgroupId(9)),
            ..rule(1)
        },
        RuleRow {
            match_digest: Some("^SELECT".into()),
            flag_out: Some(1),
            ..rule(2)
        },
        RuleRow {
            destination_hostgroup: Some(HostgroupId(8)),
            ..rule(3)
        },
        RuleRow {
            flag_in: 1,
            destination_hostgroup: Some(HostgroupId(7)),
            flag_out: Some(0),
            ..rule(4)
        },
        RuleRow {
            multiplex: Some(Multiplex::Unpin),
            ..rule(5)
        },
    ]);
    let (decision, hits) = evaluate(&rules, &mut RuleCache::default(), &input("SELECT ?"));
    assert_eq!(
        (decision.destination, hits),
        (Some(HostgroupId(7)), vec![1, 3, 4])
    );
    let (decision, hits) = evaluate(&rules, &mut RuleCache::default(), &input("UPDATE t"));
    assert_eq!(
        (decision.destination, hits),
        (Some(HostgroupId(8)), vec![2, 4])
    );
}

#[test]
fn a_bad_row_is_named() {
    let error = |row| RuleSet::compile(vec![rule(1), row], CompileOptions::default()).unwrap_err();
    let bad = error(RuleRow {
        match_digest: Some("a(b".into()),
        ..rule(7)
    });
    assert_eq!(
        bad.to_string(),
        "rule_id 7, column match_digest: unclosed group"
    );
    let bad = error(RuleRow {
        match_pattern: Some("[".into()),
        ..rule(8)
    });
    assert_eq!((bad.rule_id, bad.column), (8, "match_pattern"));
    let bad = error(RuleRow {
        client_addr: Some("10.%.1".into()),
        ..rule(9)
    });
    assert_eq!((bad.rule_id, bad.column), (9, "client_addr"));
}

#[test]
fn what_works_but_perhaps_not_as_meant_is_warned_about() {
    let rows = vec![
        RuleRow {
            flag_out: Some(5),
            ..rule(1)
        },
        to(2, "^SELECT(?!.*UPDATE)", 1),
    ];
    let (_, warnings) = RuleSet::compile(rows, CompileOptions::default()).unwrap();
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(
        warnings[0].contains("backtracking") && warnings[1].contains("flagIN = 5"),
        "{warnings:?}"
    );
}

#[test]
fn new_rules_forget_what_the_old_ones_decided() {
    let mut cache = RuleCache::default();
    let old = compile(vec![to(1, "^SELECT", 20)]);
    let new = compile(vec![to(1, "^SELECT", 30)]);
    assert_eq!(
        evaluate(&old, &mut cache, &input("SELECT ?")).0.destination,
        Some(HostgroupId(20))
    );
    assert_eq!(
        evaluate(&new, &mut cache, &input("SELECT ?")).0.destination,
        Some(HostgroupId(30))
    );
    assert_eq!(cache.len(), 1);
}

#[test]
fn the_cache_is_bounded_and_keeps_what_is_used() {
    let rules = compile(vec![to(1, "^SELECT", 20)]);
    let mut cache = RuleCache::default();
    for number in 0..20_000 {
        let text = format!("SELECT c{number}");
        rules.evaluate(
            &RuleInput {
                digest: number,
                ..input(&text)
            },
            &OriginCache::default(),
            &mut cache,
            |_| {},
        );
    }
    assert!(cache.len() <= 8192, "{}", cache.len());
    let long = "SELECT ".repeat(10_000);
    let before = cache.len();
    rules.evaluate(&input(&long), &OriginCache::default(), &mut cache, |_| {});
    assert_eq!(cache.len(), before);
}

/// Draws each column from few values, so that criteria often match.
fn random_rule(rule_id: i64, seed: &[u8; 12]) -> RuleRow {
    let pick = |n: usize, values: &[&str]| {
        values
            .get(usize::from(seed[n]) % (values.len() + 2))
            .map(|text| (*text).to_owned())
    };
    let optional = |n: usize| {
        seed[n]
            .is_multiple_of(4)
            .then_some(u32::from(seed[n] / 4) % 3)
    };
    RuleRow {
        read_consistency: None,
        rule_id,
        username: pick(0, &["app", "root"]),
        schemaname: pick(1, &["shop"]),
        flag_in: u32::from(seed[2] % 5).saturating_sub(2),
        client_addr: pick(3, &["10.%", "10.1.2.3"]).filter(|_| seed[3] >= 128),
        proxy_addr: None,
        proxy_port: seed[4]
            .is_multiple_of(5)
            .then_some(6033 + u16::from(seed[4] % 2)),
        digest: seed[5].is_multiple_of(6).then_some(u64::from(seed[5] % 2)),
        match_digest: pick(6, &["^SELECT", "FOR UPDATE$", "t1", "^(?!SELECT)"]),
        match_pattern: pick(7, &["1", "^.{9}$"]).filter(|_| seed[7] >= 128),
        negate_match_pattern: seed[8].is_multiple_of(4),
        caseless: !seed[8].is_multiple_of(3),
        global: seed[7].is_multiple_of(3),
        replace_pattern: pick(9, &["11", ""]),
        flag_out: optional(9),
        flag_outs: Vec::from_iter(optional(5).map(|flag| WeightedFlag { flag, weight: 1 })),
        actions: RuleActions {
            next_query_flag_in: optional(4).filter(|_| seed[4] >= 224),
            ..RuleActions::default()
        },
        destination_hostgroup: optional(10).map(HostgroupId),
        apply: seed[11].is_multiple_of(4),
        error_msg: seed[11].is_multiple_of(7).then(|| format!("e{rule_id}")),
        ok_msg: None,
        multiplex: Multiplex::try_from(i64::from(seed[11] % 3))
            .ok()
            .filter(|_| seed[11].is_multiple_of(5)),
        timeout: seed[11].is_multiple_of(7).then_some(seed[11].into()),
    }
}

#[test]
fn cached_and_uncached_evaluation_agree() {
    const TEXTS: [&str; 6] = [
        "SELECT ?",
        "select c from t1",
        "SELECT c FROM t1 FOR UPDATE",
        "UPDATE t1",
        "x",
        "",
    ];
    const SQL: [&str; 3] = ["SELECT 1", "SELECT 2", "UPDATE t1"];
    const USERS: [&str; 3] = ["app", "root", "bob"];
    bolero::check!()
        .with_type::<(Vec<[u8; 12]>, Vec<[u8; 6]>, u8)>()
        .for_each(|(rules, statements, iterations)| {
            let rows = rules
                .iter()
                .take(24)
                .zip(1..)
                .map(|(seed, rule_id)| random_rule(rule_id, seed))
                .collect();
            let options = CompileOptions {
                iterations: u32::from(iterations % 6).saturating_sub(3),
                ..CompileOptions::default()
            };
            let rules = RuleSet::compile(rows, options).unwrap().0;
            let mut cache = RuleCache::default();
            for seed in statements {
                let pick = |n: usize, count: usize| usize::from(seed[n]) % count;
                let client = ["10.1.2.3", "10.9.9.9", "::1"][pick(2, 3)];
                let from = origin(
                    USERS[pick(0, 3)],
                    ["shop", "x"][pick(1, 2)],
                    client,
                    6033 + u16::from(seed[3] % 2),
                );
                let statement = RuleInput {
                    origin: &Arc::new(from),
                    digest: u64::from(seed[4] % 2),
                    digest_text: TEXTS[pick(4, 6)].as_bytes(),
                    sql: SQL[pick(5, 3)].as_bytes(),
                    flag: u32::from(seed[5] / 64).saturating_sub(1),
                    seed: 1,
                };
                evaluate(&rules, &mut cache, &statement);
            }
        });
}

#[test]
fn fast_routes_follow_the_rules_unless_one_applied() {
    let rows = [
        ("app", "shop", 0, 5),
        ("", "shop", 0, 6),
        ("", "shop", 1, 7),
        ("app", "other", 2, 8),
        ("bob", "shop", 2, 9),
    ];
    let rows = rows.map(|(user, schema, flag, to)| {
        (
            schema.to_owned(),
            FastRoute {
                user: user.into(),
                flag,
                destination: HostgroupId(to),
            },
        )
    });
    let options = CompileOptions {
        fast_routes: Arc::new(rows.into_iter().collect()),
        ..CompileOptions::default()
    };
    let passes_on = |flag_out| RuleRow {
        apply: false,
        flag_out,
        ..to(1, "^SELECT", 20)
    };
    for (rows, expected) in [
        (vec![], 5),
        (vec![to(1, "^SELECT", 20)], 20),
        (vec![to(1, "^UPDATE", 20)], 5),
        (vec![passes_on(None)], 5),
        (vec![passes_on(Some(1))], 7),
        (vec![passes_on(Some(2))], 20),
    ] {
        let (rules, warnings) = RuleSet::compile(rows.clone(), options.clone()).unwrap();
        assert_eq!(
            (destination(&rules, "SELECT 1"), warnings.len()),
            (Some(expected), rows.iter().filter(|row| row.apply).count()),
            "{rows:?}"
        );
    }
}

#[test]
fn proxysql_s_name_for_no_schema_matches_a_session_without_one() {
    let route = FastRoute {
        user: "app".into(),
        flag: 0,
        destination: HostgroupId(5),
    };
    let options = CompileOptions {
        fast_routes: Arc::new([(NO_SCHEMA.to_owned(), route)].into_iter().collect()),
        ..CompileOptions::default()
    };
    let row = RuleRow {
        schemaname: Some(NO_SCHEMA.into()),
        ..to(1, "^SELECT", 20)
    };
    let (rules, _) = RuleSet::compile(vec![row], options).unwrap();
    for (schema, sql, expected) in [
        ("", "SELECT 1", Some(20)),
        ("", "DO 1", Some(5)),
        ("shop", "SELECT 1", None),
    ] {
        let origin = &Arc::new(origin("app", schema, "10.1.2.3", 6033));
        let input = RuleInput {
            origin,
            ..input(sql)
        };
        let (outcome, _) = evaluate(&rules, &mut RuleCache::default(), &input);
        assert_eq!(outcome.destination, expected.map(HostgroupId), "{sql}");
    }
}

#[test]
fn the_index_finds_every_rule_that_matches() {
    let patterns = [
        "^SELECT .* FROM (orders)$",
        "FROM (?:orders|items) WHERE",
        "(?i)Items",
        "(?:never)?(?:order)+s",
        "FROM archive",
        "caf\u{e9}s",
        r"\bWHERE\s+id\b",
        r"(?x) ord ers",
        "FROM (?!items)",
    ];
    let others = (0..200).map(|number| format!("FROM table_{number}$"));
    let all = patterns.map(String::from).into_iter().chain(others);
    let mut rows: Vec<_> = all
        .zip(0..)
        .map(|(pattern, rule_id)| RuleRow {
            match_pattern: Some(pattern),
            ..rule(rule_id)
        })
        .collect();
    rows[0].replace_pattern = Some("SELECT 1 FROM archive".into());
    rows[9].negate_match_pattern = true;
    let rules = compile(rows);
    for (sql, expected) in [
        ("select a from ORDERS", vec![0, 4, 8, 9]),
        ("DELETE FROM orders WHERE  id", vec![1, 3, 6, 7, 8, 9]),
        ("ITEMS caf\u{e9}s", vec![2, 5, 9]),
        ("SELECT 1 from TABLE_17", vec![8, 9, 26]),
        ("x", vec![9]),
    ] {
        let (_, hits) = evaluate(&rules, &mut RuleCache::default(), &input(sql));
        assert_eq!(hits, expected, "{sql}");
    }
    let index = rules.index.as_ref().unwrap();
    assert!(index.positions().count() > 200);
    assert_eq!(index.merge(b"UPDATE sbtest1 SET k = 1", &[]), None);
}

#[test]
fn the_patterns_of_a_user_with_many_rules_are_indexed() {
    let row = |user: &str, table: &str| RuleRow {
        username: Some(user.into()),
        match_pattern: Some(format!("FROM {table}$")),
        ..rule(0)
    };
    let of_app = (0..20).map(|number| row("app", &format!("table_{number}")));
    // More rules share this key than `app` has.
    let of_others = (0..100).map(|number| row(&format!("user{number}"), "table_3"));
    let mut rows = Vec::from_iter(of_app.chain(of_others));
    for (row, rule_id) in rows.iter_mut().zip(0..) {
        row.rule_id = rule_id;
    }
    rows[1].replace_pattern = Some("FROM table_17".into());
    rows[2].negate_match_pattern = true;
    rows[18].username = Some("another".into());
    let rules = compile(rows);
    assert_eq!(*rules.candidates(&input("SELECT 1")).positions, [2]);
    for (user, sql, expected) in [
        ("app", "select a from TABLE_2", vec![]),
        ("app", "SELECT a FROM table_1", vec![1, 2, 17]),
        ("app", "SELECT a FROM table_3", vec![2, 3]),
        ("app", "SELECT a FROM table_18", vec![2]),
        ("another", "SELECT a FROM table_18", vec![18]),
        ("user5", "SELECT a FROM table_3", vec![25]),
    ] {
        let origin = &Arc::new(origin(user, "shop", "10.1.2.3", 6033));
        let input = RuleInput {
            origin,
            ..input(sql)
        };
        let (_, hits) = evaluate(&rules, &mut RuleCache::default(), &input);
        assert_eq!(hits, expected, "{user}: {sql}");
    }
}

#[test]
fn the_index_of_digests_finds_every_rule_that_matches() {
    let row = |rule_id| RuleRow {
        match_digest: Some(format!("^SELECT .* FROM table_{rule_id}$")),
        ..rule(rule_id)
    };
    let mut rows: Vec<_> = (0..200).map(row).collect();
    rows[3].negate_match_pattern = true;
    rows[5].match_digest = Some("^S".into());
    rows[18].username = Some("another".into());
    let rules = compile(rows);
    assert_eq!(*rules.unindexed_digests, [3, 5]);
    for (sql, expected) in [
        ("select a from TABLE_17", vec![3, 5, 17]),
        (
            "SET STATEMENT a = ? FOR SELECT a FROM table_7",
            vec![3, 5, 7],
        ),
        ("SELECT a FROM table_18", vec![3, 5]),
        ("SELECT a FROM table_3", vec![5]),
    ] {
        let (_, hits) = evaluate(&rules, &mut RuleCache::default(), &input(sql));
        assert_eq!(hits, expected, "{sql}");
    }
}

#[test]
fn a_flag_leads_back_only_as_often_as_allowed() {
    let step = |rule_id, flag_in, flag_out| RuleRow {
        flag_in,
        flag_out: Some(flag_out),
        ..rule(rule_id)
    };
    for (iterations, hits, flag) in [(0, 1, 1), (1, 3, 1), (2, 3, 1), (u32::MAX, 101, 1)] {
        let options = CompileOptions {
            iterations,
            ..CompileOptions::default()
        };
        let rules = RuleSet::compile(vec![step(1, 1, 0), step(2, 0, 1)], options);
        let found = evaluate(&rules.unwrap().0, &mut RuleCache::default(), &input("x"));
        assert_eq!((found.1.len(), found.0.flag), (hits, flag), "{iterations}");
    }
}

#[test]
fn a_pattern_that_gives_up_refuses_the_statement() {
    let explodes = Some(r"^(a+)+\1(?<!a)$".to_owned());
    let text = "a".repeat(60);
    let by_digest = RuleRow {
        match_digest: explodes.clone(),
        ..rule(2)
    };
    let by_text = RuleRow {
        match_pattern: explodes,
        ..rule(2)
    };
    for row in [by_digest, by_text] {
        let with = |change: fn(&mut RuleRow)| {
            let mut row = row.clone();
            change(&mut row);
            row
        };
        let answers = RuleRow {
            ok_msg: Some("done".into()),
            ..rule(1)
        };
        for (rows, is_refused) in [
            (vec![answers, row.clone()], true),
            (vec![with(|row| row.negate_match_pattern = true)], true),
            (
                vec![with(|row| row.replace_pattern = Some("b".into()))],
                true,
            ),
            (vec![to(1, "a", 10), row.clone()], false),
            (vec![with(|row| row.flag_in = 1)], false),
            (
                vec![with(|row| row.client_addr = Some("::1".into()))],
                false,
            ),
            (vec![with(|row| row.username = Some("other".into()))], false),
        ] {
            let rules = compile(rows.clone());
            let (outcome, _) = evaluate(&rules, &mut RuleCache::default(), &input(&text));
            let error = outcome.error_msg.filter(|_| outcome.ok_msg.is_none());
            let names_rule = error.is_some_and(|text| text.starts_with("query rule 2 cannot be"));
            assert_eq!(names_rule, is_refused, "{rows:?}");
            assert_eq!(rules.blocks_digest(&input(&text)), is_refused, "{rows:?}");
        }
    }
}
