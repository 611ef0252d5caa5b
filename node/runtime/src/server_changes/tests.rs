use quorumsql_store::failover::{DomainRecord, Records, RoleRecord};

use super::*;
use crate::rows::tests::{server, table};

const PAIR: &str = "writer_hostgroup=10;reader_hostgroup=20;check_type=read_only";
const ROWS: &str = "10 old, 20 new, 20 third";

/// `rows` are a hostgroup, a host and an optional status each. `domain` is a table and its row.
fn tables(rows: &str, domain: Option<(&str, &str)>) -> Vec<TableRows> {
    let row = |text: &str| {
        let words: Vec<_> = text.split(' ').chain(["ONLINE"]).collect();
        server(words[0].parse().unwrap(), words[1], words[2])
    };
    let rows: Vec<_> = rows.split_terminator(", ").map(row).collect();
    let rows: Vec<_> = rows.iter().map(String::as_str).collect();
    let mut tables = vec![table("mysql_servers", &rows)];
    tables.extend(domain.map(|(name, row)| table(name, &[row])));
    tables
}

fn pair(rows: &str) -> Vec<TableRows> {
    tables(rows, Some(("mysql_replication_hostgroups", PAIR)))
}

/// The state after `new` has replaced `old`.
fn failed_over(phase: &str) -> Records {
    let role = |host: &str, role: &str, reason: &str| {
        let record = RoleRecord {
            role: role.into(),
            reason: reason.into(),
            latched: role == "quarantined",
            identity: None,
        };
        ((host.to_owned(), 3306), record)
    };
    let record = DomainRecord {
        kind: "replication".into(),
        phase: phase.into(),
        roles: [
            role("old", "quarantined", "two_writable"),
            role("new", "writer", "follow_database"),
            role("third", "reader", "configured"),
        ]
        .into(),
        ..DomainRecord::default()
    };
    Records {
        index: 1,
        domains: [(("mysql".to_owned(), 10), record)].into(),
    }
}

fn load(failover: &Records, after: &[TableRows], is_forced: bool) -> Result<String, String> {
    let change = ModuleChange {
        module: "MYSQL SERVERS",
        before: &pair(ROWS),
        after,
        referred: &[],
        failover,
        is_forced,
    };
    check(Protocol::Mysql, &change).map(|warnings| warnings.concat())
}

#[test]
fn only_force_removes_the_primary_or_brings_back_a_former_one() {
    let galera = (
        "mysql_galera_hostgroups",
        "writer_hostgroup=10;reader_hostgroup=20;backup_writer_hostgroup=30;offline_hostgroup=40;\
         max_writers=1;writer_is_also_reader=0;max_transactions_behind=0",
    );
    let renumbered = PAIR.replace("=10", "=11");
    let renumbered = ("mysql_replication_hostgroups", renumbered.as_str());
    let removed = "would lose its primary new:3306";
    let forgotten = "would forget the quarantine of old:3306";
    let misdirected = "could go to old:3306";
    for (after, harm) in [
        (pair("10 old"), removed),
        (pair("10 old, 20 renamed"), removed),
        (pair("10 old, 21 new"), removed),
        (pair("10 old, 20 new OFFLINE_HARD"), removed),
        (tables("20 new", None), removed),
        (tables(ROWS, None), misdirected),
        (tables("10 old, 10 new", None), misdirected),
        (tables(ROWS, Some(galera)), misdirected),
        (tables(ROWS, Some(renumbered)), misdirected),
        (tables("10 third, 10 new", None), "could go to third:3306"),
        (tables("10 new, 20 third", None), forgotten),
        (tables("10 old OFFLINE_HARD, 10 new", None), forgotten),
        (tables("20 new, 20 third", Some(galera)), forgotten),
        (tables("", None), forgotten),
    ] {
        let state = failed_over("open");
        let refusal = load(&state, &after, false).unwrap_err();
        assert!(refusal.contains(harm), "{refusal}");
        assert!(load(&state, &after, true).unwrap().contains(harm));
    }
    for after in [
        pair(ROWS),
        pair("20 new"),
        pair("10 new, 20 old, 20 fourth"),
        pair("10 old OFFLINE_HARD, 20 new"),
    ] {
        assert_eq!(load(&failed_over("open"), &after, false), Ok(String::new()));
    }
    let mut without_quarantine = failed_over("open");
    for record in without_quarantine.domains.values_mut() {
        record.roles.retain(|_, role| !role.latched);
    }
    for after in [
        tables("10 new, 20 third", None),
        tables("10 old OFFLINE_HARD, 10 new", None),
        tables("20 new, 20 third", Some(galera)),
        tables("", None),
    ] {
        assert_eq!(load(&without_quarantine, &after, false), Ok(String::new()));
    }
}

#[test]
fn the_primary_of_a_backup_may_be_removed_but_gets_no_writes_unconfirmed() {
    let restored = failed_over("closed");
    assert_eq!(load(&restored, &pair("20 third"), false), Ok(String::new()));
    assert!(load(&restored, &tables("10 new", None), false).is_err());
}

#[test]
fn a_drained_primary_is_named() {
    let drained = pair("10 old, 20 new OFFLINE_SOFT");
    let warning = load(&failed_over("open"), &drained, false).unwrap();
    assert!(warning.contains("new:3306 is the primary"), "{warning}");
}
