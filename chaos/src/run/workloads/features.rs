//! The further clients of `--all-features`.

use std::sync::Arc;
use std::time::Duration;

use mysql_async::prelude::Queryable as _;
use quorumsql_harness::{admin, client};

use super::WorkloadContext;
use crate::bench::rig::Protocol;
use crate::run::features::{Access, http, sql};
use crate::run::history::SessionError;
use crate::run::invariants::resources::KEPT_ENTRIES;
use crate::run::links::Link;

const SESSION_INTERVAL: Duration = Duration::from_secs(2);
const CALL_INTERVAL: Duration = Duration::from_millis(700);
const FILL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn sessions(
    context: Arc<WorkloadContext>,
    access: Arc<Access>,
    node: usize,
    protocol: Protocol,
) {
    let (host, _) = context.layout.entrance(Link::Client(node, protocol));
    let (recorder, protocol) = (&context.recorder, client::Protocol::BOTH[protocol as usize]);
    let feature = format!("{}: {}", protocol.name(), sql::FEATURES);
    for number in (1..).take_while(|_| context.running()) {
        let start = recorder.now();
        let outcome = sql::session(&access, protocol, &host, number).await;
        count(&context, &feature, outcome.is_ok());
        if let Err(error) = outcome {
            recorder.history().session_errors.push(SessionError {
                node,
                time: start..recorder.now(),
                is_wrong_result: sql::is_wrong_result(&error),
                text: format!("{protocol:?}: {error:#}"),
            });
        }
        context.slowdown.sleep(SESSION_INTERVAL).await;
    }
}

/// Only successes count, because a node without a quorum may refuse these calls.
pub(super) async fn calls(context: Arc<WorkloadContext>, access: Arc<Access>, node: usize) {
    let host = context.layout.host(node);
    while context.running() {
        for call in http::CALLS {
            let outcome = call.send(&access, &host).await;
            count(&context, call.feature, outcome.is_ok());
            context.slowdown.sleep(CALL_INTERVAL).await;
        }
    }
}

/// Writes until the Raft log and the admin audit have reached their caps, which would otherwise
/// take most of an hour.
pub(super) async fn fill_log(context: Arc<WorkloadContext>, node: usize) {
    while context.running() && write_entries(&context, node).await.is_err() {
        context.slowdown.sleep(FILL_INTERVAL * 5).await;
    }
}

async fn write_entries(context: &WorkloadContext, node: usize) -> anyhow::Result<()> {
    let mut session = admin::connect(&context.layout.host(node)).await?;
    let rule = node + 1;
    while context.running() {
        let index: Option<u64> = session
            .query_first("SELECT @@quorumsql_applied_index")
            .await?;
        if index >= Some(KEPT_ENTRIES) {
            break;
        }
        for number in 0..10 {
            let sql =
                format!("UPDATE pgsql_query_rules SET comment = {number} WHERE rule_id = {rule}");
            session.query_drop(sql).await?;
            tokio::time::sleep(FILL_INTERVAL).await;
        }
    }
    Ok(())
}

fn count(context: &WorkloadContext, feature: &str, is_success: bool) {
    let mut history = context.recorder.history();
    *history.successes.entry(feature.into()).or_default() += u64::from(is_success);
}
