//! The rows of `FAILOVER PREPARE … TO`.

use std::fmt;

use quorumsql_config::ServerAddress;
use quorumsql_topology::cutover::{Cause, Finding};

/// The most findings that are listed for one cause.
pub(super) const MAX_FINDINGS: usize = 20;
/// The same before the copy, when one answer should name all the work.
pub(super) const MAX_EARLY_FINDINGS: usize = 500;
/// The most characters of a problem, which may quote a server.
const MAX_PROBLEM: usize = 1000;

/// A server, or one of its databases.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    pub(super) server: &'a ServerAddress,
    database: Option<&'a str>,
}

impl<'a> Place<'a> {
    pub(super) fn of(server: &'a ServerAddress) -> Self {
        let database = None;
        Self { server, database }
    }

    pub(super) fn within(self, database: &'a str) -> Self {
        let database = Some(database);
        Self { database, ..self }
    }

    /// A finding whose remedy is an instruction in words.
    pub(super) fn advise(
        self,
        cause: Cause,
        problem: impl fmt::Display,
        remedy: impl Into<String>,
    ) -> Finding {
        let problem = match self.database {
            Some(database) => format!("database {database}: {problem}"),
            None => problem.to_string(),
        };
        Finding {
            server: self.server.clone(),
            problem: problem.chars().take(MAX_PROBLEM).collect(),
            remedy: remedy.into(),
            cause,
        }
    }

    /// A finding that `sql` mends when run at this place.
    pub(super) fn mend(
        self,
        cause: Cause,
        problem: impl fmt::Display,
        sql: impl fmt::Display,
    ) -> Finding {
        // A name must neither end the comment nor begin another.
        let database = self
            .database
            .map(|name| name.replace("*/", "* /").replace("/*", "/ *"));
        let database = database
            .map(|name| format!(" in database {name}"))
            .unwrap_or_default();
        self.advise(
            cause,
            problem,
            format!("{sql} /* on {}{database} */", self.server),
        )
    }

    /// A loss that the operator may accept, or avoid as `alternative` says.
    pub(super) fn loss(
        self,
        cause: Cause,
        problem: impl fmt::Display,
        alternative: &str,
    ) -> Finding {
        self.advise(
            cause,
            problem,
            format!("{alternative}, or add ACCEPT '{cause}'"),
        )
    }

    /// A check that could not run, which refuses the cutover.
    pub(super) fn unchecked(self, error: impl fmt::Display) -> Finding {
        let remedy = "see that the server runs, has free max_wal_senders, and allows the failover user from every node to every database (pg_hba.conf, CONNECT, ALLOW_CONNECTIONS)";
        self.advise(
            Cause::Setup,
            format!("it could not be checked: {error}"),
            remedy,
        )
    }
}

/// Sorts findings from worst to mildest, and replaces a cause's excess by one row.
pub(super) fn capped(findings: Vec<Finding>) -> Vec<Finding> {
    capped_at(findings, MAX_FINDINGS)
}

pub(super) fn capped_at(mut findings: Vec<Finding>, limit: usize) -> Vec<Finding> {
    findings.sort_by_key(|finding| (finding.cause.level(), finding.cause));
    findings.dedup();
    let mut listed = Vec::new();
    for group in findings.chunk_by(|finding, next| finding.cause == next.cause) {
        listed.extend(group.iter().take(limit).cloned());
        listed.extend(group.get(limit).map(|next| Finding {
            problem: format!(
                "at least {} more results have this cause",
                group.len() - limit
            ),
            remedy: "deal with the listed results, and check again".into(),
            ..next.clone()
        }));
    }
    listed
}
