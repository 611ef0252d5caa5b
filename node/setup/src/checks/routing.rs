//! Checks where the router sends a read and a write of each user in each database.

use std::collections::BTreeSet;

use crate::checks::findings::{Build as _, Check, Finding, Findings, Severity};
use crate::checks::split;
use crate::facts::advice::{self, Obstacle, admin_action};
use crate::facts::answer::State;
use crate::facts::databases::ANY;
use crate::facts::group::{Group, Kind, Server};
use crate::facts::route::{Chooser, Client, Route, Router};
use crate::facts::survey::Survey;
use crate::facts::tables::{Tables, is_frontend, number, prefix, text};

/// The most pairs of user and database that are checked for each protocol.
const MAX_CLIENTS: usize = 500;
const READ: &str = "SELECT a FROM quorumsql_doctor WHERE b = 1";
const WRITES: [&str; 3] = [
    "INSERT INTO quorumsql_doctor (a) VALUES (1)",
    "UPDATE quorumsql_doctor SET a = 1 WHERE b = 1",
    "DELETE FROM quorumsql_doctor WHERE b = 1",
];

/// A surveyed server.
struct Seen<'a> {
    group: &'a Group,
    server: &'a Server,
    state: Option<&'a State>,
    hostgroups: Vec<u32>,
}

struct Judge<'a> {
    tables: Tables<'a>,
    router: Router<'a>,
    seen: Vec<Seen<'a>>,
}

/// Reports writes that bypass a failover domain, and splits that the rules defeat. `tables` may be
/// a plan, which changes no route of a write.
pub(crate) async fn check(
    tables: Tables<'_>,
    router: Router<'_>,
    survey: &Survey,
    findings: &mut Findings,
) {
    let mut seen = Vec::new();
    for (index, group) in survey
        .groups
        .iter()
        .enumerate()
        .filter(|(_, group)| group.protocol == tables.protocol)
    {
        for (server, state) in group.servers.iter().zip(survey.states(index)) {
            seen.push(Seen {
                group,
                server,
                state,
                hostgroups: server.hostgroups(tables),
            });
        }
    }
    let judge = Judge {
        tables,
        router,
        seen,
    };
    for client in clients(tables, findings) {
        if let Some(finding) = judge.client(client) {
            findings.add(finding.of(tables.protocol).client(client.name()));
        }
        // Thousands of rules make an answer slow, and failover shares this thread.
        tokio::task::yield_now().await;
    }
}

fn idle_split(reader: u32, obstacle: Obstacle) -> Finding {
    let message = advice::idle_split(reader, &obstacle.cause);
    Finding::warning(Check::Routing, message).action(obstacle.action)
}

/// Each user in its own database, and in each that a mapping or a rule names.
fn clients<'a>(tables: Tables<'a>, findings: &mut Findings) -> Vec<Client<'a>> {
    let users = tables.rows("users").iter();
    let users: Vec<_> = users
        .filter(|row| is_frontend(row) && text(row, "active") != "0")
        .collect();
    let rules = tables
        .rows("query_rules")
        .iter()
        .chain(tables.rows("query_rules_fast_routing"));
    let mut names: BTreeSet<_> = rules
        .map(|row| text(row, tables.database_column()))
        .collect();
    names.extend(tables.databases().map(|row| text(row, "name")));
    if tables.database(ANY).is_some() {
        names.remove("");
    } else {
        names.insert("");
    }
    let names = Vec::from_iter(names);
    let total = users.len().saturating_mul(names.len());
    if total > MAX_CLIENTS {
        let message = format!(
            "the routes of only {MAX_CLIENTS} of {total} pairs of user and database were checked"
        );
        findings.add(Finding::warning(Check::Routing, message).of(tables.protocol));
    }
    let client = |index: usize| {
        // Diagonals, so that many users do not use up the cap on one database.
        let round = index / users.len();
        let place = index % users.len();
        let database = match names[(round + place) % names.len()] {
            "" => tables.database_of(users[place]),
            name => name,
        };
        Client {
            user: text(users[place], "username"),
            database,
        }
    };
    (0..total.min(MAX_CLIENTS)).map(client).collect()
}

impl Seen<'_> {
    fn is_same_machine(&self, other: &Self) -> bool {
        let [one, two] = [self, other].map(|seen| seen.state?.machine.as_ref());
        self.server.is(other.server) || one.is_some() && one == two
    }

    fn is_replica(&self) -> bool {
        self.state
            .and_then(|state| state.facts.as_ref().ok()?.read_only())
            == Some(true)
    }
}

impl Judge<'_> {
    fn members(&self) -> impl Iterator<Item = &Seen<'_>> {
        self.seen
            .iter()
            .filter(|seen| seen.group.kind != Kind::Hostgroup)
    }

    fn domain(&self, hostgroup: u32) -> Option<&Group> {
        self.members()
            .map(|seen| seen.group)
            .find(|group| group.hostgroups.contains(&hostgroup))
    }

    fn client(&self, client: Client<'_>) -> Option<Finding> {
        let writes: Vec<_> = WRITES
            .iter()
            .filter_map(|sql| self.router.route(client, sql))
            .collect();
        (writes.iter().find_map(|write| self.bypass(write)))
            .or_else(|| self.read(client, writes.first()))
    }

    fn bypass(&self, write: &Route) -> Option<Finding> {
        let id = write.hostgroup;
        if self.domain(id).is_some() || self.tables.is_in_domain(id) {
            return self.past_the_writer(write);
        }
        let held: Vec<_> = self
            .seen
            .iter()
            .filter(|seen| seen.hostgroups.contains(&id))
            .collect();
        let members = self
            .members()
            .filter(|member| held.iter().any(|holder| holder.is_same_machine(member)));
        let member = members.min_by_key(|member| member.is_replica())?;
        let writer = member.group.hostgroups[0];
        let Obstacle { cause, mut action } = self.redirection(write, writer);
        let (severity, effect) = if member.is_replica() {
            action = format!(
                "If these clients write, lead them to hostgroup {writer}. Otherwise refuse their writes by a rule with error_msg."
            );
            (Severity::Warning, "fail while it is a replica")
        } else {
            (Severity::Error, "follow no failover")
        };
        let message = format!(
            "writes bypass the failover domain of hostgroup {writer}, and {effect}: {cause} sends \
             them to this server through hostgroup {id}"
        );
        Some(
            Finding::new(severity, Check::Routing, message)
                .at(member.server)
                .action(action),
        )
    }

    /// The finding for a write that a rule sends to another hostgroup of a domain than the writer's.
    fn past_the_writer(&self, write: &Route) -> Option<Finding> {
        let domain = self
            .domain(write.hostgroup)
            .filter(|domain| domain.kind != Kind::Unknown)?;
        let id = write.hostgroup;
        let writer = domain.hostgroups[0];
        // A user whose default is the readers' hostgroup is meant only to read.
        if id == writer || id == domain.reader() && write.chooser() == Chooser::Default {
            return None;
        }
        let message = format!(
            "writes bypass the primary of hostgroup {writer}: {} sends them to hostgroup {id}",
            self.redirection(write, writer).cause
        );
        let action = format!(
            "Send writes to hostgroup {writer}. routing_guard = 'redirect' does that for the readers' hostgroup."
        );
        Some(Finding::error(Check::Routing, message).action(action))
    }

    /// Names what has chosen the hostgroup of `route`, with the way to make it choose `new`.
    fn redirection(&self, route: &Route, new: u32) -> Obstacle {
        let name = prefix(self.tables.protocol);
        let old = route.hostgroup;
        let update = |table: &str, column: &str| {
            format!("UPDATE {name}_{table} SET {column} = {new} WHERE {column} = {old}")
        };
        let of_users = update("users", "default_hostgroup");
        let is_mapped = self
            .tables
            .databases()
            .any(|row| number(row, "hostgroup") == Some(old));
        let (cause, module, statement) = match route.chooser() {
            Chooser::Rule(id) => (
                format!("rule {id}"),
                "query rules",
                format!(
                    "{} AND rule_id = {id}",
                    update("query_rules", "destination_hostgroup")
                ),
            ),
            Chooser::FastRouting => (
                "fast routing".into(),
                "query rules",
                update("query_rules_fast_routing", "destination_hostgroup"),
            ),
            Chooser::Default if is_mapped => (
                "pgsql_databases".into(),
                "users",
                format!("{}; {of_users}", update("databases", "hostgroup")),
            ),
            Chooser::Default => ("default_hostgroup".into(), "users", of_users),
        };
        let action = if self.tables.have_same_init(old, new) {
            admin_action(name, module, &statement)
        } else {
            format!(
                "The two hostgroups differ in init_connect. Move those settings to the accounts or \
                 databases on the server, clear init_connect in {name}_hostgroup_attributes, and check again."
            )
        };
        Obstacle { cause, action }
    }

    /// The obstacle if `domain` has replicas, but their rows keep all of them out of use.
    fn unused_replicas(&self, domain: &Group) -> Option<Obstacle> {
        let writer = domain
            .servers
            .iter()
            .find(|server| Some(server.to_string()) == domain.decided_writer)?;
        let rows = self.tables.rows("servers").iter();
        let replicas = rows.filter(|row| domain.has(row, "hostgroup_id") && !writer.is_row(row));
        let unused = replicas
            .map(|row| text(row, "weight") == "0" || text(row, "status").starts_with("OFFLINE"));
        let action = format!("Correct their rows in {}_servers.", prefix(domain.protocol));
        unused
            .min()?
            .then(|| Obstacle::new("every replica has weight 0 or is OFFLINE", action))
    }

    /// Judges the read of a client for which `ctl setup` has made a split.
    fn read(&self, client: Client<'_>, write: Option<&Route>) -> Option<Finding> {
        let rule = split::rule_in(self.tables, client.user, client.database)
            .filter(|rule| text(rule, "active") == "1")?;
        let id = text(rule, "rule_id").parse().ok()?;
        let domain = self.domain(number(rule, "destination_hostgroup")?)?;
        let read = self.router.route(client, READ)?;
        if let Some(write) = write.filter(|write| !domain.hostgroups.contains(&write.hostgroup))
            && read.chooser() == Chooser::Rule(id)
        {
            let message = format!(
                "reads and writes go to different servers: rule {id} sends reads to hostgroup {}, \
                 but writes go to hostgroup {}",
                domain.reader(),
                write.hostgroup
            );
            let action = format!(
                "Limit the rule with its column {}, or correct its destination_hostgroup.",
                self.tables.database_column()
            );
            return Some(Finding::error(Check::Routing, message).action(action));
        }
        if read.hostgroup == domain.reader() {
            return Some(idle_split(read.hostgroup, self.unused_replicas(domain)?));
        }
        let obstacle = read.overruled(self.tables.protocol, id)?;
        (read.hostgroup == domain.hostgroups[0]).then(|| idle_split(domain.reader(), obstacle))
    }
}
