//! `ctl failover`: calls `quorumsql.admin.v1.Failover` and formats the answers.

use anyhow::Context as _;
use quorumsql_host::config::Span;
use quorumsql_host::escape::one_line;
use quorumsql_proto::admin::failover_client::FailoverClient;
use quorumsql_proto::admin::{
    ChangeRequest, CutoverFinding, CutoverFindingList, Decision, DomainFilter, DomainStatus,
    ListDecisionsRequest, PlanList, PrepareCutoverRequest, ServerProblem, WatchDecisionsRequest,
};
use quorumsql_proto::limits::{CALL_TIME, MAX_DOCUMENT_BYTES};
use quorumsql_proto::risks::NO_CONFIRMATION;
use quorumsql_proto::rows::DisplayRow;
use quorumsql_proto::unavailable::not_available;
use serde_json::{Map, Value};
use tonic::Code;

use super::{Connection, columns, connect, connect_for, line, refused, warn};
use crate::args::GrpcArgs;
use crate::args::failover::{ChangeArgs, ChangeVerb, FailoverArgs, FailoverVerb, ServerArgs};
use crate::output::{Format, write};
use crate::upgrade_scripts::write_scripts;

/// Names each domain whose servers cannot confirm their primary.
pub(super) async fn warn_of_missing_confirmations(connection: &GrpcArgs) {
    let asked = async {
        let mut client = FailoverClient::new(connect(connection).await?);
        answer(client.get_status(DomainFilter::default()).await)
    };
    // The caller's command has succeeded, so a cluster without a status is no error.
    for domain in asked.await.map(|list| list.domains).unwrap_or_default() {
        let (protocol, hostgroup) = (&domain.protocol, domain.writer_hostgroup);
        let mut risks = domain.risks.iter();
        if let Some(risk) = risks.find(|risk| risk.starts_with(NO_CONFIRMATION)) {
            warn(&[format!("{protocol} hostgroup {hostgroup}: {risk}")]);
        }
    }
}

pub(super) async fn run(
    connection: &GrpcArgs,
    args: &FailoverArgs,
    format: Format,
) -> anyhow::Result<()> {
    let client = async || connect(connection).await.map(FailoverClient::new);
    // A promotion waits for transactions and servers, for as long as the domain's settings say.
    let patient_client = async || {
        connect_for(connection, CALL_TIME)
            .await
            .map(FailoverClient::new)
    };
    let mut filter = DomainFilter {
        protocol: args.protocol.clone().unwrap_or_default(),
        hostgroup: args.hostgroup,
    };
    if filter.hostgroup.is_none() && args.verb.needs_one_domain() {
        let list = answer(client().await?.get_status(filter.clone()).await)?;
        // Among several domains, the node refuses the command and asks for the hostgroup.
        if let [only] = &list.domains[..] {
            filter.protocol.clone_from(&only.protocol);
            filter.hostgroup = Some(only.writer_hostgroup);
        }
    }
    let DomainFilter {
        protocol,
        hostgroup,
    } = filter.clone();
    match &args.verb {
        FailoverVerb::Status => {
            let list = answer(client().await?.get_status(filter).await)?;
            let text = list.domains.iter().map(status).collect::<Vec<_>>();
            print(
                format,
                &list,
                &text.join(
                    "
",
                ),
                &list.warnings,
            )
        }
        FailoverVerb::Verdicts => {
            let list = answer(client().await?.list_verdicts(filter).await)?;
            print(format, &list, &table(&list.servers), &[])
        }
        FailoverVerb::Locks => {
            let list = answer(client().await?.list_locks(filter).await)?;
            print(format, &list, &table(&list.locks), &list.warnings)
        }
        FailoverVerb::History { limit } => {
            let request = ListDecisionsRequest {
                protocol,
                hostgroup,
                limit: *limit,
                decision_id: String::new(),
            };
            let list = answer(client().await?.list_decisions(request).await)?;
            print(format, &list, &table(&list.decisions), &list.warnings)
        }
        FailoverVerb::Decision { id } => {
            let request = ListDecisionsRequest {
                protocol,
                hostgroup,
                limit: 1,
                decision_id: id.clone().unwrap_or_default(),
            };
            let list = answer(client().await?.list_decisions(request).await)?;
            let found = list
                .decisions
                .first()
                .context("the history has no such decision")?;
            print(format, found, &decision(found), &list.warnings)
        }
        FailoverVerb::Watch { after } => {
            watch(
                client().await?,
                WatchDecisionsRequest {
                    protocol,
                    hostgroup,
                    after_index: *after,
                },
                format,
            )
            .await
        }
        FailoverVerb::Evaluate => {
            print_plans(format, &answer(client().await?.evaluate(filter).await)?)
        }
        FailoverVerb::Prepare {
            to: Some(server),
            compare,
            accept,
        } => {
            let request = PrepareCutoverRequest {
                protocol,
                hostgroup,
                server: server.clone(),
                compare: *compare,
            };
            print_findings(
                format,
                &answer(patient_client().await?.prepare_cutover(request).await)?,
                accept,
            )
        }
        FailoverVerb::Prepare { to: None, .. } => {
            let list = answer(patient_client().await?.prepare(filter).await)?;
            print(format, &list, &problems(&list.problems), &list.warnings)
        }
        FailoverVerb::Scripts(scripts) => {
            let client = patient_client().await?;
            let mut client = client.max_decoding_message_size(MAX_DOCUMENT_BYTES);
            let facts = answer(client.describe_upgrade(filter).await)?;
            write_scripts(connection, scripts, &facts, format)
        }
        FailoverVerb::Change(verb) => {
            let client = match verb {
                ChangeVerb::Switchover { .. }
                | ChangeVerb::Promote { .. }
                | ChangeVerb::Cutover { .. }
                | ChangeVerb::Abort(_) => patient_client().await?,
                _ => client().await?,
            };
            print_plans(format, &change(client, &filter, verb).await?)
        }
        FailoverVerb::Other(words) => {
            let verb = words.first().map_or("", String::as_str);
            let later = verb.split('-').find_map(not_available);
            anyhow::bail!(later.unwrap_or_else(|| format!(
                "unknown verb {verb}; `quorumsql ctl failover --help` lists them"
            )));
        }
    }
}

async fn change(
    mut client: FailoverClient<Connection>,
    filter: &DomainFilter,
    verb: &ChangeVerb,
) -> anyhow::Result<PlanList> {
    let of_domain = |change: &ChangeArgs| ChangeRequest {
        protocol: filter.protocol.clone(),
        hostgroup: filter.hostgroup,
        reason: change.reason.clone().unwrap_or_default(),
        dry_run: change.dry_run,
        expected_role_version: change.if_version,
        request_id: change.request_id.clone().unwrap_or_default(),
        ..ChangeRequest::default()
    };
    let of_server = |target: &ServerArgs| ChangeRequest {
        server: target.server.clone(),
        ..of_domain(&target.change)
    };
    let seconds = |span: Span| u32::try_from(span.as_secs()).unwrap_or(u32::MAX);
    let result = match verb {
        ChangeVerb::Switchover { target, accept } => {
            client
                .switchover(ChangeRequest {
                    accept: accept.clone(),
                    ..of_server(target)
                })
                .await
        }
        ChangeVerb::Promote {
            target,
            force,
            accept,
        } => {
            client
                .promote(ChangeRequest {
                    force: *force,
                    accept: accept.clone(),
                    ..of_server(target)
                })
                .await
        }
        ChangeVerb::Rebuild { target, discard } => {
            client
                .rebuild(ChangeRequest {
                    discard: *discard,
                    ..of_server(target)
                })
                .await
        }
        ChangeVerb::Cutover { target, accept } => {
            client
                .cutover(ChangeRequest {
                    accept: accept.clone(),
                    ..of_server(target)
                })
                .await
        }
        ChangeVerb::Abort(change) => client.abort(of_domain(change)).await,
        ChangeVerb::Freeze { duration, change } => {
            client
                .freeze(ChangeRequest {
                    duration_s: duration.map(seconds),
                    ..of_domain(change)
                })
                .await
        }
        ChangeVerb::Unfreeze(change) => client.unfreeze(of_domain(change)).await,
        ChangeVerb::Ack { decision, change } => {
            client
                .acknowledge(ChangeRequest {
                    decision_id: decision.clone().unwrap_or_default(),
                    ..of_domain(change)
                })
                .await
        }
        ChangeVerb::Quarantine(target) => client.quarantine(of_server(target)).await,
        ChangeVerb::Release(target) => client.release(of_server(target)).await,
        ChangeVerb::Downtime { target, duration } => {
            client
                .set_downtime(ChangeRequest {
                    duration_s: Some(seconds(*duration)),
                    ..of_server(target)
                })
                .await
        }
        ChangeVerb::EndDowntime(target) => client.end_downtime(of_server(target)).await,
        ChangeVerb::AcceptIdentity(change) => client.accept_identity(of_domain(change)).await,
        ChangeVerb::TakeOver(change) => client.take_over(of_domain(change)).await,
        ChangeVerb::SavePlacement(change) => client.save_placement(of_domain(change)).await,
    };
    // The service never returns these two codes, so the call timed out or the connection was lost.
    if result
        .as_ref()
        .is_err_and(|status| matches!(status.code(), Code::Cancelled | Code::Unknown))
    {
        return answer(result).context(
            "no answer; the command may have been carried out, see `ctl failover history`",
        );
    }
    answer(result)
}

async fn watch(
    mut client: FailoverClient<Connection>,
    request: WatchDecisionsRequest,
    format: Format,
) -> anyhow::Result<()> {
    const ENDED: &str =
        "the node has ended the stream; go on at any node with --after and the last index";
    let mut decisions = answer(client.watch_decisions(request).await)?;
    if format == Format::Text {
        write(&format!("{}\n", Decision::COLUMNS.join("\t")))?;
    }
    loop {
        let decision = decisions
            .message()
            .await
            .map_err(refused)
            .context(ENDED)?
            .context(ENDED)?;
        let cells = decision.cells();
        let cells: Vec<_> = cells.iter().map(|cell| one_line(cell)).collect();
        format.print(&decision, |_| cells.join("\t") + "\n")?;
    }
}

fn answer<T>(result: Result<tonic::Response<T>, tonic::Status>) -> anyhow::Result<T> {
    result.map(tonic::Response::into_inner).map_err(refused)
}

fn print(
    format: Format,
    answer: &impl serde::Serialize,
    text: &str,
    warnings: &[String],
) -> anyhow::Result<()> {
    format.print(answer, |_| match text {
        "" => "no failover domain is loaded (docs/operate/follow-another-tool.md#add-the-servers)
"
        .into(),
        text => text.into(),
    })?;
    warn(warnings);
    Ok(())
}

fn table<R: DisplayRow>(rows: &[R]) -> String {
    columns(R::COLUMNS, rows.iter().map(DisplayRow::cells))
}

fn status(domain: &DomainStatus) -> String {
    let DomainStatus {
        protocol,
        writer_hostgroup,
        kind,
        phase,
        role_version,
        holder,
        minority_policy,
        ..
    } = domain;
    let writers = if domain.writers.is_empty() {
        "none".to_owned()
    } else {
        domain.writers.join(", ")
    };
    let flags = [(domain.frozen, ", frozen"), (domain.blocked, ", blocked")]
        .map(|(set, word)| if set { word } else { "" })
        .concat();
    // The log names the last holder until a new leader takes the lock.
    let lock = if domain.alerts.iter().any(|alert| alert.name == "no_holder") {
        "no leader answers".to_owned()
    } else {
        format!("lock held by node id {holder}")
    };
    let mut lines = vec![
        format!("{protocol} hostgroup {writer_hostgroup} ({kind}, {minority_policy})"),
        format!("  writer  {writers}"),
        format!("  state   {phase}{flags}, role version {role_version}, {lock}"),
    ];
    if domain.executor == "managed" {
        lines.extend(promotion(domain));
    }
    lines.extend(step(domain).into_iter().chain(follower(domain)));
    lines.extend(
        domain
            .alerts
            .iter()
            .map(|alert| format!("  ALERT   {}: {}", alert.name, alert.message)),
    );
    lines.extend(domain.risks.iter().map(|risk| format!("  risk    {risk}")));
    lines.iter().map(|text| line(text)).collect()
}

/// Formats a managed domain's protection and rehearsal.
fn promotion(domain: &DomainStatus) -> Vec<String> {
    let protection = if domain.protected {
        "protected"
    } else {
        "NOT protected"
    };
    let ackers = match &domain.ackers[..] {
        [] => "none".into(),
        ackers => ackers.join(", "),
    };
    let mut lines = vec![format!("  managed {protection}, ackers {ackers}")];
    if !domain.rehearsal.is_empty() {
        lines.push(format!(
            "  readiness check, by rehearsal of a failover: {}",
            domain.rehearsal
        ));
    }
    for problem in &domain.rehearsal_problems {
        lines.push(format!("    {}", problem.headline()));
        lines.push(format!("      {}", problem.remedy));
    }
    if !domain.zone_loss.is_empty() {
        lines.push(format!(
            "    loss of the primary's zone: {}",
            domain.zone_loss
        ));
    }
    for item in &domain.unverified {
        lines.push(format!("    unverified: {item}"));
    }
    lines
}

fn step(domain: &DomainStatus) -> Option<String> {
    let kind = if domain.in_cutover {
        " of a cutover"
    } else {
        ""
    };
    match (domain.step.as_str(), domain.target.as_str()) {
        ("", _) => None,
        (step, "") => Some(format!("  step    {step}, no target yet")),
        (step, target) => Some(format!("  step    {step}{kind}, target {target}")),
    }
}

fn follower(domain: &DomainStatus) -> Option<String> {
    match (domain.follower.as_str(), domain.follower_lag_bytes) {
        ("", _) => None,
        (server, None) => Some(format!("  following side {server}, lag unknown")),
        (server, Some(bytes)) => Some(format!("  following side {server}, {bytes} bytes behind")),
    }
}

/// Formats a finding, with its remedy on a line of its own.
pub(crate) fn finding_lines(row: &CutoverFinding) -> String {
    let headline = format!(
        "{} ({}) {}: {}",
        row.level, row.cause, row.server, row.problem
    );
    line(&headline) + &line(&format!("  {}", row.remedy))
}

/// Prints the findings before a cutover, and fails unless each is a note or has an `accepted` cause.
fn print_findings(
    format: Format,
    list: &CutoverFindingList,
    accepted: &[String],
) -> anyhow::Result<()> {
    let mut text: String = list.findings.iter().map(finding_lines).collect();
    let is_ready = list.findings.iter().all(|row| match row.level.as_str() {
        "note" => true,
        "accept" => accepted.iter().any(|cause| cause.trim() == row.cause),
        _ => false,
    });
    if is_ready {
        text += &line("nothing stands in the way of the cutover");
    }
    print(format, list, &text, &list.warnings)?;
    anyhow::ensure!(
        is_ready,
        "a cutover would be refused: apply the remedies, or give --accept the causes of level accept"
    );
    Ok(())
}

/// Puts each remedy on a separate line, so that users can copy the SQL.
fn problems(problems: &[ServerProblem]) -> String {
    if problems.is_empty() {
        return line("no server lacks anything for promotion");
    }
    let text = |row: &ServerProblem| line(&row.headline()) + &line(&format!("  {}", row.remedy));
    problems.iter().map(text).collect()
}

/// Formats a decision and then the evidence: a line for each entry, and a paragraph for each
/// server.
fn decision(decision: &Decision) -> String {
    let Decision {
        token,
        detect_ms,
        decide_ms,
        fence_wait_ms,
        ..
    } = decision;
    let times =
        format!("detect {detect_ms} ms, decide {decide_ms} ms, fence wait {fence_wait_ms} ms");
    let mut evidence: Map<String, Value> =
        serde_json::from_str(&decision.evidence).unwrap_or_default();
    let servers = evidence.remove("servers").unwrap_or_default();
    // The row already shows the summary.
    evidence.remove("summary");
    let row = Decision::COLUMNS
        .iter()
        .copied()
        .zip(decision.cells())
        .chain([("token", token.to_string()), ("took", times)]);
    let entries = row.chain(
        evidence
            .iter()
            .map(|(name, value)| (name.as_str(), plain(value))),
    );
    let lines = entries.map(|(name, value)| line(&format!("{name:<17} {value}")));
    lines
        .chain(
            servers
                .as_array()
                .into_iter()
                .flatten()
                .map(server_evidence),
        )
        .collect()
}

fn server_evidence(server: &Value) -> String {
    let [name, verdict, role, reason, why] =
        ["server", "verdict", "role", "reason", "why"].map(|key| plain(&server[key]));
    let mut text = "\n".to_owned()
        + &line(&format!(
            "{name} is {verdict}; role {role} ({reason}): {why}"
        ));
    for observer in server["observers"].as_array().into_iter().flatten() {
        let [node, vote, age_ms] = ["node", "vote", "age_ms"].map(|key| plain(&observer[key]));
        let error = observer["error"]
            .as_str()
            .map(|error| format!(": {error}"))
            .unwrap_or_default();
        let facts = if observer["facts"].is_null() {
            String::new()
        } else {
            format!("; {age_ms} ms before: {}", observer["facts"])
        };
        text += &line(&format!("  node id {node} votes {vote}{error}{facts}"));
    }
    text
}

/// Formats a string without quotes, and any other value as JSON.
fn plain(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

fn print_plans(format: Format, list: &PlanList) -> anyhow::Result<()> {
    let texts = list.plans.iter().map(|plan| {
        let mut text = format!(
            "{} hostgroup {}: {}: {}",
            plan.protocol, plan.writer_hostgroup, plan.result, plan.action
        );
        for (name, value) in [
            ("reason", &plan.reason),
            ("role version", &plan.role_version.to_string()),
            ("decision", &plan.decision_id),
        ] {
            if !value.is_empty() {
                text += &format!(", {name} {value}");
            }
        }
        text = line(&text) + &line(&plan.summary);
        text.extend(
            plan.alerts
                .iter()
                .map(|alert| line(&format!("ALERT {}: {}", alert.name, alert.message))),
        );
        if plan.servers.is_empty() {
            text
        } else {
            text + &table(&plan.servers)
        }
    });
    print(
        format,
        list,
        &texts.collect::<Vec<_>>().join("\n"),
        &list.warnings,
    )
}
