//! A scripted server, and the nodes' observations of that server.

use std::collections::BTreeMap;

use super::{Admission, Flavour};
use crate::proof::{FILTERS, Filter};
use crate::{
    GaleraFacts, GroupFacts, GroupMember, MemberState, MysqlFacts, Observation, PgsqlFacts,
    Position, ReplicationSource, ServerFacts, Vote,
};

/// All settings with their defaults. `votes` has a letter for each node: `u`p, `d`own, `s`tarting, `l`ocked out, `n`o such name, `?` for suspect.
/// A number that is `?` is unknown. A setting without a value is 1; `rw`, `up` and `down` are abbreviations.
/// `machines`, `withheld` and `overridden` also have a character for each node.
const SETTINGS: &str = "votes=uuu age=0 confirmed=1 ro=0 from=- at=5 replicated=? id=2 cluster=x timeline=1 default_ro=0 view=7 size=3 primary=1 ready=1 state=4 \
    desync=0 rejects=0 donor_rejects=0 maintenance=0 queue=0 segment=0 member=online incarnation=1 unreachable=0 single=1 \
    logged=? acked=? applying=1 machines=--- withheld=000 overridden=000 shut_down=0 aurora=0 filtered=0";

#[derive(Clone)]
pub(super) struct Observed {
    pub(super) name: &'static str,
    flavour: Flavour,
    settings: BTreeMap<&'static str, String>,
}

impl Observed {
    pub(super) fn new(flavour: Flavour, name: &'static str) -> Self {
        let settings = SETTINGS
            .split(' ')
            .filter_map(|setting| setting.split_once('='))
            .map(|(key, value)| (key, value.to_owned()))
            .collect();
        let mut server = Self {
            name,
            flavour,
            settings,
        };
        if name != "a" && flavour != Flavour::Galera {
            [("ro", "1"), ("from", "a"), ("primary", "0")]
                .into_iter()
                .for_each(|(key, value)| server.set(key, value));
        }
        server
    }

    pub(super) fn set(&mut self, key: &str, value: &str) {
        match (key, value) {
            ("rw", _) => [("ro", "0"), ("from", "-"), ("primary", "1")]
                .into_iter()
                .for_each(|(key, value)| self.set(key, value)),
            ("up", _) => self.set("votes", "uuu"),
            ("down", _) => self.set("votes", "ddd"),
            (_, "") => self.set(key, "1"),
            _ => {
                *self
                    .settings
                    .get_mut(key)
                    .unwrap_or_else(|| panic!("no setting {key}")) = value.to_owned()
            }
        }
    }

    /// Applies the leader's admission as a node would.
    pub(super) fn admit(&mut self, admission: &Admission) {
        let node = admission.node as usize - 1;
        let flag = if admission.admitted { "0" } else { "1" };
        let flags = self.settings.get_mut("withheld").unwrap();
        flags.replace_range(node..=node, flag);
    }

    pub(super) fn withheld(&self) -> &str {
        &self.settings["withheld"]
    }

    pub(super) fn observations(&self, observers: usize, round: u64) -> Vec<(u64, Observation)> {
        let observation = |(node, letter): (usize, char)| {
            let of_node = |key: &str| &self.settings[key][node..=node];
            let (vote, error) = match letter {
                'u' => (Vote::Up, None),
                'd' => (Vote::DownRefused, None),
                's' => (Vote::Starting, None),
                'l' => (Vote::UpUnknown, Some("Access denied".to_owned())),
                'n' => (Vote::Abstain, Some("no such name".to_owned())),
                _ => (Vote::Suspect, None),
            };
            let facts = Some(self.facts().into());
            let age_ms = self.number("age").unwrap();
            let confirmed = self.flag("confirmed");
            Observation {
                vote,
                facts,
                age_ms,
                round,
                confirmed,
                error,
                machine: Some(of_node("machines").to_owned()).filter(|name| name != "-"),
                withheld: of_node("withheld") == "1",
                overridden: of_node("overridden") == "1",
                shut_down: self.flag("shut_down"),
                ..Observation::default()
            }
        };
        (1..)
            .zip(
                self.settings["votes"]
                    .chars()
                    .take(observers)
                    .enumerate()
                    .map(observation),
            )
            .collect()
    }

    fn number<N: std::str::FromStr>(&self, key: &str) -> Option<N> {
        self.settings[key].parse().ok()
    }

    fn gtid(&self, key: &str) -> Option<Position> {
        let sequence: u64 = self.number(key)?;
        Some(Position::GtidList(format!("0-1-{sequence}")))
    }

    fn flag(&self, key: &str) -> bool {
        self.settings[key] == "1"
    }

    fn facts(&self) -> ServerFacts {
        let sources = match self.settings["from"].as_str() {
            "?" => None,
            "-" => Some(Vec::new()),
            host => Some(vec![ReplicationSource {
                host: host.into(),
                port: 1,
                receiving: true,
                applying: self.flag("applying"),
                ..ReplicationSource::default()
            }]),
        };
        match self.flavour {
            Flavour::Mysql => ServerFacts::Mysql(MysqlFacts {
                expects_no_replica: false,
                read_only: self.number("ro").map(|flag: u8| flag == 1),
                position: self.gtid("at"),
                sources,
                replicated: self.gtid("replicated"),
                server_id: self.number("id").unwrap(),
                uuid: None,
                logged: self.gtid("logged"),
                commits_wait: self.gtid("acked").is_some(),
                acknowledged: self.gtid("acked"),
                offline_mode: false,
                filter: Filter::find(&FILTERS, |_| self.flag("filtered")),
                lag: None,
            }),
            Flavour::Pgsql => ServerFacts::Pgsql(PgsqlFacts {
                expects_no_replica: false,
                in_recovery: self.flag("ro"),
                default_read_only: self.flag("default_ro"),
                shared_storage: self.flag("aurora"),
                system_identifier: Some(self.settings["cluster"].clone()),
                timeline: self.number("timeline"),
                slot: Some(self.settings["id"].clone()),
                position: self.number("at").map(Position::Lsn),
                replayed: self.number("at").map(Position::Lsn),
                sources,
                lag: None,
            }),
            Flavour::Galera => ServerFacts::Galera(self.galera()),
            Flavour::Group => ServerFacts::Group(self.group()),
        }
    }

    fn galera(&self) -> GaleraFacts {
        GaleraFacts {
            cluster_uuid: Some(self.settings["cluster"].clone()),
            primary: self.flag("primary"),
            ready: self.flag("ready"),
            local_state: if self.flag("desync") {
                2
            } else {
                self.number("state").unwrap()
            },
            conf_id: self.number("view"),
            cluster_size: self.number("size").unwrap(),
            read_only: self.flag("ro"),
            desync: self.flag("desync"),
            rejects_queries: self.flag("rejects"),
            donor_rejects_queries: self.flag("donor_rejects"),
            maintenance: self.flag("maintenance"),
            recv_queue: self.number("queue").unwrap(),
            segment: self.number("segment").unwrap(),
            position: self.number("at").map(Position::Seqno),
            ..GaleraFacts::default()
        }
    }

    fn group(&self) -> GroupFacts {
        let members = ["a", "b", "c", "d"]
            .into_iter()
            .take(self.number("size").unwrap())
            .enumerate()
            .map(|(at, name)| {
                let state = if at < self.number("unreachable").unwrap() {
                    MemberState::Unreachable
                } else {
                    MemberState::Online
                };
                GroupMember {
                    id: name.into(),
                    state,
                    ..GroupMember::default()
                }
            });
        GroupFacts {
            group_name: Some(self.settings["cluster"].clone()),
            state: serde_json::from_value(self.settings["member"].clone().into()).unwrap(),
            primary: self.flag("primary"),
            single_primary: self.flag("single"),
            view: self.number("incarnation").zip(self.number("view")),
            id: self.name.into(),
            members: members.collect(),
            read_only: self.flag("ro"),
            offline_mode: self.flag("rejects"),
            applier_queue: self.number("queue").unwrap(),
        }
    }
}
