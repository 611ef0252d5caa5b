//! `list_targets`: the databases that a caller may read.

use quorumsql_ai_tool::ToolError;
use quorumsql_proto::ai;
use serde_json::{Value, json};

use crate::call::Call;
use crate::output::{OFFSET, Output};
use crate::scope::Scope;
use crate::tool::Tool;

pub(super) const LIST_TARGETS: Tool = Tool::reader(
    Scope::QueryMeta,
    "list_targets",
    "Your databases, with dialect, time zone and limits.",
    &[OFFSET],
    |call| Box::pin(list_targets(call)),
);

pub(crate) const TOOLS: &[Tool] = &[LIST_TARGETS];

async fn list_targets(call: &Call) -> Result<Output, ToolError> {
    let checks = call.services.accounts.checks();
    let targets = call.config.targets_of(&call.user);
    let targets: Vec<_> = targets
        .map(|target| describe(call, target, &checks))
        .collect();
    Ok(Output::list(call, "targets", targets))
}

fn describe(call: &Call, target: &ai::Target, checks: &[ai::TargetCheck]) -> Value {
    let check = checks.iter().find(|check| check.target_id == target.id);
    let reasons = [
        Some(&target.skip_reason),
        check.map(|check| &check.skip_reason),
    ];
    let reason = reasons
        .into_iter()
        .flatten()
        .find(|reason| !reason.is_empty());
    let server = call.services.accounts.server(&target.id);
    let user = &call.user.row;
    let mut described = json!({
        "target_id": target.id,
        "protocol": match target.protocol() {
            ai::Protocol::Mysql => "mysql",
            ai::Protocol::Pgsql => "pgsql",
        },
        "server_version": server.as_ref().map(|server| &server.version),
        "time_zone": server.as_ref().map(|server| &server.time_zone),
        "description": target.description,
        "database": target.default_schema,
        "max_rows": target.max_rows.min(user.max_rows.unwrap_or(u64::MAX)),
        "timeout_ms": target.timeout_ms.min(user.timeout_ms.unwrap_or(u64::MAX)),
        "allow_explain": target.allow_explain,
        "allow_discovery": target.allow_discovery,
        "healthy": reason.is_none(),
    });
    if let Some(reason) = reason {
        described["reason"] = reason.as_str().into();
    }
    described
}
