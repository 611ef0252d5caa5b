//! The rules, on a pair of PostgreSQL servers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_config::{HostgroupId, Protocol, ServerAddress, ServerStatus};
use quorumsql_host::lifecycle::Stage;
use quorumsql_observe::stats::client_errors::RefusalCause;
use quorumsql_observe::stats::inventory::{ConnectionEnds, SessionRow, SessionSummary};
use quorumsql_observe::stats::{LoginFailure, LoginFailureKind};
use quorumsql_proto::admin::{Alert, Problem};
use quorumsql_servers::login_warnings::WarnedLogin;
use quorumsql_servers::passwords::UnreadablePassword;
use quorumsql_servers::pool::ExemptConnections;
use quorumsql_servers::sharing::{Key, UnreadCatalog};
use quorumsql_topology::{CheckType, DomainId, DomainKind};

use super::findings;
use crate::locks::{Connection, Gap, LockTree, State};
use crate::mcp::{LoginFault, TargetState};
use crate::problems::merge::merge;
use crate::problems::observations::{
    DomainState, EmptyHostgroup, LimitState, NodeState, Observations, PoolState, Purpose,
    WriterChange,
};
use crate::problems::tracker::Tracker;
use crate::resources::Disk;
use crate::resources::certificates::CertificateUse;
use crate::servers::{Exclusion, ServerState};

const DOMAIN: DomainId = DomainId {
    protocol: Protocol::Pgsql,
    writer: HostgroupId(10),
};

fn address(host: &str) -> ServerAddress {
    ServerAddress {
        host: host.into(),
        port: 5432,
    }
}

fn exempt_a_connection(seen: &mut Observations) {
    seen.exempt_connections.push(ExemptConnections {
        protocol: Protocol::Mysql,
        hostgroup: HostgroupId(10),
        address: address("a"),
        count: 1,
        missing_grant: "GRANT SELECT ON mysql.proc TO `app`@`%`".into(),
    });
}

fn warn_at_login(seen: &mut Observations) {
    let login = WarnedLogin {
        server: seen.servers[0].address.clone(),
        user: "app".into(),
        database: "shop".into(),
    };
    let text = "role password will expire soon.".into();
    seen.login_warnings.push((login, text));
}

fn fail_catalog(seen: &mut Observations, database: &str) {
    let key = Key {
        protocol: Protocol::Pgsql,
        hostgroup: DOMAIN.writer,
        scope: database.into(),
    };
    let cause = "lock timeout".into();
    seen.unread_catalogs.push(UnreadCatalog { key, cause });
}

fn fail_target(seen: &mut Observations, fault: LoginFault) {
    let state = TargetState {
        detail: "wrong password".into(),
        fault: Some(fault),
        hostgroup: Some((Protocol::Pgsql, DOMAIN.writer)),
        ..TargetState::default()
    };
    seen.targets.insert("db".into(), state);
}

/// The primary `a` and its replica `b`, with 100 recent statements.
fn healthy() -> Observations {
    let server = |host, is_primary: bool| ServerState {
        domain: Some(DOMAIN),
        answers: Some(true),
        read_only: Some(!is_primary),
        was_primary: is_primary,
        ..ServerState::new(Protocol::Pgsql, address(host))
    };
    let mut seen = Observations {
        node: NodeState {
            has_leader: true,
            voters: 3,
            voters_reachable: 3,
            ..NodeState::default()
        },
        domains: vec![DomainState {
            id: DOMAIN,
            kind: DomainKind::Pair(CheckType::ReadOnly),
            is_managed: false,
            awaits_writer: false,
            is_frozen: false,
            is_fenced: false,
            is_undecided: false,
            alerts: Vec::new(),
            last_change: None,
            members: ["a", "b", "c"].map(address).into(),
        }],
        servers: vec![server("a", true), server("b", false)],
        pools: vec![PoolState {
            protocol: Protocol::Pgsql,
            hostgroup: DOMAIN.writer,
            address: address("a"),
            max_connections: 2,
            used: 2,
            queued: 0,
            is_stuck: false,
            failed_waits: 0,
            opened: 0,
            refused: 0,
            last_failure: LoginFailure::default(),
        }],
        ..Observations::default()
    };
    seen.clients[1].statements = 100;
    seen
}

fn empty(seen: &mut Observations, id: u32, purpose: Purpose) {
    seen.empty_hostgroups.push(EmptyHostgroup {
        protocol: Protocol::Pgsql,
        id: HostgroupId(id),
        purpose,
        servers: vec![address("a"), address("b")],
    });
}

fn kill_primary(seen: &mut Observations) {
    seen.servers[0].answers = Some(false);
    seen.servers[1].replication_fault = Some("it is connected to no source".into());
    empty(seen, 10, Purpose::Writer);
}

fn refuse(seen: &mut Observations, user: Option<&str>, cause: RefusalCause) {
    let clients = &mut seen.clients[1];
    (clients.refused_logins, clients.last_refusal_cause) = (3, cause);
    clients.last_refused_user = user.map(String::from);
}

/// Lets `count` logins of the user `shop` fail in the pool.
fn fail_logins(seen: &mut Observations, count: u64, kind: LoginFailureKind, target: &str) {
    seen.pools[0].refused = count;
    seen.pools[0].last_failure = LoginFailure {
        kind,
        message: "no".into(),
        user: "shop".into(),
        target: target.into(),
    };
}

fn lose_password(seen: &mut Observations) {
    seen.unreadable_passwords.push(UnreadablePassword {
        protocol: Protocol::Pgsql,
        reference: "file:/lost".parse().expect("a reference"),
        users: vec!["shop".into()],
        error: "it is empty".into(),
    });
}

fn fail_over(seen: &mut Observations) {
    seen.servers[0].answers = Some(false);
    seen.domains[0].last_change = Some(WriterChange {
        time_ms: 0,
        former: vec!["a:5432".into()],
        present: vec!["b:5432".into()],
        reason: "writer_down".into(),
        actor: "auto:1".into(),
    });
}

fn raise(seen: &mut Observations, name: &str) {
    let name = name.into();
    let message = String::new();
    seen.domains[0].alerts.push(Alert {
        name,
        message,
        ..Alert::default()
    });
}

/// Adds a `pool_size` that is used up, with `queued` waiters.
fn limit(seen: &mut Observations, queued: u64) -> &mut LimitState {
    let mut limit = LimitState::default();
    (limit.row.hostgroup, limit.row.column) = (Some(DOMAIN.writer), "pool_size");
    (limit.row.max, limit.row.held, limit.row.queued) = (2, 2, queued);
    seen.limits.push(limit);
    &mut seen.limits[0]
}

const fn seconds(count: u64) -> Option<Duration> {
    Some(Duration::from_secs(count))
}

/// The problems of a node whose observations have not changed for a minute.
fn problems(seen: &Observations) -> Vec<Problem> {
    let mut tracker = Tracker::default();
    let start = Instant::now();
    tracker.update(findings(seen), "n", start, 0);
    merge(
        &[&tracker.update(findings(seen), "n", start + Duration::from_secs(60), 0)],
        60_000,
    )
}

fn advise(seen: &mut Observations, name: &str, server: &str, message: &str) {
    let [name, server, message] = [name, server, message].map(String::from);
    seen.domains[0].alerts.push(Alert {
        name,
        message,
        server,
    });
}

/// Lets `count` statements run on the primary, and returns its empty tree.
fn run_long(seen: &mut Observations, count: usize, seconds: u64) -> &mut LockTree {
    let watched = seen
        .locks
        .entry((Protocol::Pgsql, address("a")))
        .or_default();
    watched.slow = vec![Duration::from_secs(seconds); count];
    let (tree, _) = watched.tree.insert((Arc::default(), Instant::now()));
    Arc::make_mut(tree)
}

/// Lets `count` statements wait for a lock of session 7.
fn lock<'a>(seen: &'a mut Observations, count: usize, kind: &str) -> &'a mut LockTree {
    let blocker = Connection {
        session: Some(("other".into(), 7)),
        blocks: count,
        ..Connection::default()
    };
    let waiter = Connection {
        session: Some((seen.node.name.clone(), 8)),
        waits_for: Some(kind.into()),
        time_ms: Some(5000),
        ..Connection::default()
    };
    let tree = run_long(seen, count, 5);
    tree.connections = [vec![blocker], vec![waiter; count]].concat();
    tree
}

fn gap() -> Gap {
    Gap {
        problem: "a grant is missing".into(),
        remedy: "Grant it.".into(),
    }
}

fn set_disk(seen: &mut Observations, free_mib: u64, size_mib: u64) {
    seen.resources.disk = Some(Disk {
        free_bytes: free_mib << 20,
        size_bytes: size_mib << 20,
        state_bytes: 0,
    });
}

fn set_descriptors(seen: &mut Observations, open: u64, limit: u64, needed: u64) {
    let resources = &mut seen.resources;
    (resources.open_fds, resources.max_fds, resources.needed_fds) =
        (Some(open), Some(limit), needed);
}

fn set_clocks(seen: &mut Observations, offsets_ms: [i64; 2]) {
    seen.peers.clock_offsets_ms = ["x", "y"]
        .map(String::from)
        .into_iter()
        .zip(offsets_ms)
        .collect();
}

fn lose_name(seen: &mut Observations, name: &str) {
    seen.dns_failures.insert(name.into(), "no such name".into());
}

#[test]
fn each_condition_has_the_severity_of_its_harm() {
    type Fault = fn(&mut Observations);
    #[rustfmt::skip]
    let cases: &[(Fault, &str)] = &[
        (|_| {}, ""),
        (kill_primary, "critical no_writer: server_down"),
        (|it| { kill_primary(it); it.node.idle_stage = Some(Stage::Starting); }, "warning node_not_serving"),
        (|it| empty(it, 1, Purpose::Default), "critical no_writer"),
        (|it| empty(it, 1, Purpose::Destination), "critical no_server"),
        (|it| empty(it, 1, Purpose::Unused), ""),
        (fail_over, "warning server_down: writer_changed"),
        (|it| { fail_over(it); it.now_ms = 600_000; }, "warning server_down"),
        (|it| { it.servers[1].answers = Some(false); it.servers[1].exclusion = Some(Exclusion::Downtime); }, "info server_offline"),
        (|it| it.servers[1].exclusion = Some(Exclusion::Shunned(String::new())), "warning server_shunned"),
        (|it| it.servers[1].replication_fault = Some(String::new()), "warning replica_stopped"),
        (|it| { it.servers[1].answers = Some(false); it.servers[1].exclusion = Some(Exclusion::Status(ServerStatus::OfflineHard)); it.servers[1].is_partly_offline = true; }, "warning server_down"),
        (|it| it.servers[1].lag = seconds(10), ""),
        (|it| it.servers[1].lag = seconds(11), "warning replica_lagging"),
        (|it| (it.servers[1].lag, it.servers[1].max_lag) = (seconds(11), seconds(3600)), ""),
        (|it| it.pools[0].queued = 1, "warning pool_full"),
        (|it| (it.pools[0].queued, it.pools[0].is_stuck) = (1, true), "critical pool_full"),
        (|it| it.pools[0].failed_waits = 1, "critical pool_full"),
        (|it| it.pools[0].is_stuck = true, ""),
        (|it| { limit(it, 0); }, ""),
        (|it| { limit(it, 1); }, "warning pool_full"),
        (|it| limit(it, 1).is_stuck = true, "critical pool_full"),
        (|it| limit(it, 0).recent_timeouts = 1, "critical pool_full"),
        (|it| { limit(it, 1); kill_primary(it); }, "critical no_writer: server_down"),
        (|it| it.pools[0].refused = 3, "critical server_logins_refused"),
        (|it| (it.pools[0].refused, it.pools[0].opened) = (3, 1), "warning server_logins_refused"),
        (|it| it.clients[1].refused_logins = 2, ""),
        (|it| it.clients[1].refused_logins = 500, "warning logins_refused"),
        (|it| it.clients[0].refused_logins = 10, "warning logins_refused"),
        (|it| (it.clients[1].refused_logins, it.clients[1].logins_over_limit) = (3, 3), "critical logins_refused"),
        (|it| it.clients[1].outages = 4, "warning statements_failing"),
        (|it| it.clients[1].abandoned = 5, "critical statements_failing"),
        (|it| it.clients[1].rejections = 24, ""),
        (|it| it.clients[1].rejections = 100, "warning statements_failing"),
        (|it| it.node.voters_reachable = 1, "critical no_quorum"),
        (|it| it.node.has_leader = false, "critical no_quorum"),
        (|it| it.node.config_diverged = true, "critical node_trouble"),
        (|it| it.node.config_refusal = Some("line 1: no such table".into()), "warning config_refused"),
        (|it| it.domains[0].is_fenced = true, "critical node_fenced"),
        (|it| it.domains[0].alerts.push(Alert { name: "writer_unproven".into(), message: "a. To do: b".into(), ..Alert::default() }), "critical failover_alert"),
        (|it| raise(it, "storage_full"), "critical writes_stalled"),
        (|it| { raise(it, "up_unknown"); raise(it, "up_unknown"); }, "warning failover_alert"),
        (|it| raise(it, "promotion_refused"), "critical failover_alert"),
        (|it| raise(it, "promotion_waits"), "critical failover_alert"),
        (|it| raise(it, "unprotected"), "warning failover_alert"),
        (|it| raise(it, "unprepared"), "warning failover_alert"),
        (|it| raise(it, "needs_rejoin"), "warning failover_alert"),
        (|it| raise(it, "follower_broken"), "warning failover_alert"),
        (|it| raise(it, "cutover_abandoned"), "warning failover_alert"),
        (|it| { it.servers[1].exclusion = Some(Exclusion::Shunned(String::new())); it.servers[1].is_foreign = true; }, ""),
        (|it| raise(it, "frozen"), "info failover_alert"),
        (|it| raise(it, "replica_down"), ""),
        (|it| { lock(it, 1, "row"); }, "warning lock_waits"),
        (|it| { lock(it, 9, "advisory"); }, "info lock_waits"),
        (|it| { lock(it, 10, "advisory"); }, "critical lock_waits"),
        (|it| { lock(it, 2, "table"); advise(it, "stalled", "a:5432", "none is answered"); it.pools[0].queued = 1; }, "critical lock_waits: writes_stalled pool_full"),
        (|it| { lock(it, 1, "advisory"); (it.pools[0].used, it.pools[0].queued) = (50, 1); }, "warning pool_full, info lock_waits"),
        (|it| { lock(it, 20, "row").connections[0].state = State::Committing; advise(it, "acks_missing", "a:5432", "commits wait"); }, "critical writes_stalled: lock_waits"),
        (|it| { run_long(it, 9, 600); }, ""),
        (|it| { run_long(it, 50, 59); }, ""),
        (|it| { run_long(it, 10, 60); }, "warning statements_hanging"),
        (|it| run_long(it, 3, 10).gap = Some(gap()), "warning statements_hanging"),
        // A client's own error.
        (|it| (it.clients[1].outages, it.clients[1].lost) = (9, 9), ""),
        (|it| (it.clients[1].outages, it.clients[1].lost) = (50, 50), "warning statements_failing"),
        // Several findings with one cause.
        (|it| { kill_primary(it); (it.clients[1].outages, it.clients[1].lost) = (9, 9); }, "critical no_writer: statements_failing server_down"),
        (|it| { kill_primary(it); empty(it, 20, Purpose::Destination); raise(it, "promotion_refused"); }, "critical no_writer: failover_alert no_server server_down"),
        (|it| { fail_over(it); advise(it, "needs_rejoin", "a:5432", ""); raise(it, "unprotected"); }, "warning server_down: failover_alert failover_alert writer_changed"),
        (|it| { fail_over(it); raise(it, "failover_at_risk"); }, "warning server_down: failover_alert writer_changed"),
        (|it| { fail_over(it); advise(it, "unprepared", "b:5432", ""); }, "warning failover_alert, warning server_down: writer_changed"),
        (|it| { it.servers[1].answers = Some(false); raise(it, "acks_missing"); it.pools[0].queued = 1; }, "critical server_down: writes_stalled pool_full"),
        (|it| { it.servers[1].answers = Some(false); it.clients[1].outages = 9; }, "critical statements_failing, warning server_down"),
        (|it| (it.pools[0].failed_waits, it.clients[1].outages) = (9, 9), "critical pool_full: statements_failing"),
        (|it| (it.node.has_leader, it.domains[0].is_fenced) = (false, true), "critical no_quorum: node_fenced"),
        (|it| { kill_primary(it); refuse(it, None, RefusalCause::Unchecked); }, "critical no_writer: logins_refused server_down"),
        (|it| { lose_password(it); refuse(it, Some("shop"), RefusalCause::Denied); }, "critical password_unreadable: logins_refused"),
        (|it| { lose_password(it); fail_logins(it, 9, LoginFailureKind::UnreadablePassword, ""); it.clients[1].outages = 9; }, "critical password_unreadable: statements_failing"),
        (|it| { fail_catalog(it, "blog"); fail_catalog(it, "shop"); }, "warning catalog_unread"),
        (|it| { fail_catalog(it, "shop"); it.ungranted_catalogs = std::mem::take(&mut it.unread_catalogs); }, "warning grant_missing"),
        (exempt_a_connection, "warning pool_exceeded"),
        (warn_at_login, "warning server_warning"),
        (|seen| seen.is_monitor_behind = true, "warning checks_behind"),
        // Agents.
        (|it| it.mcp_failure = "no quorum".into(), "warning mcp_down"),
        (|it| fail_target(it, LoginFault::NoPassword), "warning target_failing"),
        (|it| { fail_target(it, LoginFault::Refused); fail_logins(it, 1, LoginFailureKind::AccessDenied, "db"); }, "warning target_failing: server_logins_refused"),
        (|it| { fail_target(it, LoginFault::NoConnection); kill_primary(it); }, "critical no_writer: server_down target_failing"),
        (|it| it.failing_endpoints = [("m".into(), "zeros".into())].into(), "warning endpoint_failing"),
        (|it| it.issuer_error = "status 500".into(), "warning issuer_failing"),
        // A node's own trouble.
        (|it| { it.node.consensus_stopped = Some("Full.".into()); it.node.has_leader = false; it.domains[0].is_fenced = true; set_disk(it, 0, 100); }, "critical node_trouble: node_fenced disk_low"),
        (|it| (it.node.has_leader, it.peers.quorum_on) = (false, Some("x".into())), "critical node_cut_off"),
        (|it| (it.node.has_leader, it.node.voters, it.node.awaits_finalize) = (false, 0, true), ""),
        (|it| { kill_primary(it); it.peers.reached.insert((Protocol::Pgsql, address("a")), "x".into()); }, "critical node_cut_off: no_writer server_down"),
        // Future harm.
        (|it| it.expiries = vec![(CertificateUse::Server, 22 * 86_400)], ""),
        (|it| it.expiries = vec![(CertificateUse::Server, 20 * 86_400)], "warning certificate_expiring"),
        (|it| (it.expiries, it.pools[0].refused) = (vec![(CertificateUse::PgsqlP2s, -1)], 1), "critical certificate_expiring: server_logins_refused"),
        (|it| it.tls_faults = vec!["key.pem: no key".into()], "warning certificate_refused"),
        (|it| set_disk(it, 101, 1000), ""),
        (|it| set_disk(it, 99, 1000), "warning disk_low"),
        (|it| set_disk(it, 6000, 1_000_000), ""),
        (|it| set_descriptors(it, 50, 1024, 1024), ""),
        (|it| set_descriptors(it, 50, 1024, 2048), "warning descriptors_low"),
        (|it| { set_descriptors(it, 1000, 1024, 1024); it.clients[1].logins_over_limit = 1; }, "critical descriptors_low: logins_refused"),
        (|it| set_clocks(it, [100, 60_000]), ""),
        (|it| set_clocks(it, [60_100, 60_000]), "warning clock_skew"),
        (|it| lose_name(it, "b"), "warning dns_failing"),
        (|it| { lose_name(it, "a"); kill_primary(it); }, "critical no_writer: dns_failing server_down"),
        (|it| { lose_name(it, "a"); kill_primary(it); it.servers[0].error = "no such name".into(); }, "critical dns_failing: no_writer server_down"),
    ];
    let describe = |problem: &Problem| {
        let beneath = Vec::from_iter(problem.consequences.iter().map(|it| it.kind.as_str()));
        let text = format!(
            "{} {}: {}",
            problem.severity,
            problem.kind,
            beneath.join(" ")
        );
        text.trim_end_matches([':', ' ']).to_owned()
    };
    for (number, (fault, expected)) in cases.iter().enumerate() {
        let mut seen = healthy();
        fault(&mut seen);
        let names = Vec::from_iter(problems(&seen).iter().map(describe));
        assert_eq!(names.join(", "), *expected, "case {number}");
        for finding in &findings(&seen) {
            let texts = [&finding.summary, &finding.cause, &finding.action];
            let is_plain = |text: &&String| text.ends_with('.') && !text.contains(['`', '{']);
            assert!(texts.iter().all(is_plain), "{finding:?}");
        }
    }
}

#[test]
fn only_a_blocker_that_the_server_has_named_is_to_be_killed() {
    let mut seen = healthy();
    lock(&mut seen, 2, "row");
    assert!(problems(&seen)[0].action.contains("KILL CONNECTION 7"));

    let tree = lock(&mut seen, 2, "row");
    tree.connections[0].is_guess = true;
    tree.gap = Some(gap());
    let Problem { cause, action, .. } = &problems(&seen)[0];
    assert!(cause.contains("only a guess") && cause.contains("session 7"));
    assert!(action.contains("Grant it.") && !action.contains("KILL"));

    lock(&mut seen, 2, "row").connections[0].state = State::Committing;
    assert!(!problems(&seen)[0].action.contains("KILL"));
}

#[test]
fn a_change_of_the_writer_asks_for_nothing_once_the_former_is_a_replica() {
    let mut seen = healthy();
    fail_over(&mut seen);
    let former = &mut seen.servers[0];
    former.answers = Some(true);
    former.was_primary = false;
    former.sources = vec!["b:5432".into()];
    assert!(problems(&seen)[0].action.starts_with("Nothing"));
    seen.now_ms = 60_000;
    assert_eq!(problems(&seen), []);
}

#[test]
fn a_timeout_at_a_full_pool_blames_no_server() {
    let mut seen = healthy();
    seen.pools[0].failed_waits = 9;
    seen.clients[1].outages = 9;
    let summary = &problems(&seen)[0].consequences[0].summary;
    assert!(summary.contains("free server connection"), "{summary}");
}

#[test]
fn a_pool_that_pins_fill_is_not_blamed_on_transactions() {
    let holder = |in_transaction| SessionRow {
        summary: SessionSummary {
            hostgroup: Some(DOMAIN.writer),
            is_pinned: true,
            in_transaction,
            ..SessionSummary::default()
        },
        server: Some(ConnectionEnds {
            address: address("a"),
            local: SessionRow::default().client,
            id: None,
        }),
        ..SessionRow::default()
    };
    for (in_transaction, names_pins) in [(false, true), (true, false)] {
        let mut seen = healthy();
        seen.pools[0].queued = 1;
        seen.holders[Protocol::Pgsql.index()] = vec![holder(in_transaction); 2];
        let action = &problems(&seen)[0].action;
        let has_advice = action.starts_with("Most connections are pinned");
        assert_eq!(has_advice, names_pins, "{action}");
    }
}

#[test]
fn the_advice_of_an_alert_is_the_one_remedy_of_its_cause() {
    let mut seen = healthy();
    fail_over(&mut seen);
    advise(
        &mut seen,
        "needs_rejoin",
        "a:5432",
        "a:5432 was a primary. To do: rewind it",
    );
    let problem = &problems(&seen)[0];
    assert_eq!(problem.action, "Rewind it.");
    assert_eq!(problem.consequences[0].cause, "a:5432 was a primary.");
}

#[test]
fn the_risk_that_a_failover_leaves_is_listed_at_once() {
    for (since_failover_ms, is_listed) in [(1000, true), (60_000, false)] {
        let mut seen = healthy();
        fail_over(&mut seen);
        // The old primary has left the configuration, so no finding waits for that cause.
        seen.servers.remove(0);
        seen.now_ms = since_failover_ms;
        raise(&mut seen, "failover_at_risk");
        let listed = Tracker::default().update(findings(&seen), "n", Instant::now(), 0);
        let has_risk = (listed.iter()).any(|it| it.problem.name == "failover_at_risk");
        assert_eq!(has_risk, is_listed, "after {since_failover_ms} ms");
    }
}

#[test]
fn a_former_primary_is_to_be_rewound_and_never_started() {
    for fault in [kill_primary, fail_over] {
        let mut seen = healthy();
        fault(&mut seen);
        for finding in findings(&seen) {
            let action = finding.action.to_lowercase();
            assert!(
                action.contains("rebuil") && !action.contains("start"),
                "{action}"
            );
        }
    }
}

#[test]
fn nobody_is_told_to_promote_by_hand_in_a_managed_domain() {
    for (is_frozen, expected) in [(false, "Do not change"), (true, "FAILOVER UNFREEZE")] {
        let mut seen = healthy();
        (seen.domains[0].is_managed, seen.domains[0].is_frozen) = (true, is_frozen);
        kill_primary(&mut seen);
        let action = &findings(&seen)[0].action;
        assert!(action.contains(expected), "{action}");
    }
}

#[test]
fn a_restored_managed_domain_without_its_primary_needs_force() {
    for (is_frozen, expected) in [(false, "HOSTGROUP 10 FORCE"), (true, "FAILOVER UNFREEZE")] {
        let mut seen = healthy();
        seen.domains[0].awaits_writer = true;
        seen.domains[0].is_frozen = is_frozen;
        kill_primary(&mut seen);
        let action = &findings(&seen)[0].action;
        assert!(action.contains(expected), "{action}");
    }
}

#[test]
fn a_writer_that_an_operator_has_taken_out_is_to_be_put_back() {
    let drained = Exclusion::Status(ServerStatus::OfflineSoft);
    for (exclusion, command) in [
        (drained, "LOAD PGSQL SERVERS"),
        (Exclusion::Quarantine, "FAILOVER RELEASE 'a:5432'"),
    ] {
        let mut seen = healthy();
        seen.servers[0].exclusion = Some(exclusion);
        empty(&mut seen, 10, Purpose::Writer);
        let finding = &findings(&seen)[0];
        assert!(finding.cause.contains("by an operator"), "{finding:?}");
        assert!(finding.action.contains(command), "{finding:?}");
    }
}

#[test]
fn an_outage_leads_with_stopped_writes_and_the_quickest_remedy() {
    let mut seen = healthy();
    fail_over(&mut seen);
    (seen.domains[0].is_managed, seen.node.config_diverged) = (true, true);
    advise(&mut seen, "needs_rejoin", "a:5432", "a. To do: rewind it");
    raise(&mut seen, "acks_missing");
    let expect = |seen: &Observations, cause: &str, remedy: &str| {
        let first = &problems(seen)[0];
        let summary = "Writes to hostgroup 10 have been stopped for 60 s (PostgreSQL).";
        assert_eq!(first.summary, summary);
        assert!(first.cause.contains(cause), "{first:?}");
        assert!(first.action.starts_with(remedy), "{first:?}");
    };
    expect(&seen, "a:5432", "Make a:5432 a replica: rewind it. If");
    seen.servers.push(ServerState {
        domain: Some(DOMAIN),
        answers: Some(false),
        ..ServerState::new(Protocol::Pgsql, address("c"))
    });
    expect(&seen, "c:5432", "Bring the replica c:5432 back.");
    empty(&mut seen, 10, Purpose::Writer);
    advise(&mut seen, "promotion_refused", "", "no. To do: start b");
    expect(&seen, "has no writer", "Start b.");
}

#[test]
fn a_failing_name_is_blamed_only_for_connections_that_fail() {
    let blames = |seen: &Observations| {
        let found = super::decay::findings(seen);
        found
            .iter()
            .any(|finding| finding.summary.contains("connections"))
    };
    let mut seen = healthy();
    lose_name(&mut seen, "a");
    assert!(!blames(&seen));
    kill_primary(&mut seen);
    seen.servers[0].error = "no such name".into();
    assert!(blames(&seen));
}

#[test]
fn a_lost_zone_is_one_problem_with_its_count() {
    let mut seen = healthy();
    (seen.servers, seen.pools) = Default::default();
    let template = seen.domains.remove(0);
    for number in 1000..1500 {
        let id = DomainId {
            writer: HostgroupId(number),
            ..DOMAIN
        };
        let primary = address(&format!("db{number}"));
        seen.servers.push(ServerState {
            domain: Some(id),
            answers: Some(false),
            was_primary: true,
            ..ServerState::new(id.protocol, primary.clone())
        });
        seen.empty_hostgroups.push(EmptyHostgroup {
            protocol: id.protocol,
            id: id.writer,
            purpose: Purpose::Writer,
            servers: vec![primary.clone()],
        });
        seen.domains.push(DomainState {
            id,
            members: vec![primary],
            alerts: Vec::new(),
            last_change: None,
            ..template
        });
    }
    let [only] = &problems(&seen)[..] else {
        panic!("{:?}", problems(&seen));
    };
    let summary = "500 alerts of this kind, such as: PostgreSQL hostgroup 1000 has no writer";
    assert!(only.summary.starts_with(summary), "{only:?}");
    let effects = Vec::from_iter(only.consequences.iter().map(|it| &it.summary));
    let down = "500 alerts of this kind, such as: PostgreSQL server db1000:5432 does not answer.";
    assert_eq!(effects, [down]);
}
