//! Scripted cases. Each script runs on a domain of the servers a, b and c (weights 3, 2, 1),
//! observed by three nodes:
//!
//! ```text
//! a ro, b rw => move follow_database: a quarantined diverged, b writer follow_database
//! set later=10 => !diverged
//! ```
//! The left side has the changes before a round of one second (`observed` defines the words), or an
//! operator's command. The right side has the decisions of that round, joined by `|`, and then the
//! alerts. `*` marks a latch, and `fence` an opening that waits for the fence.

mod evidence;
mod groups;
mod liveness;
mod machines;
mod observed;
mod pairs;
mod platforms;
mod properties;

use std::time::{Duration, Instant};

use quorumsql_types::{HostgroupId, Protocol, ServerAddress};

use self::observed::Observed;
use super::*;
use crate::{CheckType, DomainId, DomainMember, Group, Phase, Policy, PromotionRule, Readers};

#[derive(Clone, Copy, PartialEq, Debug)]
enum Flavour {
    Mysql,
    Pgsql,
    Galera,
    Group,
}

/// A simulated leader that commits every decision.
#[derive(Clone)]
struct Stage {
    domain: Domain,
    state: DomainState,
    memory: RoundMemory,
    servers: [Observed; 3],
    observers: usize,
    now: Instant,
    round: u64,
    openings: usize,
}

fn address(name: &str) -> ServerAddress {
    ServerAddress {
        host: name.into(),
        port: 1,
    }
}

impl Stage {
    /// A domain of healthy servers with the primary a, before any decision.
    fn new(flavour: Flavour) -> Self {
        let group = Group {
            backup: HostgroupId(30),
            offline: HostgroupId(40),
            max_writers: 1,
            readers: Readers::All,
            max_transactions_behind: 10,
        };
        let kind = match flavour {
            Flavour::Mysql | Flavour::Pgsql => DomainKind::Pair(CheckType::ReadOnly),
            Flavour::Galera => DomainKind::Galera(group),
            Flavour::Group => DomainKind::GroupReplication(group),
        };
        let members =
            [("a", 10, 3), ("b", 20, 2), ("c", 20, 1)].map(|(name, hostgroup, weight)| {
                let address = address(name);
                let hostgroup = HostgroupId(hostgroup);
                let rule = PromotionRule::Neutral;
                DomainMember {
                    address,
                    hostgroup,
                    disabled: false,
                    rule,
                    weight,
                    segment: None,
                    max_lag: 0,
                    is_discovered: false,
                }
            });
        let id = DomainId {
            protocol: if flavour == Flavour::Pgsql {
                Protocol::Pgsql
            } else {
                Protocol::Mysql
            },
            writer: HostgroupId(10),
        };
        let domain = Domain {
            id,
            reader: HostgroupId(20),
            kind,
            policy: Policy::default(),
            members: members.into(),
            aurora: None,
            is_discovered: false,
        };
        let servers = ["a", "b", "c"].map(|name| Observed::new(flavour, name));
        let (state, memory) = Default::default();
        Self {
            domain,
            state,
            memory,
            servers,
            observers: 3,
            now: Instant::now(),
            round: 0,
            openings: 0,
        }
    }

    /// Like [`Self::new`], after a has become the writer.
    fn open(flavour: Flavour) -> Self {
        let mut stage = Self::new(flavour);
        assert!(stage.step("").starts_with("open follow_database: a writer"));
        stage
    }

    #[track_caller]
    fn play(mut self, script: &str) -> Self {
        for (number, line) in script.lines().enumerate() {
            let (given, expected) = line.split_once("=>").unwrap();
            assert_eq!(
                self.step(given.trim()),
                expected.trim(),
                "line {} of\n{script}\n{}",
                number + 1,
                self.plan().summary
            );
        }
        self
    }

    fn step(&mut self, given: &str) -> String {
        let command = command(given);
        if command.is_none() {
            self.change(given);
        }
        let mut decisions = Vec::new();
        // The first report, and the answers to the bursts that follow it.
        for _ in 0..4 {
            self.now += Duration::from_millis(10);
            let planned = match &command {
                Some(command) => request(
                    &self.domain,
                    &self.state,
                    &self.survey(),
                    &self.memory,
                    command,
                ),
                None => Ok(self.plan()),
            };
            match planned {
                Ok(Plan {
                    decision: None,
                    last_position: Some(position),
                    ..
                }) if command.is_none() => {
                    decisions.push(format!("note {position}"));
                    self.state.last_position = Some(position);
                }
                Ok(plan) => decisions.extend(plan.decision.map(|decision| self.commit(decision))),
                Err(refusal) => return format!("refused {}", refusal.reason),
            }
        }
        let alerts = self
            .plan()
            .alerts
            .into_iter()
            .map(|alert| format!("!{}", alert.kind));
        [decisions.join(" | ")]
            .into_iter()
            .chain(alerts)
            .collect::<Vec<_>>()
            .join(" ")
            .trim()
            .to_owned()
    }

    /// Starts the next round with changed servers and settings.
    fn change(&mut self, given: &str) {
        (self.now, self.round) = (self.now + Duration::from_secs(1), self.round + 1);
        for (names, words) in given.split(", ").filter_map(|part| part.split_once(' ')) {
            for (key, value) in words
                .split(' ')
                .map(|word| word.split_once('=').unwrap_or((word, "")))
            {
                match names {
                    "set" => self.set(key, value),
                    _ => names
                        .bytes()
                        .for_each(|name| self.set_server(usize::from(name - b'a'), key, value)),
                }
            }
        }
    }

    fn set(&mut self, key: &str, value: &str) {
        let policy = &mut self.domain.policy;
        match (key, &mut self.domain.kind) {
            ("active", _) => policy.active = value == "1",
            ("writers", _) => policy.writers = value.parse().unwrap(),
            ("minority_policy", _) => policy.minority = value.parse().unwrap(),
            ("partial_visibility", _) => policy.partial_visibility = value.parse().unwrap(),
            ("segment_policy", _) => policy.segment_policy = value.parse().unwrap(),
            ("retry_down", _) => policy.retry_down = value.parse().unwrap(),
            ("retry_up", _) => policy.retry_up = value.parse().unwrap(),
            ("fail_back", _) => policy.fail_back = value == "1",
            ("max_writers", DomainKind::Galera(group) | DomainKind::GroupReplication(group)) => {
                group.max_writers = value.parse().unwrap()
            }
            ("writer_is_also_reader", DomainKind::Galera(group)) => {
                group.readers = value.parse().unwrap()
            }
            ("frozen", _) => self.state.frozen = value == "1",
            ("blocked", _) => self.state.blocked = value == "1",
            ("new_holder", _) => self.memory = RoundMemory::default(),
            ("restored", _) => self.state.phase = Phase::Closed,
            ("nodes", _) => self.observers = value.parse().unwrap(),
            ("later", _) => self.now += Duration::from_secs(value.parse().unwrap()),
            ("delete", _) => self
                .domain
                .members
                .retain(|member| *member.address.host != *value),
            _ => panic!("no setting {key}"),
        }
    }

    fn set_server(&mut self, at: usize, key: &str, value: &str) {
        match key {
            "weight" => self.domain.members[at].weight = value.parse().unwrap(),
            "rule" => self.domain.members[at].rule = value.parse().unwrap(),
            "max_lag" => self.domain.members[at].max_lag = value.parse().unwrap(),
            "offline_soft" => self.domain.members[at].disabled = true,
            "downtime" => self
                .state
                .downtimes
                .extend([self.domain.members[at].address.clone()]),
            _ => self.servers[at].set(key, value),
        }
    }

    fn survey(&self) -> Survey {
        let servers = self.servers.iter().map(|server| {
            (
                address(server.name),
                server.observations(self.observers, self.round),
            )
        });
        Survey {
            observers: self.observers,
            at: self.now,
            servers: servers.collect(),
        }
    }

    fn plan(&mut self) -> Plan {
        let survey = self.survey();
        let plan = decide(&self.domain, &self.state, &survey, &mut self.memory);
        for admission in &self.memory.admissions {
            let at = usize::from(admission.server.host.as_bytes()[0] - b'a');
            self.servers[at].admit(admission);
        }
        plan
    }

    /// The plan's entry for one server.
    fn candidate(&mut self, name: &str) -> WriterCandidate {
        self.plan()
            .candidates
            .into_iter()
            .find(|candidate| *candidate.server.host == *name)
            .unwrap()
    }

    fn commit(&mut self, decision: Decision) -> String {
        assert!(
            decision.phase != Phase::Moving || decision.action == Action::Close,
            "{decision:?}"
        );
        let state = &mut self.state;
        (state.phase, state.identity, state.highest_timeline) =
            (decision.phase, decision.identity, decision.highest_timeline);
        state
            .last_position
            .take_if(|_| matches!(decision.action, Action::Open | Action::Move));
        self.openings += usize::from(decision.counts_as_opening);
        let changes = decision.changes.into_iter().map(|(server, assignment)| {
            state.roles.remove(&server);
            let before = state.identities.remove(&server);
            let identity = decision.identities.get(&server).cloned().or(before);
            state
                .identities
                .extend(assignment.map(|_| (server.clone(), identity.unwrap_or_default())));
            state
                .roles
                .extend(assignment.map(|new| (server.clone(), new)));
            let role = assignment.map(|new| {
                format!(
                    "{} {}{}",
                    new.role,
                    new.reason,
                    if new.latched { "*" } else { "" }
                )
            });
            format!("{} {}", server.host, role.as_deref().unwrap_or("deleted"))
        });
        let fence = if decision.after_fence { "fence " } else { "" };
        format!(
            "{fence}{} {}: {}",
            decision.action,
            decision.reason,
            changes.collect::<Vec<_>>().join(", ")
        )
    }
}

fn command(given: &str) -> Option<RoleRequest> {
    let (verb, server) = given
        .split_once(' ')
        .map(|(verb, name)| (verb, address(name)))?;
    Some(match verb {
        "PROMOTE" | "FORCE" => RoleRequest::Promote {
            server,
            force: verb == "FORCE",
        },
        "SWITCHOVER" => RoleRequest::Switchover { server },
        "QUARANTINE" => RoleRequest::Quarantine { server },
        "RELEASE" => RoleRequest::Release { server },
        "ACCEPT" => RoleRequest::AcceptIdentity,
        _ => return None,
    })
}
