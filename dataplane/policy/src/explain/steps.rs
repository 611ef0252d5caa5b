//! The steps of EXPLAIN RULES for parsing, rules, routing, the cache and candidate servers.

use std::sync::Arc;

use quorumsql_config::rules::RuleStep;
use quorumsql_config::{
    Balance, GuardMode, HostgroupId, Placement, Protocol, ReadConsistency, ReplicationPair, Server,
    ServerStatus, User, VersionSource,
};
use quorumsql_observe::stats::PoolRow;
use quorumsql_wire::sql::{Effects, MysqlCommand, MysqlSet, StatementFacts};

use super::{ExplainQuery, ExplainStep};
use crate::pipeline::cache::CacheDecision;
use crate::pipeline::route::{Destination, Route, RouteError, RouteInput, route};

pub(super) fn parsed(scan: &StatementFacts) -> ExplainStep {
    let text = String::from_utf8_lossy(&scan.digest_text);
    let effects = if scan.effects == Effects::NONE {
        String::new()
    } else {
        format!(", effects {:?}", scan.effects)
    };
    ExplainStep::new(
        "parse",
        "",
        format!("digest 0x{:016X}: {text}", scan.digest),
        format!("{}{effects}", scan.class.name()),
    )
}

pub(super) fn rule(
    RuleStep {
        rule_id,
        result,
        detail,
        effect,
    }: RuleStep,
) -> ExplainStep {
    ExplainStep {
        rule_id,
        ..ExplainStep::new(
            if rule_id.is_some() {
                "rule"
            } else {
                "fast_routing"
            },
            result,
            detail,
            effect,
        )
    }
}

pub(super) fn refused(refusal: &RouteError) -> ExplainStep {
    let (kind, detail) = match refusal {
        RouteError::Rule(_) => ("answer", "error_msg of a rule"),
        RouteError::Firewall(_) => ("answer", "the firewall"),
        RouteError::NoServer { .. } | RouteError::LocalIndex { .. } => {
            ("answer", "the fallback of a workload route")
        }
        RouteError::Guard { reason, .. } => ("guard", *reason),
        RouteError::ReadOnlyTransaction | RouteError::Locked { .. } => ("guard", ""),
    };
    ExplainStep::new(kind, "refused", detail, format!("error: {refusal}"))
}

/// The step for a statement that the session answers without a server.
pub(super) fn answered(scan: &StatementFacts, version: VersionSource) -> Option<ExplainStep> {
    let (detail, effect) = match &**scan.command.as_ref()? {
        MysqlCommand::Set(MysqlSet::Settings(changes)) if !changes.asks => (
            "a SET that is tracked",
            "remembered by the session, sent before its next statement",
        ),
        MysqlCommand::Use(_) | MysqlCommand::Set(_) | MysqlCommand::Kill { .. } => return None,
        MysqlCommand::Version(_) if version == VersionSource::Server => return None,
        MysqlCommand::Version(_) => ("mysql-select_version_forwarding", "one row"),
        MysqlCommand::EndTransaction => ("no transaction is open", "OK"),
        MysqlCommand::Select(..) | MysqlCommand::TlsStatus(_) | MysqlCommand::InternalSession => {
            ("known to the session", "one row")
        }
        MysqlCommand::ProcessList { .. } => ("known to the node", "the sessions of the user"),
    };
    Some(ExplainStep::new("answer", "applied", detail, effect))
}

/// The routing step for a `fast_forward` user, whose statements bypass the rules.
pub(super) fn fast_forward(user: &User, hostgroup: HostgroupId) -> ExplainStep {
    let detail = format!("'{}' has fast_forward: no rule applies", user.name);
    let effect = format!("hostgroup {}", hostgroup.0);
    ExplainStep::new("default", "applied", detail, effect)
}

/// The step for falling back to the database's or the user's hostgroup when no rule names one.
pub(super) fn default(
    user: Option<&Arc<User>>,
    of_database: Option<HostgroupId>,
    query: &ExplainQuery,
) -> ExplainStep {
    let no_rule = "no rule names a hostgroup";
    if let Some(hostgroup) = of_database {
        let detail = format!("{no_rule}: hostgroup of pgsql_databases");
        return ExplainStep::new(
            "default",
            "applied",
            detail,
            format!("hostgroup {}", hostgroup.0),
        );
    }
    if let Some(user) = user {
        let detail = format!("{no_rule}: default_hostgroup of '{}'", user.name);
        return ExplainStep::new(
            "default",
            "applied",
            detail,
            format!("hostgroup {}", user.default_hostgroup.0),
        );
    }
    let who = if query.user.is_empty() {
        "say USER '…'".to_owned()
    } else {
        format!("there is no active user '{}'", query.user)
    };
    ExplainStep::new(
        "default",
        "not matched",
        format!("{no_rule}, and the default hostgroup is the user's: {who}"),
        "no hostgroup",
    )
}

/// The routing guard's step for a statement that a server runs.
pub(super) fn guard(input: &RouteInput<'_>, destination: Destination) -> ExplainStep {
    let to = destination.hostgroup;
    // Route again with the guard on, to show its reason even when it is off.
    let reason = match route(&RouteInput {
        guard: GuardMode::Redirect,
        ..*input
    }) {
        Route::Server(Destination { guarded, .. }) => destination.guarded.or(guarded),
        _ => None,
    };
    let detail = match (reason, input.pair_of_reader(to)) {
        (Some(reason), _) => reason.to_owned(),
        (None, Some(pair)) => format!(
            "may run on reader hostgroup {} of writer {}",
            to.0, pair.writer.0
        ),
        (None, None) => format!("hostgroup {} is no reader of a pair", to.0),
    };
    let off = if input.guard == GuardMode::Off {
        " (routing_guard is off)"
    } else {
        ""
    };
    let result = if destination.guarded.is_some() {
        "redirected"
    } else {
        "kept"
    };
    ExplainStep::new("guard", result, detail + off, format!("hostgroup {}", to.0))
}

/// The step that shows which writes a reader must have applied to serve the statement.
pub(super) fn consistency(level: ReadConsistency, pair: ReplicationPair) -> ExplainStep {
    let needed = if level == ReadConsistency::Strong {
        "every acknowledged write"
    } else {
        "the session's last write"
    };
    ExplainStep::new(
        "consistency",
        "applied",
        format!("read_consistency is {}", level.as_str()),
        format!(
            "a reader that has {needed}, else hostgroup {}",
            pair.writer.0
        ),
    )
}

/// One step for each server of the hostgroup, showing whether the pool could pick it.
pub(super) fn servers(
    placement: &Placement,
    pool: &[PoolRow],
    protocol: Protocol,
    hostgroup: HostgroupId,
) -> Vec<ExplainStep> {
    let servers = placement
        .servers(protocol)
        .iter()
        .filter(|server| server.hostgroup == hostgroup);
    if servers.clone().next().is_none() {
        return vec![ExplainStep::new(
            "server",
            "not eligible",
            format!("hostgroup {} has no servers", hostgroup.0),
            "the statement waits, then 9001",
        )];
    }
    let row_of = |server: &Server| {
        pool.iter().find(|row| {
            row.protocol == protocol && row.hostgroup == hostgroup && row.address == server.address
        })
    };
    servers
        .map(|server| {
            let row = row_of(server);
            let status = row.map_or(server.status, |row| row.status);
            let connections = row.map_or(0, |row| row.used + row.free);
            let choice = server.attributes.choice.as_deref();
            let zone = choice.and_then(|choice| choice.zone_of(&server.address));
            let zone = zone.map_or(String::new(), |zone| format!(", zone {zone}"));
            let detail = format!(
                "{} {} weight {}, connections {connections} of {}, latency {} us{zone}",
                server.address,
                status.as_str(),
                server.weight,
                server.max_connections,
                server.latency_us
            );
            let (result, effect) = eligible(server, status, row.map_or(0, |row| row.used));
            ExplainStep::new("server", result, detail, effect)
        })
        .collect()
}

fn chosen_by(server: &Server) -> &'static str {
    let choice = server.attributes.choice.as_deref();
    match choice.map_or(Balance::Weight, |choice| choice.balance) {
        Balance::Weight => "chosen by weight",
        Balance::LeastConnections => "chosen by least connections",
        Balance::Latency(_) => "chosen by latency",
    }
}

fn eligible(server: &Server, status: ServerStatus, used: u64) -> (&'static str, &'static str) {
    match status {
        ServerStatus::Online if server.weight == 0 => ("not eligible", "weight 0: never chosen"),
        ServerStatus::Online if used >= u64::from(server.max_connections) => (
            "eligible",
            "all connections are in use: the statement waits",
        ),
        ServerStatus::Online => ("eligible", chosen_by(server)),
        ServerStatus::Lagging => ("not eligible", "replication lag"),
        ServerStatus::Shunned | ServerStatus::Unreachable => ("not eligible", "shunned"),
        ServerStatus::OfflineSoft | ServerStatus::OfflineHard => {
            ("not eligible", "taken out of service")
        }
    }
}

/// The step for a statement that has a `cache_ttl`.
pub(super) fn cache(decision: &CacheDecision) -> ExplainStep {
    match decision {
        Ok(policy) => ExplainStep::new(
            "cache",
            "applied",
            "unless the session is in a transaction or pinned, or the statement calls a function that may write",
            format!("cached for {} ms", policy.ttl.as_millis()),
        ),
        Err(reason) => ExplainStep::new("cache", "skipped", *reason, "not cached"),
    }
}
