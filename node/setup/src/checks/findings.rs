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
    Handover,
    Configuration,
}

#[derive(Clone, Debug)]
pub(crate) struct Finding {
    pub(crate) severity: Severity,
    pub(crate) check: Check,
    pub(crate) protocol: Option<Protocol>,
    pub(crate) server: String,
    pub(crate) nodes: Vec<String>,
    pub(crate) message: String,
    /// The server's own message. The message names the node, so it is ignored when findings are
    /// merged.
    pub(crate) detail: String,
    /// The clients that the cause affects.
    pub(crate) clients: Vec<String>,
    /// Further servers that show the same cause.
    pub(crate) other_servers: Vec<String>,
    pub(crate) action: String,
    pub(crate) sql: Vec<String>,
    /// The server on which to run `sql`. Empty if that server is the writer and the writer is
    /// unknown.
    pub(crate) sql_server: String,
    pub(crate) pg_hba: Vec<String>,
    /// The action as a step in the script of `server`.
    pub(crate) step: Option<Step>,
}

#[derive(Default, Debug)]
pub(crate) struct Findings(pub(crate) Vec<Finding>);

impl Finding {
    pub(crate) fn new(severity: Severity, check: Check, message: impl Into<String>) -> Self {
        Self {
            severity,
            check,
            protocol: None,
            server: String::new(),
            nodes: Vec::new(),
            message: message.into(),
            detail: String::new(),
            clients: Vec::new(),
            other_servers: Vec::new(),
            action: String::new(),
            sql: Vec::new(),
            sql_server: String::new(),
            pg_hba: Vec::new(),
            step: None,
        }
    }

    pub(crate) fn error(check: Check, message: impl Into<String>) -> Self {
        Self::new(Severity::Error, check, message)
    }

    pub(crate) fn warning(check: Check, message: impl Into<String>) -> Self {
        Self::new(Severity::Warning, check, message)
    }

    pub(crate) fn of(mut self, protocol: Protocol) -> Self {
        self.protocol = Some(protocol);
        self
    }

    pub(crate) fn at(mut self, server: &impl ToString) -> Self {
        self.server = server.to_string();
        self
    }

    pub(crate) fn client(mut self, name: impl Into<String>) -> Self {
        self.clients.push(name.into());
        self
    }

    /// Whether one step mends both findings, as with an account, which replicates.
    fn has_cause_of(&self, other: &Self) -> bool {
        matches!(self.check, Check::Login | Check::Grant)
            && (
                self.protocol,
                self.severity,
                &self.message,
                &self.action,
                &self.sql,
                &self.sql_server,
            ) == (
                other.protocol,
                other.severity,
                &other.message,
                &other.action,
                &other.sql,
                &other.sql_server,
            )
            && (!self.sql.is_empty() || self.detail == other.detail)
    }

    /// Whether `other` is a rehearsal's remark about a server that this finding shows to be down.
    fn explains(&self, other: &Self) -> bool {
        (self.check, other.check) == (Check::Connection, Check::Promotion)
            && other.severity == Severity::Warning
            && !self.server.is_empty()
            && (self.protocol, &self.server) == (other.protocol, &other.server)
    }

    pub(crate) fn action(mut self, action: impl Into<String>) -> Self {
        self.action = action.into();
        self
    }

    /// Sets the action to an [`admin_action`].
    pub(crate) fn admin_action(self, prefix: &str, module: &str, statement: &str) -> Self {
        self.action(admin_action(prefix, module, statement))
    }

    pub(crate) fn sql(mut self, statements: impl IntoIterator<Item = String>) -> Self {
        self.sql.extend(statements);
        self
    }

    fn into_message(self) -> admin::Finding {
        let severity = match self.severity {
            Severity::Error => "error",
            Severity::Warning => "warning",
        };
        let check = match self.check {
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
            Check::Promotion => "promotion",
            Check::Handover => "handover",
            Check::Configuration => "configuration",
        };
        let mut message = self.message;
        if !self.detail.is_empty() {
            message += &format!(" ({})", self.detail);
        }
        for (label, names) in [
            ("this affects", &self.clients),
            ("also on", &self.other_servers),
        ] {
            if !names.is_empty() {
                message += &format!("; {label} {}", list(names));
            }
        }
        admin::Finding {
            severity: severity.into(),
            check: check.into(),
            protocol: self.protocol.map_or("", prefix).into(),
            server: self.server,
            nodes: self.nodes,
            message,
            action: self.action,
            sql: self.sql,
            sql_server: self.sql_server,
            pg_hba: self.pg_hba,
        }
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
            (known.protocol, &known.server, &known.message)
                == (finding.protocol, &finding.server, &finding.message)
        });
        let Some(same) = same else {
            return self.0.push(finding);
        };
        extend_unique(&mut same.nodes, finding.nodes);
        extend_unique(&mut same.clients, finding.clients);
        extend_unique(&mut same.sql, finding.sql);
        extend_unique(&mut same.pg_hba, finding.pg_hba);
    }

    pub(crate) fn has_errors(&self) -> bool {
        self.0
            .iter()
            .any(|finding| finding.severity == Severity::Error)
    }

    /// All statements without duplicates, under comments that say where to run them.
    pub(crate) fn sql(&self) -> String {
        self.sections(|finding| {
            let product = match finding.protocol {
                Some(Protocol::Pgsql) => "PostgreSQL",
                _ => "MySQL or MariaDB",
            };
            let heading = match finding.sql_server.as_str() {
                "" => format!("-- On the {product} primary, as an administrator"),
                server => format!("-- On {server}, as an administrator"),
            };
            (heading, &finding.sql)
        })
    }

    /// All lines for `pg_hba.conf` without duplicates, under comments that name the server.
    pub(crate) fn pg_hba(&self) -> String {
        self.sections(|finding| {
            let server = match finding.server.as_str() {
                "" => "every server",
                server => server,
            };
            (format!("# pg_hba.conf of {server}"), &finding.pg_hba)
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
        self.0.sort_by_key(|finding| finding.severity);
        let mut causes: Vec<Finding> = Vec::new();
        for finding in self.0 {
            if let Some(same) = causes.iter_mut().find(|cause| cause.has_cause_of(&finding)) {
                extend_unique(&mut same.nodes, finding.nodes);
                same.other_servers.push(finding.server);
            } else if let Some(outage) = causes.iter_mut().find(|cause| cause.explains(&finding)) {
                outage.action += &format!(" For a promotion: {}.", finding.message);
            } else {
                causes.push(finding);
            }
        }
        causes.into_iter().map(Finding::into_message).collect()
    }
}
