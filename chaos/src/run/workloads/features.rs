//! The further clients of `--all-features`.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_harness::client::Protocol;

use super::WorkloadContext;
use crate::run::features::{Access, http, sql};
use crate::run::history::SessionError;
use crate::run::links::Link;

const SESSION_INTERVAL: Duration = Duration::from_secs(2);
const CALL_INTERVAL: Duration = Duration::from_millis(700);

pub(super) async fn sessions(
    context: Arc<WorkloadContext>,
    access: Arc<Access>,
    node: usize,
    protocol: Protocol,
) {
    let (host, _) = context.layout.entrance(Link::Client(node, protocol));
    let recorder = &context.recorder;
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

fn count(context: &WorkloadContext, feature: &str, is_success: bool) {
    let mut history = context.recorder.history();
    *history.successes.entry(feature.into()).or_default() += u64::from(is_success);
}
