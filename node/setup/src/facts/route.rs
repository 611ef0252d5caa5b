//! Asks the data plane where a new session's statement would go, as `EXPLAIN RULES` does.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use quorumsql_config::{Protocol, ServerAddress};
use quorumsql_dataplane::DataPlane;
use quorumsql_policy::explain::{ExplainQuery, ExplainStep};

use crate::facts::advice::{Obstacle, admin_action};
use crate::facts::answer::Listeners;
use crate::facts::tables::prefix;

/// The router of one protocol on this node.
#[derive(Clone, Copy)]
pub(crate) struct Router<'a> {
    pub(crate) dataplane: &'a DataPlane,
    pub(crate) protocol: Protocol,
    port: u16,
}

/// A user and a database, as a client names them. An empty database is the user's default.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Client<'a> {
    pub(crate) user: &'a str,
    pub(crate) database: &'a str,
}

/// The way of a statement that a server would run.
pub(crate) struct Route {
    pub(crate) hostgroup: u32,
    steps: Vec<ExplainStep>,
}

/// The setting that has named the hostgroup, before the routing guard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Chooser {
    Rule(i64),
    FastRouting,
    /// The row of the database or the user.
    Default,
}

impl Client<'_> {
    pub(crate) fn name(self) -> String {
        match self.database {
            "" => self.user.into(),
            database => format!("{} in {database}", self.user),
        }
    }
}

impl<'a> Router<'a> {
    pub(crate) fn new(dataplane: &'a DataPlane, listeners: &Listeners, protocol: Protocol) -> Self {
        let port =
            own_address(&listeners.clients[protocol.index()]).map_or(0, |address| address.port);
        Self {
            dataplane,
            protocol,
            port,
        }
    }

    /// `None` if the node would answer or refuse the statement itself.
    pub(crate) fn route(self, client: Client<'_>, sql: &str) -> Option<Route> {
        let steps = self.dataplane.explain(&ExplainQuery {
            protocol: self.protocol,
            sql: sql.into(),
            user: client.user.into(),
            schema: (!client.database.is_empty()).then(|| client.database.into()),
            client: "127.0.0.1".into(),
            proxy: ("127.0.0.1".into(), self.port),
        });
        let hostgroup = steps.iter().find_map(|step| step.hostgroup)?.0;
        Some(Route { hostgroup, steps })
    }
}

impl Route {
    pub(crate) fn step(&self, kind: &str, result: &str) -> Option<&ExplainStep> {
        self.steps
            .iter()
            .find(|step| step.kind == kind && step.result == result)
    }

    pub(crate) fn chooser(&self) -> Chooser {
        let last = self
            .steps
            .iter()
            .rfind(|step| step.effect.contains("destination_hostgroup="));
        last.map_or(Chooser::Default, |step| {
            step.rule_id
                .map_or(Chooser::FastRouting, |id| Chooser::Rule(id.0))
        })
    }

    pub(crate) fn pinning_rule(&self) -> Option<i64> {
        let last = self
            .steps
            .iter()
            .rfind(|step| step.effect.contains("multiplex="))?;
        Some(
            last.rule_id
                .filter(|_| last.effect.contains("multiplex=0"))?
                .0,
        )
    }

    /// The rule or setting that keeps this read from following the rule `split`.
    pub(crate) fn overruled(&self, protocol: Protocol, split: i64) -> Option<Obstacle> {
        let name = prefix(protocol);
        if self.step("parse", "").is_none() {
            let action = format!("Set fast_forward = 0 in {name}_users.");
            return Some(Obstacle::new(
                "no rule applies to a user with fast_forward",
                action,
            ));
        }
        let last = self.step("rule", "applied").and_then(|step| step.rule_id);
        match (last.map(|id| id.0), self.chooser()) {
            (Some(id), _) if id < split => Some(Obstacle::new(
                format!("rule {id} comes first, and has apply = 1"),
                admin_action(
                    name,
                    "query rules",
                    &format!("UPDATE {name}_query_rules SET apply = 0 WHERE rule_id = {id}"),
                ),
            )),
            (_, Chooser::Rule(id)) if id > split => Some(Obstacle::new(
                format!(
                    "rule {id} comes later, and names hostgroup {}",
                    self.hostgroup
                ),
                "Narrow that rule, or give the split's rule apply = 1.",
            )),
            (_, Chooser::FastRouting) => Some(Obstacle::new(
                format!(
                    "{name}_query_rules_fast_routing names hostgroup {}",
                    self.hostgroup
                ),
                "Give the split's rule a flagOUT, and add rows for that flag with the readers' hostgroup.",
            )),
            _ => None,
        }
    }
}

/// The address at which the node reaches the first of its own `listeners`.
pub(crate) fn own_address(listeners: &str) -> Option<ServerAddress> {
    let listener = listeners.split(';').next()?.trim();
    let (host, port) = match listener.parse::<SocketAddr>() {
        Ok(SocketAddr::V4(address)) if address.ip().is_unspecified() => {
            (Ipv4Addr::LOCALHOST.to_string(), address.port())
        }
        Ok(address) if address.ip().is_unspecified() => {
            (Ipv6Addr::LOCALHOST.to_string(), address.port())
        }
        Ok(address) => (address.ip().to_string(), address.port()),
        Err(_) if listener.starts_with('/') => (listener.to_owned(), 0),
        Err(_) => {
            let (host, port) = listener.rsplit_once(':')?;
            (host.to_owned(), port.parse().ok()?)
        }
    };
    let host = host.as_str().into();
    Some(ServerAddress { host, port })
}
