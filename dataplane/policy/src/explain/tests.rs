use std::collections::HashMap;
use std::sync::Arc;

use quorumsql_config::rules::{CompileOptions, RuleRow, RuleSet};
use quorumsql_config::{
    GuardMode, Placement, ReplicationPair, Server, ServerAddress, ServerStatus, Variables,
};

use super::*;

fn server(hostgroup: HostgroupId, host: &str, weight: u32, status: ServerStatus) -> Server {
    let address = ServerAddress {
        host: host.into(),
        port: 3306,
    };
    Server {
        status,
        weight,
        ..Server::new(hostgroup, address, 10)
    }
}

fn state(mode: GuardMode) -> RuntimeState {
    let writer = HostgroupId(10);
    let reader = HostgroupId(20);
    let to = |rule_id, pattern: &str, hostgroup| RuleRow {
        rule_id,
        match_digest: Some(pattern.into()),
        destination_hostgroup: Some(hostgroup),
        apply: true,
        ..RuleRow::default()
    };
    let other = RuleRow {
        username: Some("root".into()),
        ..to(1, "^SELECT", writer)
    };
    let later = RuleRow {
        flag_in: 7,
        ..to(2, "^SELECT", writer)
    };
    let no = RuleRow {
        rule_id: 3,
        match_pattern: Some("forbidden".into()),
        error_msg: Some("no".into()),
        apply: true,
        ..RuleRow::default()
    };
    let rules = vec![other, later, no, to(4, "^SELECT", reader)];
    let user = User::new("app", "", writer, 1);
    let strong = User {
        name: "strong".into(),
        read_consistency: Some(ReadConsistency::Strong),
        ..user.clone()
    };
    let side = ProtocolConfig {
        users: HashMap::from([user, strong].map(|user| (user.name.clone(), Arc::new(user)))),
        rules: Arc::new(
            RuleSet::compile(rules, CompileOptions::default())
                .unwrap()
                .0,
        ),
        pairs: ReplicationPair { writer, reader }.into(),
        variables: Arc::new(Variables {
            routing_guard: mode,
            ..Variables::default()
        }),
        ..ProtocolConfig::default()
    };
    let servers = vec![
        server(writer, "w", 1, ServerStatus::Online),
        server(reader, "a", 0, ServerStatus::Online),
        server(reader, "b", 5, ServerStatus::Shunned),
    ];
    let config = RuntimeConfig {
        index: 1,
        revision: 1,
        mysql: Arc::new(side),
        ..RuntimeConfig::default()
    };
    RuntimeState {
        config: Arc::new(config),
        placement: Arc::new(Placement::new(servers, Vec::new())),
    }
}

fn explain_lines(mode: GuardMode, sql: &str, user: &str) -> Vec<String> {
    let proxy = ("127.0.0.1".to_owned(), 6033);
    let query = ExplainQuery {
        protocol: Protocol::Mysql,
        sql: sql.into(),
        user: user.into(),
        schema: None,
        client: "127.0.0.1".into(),
        proxy,
    };
    let steps = explain(
        &state(mode),
        &[],
        Experience {
            refusals: &Refusals::default(),
            databases: &Databases::default(),
            plans: &PlanVerdicts::default(),
            pipeline_fitness: &Latest::default(),
        },
        &query,
    );
    let line = |step: ExplainStep| {
        let rule = step
            .rule_id
            .map_or(String::new(), |rule| format!(" {}", rule.0));
        format!(
            "{}{rule} | {} | {} | {}",
            step.kind, step.result, step.detail, step.effect
        )
    };
    steps.into_iter().skip(1).map(line).collect()
}

const NOT_ROOT: &str = "rule 1 | not matched | username: 'app' is not 'root' | ";
const LATER: &str = "rule 2 | skipped | flagIN 7, current 0 | ";
const ALLOWED: &str = "rule 3 | not matched | match_pattern: no match | ";
const TO_READER: &str = "rule 4 | applied | apply=1: the last rule | destination_hostgroup=20";

#[test]
fn a_read_is_followed_to_its_candidates() {
    let want = [
        NOT_ROOT,
        LATER,
        ALLOWED,
        TO_READER,
        "guard | kept | may run on reader hostgroup 20 of writer 10 | hostgroup 20",
        "server | not eligible | a:3306 ONLINE weight 0, connections 0 of 10, latency 0 us | weight 0: never chosen",
        "server | not eligible | b:3306 SHUNNED weight 5, connections 0 of 10, latency 0 us | shunned",
    ];
    assert_eq!(explain_lines(GuardMode::Redirect, "SELECT 1", "app"), want);
}

#[test]
fn what_a_reader_must_have_is_told() {
    let asks =
        "guard | redirected | a question about the server's role or replication | hostgroup 10";
    for mode in [GuardMode::Redirect, GuardMode::Reject] {
        assert_eq!(explain_lines(mode, "SELECT @@read_only", "app")[4], asks);
    }
    let left = "guard | kept | may run on reader hostgroup 20 of writer 10 (routing_guard is off) | hostgroup 20";
    assert_eq!(
        explain_lines(GuardMode::Off, "SELECT @@read_only", "app")[4],
        left
    );
    let strong = "consistency | applied | read_consistency is strong | a reader that has every acknowledged write, else hostgroup 10";
    assert_eq!(
        explain_lines(GuardMode::Redirect, "SELECT 1", "strong")[5],
        strong
    );
}

#[test]
fn the_guard_says_its_part() {
    let sql = "SELECT 1 FROM t FOR UPDATE";
    let redirected = "guard | redirected | a locking read | hostgroup 10";
    let writer = "server | eligible | w:3306 ONLINE weight 1, connections 0 of 10, latency 0 us | chosen by weight";
    assert_eq!(
        explain_lines(GuardMode::Redirect, sql, "app"),
        [NOT_ROOT, LATER, ALLOWED, TO_READER, redirected, writer]
    );
    let refused = explain_lines(GuardMode::Reject, sql, "app");
    assert!(
        refused[4].starts_with("guard | refused | a locking read | error: routing guard"),
        "{refused:?}"
    );
    assert_eq!(refused.len(), 5);
    let off = explain_lines(GuardMode::Off, sql, "app");
    assert_eq!(
        off[4],
        "guard | kept | a locking read (routing_guard is off) | hostgroup 20"
    );
}

#[test]
fn answers_defaults_pins_and_strangers() {
    let last = |sql, user| explain_lines(GuardMode::Redirect, sql, user).pop().unwrap();
    assert_eq!(
        last("UPDATE forbidden SET a = 1", "app"),
        "answer | refused | error_msg of a rule | error: no"
    );
    assert_eq!(
        last("COMMIT", "app"),
        "answer | applied | no transaction is open | OK"
    );
    let default = explain_lines(GuardMode::Redirect, "UPDATE t SET a = @x := 1", "app");
    assert_eq!(
        default[4],
        "default | applied | no rule names a hostgroup: default_hostgroup of 'app' | hostgroup 10"
    );
    assert_eq!(
        default[5],
        "guard | kept | hostgroup 10 is no reader of a pair | hostgroup 10"
    );
    assert!(
        default[6].starts_with("pin | applied | ")
            && default[6].contains("user variable, digest 0x"),
        "{default:?}"
    );
    assert!(
        last("UPDATE t SET a = 1", "").contains("say USER"),
        "{}",
        last("UPDATE t SET a = 1", "")
    );
    assert!(last("UPDATE t SET a = 1", "bob").contains("no active user 'bob'"));
}
