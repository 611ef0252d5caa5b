//! What a tool is given.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumsql_ai_tool::{Arguments, ErrorCode, ToolError};
use quorumsql_proto::ai;
use serde_json::json;
use tokio::time::Instant;

use crate::config::Config;
use crate::rules::{Question, Subject};
use crate::services::Services;
use crate::user::User;

/// The tightest of the limits of the target, the user, the rules and the node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Limits {
    /// Rows of a result. An argument such as `max_rows` is the tool's to apply.
    pub rows: usize,
    /// Bytes of a result's values.
    pub bytes: usize,
    /// Bytes of one value.
    pub cell_bytes: usize,
    /// The planner's estimate, if there is a limit.
    pub cost: Option<u64>,
    /// The whole call, with the argument `timeout_sec`. A target's time limit counts only for
    /// [`TargetUse::Connection`](crate::tool::TargetUse::Connection).
    pub time: Duration,
}

/// One call of a tool, after it has passed the checks and the rules.
///
/// The tool's future is dropped when the client leaves, when an admin kills the call, and soon
/// after the deadline. Whatever has to end then, ends in a `Drop`.
pub(crate) struct Call {
    /// The id in the audit and in the result.
    pub id: String,
    /// What all calls share.
    pub services: Arc<Services>,
    /// The configuration under which the call runs.
    pub config: Arc<Config>,
    /// The caller.
    pub user: Arc<User>,
    /// The arguments, as the rules have left them.
    pub arguments: Arguments,
    /// A rule has changed the arguments.
    pub rewritten: bool,
    /// Its limits.
    pub limits: Limits,
    /// When `limits.time` has passed.
    pub deadline: Instant,
    pub(crate) tool: &'static str,
    pub(crate) matched_rules: Vec<i64>,
    pub(crate) target: Option<Arc<ai::Target>>,
    pub(crate) remarks: Mutex<Remarks>,
}

/// What a tool adds to the audit of its call.
#[derive(Default)]
pub(crate) struct Remarks {
    pub(crate) violation: Option<String>,
    pub(crate) note: Option<String>,
    pub(crate) run_id: Option<u64>,
}

impl Call {
    /// The target, which the caller may use. Only a tool without one gets an error.
    pub(crate) fn target(&self) -> Result<&Arc<ai::Target>, ToolError> {
        self.target
            .as_ref()
            .ok_or_else(|| ToolError::new(ErrorCode::Internal, "the tool has no target"))
    }

    /// Refuses to read the argument `table` as this schema and table, if a call that named them so
    /// would meet other rules. Otherwise `hr.pay` would escape the rules on the schema `hr`.
    pub(crate) fn check_other_spelling(
        &self,
        schema: Option<&str>,
        table: &str,
    ) -> Result<(), ToolError> {
        let mut arguments = json!(self.arguments.all());
        arguments["table"] = table.into();
        if let Some(schema) = schema {
            arguments["schema"] = schema.into();
        }
        let question = Question {
            user: self.user.name(),
            tool: self.tool,
            target: self.target.as_deref(),
            schema,
            subject: Subject::Arguments(&arguments.to_string()),
        };
        let rules = self.config.rules.as_ref().map_err(ToolError::internal)?;
        let verdict = rules.evaluate(&question, self.config.settings.block_by_default);
        if verdict.matched == self.matched_rules {
            return Ok(());
        }
        let expected = "a plain name, with its schema in the argument schema: rules depend on them";
        Err(ToolError::argument("table", expected))
    }

    /// Audits that a server's session was not in the state that a read leaves.
    pub(crate) fn report_violation(&self, what: impl Into<String>) {
        self.remarks.lock().violation = Some(what.into());
    }

    /// Audits `json` as the call's arguments, unless arguments are not audited at all.
    pub(crate) fn note(&self, json: impl Into<String>) {
        self.remarks.lock().note = Some(json.into());
    }

    /// Says which harvest the call was about.
    pub(crate) fn set_run_id(&self, run_id: u64) {
        self.remarks.lock().run_id = Some(run_id);
    }
}
