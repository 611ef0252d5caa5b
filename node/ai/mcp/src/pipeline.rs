//! The steps of one tool call: arguments, target, rules, limits, admission, the tool itself, and
//! the audit.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use quorumsql_ai_retrieval::config::Source;
use quorumsql_ai_sql::skip::SkipReason;
use quorumsql_ai_tool::{Arguments, ErrorCode, Marker, ToolError, cut, now_us};
use quorumsql_proto::ai;
use serde_json::{Map, Value, json};
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::admission::{Capacity, Demand, Permit};
use crate::audit::{MAX_ARGUMENTS_BYTES, Reservation, describe_arguments};
use crate::call::{AuditNotes, Call, Limits};
use crate::config::{Config, target_unavailable};
use crate::curated::CuratedTool;
use crate::output::Output;
use crate::request::Request;
use crate::rules::{Action, BLOCK, RuleInput, Subject, Verdict};
use crate::scope::Scope;
use crate::tool::{TARGET_ID, TargetUse, Tool};
use crate::tools::rag::{SourceVerdicts, target_of_documents};
use crate::tools::sql::curated::RUNNER;

/// The limits of a call without a target.
const DEFAULT_ROWS: u64 = 1_000;
const DEFAULT_BYTES: u64 = 40_000;
const DEFAULT_CELL_BYTES: u64 = 8_192;
/// How far a user's `max_bytes` can raise [`DEFAULT_BYTES`].
const MAX_BYTES: u64 = 100_000;
/// The copies of a result in memory: as values, as text, and twice in the answer.
const COPIES_OF_RESULT: u64 = 4;
/// How long a call waits for a free slot.
const ADMISSION_TIME: Duration = Duration::from_secs(2);
/// How long after the deadline a tool may take to report the timeout itself.
const GRACE: Duration = Duration::from_millis(100);

/// The outcome of a call, ready for the protocol's handler.
pub(crate) struct Reply {
    pub(crate) call_id: String,
    /// The result, or the error as JSON.
    pub(crate) value: Value,
    pub(crate) text: String,
    /// Whether the reply has text from databases or agents.
    pub(crate) untrusted: bool,
    pub(crate) error: Option<ToolError>,
}

/// The tool that a client has named.
#[derive(Clone, Copy)]
pub(crate) enum Callee<'a> {
    BuiltIn(&'static Tool),
    Curated(&'a CuratedTool),
}

impl<'a> Callee<'a> {
    /// The name that rules match and the audit shows.
    pub(crate) fn name(self) -> &'a str {
        match self {
            Self::BuiltIn(tool) => tool.name,
            Self::Curated(tool) => &tool.row.name,
        }
    }
}

/// Runs `callee` and audits the call. The handler has checked that the caller may use the tool.
/// `disconnected` fires when the client has gone.
pub(crate) async fn run(
    request: &Request,
    callee: Callee<'_>,
    given: Map<String, Value>,
    disconnected: &CancellationToken,
) -> Reply {
    let started = Instant::now();
    let id = call_id();
    let cancellations = request.server.admission.cancellations.subscribe();
    let Some(reservation) = request.server.audit.reserve().await else {
        return reply(
            id,
            Err(ToolError::new(
                ErrorCode::Busy,
                "the audit does not keep up",
            )),
        );
    };
    let mut audit = CallAudit {
        reservation,
        record: ai::Record {
            call_id: id.clone(),
            tool: callee.name().into(),
            ..request.record.clone()
        },
        has_begun: false,
    };
    let steps = AssertUnwindSafe(steps(request, callee, given, &mut audit)).catch_unwind();
    let outcome = tokio::select! {
        biased;
        outcome = steps => outcome.unwrap_or_else(|_| Err(ToolError::internal("the tool has panicked"))),
        why = cancelled(request, &id, disconnected, cancellations) => Err(ToolError::new(ErrorCode::Cancelled, why)),
    };
    let record = &mut audit.record;
    (record.rows, record.truncated) = outcome
        .as_ref()
        .map_or((0, false), |output| (output.rows, output.truncated));
    let reply = reply(id, outcome);
    let code = reply.error.as_ref().map(|error| error.code);
    record.error_code = code.map_or("", ErrorCode::name).into();
    // The verdict is that of the rules so far, which may have allowed what the node then refuses.
    if let Some(ErrorCode::NotReadOnly | ErrorCode::Forbidden | ErrorCode::CostExceeded) = code {
        record.verdict = BLOCK.into();
    }
    record.bytes = reply.text.len() as u64;
    record.duration_us = started.elapsed().as_micros() as u64;
    let is_denied = !audit.has_begun && code.is_some();
    audit.write(if is_denied {
        ai::Phase::Denied
    } else {
        ai::Phase::End
    });
    reply
}

/// Writes the audit records of one call.
struct CallAudit<'a> {
    reservation: Reservation<'a>,
    record: ai::Record,
    has_begun: bool,
}

impl CallAudit<'_> {
    fn write(&mut self, phase: ai::Phase) {
        self.has_begun |= phase == ai::Phase::Begin;
        self.reservation.write(phase, &self.record);
    }

    fn add(
        &mut self,
        AuditNotes {
            violation,
            note,
            run_id,
        }: AuditNotes,
    ) {
        self.record.run_id = run_id.unwrap_or(0);
        // An empty `digest_text` means that arguments must not be audited at all.
        if let Some(note) = note.filter(|_| !self.record.digest_text.is_empty()) {
            self.record.arguments = cut(&note, MAX_ARGUMENTS_BYTES).into();
        }
        if let Some(violation) = violation {
            tracing::warn!(
                call = self.record.call_id,
                "an MCP call has changed its session: {violation}"
            );
            self.record.error_code = violation;
            self.write(ai::Phase::Security);
        }
    }
}

async fn steps(
    request: &Request,
    callee: Callee<'_>,
    given: Map<String, Value>,
    audit: &mut CallAudit<'_>,
) -> Result<Output, ToolError> {
    let (tool, given) = match callee {
        Callee::BuiltIn(tool) => (tool, given),
        Callee::Curated(curated) => (&RUNNER, curated.bind(given, &request.caller.claims)?),
    };
    let arguments = Arguments::check(&tool.all_parameters(), given)?;
    let Ruling {
        target,
        sources,
        verdict,
    } = apply_rules(request, callee.name(), tool, &arguments, &mut audit.record).await?;
    match &verdict.action {
        Action::Run => {}
        Action::Answer(text) => {
            return Ok(Output::own(json!({ "message": text })).text(text.clone()));
        }
        Action::Block(rule_id, text) => {
            return Err(ToolError::new(ErrorCode::BlockedByRule, text).detail("rule_id", *rule_id));
        }
    }
    let arguments = match &verdict.rewritten {
        Some((rule_id, subject)) => rewritten(tool, &arguments, *rule_id, subject)?,
        None => arguments,
    };
    let limits = limits(request, tool, target.as_deref(), &verdict, &arguments);
    let mut permit = admit(request, tool, target.as_deref(), &limits).await?;
    request
        .permits
        .lock()
        .push(permit.split_off(&Capacity::ResultBytes));
    let call = Call {
        id: audit.record.call_id.clone(),
        services: request.server.services.clone(),
        config: request.config.clone(),
        user: request.caller.user.clone(),
        subject: request.caller.claims.subject().into(),
        arguments,
        rewritten: verdict.rewritten.is_some(),
        limits,
        deadline: Instant::now() + limits.time,
        tool: tool.name,
        matched_rules: verdict.matched,
        target,
        sources,
        types: match callee {
            Callee::BuiltIn(_) => None,
            Callee::Curated(curated) => Some(curated.types.clone()),
        },
        notes: Mutex::default(),
    };
    audit.write(ai::Phase::Begin);
    let outcome = timeout_at(call.deadline + GRACE, (tool.run)(&call)).await;
    if let (Some(target), TargetUse::Connection, Ok(result)) = (&call.target, tool.target, &outcome)
    {
        call.services
            .accounts
            .note_call(&target.id, result.as_ref().err());
    }
    audit.add(call.notes.into_inner());
    let output = outcome.map_err(|_| ToolError::timeout(limits.time))??;
    Ok(output.with_hint(tool.parameters, &call.arguments))
}

/// The target with this id, or the caller's only target. A target that the caller may not use is
/// reported as unknown.
fn find_target(request: &Request, id: Option<&str>) -> Result<Arc<ai::Target>, ToolError> {
    let own: Vec<_> = request.config.targets_of(&request.caller.user).collect();
    let known: Vec<_> = own.iter().map(|target| target.id.as_str()).collect();
    let found = match (id, &own[..]) {
        (None, [only]) => only,
        (None, _) => {
            return Err(ToolError::argument(
                TARGET_ID.name,
                format!("one of {}", known.join(", ")),
            ));
        }
        (Some(id), _) => own.iter().find(|target| target.id == id).ok_or_else(|| {
            ToolError::new(ErrorCode::UnknownTarget, format!("there is no target {id}"))
                .detail("known", known)
        })?,
    };
    Ok(Arc::clone(found))
}

/// The data that a call reads, and the rules' verdict on reading it.
struct Ruling {
    target: Option<Arc<ai::Target>>,
    sources: Vec<Arc<Source>>,
    verdict: Verdict,
}

/// Finds the call's target and sources, evaluates the rules, and notes the result in `record`.
async fn apply_rules(
    request: &Request,
    name: &str,
    tool: &Tool,
    arguments: &Arguments,
    record: &mut ai::Record,
) -> Result<Ruling, ToolError> {
    let json;
    let mut input = RuleInput {
        user: request.caller.user.name(),
        tool: name,
        target: None,
        schema: arguments.text("schema"),
        subject: match arguments.text("sql") {
            Some(sql) => Subject::Sql(sql),
            None => {
                json = json!(arguments.all()).to_string();
                Subject::Arguments(&json)
            }
        },
    };
    let Config {
        rules, settings, ..
    } = &*request.config;
    let rules = rules.as_ref().map_err(ToolError::internal)?;
    let mut sources = SourceVerdicts::new(request, tool, rules, &input);
    let target = match (tool.target, arguments.text(TARGET_ID.name)) {
        (TargetUse::None, _) => None,
        (_, None) if tool.scope == Scope::Rag => {
            let id = target_of_documents(&request.server.services.rag, &sources, arguments).await?;
            Some(find_target(request, Some(&id))?)
        }
        (_, id) => Some(find_target(request, id)?),
    };
    if let Some(target) = &target {
        sources.keep_target(&target.id);
        input.target = Some(target);
    }
    let without_sources = || {
        (
            rules.evaluate(&input, settings.block_by_default),
            Vec::new(),
        )
    };
    let (verdict, sources) = sources.decide(arguments).unwrap_or_else(without_sources);
    record.target_id = input
        .target
        .map(|target| target.id.clone())
        .unwrap_or_default();
    record.schema = input.effective_schema().into();
    record.rules.clone_from(&verdict.matched);
    record.verdict = verdict.word().into();
    let detail = match verdict.log {
        Some(true) => ai::AuditArguments::Full,
        Some(false) => ai::AuditArguments::None,
        None => settings.audit_arguments(),
    };

    describe_arguments(record, tool, input.dialect(), arguments.all(), detail);
    Ok(Ruling {
        target,
        sources,
        verdict,
    })
}

/// The arguments as a rule has rewritten them. They and their SQL pass the same checks as a
/// caller's own.
fn rewritten(
    tool: &Tool,
    old: &Arguments,
    rule_id: i64,
    subject: &str,
) -> Result<Arguments, ToolError> {
    let broken = |why: String| {
        ToolError::internal(format!(
            "rule {rule_id} has made arguments that do not fit: {why}"
        ))
        .detail("rule_id", rule_id)
    };
    let mut given = old.all().clone();
    match given.get_mut("sql") {
        Some(sql) => *sql = subject.into(),
        None => given = serde_json::from_str(subject).map_err(|error| broken(error.to_string()))?,
    }
    let new =
        Arguments::check(&tool.all_parameters(), given).map_err(|error| broken(error.message))?;
    match new.value(TARGET_ID.name) == old.value(TARGET_ID.name) {
        true => Ok(new),
        false => Err(broken("a rule cannot change the target".into())),
    }
}

fn limits(
    request: &Request,
    tool: &Tool,
    target: Option<&ai::Target>,
    verdict: &Verdict,
    arguments: &Arguments,
) -> Limits {
    let user = &request.caller.user.row;
    let least =
        |first: u64, others: &[Option<u64>]| others.iter().flatten().copied().fold(first, u64::min);
    let connected = target.filter(|_| tool.target == TargetUse::Connection);
    let asked_ms = arguments
        .number("timeout_sec")
        .map(|seconds| (seconds * 1e3).ceil() as u64);
    let is_search = tool.scope == Scope::Rag && target.is_none();
    let search = is_search.then(|| request.server.services.rag.current().limits);
    let own_bytes = user.max_bytes.unwrap_or(DEFAULT_BYTES).min(MAX_BYTES);
    let default_bytes = search.map_or(own_bytes, |it| it.response_max_bytes as u64);
    let times = [
        search.map(|limits| limits.timeout.as_millis() as u64),
        connected.map(|target| target.timeout_ms),
        user.timeout_ms,
        verdict.timeout_ms,
        asked_ms,
    ];
    let costs = target
        .map(|target| target.max_cost)
        .into_iter()
        .chain(verdict.max_cost);
    Limits {
        rows: least(
            target.map_or(DEFAULT_ROWS, |t| t.max_rows),
            &[user.max_rows, verdict.max_rows],
        ) as usize,
        bytes: least(
            target.map_or(default_bytes, |t| t.max_bytes),
            &[user.max_bytes, verdict.max_bytes],
        ) as usize,
        cell_bytes: target.map_or(DEFAULT_CELL_BYTES, |t| t.max_cell_bytes) as usize,
        cost: costs.filter(|&cost| cost > 0).min(),
        time: Duration::from_millis(least(request.config.settings.timeout_ms.into(), &times)),
    }
}

/// Waits until the target's account has passed its check and the call has its slots and memory.
async fn admit(
    request: &Request,
    tool: &Tool,
    target: Option<&ai::Target>,
    limits: &Limits,
) -> Result<Permit, ToolError> {
    let Request {
        server,
        config,
        caller,
        ..
    } = request;
    let budget = u64::from(config.settings.memory_mb) << 20;
    let mut demands = vec![
        Demand::one(
            Capacity::CallsOf(caller.user.name().into()),
            caller.user.row.max_concurrency,
        ),
        Demand::memory(limits.bytes as u64 * COPIES_OF_RESULT, budget),
    ];
    if let Some(target) = target {
        let connects = tool.target == TargetUse::Connection;
        // The catalog stays readable while a target has no server, but not after an admin sets
        // `active = 0`.
        let is_inactive = SkipReason::parse(&target.skip_reason) == Some(SkipReason::Inactive);
        if is_inactive || (connects && !target.skip_reason.is_empty()) {
            return Err(target_unavailable(target));
        }
        if connects {
            let checked = timeout_at(
                Instant::now() + limits.time,
                server.services.accounts.admit(target),
            );
            checked
                .await
                .map_err(|_| ToolError::timeout(limits.time))??;
            let cap = target
                .max_concurrency
                .min(config.settings.max_backend_connections);
            demands.push(Demand::one(Capacity::CallsOn(target.id.clone()), cap));
        }
    }
    let deadline = Instant::now() + ADMISSION_TIME.min(limits.time);
    // By then, every call that runs now has ended.
    let last_deadline = deadline + Duration::from_millis(config.settings.timeout_ms.into()) + GRACE;
    server
        .admission
        .wait(caller.person(), &demands, deadline, last_deadline)
        .await
        .map_err(|full| {
            let (which, message) = match full {
                Capacity::CallsOf(_) => ("user", "this user has max_concurrency calls running"),
                Capacity::CallsOn(_) => ("target", "the target has max_concurrency calls running"),
                _ => ("memory", "the running calls take all of mcp-memory_mb"),
            };
            ToolError::new(ErrorCode::Busy, message).detail("admission", which)
        })
}

/// Waits until the call is cancelled, and returns the reason.
async fn cancelled(
    request: &Request,
    call_id: &str,
    disconnected: &CancellationToken,
    mut cancellations: broadcast::Receiver<String>,
) -> &'static str {
    let named = async {
        loop {
            match cancellations.recv().await {
                Ok(key) if key != request.cancellation_key => {}
                Err(RecvError::Lagged(_)) => {}
                Ok(_) | Err(RecvError::Closed) => return,
            }
        }
    };
    let mut configs = request.server.config.subscribe();
    let is_ended = |config: &Arc<Config>| {
        config.node.killed_calls.iter().any(|id| id == call_id) || request.caller.is_revoked(config)
    };
    tokio::select! {
        () = disconnected.cancelled() => "the client has left",
        () = named => "the client has cancelled the call",
        () = configs.wait_for(is_ended).map(drop) => "an admin has killed the call or revoked its token",
    }
}

fn reply(call_id: String, outcome: Result<Output, ToolError>) -> Reply {
    let (output, error) = match outcome {
        Ok(output) => (output, None),
        Err(mut error) => {
            if error.code == ErrorCode::Internal {
                tracing::warn!(call = call_id, "an MCP call has failed: {}", error.message);
                error.message = format!("the node's log has the reason, under call {call_id}");
            }
            let mut output = Output::own(error.to_json());
            output.untrusted = matches!(error.code, ErrorCode::BackendError | ErrorCode::NotFound)
                || error.has(Marker::Candidates);
            (output, Some(error))
        }
    };
    let output = output.with_notice();
    Reply {
        call_id,
        text: output.text.unwrap_or_else(|| output.value.to_string()),
        value: output.value,
        untrusted: output.untrusted,
        error,
    }
}

/// A UUID of version 7, so ids sort by time.
fn call_id() -> String {
    let random = || getrandom::u64().unwrap_or_else(|_| now_us());
    let ms = now_us() / 1_000;
    let high = random();
    let low = random();
    let variant = 0x8000 | (high >> 50);
    let node = low >> 16;
    format!(
        "{:08x}-{:04x}-7{:03x}-{variant:04x}-{node:012x}",
        ms >> 16,
        ms & 0xffff,
        high & 0xfff
    )
}
