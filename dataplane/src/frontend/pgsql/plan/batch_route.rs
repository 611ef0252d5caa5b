//! The route, delay and admission of a batch of several statements. A batch is one transaction, so
//! it has one server.

use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_policy::pipeline::workload::class;
use quorumsql_policy::pipeline::{Action, Run};
use quorumsql_policy::workload::Ticket;
use quorumsql_servers::backend::pgsql::prepared::StatementText;
use quorumsql_wire::sql::{Effects, StatementClass, StatementFacts, Transaction};

use super::sender::Planner;
use crate::frontend::pgsql::request::Request;
use crate::session::parts::Route;

const BEGIN_READ_ONLY: StatementClass =
    StatementClass::Transaction(Transaction::Begin { read_only: true });

/// Whether a batch begins a read-only transaction and then only reads, as pgjdbc's batches do.
pub(crate) fn opens_read_only(first: &StatementText, others: &[Rc<StatementText>]) -> bool {
    let only_reads = |facts: &StatementFacts| {
        let is_read = facts.class.is_neutral()
            || matches!(facts.class, StatementClass::Read | StatementClass::Set);
        is_read && !facts.ends && !facts.writes && !facts.effects.intersects(Effects::PINS)
    };
    first.scanned.class == BEGIN_READ_ONLY
        && !others.is_empty()
        && others.iter().all(|text| only_reads(&text.scanned))
}

/// A statement's priority when the statements of a batch want different servers, lowest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    /// The statement needs no table, and no rule routes it.
    None,
    /// The statement needs no table, but a rule routes it.
    Rule,
    Read,
    Write,
}

impl Claim {
    fn of(facts: &StatementFacts, is_ruled: bool) -> Self {
        let is_setting = facts.class.is_neutral() || facts.class == StatementClass::Set;
        if !is_setting && !facts.class.is_plain_read() {
            Self::Write
        } else if !is_setting && facts.names_table {
            Self::Read
        } else if is_ruled {
            Self::Rule
        } else {
            Self::None
        }
    }
}

impl Planner<'_> {
    /// Routes a batch whose `request` has the route of its `first` statement. The statement with
    /// the strongest [`Claim`] chooses the writer hostgroup. A reader of that writer gets the batch
    /// only if it may run every statement.
    #[inline(never)]
    pub(crate) fn route_by_all(
        &self,
        request: &mut Request,
        first: &StatementText,
        others: &[Rc<StatementText>],
    ) {
        let config = self.config;
        // A transaction runs where its BEGIN is routed, whether or not the BEGIN comes alone.
        let is_tied = self.server.is_some() || self.transaction.opens_with(request);
        if is_tied && request.route.read().writer.is_none() {
            return;
        }
        let side = &config.pgsql;
        let default = self.core.default_hostgroup.get();

        // Skip statements that are refused or answered by a rule: they are handled in their turn.
        let plans: Vec<(&StatementFacts, Run)> = (others.iter())
            .filter_map(|text| match self.preview(text) {
                Action::Run(run) => Some((&**text.scanned, run)),
                _ => None,
            })
            .collect();
        let mut writer = request.route.writer(side);
        let mut strongest = Claim::of(&first.scanned, writer != side.writer_of(default));
        for (facts, run) in plans.iter().filter(|_| !is_tied) {
            let its_writer = Route::planned(run).writer(side);
            let claim = Claim::of(facts, its_writer != side.writer_of(default));
            if claim > strongest && its_writer != writer {
                writer = its_writer;
                request.route.move_to_writer(writer);
            }
            strongest = strongest.max(claim);
        }
        for (_, run) in &plans {
            if run.destination.hostgroup == writer {
                request.route.move_to_writer(writer);
            } else {
                request.route.also_satisfy(run.read);
            }
            if run.read.may_write {
                request.assume_write();
            }
        }
    }

    /// Delays a batch once, by the longest delay of its statements.
    #[inline(never)]
    pub(crate) fn delay_by_all(&self, request: &mut Request, others: &[Rc<StatementText>]) {
        let config = self.config;
        let variables = config.variables(Protocol::Pgsql);
        let may_wait = |text: &&Rc<StatementText>| {
            config.pgsql.rules.delays() || variables.query_delay > 0 || text.scanned.hints.is_some()
        };
        for text in others.iter().filter(may_wait) {
            let actions = self.preview_rules(text).actions;
            request.attempts.delay_for(actions.as_deref(), variables);
        }
    }

    /// Lets a batch be admitted once, as its statement with the lowest priority.
    #[inline(never)]
    pub(crate) fn admit_by_all(&self, request: &mut Request, others: &[Rc<StatementText>]) {
        let config = self.config;
        let Some(rows) = &config.pgsql.workload else {
            return;
        };
        let of_user = self.core.default_hostgroup.workload_class();
        let tickets = others.iter().filter_map(|text| {
            let class = class(of_user, &text.scanned, &self.preview_rules(text));
            Ticket::new(rows, class, &text.scanned)
        });
        request
            .admission
            .cover_batch(rows, request.begins(), tickets);
    }
}
