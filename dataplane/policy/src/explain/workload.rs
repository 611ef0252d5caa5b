//! The steps of EXPLAIN RULES for a statement's workload class, its route and its limits.

use quorumsql_config::origin::Origin;
use quorumsql_config::rules::RuleOutcome;
use quorumsql_config::workload::{Allowance, Class, Fallback, OverAction, Route, Scope};
use quorumsql_config::{HostgroupId, ProtocolConfig};
use quorumsql_wire::sql::StatementFacts;

use super::ExplainStep;
use crate::pipeline::workload::{self, RouteResult};
use crate::workload::Ticket;

/// The step that explains the statement's class. `None` for plain OLTP while the workload tables
/// are empty.
pub(super) fn class(
    side: &ProtocolConfig,
    of_user: Option<Class>,
    facts: &StatementFacts,
    rules: &RuleOutcome,
) -> Option<ExplainStep> {
    let class = workload::class(of_user, facts, rules);
    let actions = rules.actions.as_deref();
    let hinted = actions.and_then(|actions| actions.hinted_class);
    let own = of_user.unwrap_or(facts.workload);
    let reason = match actions.and_then(|actions| actions.workload_class) {
        Some(_) => "workload_class of a rule",
        None if class != own => "workload_class of the first comment",
        None if of_user.is_some() => "workload_class of the user",
        None if class != Class::Oltp => "recognised in the text",
        None if side.workload.is_some() => "the text shows no other class",
        None => return None,
    };
    let ignored = hinted.filter(|hinted| *hinted != class);
    let detail = ignored.map_or(reason.into(), |hinted| {
        format!("{reason}; the hint {hinted} does not count")
    });
    Some(ExplainStep::new("class", "applied", detail, class.name()))
}

pub(super) fn route(row: Route, result: RouteResult) -> ExplainStep {
    let source = row.source.0;
    let destination = row.destination.0;
    let name = format!("{} from hostgroup {source} to {destination}", row.class);
    let (result, detail, effect) = match (result, row.fallback) {
        (RouteResult::Taken, _) => ("applied", name, format!("hostgroup {destination}")),
        (RouteResult::Stays(reason), _) => ("skipped", format!("{name}: {reason}"), String::new()),
        (RouteResult::NoServer, fallback) => {
            let detail = format!("{name}: the destination has no usable server");
            match fallback {
                Fallback::Source => ("skipped", detail, format!("fallback: hostgroup {source}")),
                Fallback::Wait => ("applied", detail, "fallback: wait for one".into()),
                Fallback::Error => ("refused", detail, "fallback: error".into()),
            }
        }
    };
    ExplainStep::new("route", result, detail, effect)
}

/// The steps for the statement's tenant, each limit that it matches in `hostgroup`, and the
/// breakers that can shed its class.
pub(super) fn admission(
    side: &ProtocolConfig,
    origin: &Origin,
    ticket: &Ticket,
    hostgroup: HostgroupId,
) -> Vec<ExplainStep> {
    let Some(config) = &side.workload else {
        return Vec::new();
    };
    let account = config.account(origin);
    let class = ticket.class();
    let mut steps = Vec::new();
    if let Some(tenant) = account.tenant(config, class) {
        let name = &tenant.name;
        let weight = tenant.weight;
        let priority = tenant.priority;
        let detail = format!("tenant '{name}', weight {weight}, priority {priority}");
        steps.push(match ticket.prohibition(config, &account) {
            Some(text) => ExplainStep::new("tenant", "refused", detail, format!("error: {text}")),
            None => {
                let effect = allowance(tenant.allowance, Vec::new(), OverAction::Queue);
                ExplainStep::new("tenant", "matched", detail, effect)
            }
        });
    }
    for position in account.limits(config, ticket.criteria(hostgroup)) {
        let row = &config.limits[position];
        let share = row.max_connections_pct;
        let others = (share
            .map(|percent| format!("max_connections_pct={percent}"))
            .into_iter())
        .chain(row.is_adaptive.then(|| "adaptive=1".into()));
        let effect = allowance(row.allowance, others.collect(), row.over_action);
        steps.push(ExplainStep::new(
            "limit",
            "matched",
            row.to_string(),
            effect,
        ));
    }
    let breakers = config.breakers.iter();
    for breaker in breakers.filter(|breaker| breaker.classes.contains(&class)) {
        let detail = format!("breaker '{}'", breaker.id);
        let effect = format!("may shed {class}");
        steps.push(ExplainStep::new("breaker", "matched", detail, effect));
    }
    steps
}

/// Describes a tenant's or limit's allowance. `others` lists further limiting columns as text.
fn allowance(allowance: Allowance, others: Vec<String>, over_action: OverAction) -> String {
    let columns = [
        ("max_concurrency", allowance.max_concurrency),
        ("max_rps", allowance.max_rps),
    ];
    let set = columns.into_iter().filter(|(_, most)| *most > 0);
    let set: Vec<_> = set
        .map(|(name, most)| format!("{name}={most}"))
        .chain(others)
        .collect();
    if set.is_empty() {
        return "no limit".into();
    }
    let scope = match allowance.scope {
        Scope::Node => "on each node",
        Scope::Cluster => "in the cluster",
    };
    let most = allowance.max_queue;
    let millis = allowance.queue_timeout.as_millis();
    let beyond = match over_action {
        OverAction::Queue => format!("{most} wait for up to {millis} ms"),
        OverAction::Reject => "statements are rejected".into(),
        OverAction::Divert(hostgroup) => format!("reads go to hostgroup {}", hostgroup.0),
    };
    format!("{} {scope}; beyond that {beyond}", set.join(", "))
}
