//! The findings of the checks, merged across nodes.

use quorumsql_config::Protocol;
use quorumsql_host::escape::one_line;
use quorumsql_proto::admin;

use crate::facts::advice::{admin_action, list};
use crate::facts::lack::Step;
use crate::facts::tables::prefix;

pub(crate) const RUN_THE_SQL: &str = "Run the SQL below.";
pub(crate) const ADD_THE_LINE: &str = "Add the line below to pg_hba.conf, above any line that rejects the \
    node, and reload the server: SELECT pg_reload_conf().";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Severity {
    /// Stops `ctl setup`, and makes `ctl doctor` fail.
    Error,
    Warning,
}

/// The check that a finding comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Check {
    Node,
    Connection,
    Login,
    Hba,
    Grant,
    Replication,
    Capacity,
    Promotion,
    Routing,
    Traffic,
    Pins,
    /// A check has not come to its end.
    Unfinished,
    Handover,
    Configuration,
}

pub(crate) type Finding = quorumsql_topology::Finding<Class, Place, Advice>;

/// The origin and the weight of a finding.
#[derive(Clone, Debug)]
pub(crate) struct Class {
    pub(crate) severity: Severity,
    pub(crate) check: Check,
    /// The server's own message. The message names the node, so it is ignored when findings are
    /// merged.
    pub(crate) detail: String,
}

/// Where a finding shows.
#[derive(Clone, Default, Debug)]
pub(crate) struct Place {
    pub(crate) protocol: Option<Protocol>,
    /// Empty if the finding is about no single server.
    pub(crate) address: String,
    /// Further servers that show the same cause.
    others: Vec<String>,
    pub(crate) nodes: Vec<String>,
    /// The clients that the cause affects.
    pub(crate) clients: Vec<String>,
}

/// What the operator has to do about a finding.
#[derive(Clone, Default, Debug)]
pub(crate) struct Advice {
    pub(crate) action: String,
    pub(crate) sql: Vec<String>,
    /// The server on which to run `sql`. Empty if that server is the writer and the writer is
    /// unknown.
    pub(crate) sql_server: String,
    pub(crate) pg_hba: Vec<String>,
    /// The action as a step in the script of the finding's server.
    pub(crate) step: Option<Step>,
}

#[derive(Default, Debug)]
pub(crate) struct Findings(pub(crate) Vec<Finding>);

/// Builds a [`Finding`].
pub(crate) trait Build: Sized {
    fn new(severity: Severity, check: Check, problem: impl Into<String>) -> Self;
    fn of(self, protocol: Protocol) -> Self;
    fn at(self, server: &impl ToString) -> Self;
    fn client(self, name: impl Into<String>) -> Self;
    fn action(self, action: impl Into<String>) -> Self;
    fn sql(self, statements: impl IntoIterator<Item = String>) -> Self;

    fn error(check: Check, problem: impl Into<String>) -> Self {
        Self::new(Severity::Error, check, problem)
    }

    fn warning(check: Check, problem: impl Into<String>) -> Self {
        Self::new(Severity::Warning, check, problem)
    }

    /// Sets the action to an [`admin_action`].
    fn admin_action(self, prefix: &str, module: &str, statement: &str) -> Self {
        self.action(admin_action(prefix, module, statement))
    }
}

impl Build for Finding {
    fn new(severity: Severity, check: Check, problem: impl Into<String>) -> Self {
        Self {
            server: Place::default(),
            cause: Class {
                severity,
                check,
                detail: String::new(),
            },
            problem: problem.into(),
            remedy: Advice::default(),
        }
    }

    fn of(mut self, protocol: Protocol) -> Self {
        self.server.protocol = Some(protocol);
        self
    }

    fn at(mut self, server: &impl ToString) -> Self {
        self.server.address = server.to_string();
        self
    }

    fn client(mut self, name: impl Into<String>) -> Self {
        self.server.clients.push(name.into());
        self
    }

    fn action(mut self, action: impl Into<String>) -> Self {
        self.remedy.action = action.into();
        self
    }

    fn sql(mut self, statements: impl IntoIterator<Item = String>) -> Self {
        self.remedy.sql.extend(statements);
        self
    }
}

impl Place {
    fn is_same_server(&self, other: &Self) -> bool {
        self.protocol == other.protocol && self.address == other.address
    }
}

/// Whether one step mends both findings, as with an account, which replicates.
fn have_one_cause(known: &Finding, new: &Finding) -> bool {
    let is_same_fault = known.server.protocol == new.server.protocol
        && known.cause.severity == new.cause.severity
        && known.problem == new.problem;
    let is_same_remedy = known.remedy.action == new.remedy.action
        && known.remedy.sql == new.remedy.sql
        && known.remedy.sql_server == new.remedy.sql_server;
    matches!(known.cause.check, Check::Login | Check::Grant)
        && is_same_fault
        && is_same_remedy
        && (!known.remedy.sql.is_empty() || known.cause.detail == new.cause.detail)
}

/// Whether `remark` is a rehearsal's warning about a server that `outage` shows to be down.
fn explains(outage: &Finding, remark: &Finding) -> bool {
    outage.cause.check == Check::Connection
        && remark.cause.check == Check::Promotion
        && remark.cause.severity == Severity::Warning
        && !outage.server.address.is_empty()
        && outage.server.is_same_server(&remark.server)
}

fn into_message(finding: Finding) -> admin::Finding {
    let Finding {
        server,
        cause,
        problem: mut message,
        remedy,
    } = finding;
    let severity = match cause.severity {
        Severity::Error => "error",
        Severity::Warning => "warning",
    };
    let check = match cause.check {
        Check::Node => "node",
        Check::Connection => "connection",
        Check::Login => "login",
        Check::Hba => "pg_hba",
        Check::Grant => "grant",
        Check::Replication => "replication",
        Check::Capacity => "capacity",
        Check::Routing => "routing",
        Check::Traffic => "traffic",
        Check::Pins => "pins",
        Check::Unfinished => "unfinished",
        Check::Promotion => "promotion",
        Check::Handover => "handover",
        Check::Configuration => "configuration",
    };
    if !cause.detail.is_empty() {
        message += &format!(" ({})", cause.detail);
    }
    for (label, names) in [
        ("this affects", &server.clients),
        ("also on", &server.others),
    ] {
        if !names.is_empty() {
            message += &format!("; {label} {}", list(names));
        }
    }
    admin::Finding {
        severity: severity.into(),
        check: check.into(),
        protocol: server.protocol.map_or("", prefix).into(),
        server: server.address,
        nodes: server.nodes,
        message,
        action: remedy.action,
        sql: remedy.sql,
        sql_server: remedy.sql_server,
        pg_hba: remedy.pg_hba,
    }
}

/// The finding for a MySQL account that anybody can use. `statement` gives the account a password.
pub(crate) fn passwordless(who: &str, with: &str, statement: String) -> Finding {
    let message = format!("{who} has no password, so anybody can log in with it");
    let action = format!("Programs that use it will need the password. Set it with {with}.");
    Finding::error(Check::Login, message)
        .action(action)
        .sql([statement])
}

pub(crate) fn extend_unique(known: &mut Vec<String>, more: impl IntoIterator<Item = String>) {
    for text in more {
        if !known.contains(&text) {
            known.push(text);
        }
    }
}

impl Findings {
    /// Adds `finding`, or merges it with an equal finding of another node.
    pub(crate) fn add(&mut self, finding: Finding) {
        let same = self.0.iter_mut().find(|known| {
            known.server.is_same_server(&finding.server) && known.problem == finding.problem
        });
        let Some(same) = same else {
            return self.0.push(finding);
        };
        extend_unique(&mut same.server.nodes, finding.server.nodes);
        extend_unique(&mut same.server.clients, finding.server.clients);
        extend_unique(&mut same.remedy.sql, finding.remedy.sql);
        extend_unique(&mut same.remedy.pg_hba, finding.remedy.pg_hba);
    }

    pub(crate) fn has_errors(&self) -> bool {
        self.0
            .iter()
            .any(|finding| finding.cause.severity == Severity::Error)
    }

    /// All statements without duplicates, under comments that say where to run them.
    pub(crate) fn sql(&self) -> String {
        self.sections(|finding| {
            let product = match finding.server.protocol {
                Some(Protocol::Pgsql) => "PostgreSQL",
                _ => "MySQL or MariaDB",
            };
            let heading = match finding.remedy.sql_server.as_str() {
                "" => format!("-- On the {product} primary, as an administrator"),
                server => format!("-- On {server}, as an administrator"),
            };
            (heading, &finding.remedy.sql)
        })
    }

    /// All lines for `pg_hba.conf` without duplicates, under comments that name the server.
    pub(crate) fn pg_hba(&self) -> String {
        self.sections(|finding| {
            let server = match finding.server.address.as_str() {
                "" => "every server",
                server => server,
            };
            (format!("# pg_hba.conf of {server}"), &finding.remedy.pg_hba)
        })
    }

    fn sections(&self, lines_of: impl Fn(&Finding) -> (String, &Vec<String>)) -> String {
        let mut sections: Vec<Vec<String>> = Vec::new();
        for (heading, lines) in self
            .0
            .iter()
            .map(lines_of)
            .filter(|(_, lines)| !lines.is_empty())
        {
            let index = sections.iter().position(|section| section[0] == heading);
            let index = index.unwrap_or_else(|| {
                sections.push(vec![heading]);
                sections.len() - 1
            });
            extend_unique(&mut sections[index], lines.iter().cloned());
        }
        let lines = sections.iter().flatten();
        lines.map(|line| format!("{}\n", one_line(line))).collect()
    }

    /// One message for each cause, errors first.
    pub(crate) fn into_messages(mut self) -> Vec<admin::Finding> {
        self.0.sort_by_key(|finding| finding.cause.severity);
        let mut causes: Vec<Finding> = Vec::new();
        for finding in self.0 {
            if let Some(same) = causes
                .iter_mut()
                .find(|cause| have_one_cause(cause, &finding))
            {
                extend_unique(&mut same.server.nodes, finding.server.nodes);
                same.server.others.push(finding.server.address);
            } else if let Some(outage) = causes.iter_mut().find(|cause| explains(cause, &finding)) {
                outage.remedy.action += &format!(" For a promotion: {}.", finding.problem);
            } else {
                causes.push(finding);
            }
        }
        causes.into_iter().map(into_message).collect()
    }
}
