//! Counts the servers that an event places anew, in a small and in a large fleet.

use quorumsql_config::ServerAddress;
use quorumsql_store::failover::DomainRecord;
use quorumsql_topology::{
    Assignment, DomainState, Observation, Phase, Reason, Role, ServerId, Vote,
};

use super::*;
use crate::modules::Module;
use crate::rows::tests::{server, table};
use crate::source::Committed;

struct Fleet {
    effective: Effective,
    config: RuntimeConfig,
    observations: Observations,
    placement: Placement,
}

fn id(host: &str) -> ServerId {
    let host = host.into();
    (Protocol::Mysql, ServerAddress { host, port: 3306 })
}

impl Fleet {
    /// Pair `n` has the servers `a{n}` and `b{n}`, and the hostgroups from `10 + 2n`. `b0` is also in
    /// the hostgroup 1.
    fn new(pairs: u32) -> Self {
        let mut servers = vec![server(1, "b0", "ONLINE")];
        let mut hostgroups = Vec::new();
        let mut observations = Observations::new();
        for n in 0..pairs {
            let writer = 10 + 2 * n;
            let reader = 11 + 2 * n;
            for host in [format!("a{n}"), format!("b{n}")] {
                servers.push(server(writer, &host, "ONLINE"));
                let up = Observation {
                    vote: Vote::Up,
                    ..Observation::default()
                };
                observations.insert(id(&host), up);
            }
            hostgroups.push(format!(
                "writer_hostgroup={writer};reader_hostgroup={reader};check_type=read_only"
            ));
        }
        let table =
            |name, rows: &[String]| table(name, &Vec::from_iter(rows.iter().map(String::as_str)));
        let tables = [
            table("mysql_servers", &servers),
            table("mysql_replication_hostgroups", &hostgroups),
        ];
        let mut committed = Committed::default();
        let built = Module::build(
            "MYSQL SERVERS",
            &tables,
            &committed.variables,
            &mut Vec::new(),
        );
        let Ok(Module::Servers(_, servers)) = built else {
            panic!("no servers");
        };
        committed.domains = Arc::new(servers.domains.clone());
        committed.mysql.servers = Arc::new(servers);
        let mut fleet = Self {
            effective: Effective {
                committed: Arc::new(committed),
                ..Effective::default()
            },
            config: RuntimeConfig::default(),
            observations,
            placement: Placement::default(),
        };
        (0..pairs).for_each(|n| fleet.decide(n, "a"));
        fleet.placement = fleet.place(None);
        fleet
    }

    fn decide(&mut self, pair: u32, writer: &str) {
        let domain = &self.effective.committed.domains[pair as usize];
        let role = |host| {
            if host == writer {
                Role::Writer
            } else {
                Role::Reader
            }
        };
        let roles = ["a", "b"].map(|host| {
            let assignment = Assignment::new(role(host), Reason::FollowDatabase);
            (id(&format!("{host}{pair}")).1, assignment)
        });
        let record = DomainRecord {
            kind: domain.kind.as_str().into(),
            ..DomainRecord::default()
        };
        let state = DomainState {
            roles: roles.into(),
            phase: Phase::Open,
            ..DomainState::default()
        };
        let states = Arc::make_mut(&mut self.effective.states);
        states.has_failover = true;
        states.insert(domain.id, record, state);
    }

    fn place(&mut self, scope: Option<&Scope>) -> Placement {
        let inputs = Inputs {
            config: &self.config,
            observations: &self.observations,
            live_nodes: 3,
            is_cut_off: false,
            scope,
            before: &self.placement,
        };
        place(&mut self.effective, &inputs)
    }

    fn rows(&self) -> Vec<Vec<Value>> {
        self.effective.servers[0].rows().map(Vec::from).collect()
    }

    /// Returns the servers that `event` places anew. It names the servers whose observations it changes.
    fn placed_anew(&mut self, event: impl FnOnce(&mut Self) -> Vec<ServerId>) -> String {
        let before = self.effective.clone();
        let observed = event(self);
        let scope = Scope::of_change(&before, &self.effective, &observed).unwrap();
        let placement = self.place(Some(&scope));
        let rows = self.rows();
        assert!(placement == self.place(None) && rows == self.rows());
        let is_new = |server: &&Arc<Server>| {
            let mut known = self.placement.of(Protocol::Mysql, server.hostgroup).iter();
            !known.any(|known| Arc::ptr_eq(known, server))
        };
        let new = placement.servers(Protocol::Mysql).iter().filter(is_new);
        let names: Vec<_> =
            (new.map(|it| format!("{}:{}", it.hostgroup.0, it.address.host))).collect();
        self.placement = placement;
        names.join(" ")
    }
}

#[test]
fn an_event_places_only_the_servers_that_it_concerns() {
    for pairs in [5, 500] {
        let mut fleet = Fleet::new(pairs);
        let failover = fleet.placed_anew(|fleet| {
            fleet.decide(2, "b");
            Vec::new()
        });
        assert_eq!(failover, "14:b2 15:a2 15:b2");
        let outage = fleet.placed_anew(|fleet| {
            let seen = fleet.observations.get_mut(&id("b0")).unwrap();
            seen.local.unreachable = Some("refused".into());
            vec![id("b0")]
        });
        assert_eq!(outage, "1:b0 10:a0 11:a0 11:b0");
        assert_eq!(fleet.placed_anew(|_| Vec::new()), "");
    }
}
