use quorumsql_documents::yaml;

use super::*;

const PLAIN: &str = "{username: app, default_hostgroup: 10}";
const STRONG: &str = r#"{username: app, attributes: '{"read_consistency": "strong"}'}"#;
const CACHE: &str = "rule_id: 5, active: 1, match_digest: '^SELECT .* FROM t', cache_ttl: 1000";
const SPLIT: &str = "active: 1, match_digest: '^[( ]*(SELECT|WITH)', destination_hostgroup: 20";

fn level(level: &str) -> String {
    format!(r#"attributes: '{{"read_consistency": "{level}"}}'"#)
}

/// `rules` are the insides of YAML's braces.
fn document(users: &str, rules: &[&str], more: &str) -> Document {
    let rules = rules.join("}, {");
    let text = format!("pgsql_users: [{users}]\npgsql_query_rules: [{{{rules}}}]\n{more}");
    yaml::parse(&text).expect("a valid document")
}

/// Asserts that there is one conflict and that its message has `part`, or none if `part` is empty.
#[track_caller]
fn assert_found(users: &str, rules: &[&str], more: &str, part: &str) {
    let found = all(Protocol::Pgsql, &document(users, rules, more));
    assert_eq!(found.len(), usize::from(!part.is_empty()), "{found:?}");
    let has_part = |conflict: &Conflict| conflict.message.contains(part);
    assert!(found.iter().all(has_part), "{found:?}");
}

#[test]
fn the_level_that_decides_is_named_if_it_is_strong() {
    let by_default = "pgsql_variables: {read_consistency: strong}";
    let weak_cache = format!("{CACHE}, {}", level("session"));
    let split = |id, of| format!("rule_id: {id}, {SPLIT}, {}", level(of));
    assert_found(PLAIN, &[CACHE], "", "");
    let both = format!("{STRONG}, {{username: other}}");
    assert_found(&both, &[CACHE], "", "5 has no effect for app: the user's");
    assert_found(&both, &[&format!("{CACHE}, username: other")], "", "");
    assert_found(PLAIN, &[CACHE], by_default, "pgsql-read_consistency is");
    assert_found(STRONG, &[&weak_cache], by_default, "");
    assert_found(STRONG, &[CACHE, &split(9, "session")], "", "");
    assert_found(PLAIN, &[&weak_cache, &split(9, "strong")], "", "rule 9 has");
    assert_found(PLAIN, &[&weak_cache, &split(1, "strong")], "", "");
    let last = format!("{CACHE}, apply: 1");
    assert_found(PLAIN, &[&last, &split(9, "strong")], "", "");
}

#[test]
fn other_settings_that_end_the_cache_are_named() {
    let own = format!("{CACHE}, username: app");
    let unshared = "pgsql_hostgroup_attributes: [{hostgroup_id: 10, multiplex: 0}]";
    let pool = |user, mode| format!("{{username: '{user}', database: '*', pool_mode: {mode}}}");
    let pools = |rows: &[String]| format!("pgsql_pools: [{}]", rows.join(", "));
    let all_in_session_mode = pool("*", "session");
    for (rule, more, part) in [
        (CACHE, "pgsql_variables: {query_cache_size_MB: 0}", "is 0"),
        (CACHE, "pgsql_variables: {multiplexing: false}", "is false"),
        (&own, unshared, "hostgroup 10 has multiplex = 0"),
        (&format!("{own}, destination_hostgroup: 20"), unshared, ""),
        (&format!("{CACHE}, multiplex: 0"), "", "column multiplex"),
        (&own, &pools(&[pool("app", "session")]), "pool_mode"),
        (CACHE, &pools(&[pool("app", "session")]), ""),
        (
            CACHE,
            &pools(&[all_in_session_mode, pool("app", "transaction")]),
            "",
        ),
    ] {
        assert_found(PLAIN, &[rule], more, part);
    }
    let first = format!("rule_id: 1, {SPLIT}, apply: 1");
    assert_found(PLAIN, &[&first, CACHE], "", "rule 1 comes first");
    let narrow = first.replace("WITH)", "WITH) .* FROM (u|v)");
    assert_found(PLAIN, &[&narrow, CACHE], "", "");
    let never = r#"{username: app, attributes: '{"sharing": "never"}'}"#;
    assert_found(never, &[&own], "", "sharing is never");
}

#[test]
fn a_rule_for_a_user_with_fast_forward_is_named() {
    let user = "{username: app, fast_forward: 1}";
    let refusal = "rule_id: 3, active: 1, match_digest: '^DROP', error_msg: never";
    assert_found(user, &[refusal, CACHE], "", "");
    let own = format!("{refusal}, username: app");
    assert_found(user, &[&own], "", "3 has no effect for app: fast_forward");
}

#[test]
fn only_the_load_of_a_module_with_a_part_in_the_conflict_warns() {
    let document = document(STRONG, &[CACHE], "");
    for (module, count) in [
        ("PGSQL USERS", 1),
        ("PGSQL QUERY RULES", 1),
        ("PGSQL VARIABLES", 0),
        ("MYSQL USERS", 0),
    ] {
        let found = warnings(&[module], &|_, table| table_of(&document, table));
        assert_eq!(found.len(), count, "{module}: {found:?}");
    }
}

#[test]
fn rows_that_point_at_a_hostgroup_without_servers_are_named() {
    let servers = "pgsql_servers: [{hostgroup_id: 10, hostname: db1}]";
    let pair = "pgsql_replication_hostgroups: [{writer_hostgroup: 10, reader_hostgroup: 20}]";
    let to = |id| format!("rule_id: 7, active: 1, destination_hostgroup: {id}");
    let lost = "{username: app, default_hostgroup: 1}, {username: old, active: 0}";
    let of_user = "pgsql_users (app) has default_hostgroup 1, which has no servers";
    let of_rule = "pgsql_query_rules (7) has destination_hostgroup 20, which has no servers";
    assert_found(lost, &[&to(10)], servers, of_user);
    assert_found(lost, &[&to(10)], "", "");
    assert_found(PLAIN, &[&to(20)], servers, of_rule);
    assert_found(PLAIN, &[&to(20)], &format!("{servers}\n{pair}"), "");
    assert_found("", &[&to(10)], servers, "pgsql_users is empty");
}

#[test]
fn settings_that_prevent_a_failover_or_defeat_a_split_are_named() {
    let domain = "pgsql_servers: [{hostgroup_id: 10, hostname: a}, {hostgroup_id: 20, hostname: b}]
pgsql_replication_hostgroups: [{writer_hostgroup: 10, reader_hostgroup: 20}]";
    let with = |variables: &str| format!("{domain}\npgsql_variables: {{{variables}}}");
    let managed = |executor: &str, copies: u8| {
        format!(
            "{}\nfailover_domains: [{{protocol: pgsql, writer_hostgroup: 10, executor: managed, \
             min_copies: {copies}}}]",
            with(&format!("executor_username: '{executor}'"))
        )
    };
    let idle = "rule_id: 1";
    assert_found(PLAIN, &[idle], &with("monitor_enabled: false"), "is off");
    assert_found(PLAIN, &[idle], &managed("executor", 1), "");
    assert_found(PLAIN, &[idle], &managed("executor", 2), "fewer than three");
    assert_found(PLAIN, &[idle], &managed("", 1), "nothing is protected");
    assert_found(PLAIN, &[idle], &managed("app", 1), "a client's account");

    let split = format!("rule_id: 9, {SPLIT}, username: app, comment: {SPLIT_COMMENT}");
    let only_readers = with("monitor_writer_is_also_reader: false");
    let earlier = "rule_id: 1, active: 1, match_digest: orders, destination_hostgroup: 10";
    assert_found(PLAIN, &[&split], &only_readers, "");
    assert_found(PLAIN, &[&split], domain, "many reads stay on the primary");
    assert_found(PLAIN, &[earlier, &split], &only_readers, "9 overrides");
    let inactive = split.replace("active: 1", "active: 0");
    assert_found(PLAIN, &[&inactive], domain, "is not active");
}
