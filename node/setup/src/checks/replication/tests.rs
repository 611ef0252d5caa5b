use quorumsql_topology::{GaleraFacts, GroupFacts, MysqlFacts};

use super::*;
use crate::facts::account::{Account, Origin};
use crate::facts::answer::Traits;

fn state(kind: Kind, facts: ServerFacts) -> State {
    State {
        kind,
        is_mariadb: true,
        is_from_monitor: true,
        facts: Ok(facts),
        machine: None,
        lag: None,
        port: None,
        replicas: None,
        traits: Traits::default(),
    }
}

/// A MySQL server that follows the server with the id `source`, on port 3306.
fn mysql(server_id: u64, read_only: bool, source: Option<u64>) -> State {
    let source = source.map(|server_id| ReplicationSource {
        host: "elsewhere".into(),
        port: 3306,
        server_id,
        receiving: true,
        applying: true,
        error: 0,
    });
    let facts = MysqlFacts {
        server_id,
        read_only: Some(read_only),
        sources: Some(source.into_iter().collect()),
        ..MysqlFacts::default()
    };
    state(Kind::Replication, ServerFacts::Mysql(facts))
}

fn galera(cluster: &str) -> State {
    let facts = GaleraFacts {
        cluster_uuid: Some(cluster.into()),
        primary: true,
        ready: true,
        local_state: SYNCED,
        cluster_size: 2,
        ..GaleraFacts::default()
    };
    state(Kind::Galera, ServerFacts::Galera(facts))
}

fn member(state_in_group: MemberState, primary: bool) -> State {
    let facts = GroupFacts {
        state: state_in_group,
        primary,
        read_only: !primary,
        ..GroupFacts::default()
    };
    state(Kind::GroupReplication, ServerFacts::Group(facts))
}

fn group_of(servers: usize) -> Group {
    let monitor = Account {
        name: String::new(),
        password: String::new(),
        password_ref: String::new(),
        database: String::new(),
        origin: Origin::Stored,
    };
    let mut group = Group::new(Protocol::Mysql, Kind::Unknown, vec![10, 20], &monitor);
    group.servers.extend((0..servers).map(|index| Server {
        host: format!("db{index}"),
        port: 3306,
        use_ssl: false,
        is_new: true,
    }));
    group
}

#[test]
fn the_writer_is_found_and_faults_are_named() {
    let without_replicas = State {
        replicas: Some(0),
        ..mysql(1, false, None)
    };
    let twin = State {
        machine: Some("one".into()),
        ..mysql(1, false, None)
    };
    let on_shared_storage = State {
        traits: Traits {
            shares_storage: true,
            ..Traits::default()
        },
        ..mysql(3, true, None)
    };
    let online = MemberState::Online;
    #[rustfmt::skip]
    let cases = [
        (vec![mysql(1, false, None)], Some(0), None),
        (vec![mysql(2, true, Some(1)), mysql(1, false, None)], Some(1), None),
        (vec![mysql(1, false, None), mysql(2, true, Some(1)), mysql(3, true, Some(2))], Some(0), None),
        (vec![mysql(1, false, Some(2)), mysql(2, true, Some(1))], Some(0), None),
        (vec![mysql(1, false, None), mysql(2, true, Some(9))], Some(0), Some("another source")),
        (vec![without_replicas, mysql(2, true, Some(1))], Some(0), Some("another source")),
        (vec![mysql(1, false, None), mysql(2, false, Some(1))], Some(0), Some("replica is writable")),
        (vec![mysql(1, false, None), mysql(2, true, None)], Some(0), Some("from no source")),
        (vec![mysql(1, false, None), mysql(2, false, None)], None, Some("two writers")),
        (vec![mysql(1, false, Some(2)), mysql(2, false, Some(1))], None, Some("two writers")),
        (vec![mysql(2, true, Some(1))], None, Some("is writable")),
        (vec![twin.clone(), twin], Some(0), Some("the same server")),
        (vec![on_shared_storage.clone(), mysql(1, false, None)], Some(1), None),
        (vec![mysql(1, false, None), mysql(2, true, Some(1)), on_shared_storage], Some(0), Some("from no source")),
        (vec![galera("a"), galera("a")], Some(0), None),
        (vec![galera("a"), galera("b")], Some(0), Some("another cluster")),
        (vec![galera("a"), mysql(1, false, None)], None, Some("in the same way")),
        (vec![member(online, false), member(online, true)], Some(1), None),
        (vec![member(online, true), member(MemberState::Error, false)], Some(0), Some("not ONLINE")),
    ];
    for (number, (states, writer, fault)) in cases.into_iter().enumerate() {
        let group = group_of(states.len());
        let mut findings = Findings::default();
        let states: Vec<_> = states.iter().map(Some).collect();
        let layout = judge(&group, &states, &mut findings);
        assert_eq!(layout.writer, writer, "case {number}");
        let is_expected = match (&findings.0[..], fault) {
            ([], None) => true,
            ([only], Some(fault)) => only.problem.contains(fault) && findings.has_errors(),
            _ => false,
        };
        assert!(is_expected, "case {number}: {findings:?}");
    }
}

#[test]
fn a_managed_domain_knows_which_of_two_primaries_is_the_former() {
    let account = Account {
        name: String::new(),
        password: String::new(),
        password_ref: String::new(),
        database: String::new(),
        origin: Origin::Stored,
    };
    let mut group = Group::new(Protocol::Mysql, Kind::Replication, vec![10, 20], &account);
    group.servers.extend(["old", "new"].map(|host| Server {
        host: host.into(),
        port: 3306,
        use_ssl: false,
        is_new: false,
    }));
    group.executor = Some(account);
    group.decided_writer = Some("new:3306".into());
    let old = mysql(1, false, None);
    let new = mysql(2, false, None);
    let mut findings = Findings::default();
    let layout = judge(&group, &[Some(&old), Some(&new)], &mut findings);
    assert_eq!(layout.writer, Some(1));
    let servers: Vec<_> = findings
        .0
        .iter()
        .map(|finding| finding.server.address.as_str())
        .collect();
    assert_eq!(servers, ["old:3306"]);
}

#[test]
fn a_dead_primary_is_no_fault_of_its_replica() {
    let mut replica = mysql(2, true, Some(1));
    if let Ok(ServerFacts::Mysql(facts)) = &mut replica.facts {
        facts.sources.as_mut().unwrap()[0].receiving = false;
    }
    for (primary, faults) in [(None, 0), (Some(&mysql(1, false, None)), 1)] {
        let mut findings = Findings::default();
        judge(&group_of(2), &[primary, Some(&replica)], &mut findings);
        assert_eq!(findings.0.len(), faults, "{findings:?}");
    }
}
