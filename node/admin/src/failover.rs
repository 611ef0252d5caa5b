//! Carries out `FAILOVER …` and `SHOW FAILOVER …` through [`quorumsql_failover::operator`].

use quorumsql_config::Protocol;
use quorumsql_errors::NodeError;
use quorumsql_failover::command::CommandError;
use quorumsql_failover::operator::Operator;
use quorumsql_proto::admin::{
    CutoverFinding, Decision, DomainLock, DomainStatus, Plan, ServerProblem, ServerVerdict,
};
use quorumsql_proto::rows::{DisplayRow, PlanRow};
use quorumsql_sql::{Rows, SqlError, Value};
use quorumsql_store::command::{Channel, Origin};

use super::error::handler_error;
use super::parse::{FailoverCommand, Subject};

/// The result set of `command` without rows.
pub(super) fn describe(command: &FailoverCommand) -> Rows {
    match command {
        FailoverCommand::Show(Subject::Status, _) => rows::<DomainStatus>([]),
        FailoverCommand::Show(Subject::Verdicts, _) => rows::<ServerVerdict>([]),
        FailoverCommand::Show(Subject::Locks, _) => rows::<DomainLock>([]),
        FailoverCommand::Show(Subject::History { .. }, _) => rows::<Decision>([]),
        FailoverCommand::Prepare(_) => rows::<ServerProblem>([]),
        FailoverCommand::PrepareCutover(_) => rows::<CutoverFinding>([]),
        FailoverCommand::Evaluate(_) | FailoverCommand::Change(_) => plan_rows(&[]),
    }
}

/// Carries out `command`. The caller has checked the account's rights.
pub(super) async fn carry_out(
    operator: &Operator,
    mut command: FailoverCommand,
    origin: Origin,
) -> Result<Rows, SqlError> {
    let selector = match &mut command {
        FailoverCommand::Show(_, selector)
        | FailoverCommand::Evaluate(selector)
        | FailoverCommand::Prepare(selector) => selector,
        FailoverCommand::PrepareCutover(check) => &mut check.selector,
        FailoverCommand::Change(change) => &mut change.selector,
    };
    selector.port = Some(match origin.channel {
        Channel::Pgsql => Protocol::Pgsql,
        Channel::Mysql | Channel::Grpc | Channel::Web | Channel::Internal => Protocol::Mysql,
    });
    let answer = match command {
        FailoverCommand::Show(Subject::Status, selector) => {
            operator.status(selector).await.map(rows)
        }
        FailoverCommand::Show(Subject::Verdicts, selector) => {
            operator.verdicts(selector).await.map(rows)
        }
        FailoverCommand::Show(Subject::Locks, selector) => operator.locks(selector).await.map(rows),
        FailoverCommand::Show(Subject::History { limit }, selector) => {
            operator.history(selector, limit, None).await.map(rows)
        }
        FailoverCommand::Evaluate(selector) => operator
            .evaluate(selector)
            .await
            .map(|plans| plan_rows(&plans)),
        FailoverCommand::Prepare(selector) => operator.prepare(selector).await.map(rows),
        FailoverCommand::PrepareCutover(check) => operator
            .prepare_cutover(&check, origin.channel)
            .await
            .map(rows),
        FailoverCommand::Change(change) => operator
            .change(&change, origin)
            .await
            .map(|plans| plan_rows(&plans)),
    };
    answer.map_err(sql_error)
}

fn rows<R: DisplayRow>(rows: impl IntoIterator<Item = R>) -> Rows {
    let value = |(cell, column): (String, &&str)| {
        if cell.is_empty() && R::NULLABLE.contains(column) {
            Value::Null
        } else {
            Value::Text(cell)
        }
    };
    Rows::text(
        R::COLUMNS,
        rows.into_iter()
            .map(|row| row.cells().into_iter().zip(R::COLUMNS).map(value).collect())
            .collect(),
    )
}

/// The rows of `plans`, with the alerts as warnings.
fn plan_rows(plans: &[Plan]) -> Rows {
    let notices = plans
        .iter()
        .flat_map(|plan| &plan.alerts)
        .map(|alert| format!("{}: {}", alert.name, alert.message))
        .collect();
    Rows {
        notices,
        ..rows(plans.iter().flat_map(PlanRow::all))
    }
}

/// Gives a failed command the same error codes as other writes on the admin ports.
fn sql_error(error: CommandError) -> SqlError {
    match error {
        CommandError::Invalid(_) | CommandError::NotFound(_) | CommandError::Refused { .. } => {
            handler_error(error.to_string())
        }
        CommandError::Conflict(text) => SqlError::of(NodeError::RevisionConflict.with(text)),
        CommandError::Unavailable(text) => SqlError::of(NodeError::ConfigReadOnly.with(text)),
        CommandError::Unknown(text) => SqlError::of(NodeError::ChangeUnknown.with(text)),
    }
}
