//! The answers of all members about some groups of servers.

use quorumsql_readiness::login::Cause;

use crate::facts::answer::{Answer, Refusal, State, Visit};
use crate::facts::group::{Group, Server};

pub(crate) struct Survey {
    pub(crate) groups: Vec<Group>,
    /// The members that answered, ordered by name.
    pub(crate) members: Vec<Member>,
    /// The names of the members that gave no answer, and why.
    pub(crate) silent: Vec<(String, String)>,
}

pub(crate) struct Member {
    pub(crate) name: String,
    /// The host of the member's peer address.
    pub(crate) host: String,
    /// The member is the node that the client asked for the survey.
    pub(crate) is_asked: bool,
    pub(crate) answer: Answer,
}

/// Each member's name and its visit to one server; `None` if the time ran out.
pub(crate) type Visits<'a> = Vec<(&'a str, Option<&'a Visit>)>;

impl Member {
    pub(crate) fn visit(&self, group: usize, server: usize) -> Option<&Visit> {
        self.answer.visits.get(group)?.get(server)?.as_ref()
    }
}

impl Survey {
    /// A server in several groups is visited for each. Only a visit at which another account has
    /// logged in can tell whether the monitor's role exists, so the other visits take its answer.
    pub(super) fn share_what_is_known_of_the_monitor(&mut self) {
        for member in &mut self.members {
            let mut refusals = Vec::new();
            for (group, visits) in self.groups.iter().zip(&mut member.answer.visits) {
                for (server, visit) in group.servers.iter().zip(visits) {
                    let refusal = visit
                        .as_mut()
                        .and_then(|visit| visit.monitor.as_mut().err());
                    let key = (group.protocol, server.to_string());
                    refusals.extend(refusal.map(|refusal| (key, refusal)));
                }
            }
            let known: Vec<_> = refusals
                .iter()
                .filter_map(|(key, refusal)| Some((key.clone(), refusal.account_exists?)))
                .collect();
            for (key, refusal) in refusals {
                let same = known.iter().find(|(other, _)| *other == key);
                refusal.account_exists = same.map(|(_, exists)| *exists);
            }
        }
    }

    /// Whether every member has found the port of a server of the first group closed.
    pub(crate) fn is_port_closed(&self, server: usize) -> bool {
        let is_closed = |visit: &Visit| {
            let refusal = visit.monitor.as_ref().err();
            refusal.is_some_and(|refusal| refusal.is_port_closed)
        };
        let mut visits = self.members.iter().map(|member| member.visit(0, server));
        !self.members.is_empty() && visits.all(|visit| visit.is_some_and(is_closed))
    }

    /// Takes a server of the first group out of the survey.
    pub(crate) fn remove_server(&mut self, server: usize) -> Server {
        for member in &mut self.members {
            member.answer.visits[0].remove(server);
        }
        self.groups[0].servers.remove(server)
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.members
            .iter()
            .map(|member| member.name.clone())
            .collect()
    }

    /// The number of members, including the members that did not answer.
    pub(crate) fn nodes(&self) -> usize {
        (self.members.len() + self.silent.len()).max(1)
    }

    /// The database that the first user of the first group has logged in to.
    pub(crate) fn database(&self) -> &str {
        let visits = (0..self.groups[0].servers.len()).flat_map(|server| self.at(0, server));
        let mut logins = visits.filter_map(|visit| visit.users.first()?.as_ref()?.as_ref().ok());
        let found = logins.next().map(|access| &access.database);
        found.unwrap_or(&self.groups[0].users[0].database)
    }

    /// The finished visits to one server.
    pub(crate) fn at(&self, group: usize, server: usize) -> impl Iterator<Item = &Visit> {
        (self.members.iter()).filter_map(move |member| member.visit(group, server))
    }

    /// Whether all connections to a server were encrypted; `None` if there was none.
    pub(crate) fn has_tls(&self, group: usize, server: usize) -> Option<bool> {
        self.at(group, server)
            .filter_map(|visit| Some(visit.state.as_ref()?.traits.has_tls))
            .min()
    }

    /// A score for how far the logins to a server of the first group got.
    pub(super) fn progress(&self, server: usize) -> u32 {
        self.at(0, server).map(Visit::progress).sum()
    }

    /// The visits to each server of `group`.
    pub(crate) fn visits(&self, group: usize) -> Vec<Visits<'_>> {
        let of_server = |server| {
            let members = self.members.iter();
            members
                .map(|member| (member.name.as_str(), member.visit(group, server)))
                .collect()
        };
        (0..self.groups[group].servers.len())
            .map(of_server)
            .collect()
    }

    /// The most complete state that any member has read, for each server of `group`.
    pub(crate) fn states(&self, group: usize) -> Vec<Option<&State>> {
        let of_server = |server| {
            let states = self
                .at(group, server)
                .filter_map(|visit| visit.state.as_ref());
            states.max_by_key(|state| {
                // A server may refuse the query of its settings to some accounts.
                let is_whole = state.traits.capacity.is_some();
                (state.facts.is_ok(), state.is_from_monitor, is_whole)
            })
        };
        (0..self.groups[group].servers.len())
            .map(of_server)
            .collect()
    }

    /// Whether the first group's monitor has logged in nowhere, for lack of an account or password.
    pub(crate) fn lacks_monitor(&self) -> bool {
        let servers = 0..self.groups[0].servers.len();
        let mut logins = servers
            .flat_map(|server| self.at(0, server))
            .map(|visit| &visit.monitor);
        let is_missing = |refusal: &Refusal| {
            refusal.cause == Cause::Password || refusal.account_exists == Some(false)
        };
        let refusals: Option<Vec<_>> = logins.by_ref().map(|login| login.as_ref().err()).collect();
        refusals.is_some_and(|refusals| refusals.into_iter().any(is_missing))
    }
}
