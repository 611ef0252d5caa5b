//! Tests how rows, roles and observations become `runtime_mysql_servers`, and LOAD's refusals and
//! warnings.

use quorumsql_config::{Protocol, ServerAddress};
use quorumsql_store::command::{TableRows, Validator as _};
use quorumsql_topology::{
    Assignment, DomainState, GaleraFacts, MysqlFacts, Observation, Observations, Phase,
    ServerFacts, Vote,
};

use crate::attributes::AttributeRows;
use crate::narrowing::Limits;
use crate::placement::{Conditions, place};
use crate::rows::tests::{server, table};
use crate::{RowValidator, domains, rows};

/// Builds the module `MYSQL SERVERS`. `servers` is a list such as `10a 20b:OFFLINE_SOFT`, with
/// falling weights. `kind` is `pair`, or for example `galera2`, whose digit is
/// `writer_is_also_reader`. The hostgroups are 10 (writer), 20 (reader), 30 (backup) and 40
/// (offline).
fn module(kind: &str, servers: &str) -> Vec<TableRows> {
    let row = |(at, word): (usize, &str)| {
        let row = server(
            word[..2].parse().unwrap(),
            &word[2..3],
            word.get(4..).unwrap_or("ONLINE"),
        );
        row.replace(
            "weight=1",
            &format!("weight={};max_replication_lag=2", 9 - at),
        )
    };
    let servers: Vec<String> = servers.split_whitespace().enumerate().map(row).collect();
    let (name, readers) = if kind == "pair" {
        ("replication", "0")
    } else {
        kind.split_at(kind.len() - 1)
    };
    vec![
        table(
            "mysql_servers",
            &servers.iter().map(String::as_str).collect::<Vec<_>>(),
        ),
        hostgroups(name, 10, readers),
    ]
}

fn hostgroups(name: &str, writer: u32, readers: &str) -> TableRows {
    let [reader, backup, offline] = [10, 20, 30].map(|step| writer + step);
    let row = format!(
        "writer_hostgroup={writer};reader_hostgroup={reader};backup_writer_hostgroup={backup};offline_hostgroup={offline};\
         check_type=read_only;max_writers=1;writer_is_also_reader={readers};max_transactions_behind=5"
    );
    table(&format!("mysql_{name}_hostgroups"), &[&row])
}

fn observation(word: &str) -> Option<Observation> {
    let facts = ServerFacts::Mysql(MysqlFacts {
        read_only: Some(word == "ro" || word == "locked_out"),
        ..MysqlFacts::default()
    });
    let mut seen = Observation {
        vote: Vote::Up,
        facts: Some(facts.into()),
        ..Observation::default()
    };
    match word {
        "unprobed" => return None,
        "down" => (seen.facts, seen.local.unreachable) = (None, Some("refused".into())),
        "locked_out" => seen.vote = Vote::UpUnknown,
        "non_primary" => seen.facts = Some(ServerFacts::Galera(GaleraFacts::default()).into()),
        "lag" => seen.local.lag = vec![None],
        "queue" => seen.local.applier_queue = [6, 0],
        "long_queue" => seen.local.applier_queue = [6, 6],
        "slow" => seen.local.latency_us = 1_000_001,
        _ => {}
    }
    Some(seen)
}

/// Returns the placed servers, and `cut` for each demotion without a drain. `roles` and `seen` have
/// one word for each of the servers a, b and c.
fn placed(kind: &str, servers: &str, roles: &str, seen: &str, option: &str) -> String {
    let module = module(kind, servers);
    let rows = rows::servers(&module[0]).unwrap();
    let mut domain = domains::parse(Protocol::Mysql, &module, &rows)
        .unwrap()
        .remove(0);
    let attributes = option.parse().ok();
    domain.policy.role_attributes = attributes.unwrap_or(domain.policy.role_attributes);
    let addresses = || {
        ["a", "b", "c"].into_iter().map(|host| ServerAddress {
            host: host.into(),
            port: 3306,
        })
    };
    let roles = addresses()
        .zip(roles.split_whitespace())
        .map(|(address, word)| {
            let (role, reason) = word
                .trim_end_matches('*')
                .split_once('/')
                .unwrap_or((word, "configured"));
            (
                address,
                Assignment {
                    role: role.parse().unwrap(),
                    reason: reason.parse().unwrap(),
                    latched: word.ends_with('*'),
                },
            )
        });
    let state = DomainState {
        roles: roles.collect(),
        phase: match option {
            "restored" => Phase::Closed,
            _ => Phase::Open,
        },
        ..DomainState::default()
    };
    let observed = addresses().zip(seen.split_whitespace());
    let observations: Observations = observed
        .filter_map(|(address, word)| Some(((Protocol::Mysql, address), observation(word)?)))
        .collect();
    let conditions = Conditions {
        protocol: Protocol::Mysql,
        observations: (option != "monitor off").then_some(&observations),
        writer_is_also_reader: option == "also reader",
        attributes: &AttributeRows::default(),
        limits: Limits {
            max_latency_ms: 1000,
            lag_when_null: 60,
        },
    };
    let layout = place(
        &Vec::from_iter(&rows),
        &[(&domain, (option != "not upgraded").then_some(&state))],
        &conditions,
    );
    let servers = layout.servers.values().map(|one| {
        let detail = if attributes.is_some() {
            one.attributes.weight.to_string()
        } else {
            format!("{:?}", one.status)
        };
        format!("{}{}:{detail}", one.hostgroup.0, one.row.address.host).replace(":Online", "")
    });
    let cut = layout
        .demotions
        .iter()
        .filter(|one| one.drain.is_zero())
        .map(|one| format!("cut {}", one.address.host));
    servers.chain(cut).collect::<Vec<_>>().join(" ")
}

#[test]
fn the_servers_of_a_pair_are_where_their_roles_say() {
    for (servers, roles, seen, option, expected) in [
        ("10a 20b", "reader writer", "ro rw", "", "10b 20a"),
        (
            "10a 20b",
            "reader writer",
            "ro rw",
            "also reader",
            "10b 20a 20b",
        ),
        ("10a 20b", "reader writer", "", "monitor off", "10b 20a"),
        // No replica is seen to follow.
        (
            "10a 20b",
            "writer reader",
            "rw ro",
            "restored",
            "20a:Shunned 20b",
        ),
        (
            "10a 20b",
            "writer reader",
            "rw rw",
            "restored",
            "20a:Shunned 20b",
        ),
        (
            "10a 20b",
            "quarantined/diverged writer",
            "ro rw",
            "",
            "10b 20a:Shunned 20b",
        ),
        (
            "10a 20b",
            "quarantined/two_writable* writer",
            "rw rw",
            "",
            "10b 20a:Unreachable 20b cut a",
        ),
        // New servers, the operator's status, and a server outside the domain.
        (
            "10a 10b 20c",
            "writer",
            "rw rw ro",
            "",
            "10a 20b:Shunned 20c",
        ),
        (
            "10a 20b:OFFLINE_SOFT 77c",
            "reader writer",
            "ro",
            "",
            "10b:OfflineSoft 20a 77c",
        ),
        // Observations only take servers out of use. The writer reads when no reader can.
        ("10a 20b", "writer reader", "ro rw", "", "10a:Shunned 20b"),
        (
            "10a 20b",
            "writer reader",
            "locked_out slow",
            "",
            "10a 20a 20b:Shunned",
        ),
        (
            "10a 20b 77c",
            "writer reader",
            "lag lag lag",
            "",
            "10a 20a 20b:Lagging 77c:Lagging",
        ),
        (
            "10a 20b",
            "writer reader",
            "down ro",
            "",
            "10a:Unreachable 20b",
        ),
        ("10a 20b", "writer reader", "unprobed ro", "", "20b"),
        // Before the first decision, and where none can be made.
        ("10a 20b", "", "rw rw", "", "10a 20b"),
        ("10a 20b", "", "ro rw", "", "10b 20a"),
        ("10a 20b", "", "down rw", "", "10a:Unreachable 20b"),
        ("10a 10b", "", "rw rw", "", "20a 20b"),
        ("10a 10b", "", "rw ro", "", "10a 20b"),
        ("10a 10b", "", "", "monitor off", "10a 10b 20a 20b"),
        (
            "10b 20c",
            "writer",
            "rw rw rw",
            "",
            "20b:Shunned 20c:Shunned",
        ),
        ("10a 20b", "", "", "monitor off", "10a 20b"),
        ("10a 20b", "", "ro rw", "not upgraded", "10b 20a"),
        ("10a 20b", "", "rw rw", "not upgraded", "10a 10b 20a 20b"),
        (
            "10a 20b",
            "",
            "rw down",
            "not upgraded",
            "10a 20a 20b:Unreachable",
        ),
    ] {
        assert_eq!(
            placed("pair", servers, roles, seen, option),
            expected,
            "{servers}; {roles}; {seen}; {option}"
        );
    }
}

#[test]
fn the_members_of_a_group_are_where_their_roles_say() {
    for (kind, roles, seen, expected) in [
        (
            "galera0",
            "writer backup reader",
            "rw rw ro",
            "10a 10b:Shunned 20c 30b",
        ),
        ("galera0", "", "rw rw down", "20a 20b 20c:Unreachable"),
        (
            "galera1",
            "writer backup reader",
            "rw rw ro",
            "10a 10b:Shunned 20a 20b 20c 30b",
        ),
        (
            "galera2",
            "writer backup offline/down",
            "non_primary lag down",
            "10a:Shunned 10b:Shunned 20b 30b 40c:Unreachable cut c",
        ),
        (
            "galera2",
            "writer offline/maintenance quarantined/wrong_cluster",
            "rw rw rw",
            "10a 20a 40b 40c:OfflineHard cut c",
        ),
        (
            "group_replication2",
            "writer backup reader",
            "rw rw ro",
            "10a 20b 20c 30b",
        ),
        (
            "group_replication0",
            "writer writer reader",
            "queue rw ro",
            "10a:Shunned 10b 20c",
        ),
        (
            "group_replication0",
            "writer reader reader",
            "queue queue long_queue",
            "10a 20a 20b:Shunned 20c:Lagging",
        ),
    ] {
        assert_eq!(
            placed(kind, "10a 10b 10c", roles, seen, ""),
            expected,
            "{kind}; {roles}; {seen}"
        );
    }
}

#[test]
fn a_writer_can_inherit_the_attributes_of_the_configured_one() {
    for (attributes, expected) in [
        ("own", "10b:7 20a:8 20b:6"),
        ("writer", "10b:9 20a:8 20b:6"),
        ("both", "10b:9 20a:8 20b:8"),
    ] {
        assert_eq!(
            placed(
                "galera1",
                "10a 20a 10b 20b",
                "reader writer",
                "ro rw",
                attributes
            ),
            expected
        );
    }
}

#[test]
fn load_refuses_domains_that_overlap_and_warns_of_empty_ones() {
    let load = |servers, writer| {
        RowValidator.validate(
            "MYSQL SERVERS",
            &[
                module("pair", servers),
                vec![hostgroups("galera", writer, "0")],
            ]
            .concat(),
        )
    };
    let shared = "mysql_galera_hostgroups (20): hostgroup 20 also belongs to mysql_replication_hostgroups (10); change or delete one of the two rows";
    assert_eq!(load("10a", 20).unwrap_err(), shared);
    let twice = load("10a 50a", 50).unwrap_err();
    assert!(twice.starts_with("mysql_galera_hostgroups (50): a:3306 would be checked for galera here and for read_only by"), "{twice}");
    assert_eq!(
        load("10a", 50).unwrap(),
        [
            "mysql_galera_hostgroups (50): its hostgroups have no servers yet; add them to mysql_servers"
        ]
    );
}
