//! Converts MySQL statements, parameters and errors for the logs. A statement is logged when the
//! session becomes idle again, however the statement has ended.

use std::rc::Rc;

use quorumsql_config::Variables;
use quorumsql_observe::logs::{EventError, EventKind, Parameters, SessionLog, Statement};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_observe::stats::ProtocolCells;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::mysql::ErrPacket;
use quorumsql_wire::mysql::scanner::ServerResponse;
use quorumsql_wire::sql::{
    Effects, MysqlCommand, MysqlSet, NAMES, StatementClass, StatementFacts, Transaction,
};

use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::input::packet::CommandPacket;
use crate::frontend::mysql::request::ServerCommand;
use crate::frontend::mysql::state::SessionState;
use crate::worker::session::SessionEntry;

fn parameters(state: &SessionState, packet: &CommandPacket, id: u32) -> Option<String> {
    let mut parameters = Parameters::default();
    for value in state.texts().values(packet, id)? {
        parameters.mysql(value);
    }
    parameters.finish()
}

/// Adds a server's complete answer to the trace.
#[inline]
pub(crate) fn log_answer(log: &SessionLog, answer: &ServerResponse) {
    log.with(|trace| {
        if let Some(execution) = trace.oldest() {
            (execution.insert_id, execution.warnings) = (answer.insert_id, answer.warnings);
            execution.error = answer.error.as_ref().map(EventError::from);
        }
    });
}

/// Adds an error that the session itself sends to the trace.
pub(crate) fn log_error(log: &SessionLog, error: impl FnOnce() -> Option<ErrPacket>) {
    log.with(|trace| {
        if let Some(execution) = trace.oldest() {
            execution.error = error().as_ref().map(EventError::from);
        }
    });
}

/// Whether a statement is counted under its digest.
#[inline]
pub(crate) fn is_observed(
    core: &MysqlCore,
    entry: &SessionEntry,
    state: &SessionState,
    variables: &Variables,
    packet: &CommandPacket,
    command: &ServerCommand,
) -> bool {
    let fits = |limit| match command.statement(&state.statements) {
        Some(bound) => bound.text.sql.len() <= limit,
        None => packet.payload().len() <= limit,
    };
    !core.default_hostgroup.is_fixed()
        || !entry.is_fast_forward()
        || variables.options.observed_length.is_some_and(fits)
}

/// Begins the trace of a planned statement. `rule` is the `log` column of the matching rules.
#[cold]
pub(crate) fn log_plan(
    state: &SessionState,
    core: &MysqlCore,
    entry: &SessionEntry,
    variables: &Variables,
    (packet, command): (&CommandPacket, &ServerCommand),
    facts: &Rc<KnownStatement>,
    rule: Option<bool>,
) {
    // End the previous trace: the session is not idle between a KILL and the rest of its text.
    entry.log.rest();
    let (kind, id) = match command {
        ServerCommand::Prepare { id, .. } => (EventKind::Prepare, Some(*id)),
        ServerCommand::Execute { id, .. } => (EventKind::Execute, Some(*id)),
        _ => (EventKind::Query, None),
    };
    let prepared = command
        .statement(&state.statements)
        .map(|bound| &*bound.text.sql);
    let sql = prepared.unwrap_or_else(|| &packet.payload()[1..]);
    let statement = core
        .log(entry)
        .statement(variables, kind, (sql, facts), rule);
    let Some(mut statement) = statement.filter(Statement::is_wanted) else {
        return;
    };
    statement.id = id;
    statement.bind(|| parameters(state, packet, id?));
    core.log(entry).plan(statement);
    entry.log.with(|trace| {
        trace.start_planned(kind);
    });
}

/// Counts a statement that the session has answered locally.
#[cold]
pub(crate) fn count_answered(
    state: &SessionState,
    core: &MysqlCore,
    entry: &SessionEntry,
    config: &Snapshot,
    facts: &KnownStatement,
    started: Option<u64>,
) {
    if facts.command.is_some() || facts.class == StatementClass::LockingRead {
        count_kind(core.stats(), state, facts, true);
    }
    core.log(entry)
        .count_local(config, (facts, facts.workload), started);
}

/// Counts a statement by its kind in `stats_mysql_global`. `is_answered` is true if the session
/// answers it locally.
#[cold]
pub(crate) fn count_kind(
    stats: &ProtocolCells,
    state: &SessionState,
    facts: &StatementFacts,
    is_answered: bool,
) {
    match (facts.class, facts.command.as_deref()) {
        (_, Some(MysqlCommand::Set(MysqlSet::Settings(changes)))) => {
            stats.autocommits.add(changes.autocommit.is_some().into());
            stats
                .autocommits_answered
                .add((changes.autocommit.is_some() && is_answered).into());
            stats.set_names.add(
                changes
                    .variables
                    .iter()
                    .any(|(name, _)| *name == NAMES)
                    .into(),
            );
        }
        (_, Some(MysqlCommand::Set(MysqlSet::Untracked | MysqlSet::UserVariables)))
            if !facts.effects.contains(Effects::TRANSACTION_SETTING) =>
        {
            stats.untracked_sets.add((!is_answered).into());
        }
        (StatementClass::Transaction(Transaction::Commit), _) => {
            stats.commits_answered.add(is_answered.into())
        }
        (StatementClass::Transaction(Transaction::Rollback), _) => {
            stats.rollbacks_answered.add(is_answered.into())
        }
        (StatementClass::LockingRead, _) if !state.settings.autocommit => {
            stats.locking_reads.add(1)
        }
        _ => {}
    }
}
