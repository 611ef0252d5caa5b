//! Where a batch of several statements runs. It is one transaction, so it has one server.

use std::rc::Rc;

use quorumsql_config::HostgroupId;
use quorumsql_policy::pipeline::{Action, Run};
use quorumsql_servers::backend::pgsql::prepared::StatementText;
use quorumsql_servers::consistency::ReadRoute;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::sql::{Effects, StatementClass, StatementFacts, Transaction};

use super::PgsqlSession;
use super::run::Unit;

const BEGIN_READ_ONLY: StatementClass =
    StatementClass::Transaction(Transaction::Begin { read_only: true });

/// Whether a batch is the start of a read-only transaction and nothing more, as pgjdbc sends it.
pub(super) fn opens_read_only(first: &StatementText, others: &[Rc<StatementText>]) -> bool {
    let only_reads = |facts: &StatementFacts| {
        let is_read = facts.class.is_neutral()
            || matches!(facts.class, StatementClass::Read | StatementClass::Set);
        is_read && !facts.ends && !facts.writes && !facts.effects.intersects(Effects::PINS)
    };
    first.scanned.class == BEGIN_READ_ONLY
        && !others.is_empty()
        && others.iter().all(|text| only_reads(&text.scanned))
}

/// How much say a statement has among those that want different servers, the least first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    /// It needs no table, and no rule routes it.
    None,
    /// It needs no table.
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

impl PgsqlSession {
    /// Routes a batch whose `unit` has the route of its `first` statement. The strongest [`Claim`]
    /// chooses the servers, and a reader of them gets the batch only if it may run all of it.
    #[inline(never)]
    pub(super) fn route_by_all(
        &self,
        config: &Snapshot,
        unit: &mut Unit,
        first: &StatementText,
        others: &[Rc<StatementText>],
    ) {
        // A transaction runs where its BEGIN goes, whether that comes alone or not.
        let is_tied = self.server.is_some() || self.begin.is_some() || unit.begins;
        if is_tied && unit.read.writer.is_none() {
            return;
        }
        let (side, default) = (&config.pgsql, self.default_hostgroup(config));
        let writer_of = |hostgroup: HostgroupId, read: ReadRoute| {
            read.writer.unwrap_or_else(|| side.writer_of(hostgroup))
        };
        // What is refused or answered by a rule meets that when its turn comes.
        let plans: Vec<(&StatementFacts, Run)> = (others.iter())
            .filter_map(|text| match self.preview(config, text) {
                Action::Run(run) => Some((&**text.scanned, run)),
                _ => None,
            })
            .collect();
        let mut writer = writer_of(unit.hostgroup, unit.read);
        let mut strongest = Claim::of(&first.scanned, writer != side.writer_of(default));
        for (facts, run) in plans.iter().filter(|_| !is_tied) {
            let its_writer = writer_of(run.destination.hostgroup, run.read);
            let claim = Claim::of(facts, its_writer != side.writer_of(default));
            if claim > strongest && its_writer != writer {
                writer = its_writer;
                unit.move_to_writer(writer);
            }
            strongest = strongest.max(claim);
        }
        for (_, run) in &plans {
            if run.destination.hostgroup == writer {
                unit.move_to_writer(writer);
            } else if unit.read.writer.is_some() {
                unit.read.since = unit.read.since.max(run.read.since);
                unit.read.must_wait |= run.read.must_wait;
            }
            if run.read.may_write {
                unit.assume_write();
            }
        }
    }
}
