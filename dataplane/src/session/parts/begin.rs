//! Deferral of a standalone BEGIN under workload limits. PostgreSQL also defers a BEGIN when the
//! custom settings of the first statement decide which connections fit.
//!
//! Statements inside a transaction never wait for a limit, and many drivers open a transaction for
//! everything, which would bypass the limits. So the session answers the BEGIN itself and sends it
//! to a server right before the transaction's first statement, which queues like any other.
//!
//! Such a BEGIN waits without a connection. PostgreSQL's other BEGINs wait on their connection
//! (`frontend::pgsql::deferred`), and come here only if that is lost.

use std::rc::Rc;

use quorumsql_config::ProtocolConfig;
use quorumsql_config::rules::Multiplex;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::route::{Affinity, HeldConnection};
use quorumsql_policy::pipeline::{Run, attempts};
use quorumsql_policy::workload::Ticket;
use quorumsql_wire::sql::{Dialect, LexemeKind, StatementClass, Transaction, lexemes};

use super::admission::Admission;
use super::reader::Route;
use super::rules::Attempts;
use crate::session::DefaultHostgroup;

/// The length in bytes, including comments, of the longest BEGIN that is deferred.
const MAX_TEXT: usize = 4096;

/// A BEGIN that the session has answered, and that no server has run yet.
#[derive(Debug)]
pub(crate) struct DeferredBegin {
    sql: Box<str>,
    facts: Rc<KnownStatement>,
    /// Where the transaction runs.
    route: Route,
    /// Whether the plan chose the connection that the session holds.
    on_held: bool,
    multiplex: Option<Multiplex>,
    /// Milliseconds that the first statement waits on behalf of the BEGIN.
    delay: u32,
    ticket: Option<Box<Ticket>>,
    /// PostgreSQL: the node has refused a statement, so the server's transaction must fail too.
    has_failed: bool,
}

impl DeferredBegin {
    /// Whether the statement is a BEGIN and workload limits exist, so that [`Self::new`] is worth
    /// calling.
    #[inline]
    pub(crate) fn is_wanted(side: &ProtocolConfig, class: StatementClass) -> bool {
        matches!(
            class,
            StatementClass::Transaction(Transaction::Begin { .. })
        ) && side.workload.as_ref().is_some_and(|rows| rows.has_limits())
    }

    /// Defers a planned BEGIN outside a transaction. Returns `None` if a server must answer it.
    /// `is_tied` is true if the session cannot leave the connection that it holds.
    #[inline(never)]
    pub(crate) fn new(
        (dialect, side): (Dialect, &ProtocolConfig),
        (sql, facts): (&[u8], &Rc<KnownStatement>),
        (user, is_tied): (&DefaultHostgroup, bool),
        run: &mut Run,
    ) -> Option<Box<Self>> {
        if user.is_fixed() || is_tied && !run.destination.on_held {
            return None;
        }
        let sql = str::from_utf8(sql).ok()?;
        let actions = run.actions.as_deref();
        if !is_plain_begin(dialect, sql) || attempts::needs_new_connection(actions) {
            return None;
        }
        Some(Box::new(Self {
            sql: sql.into(),
            facts: Rc::clone(facts).kept(),
            route: Route::planned(run).without_rerun(),
            on_held: run.destination.on_held,
            multiplex: run.multiplex,
            delay: attempts::delay(actions, &side.variables),
            ticket: run.ticket.take(),
            has_failed: false,
        }))
    }

    /// A BEGIN that already has its connection, on this `route`.
    pub(crate) fn on_route(
        (sql, facts): (&str, &Rc<KnownStatement>),
        route: Route,
        multiplex: Option<Multiplex>,
    ) -> Box<Self> {
        Box::new(Self {
            sql: sql.into(),
            facts: Rc::clone(facts).kept(),
            route: route.without_rerun(),
            on_held: false,
            multiplex,
            delay: 0,
            ticket: None,
            has_failed: false,
        })
    }

    /// Takes the route from a plan of the BEGIN under a newer configuration.
    pub(crate) fn reroute(&mut self, run: &Run) {
        self.route = Route::planned(run).without_rerun();
    }

    /// The connection that routing assumes for the first statement, as if the transaction had one
    /// already.
    pub(crate) fn as_held(&self) -> HeldConnection {
        HeldConnection {
            hostgroup: self.route.hostgroup(),
            affinity: Affinity::Transaction,
        }
    }

    /// Gives the transaction's first request the route, delay and admission of the BEGIN. `runs` is
    /// false if the request only prepares a statement. A request that `only_ends` the transaction
    /// does not wait for the BEGIN's slot.
    #[inline(never)]
    pub(crate) fn lead(
        &self,
        route: &mut Route,
        attempts: &mut Attempts,
        admission: &mut Admission,
        runs: bool,
        only_ends: bool,
    ) {
        *route = self.route;
        attempts.add_delay(self.delay);
        admission.follow_begin(self.ticket.as_deref().filter(|_| !only_ends), runs);
    }

    pub(crate) fn route(&self) -> Route {
        self.route
    }

    pub(crate) fn sql(&self) -> &str {
        &self.sql
    }

    pub(crate) fn facts(&self) -> &Rc<KnownStatement> {
        &self.facts
    }

    pub(crate) fn is_on_held(&self) -> bool {
        self.on_held
    }

    pub(crate) fn multiplex(&self) -> Option<Multiplex> {
        self.multiplex
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }

    pub(crate) fn fail(&mut self) {
        self.has_failed = true;
    }
}

/// Whether `sql` is a well-formed BEGIN that does nothing before the next statement. MySQL's
/// `WITH CONSISTENT SNAPSHOT` takes its snapshot at once.
pub(crate) fn is_plain_begin(dialect: Dialect, sql: &str) -> bool {
    if sql.len() > MAX_TEXT {
        return false;
    }
    let sql = sql.to_ascii_lowercase();
    let word = |kind, span| match kind {
        LexemeKind::Word | LexemeKind::Symbol(b',' | b';') => sql.get(span).unwrap_or_default(),
        _ => "",
    };
    let words: Vec<&str> = lexemes(dialect, &sql)
        .map(|lexeme| word(lexeme.kind, lexeme.span))
        .collect();
    match (dialect, words.strip_suffix(&[";"]).unwrap_or(&words)) {
        (_, ["begin"] | ["begin", "work"] | ["start", "transaction"])
        | (_, ["start", "transaction", "read", "only" | "write"])
        | (Dialect::Pgsql, ["begin", "transaction"]) => true,
        (
            Dialect::Pgsql,
            ["begin" | "start", "transaction", modes @ ..]
            | ["begin", "work", modes @ ..]
            | ["begin", modes @ ..],
        ) => are_modes(modes),
        _ => false,
    }
}

/// Whether `words` are one or more of PostgreSQL's transaction modes.
fn are_modes(mut words: &[&str]) -> bool {
    loop {
        let (["isolation", "level", "serializable", rest @ ..]
        | ["isolation", "level", "repeatable", "read", rest @ ..]
        | [
            "isolation",
            "level",
            "read",
            "committed" | "uncommitted",
            rest @ ..,
        ]
        | ["read", "only" | "write", rest @ ..]
        | ["not", "deferrable", rest @ ..]
        | ["deferrable", rest @ ..]) = words
        else {
            return false;
        };
        if rest.is_empty() {
            return true;
        }
        words = rest.strip_prefix(&[","]).unwrap_or(rest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_begin_that_no_server_would_refuse_is_plain() {
        for (sql, in_mysql, in_pgsql) in [
            ("BEGIN", true, true),
            ("/* shop */ begin work;", true, true),
            ("START TRANSACTION READ ONLY", true, true),
            ("BEGIN READ ONLY", false, true),
            (
                "BEGIN ISOLATION LEVEL SERIALIZABLE READ ONLY, DEFERRABLE",
                false,
                true,
            ),
            (
                "BEGIN TRANSACTION ISOLATION LEVEL READ COMMITTED",
                false,
                true,
            ),
            (
                "START TRANSACTION /*!40100 WITH CONSISTENT SNAPSHOT */",
                false,
                true,
            ),
            ("BEGIN READ ONLY,", false, false),
            ("BEGIN ISOLATION LEVEL SNAPSHOT", false, false),
            ("BEGIN 'work'", false, false),
            ("BEGIN; SELECT 1", false, false),
        ] {
            let found = [Dialect::Mysql, Dialect::Pgsql].map(|it| is_plain_begin(it, sql));
            assert_eq!(found, [in_mysql, in_pgsql], "{sql}");
        }
    }
}
