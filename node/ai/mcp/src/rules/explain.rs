//! `EXPLAIN MCP RULES`: traces the rules for a call that is not run.

use quorumsql_proto::ai;
use serde_json::Value;

use super::{Action, RuleInput, Rules, Step, Subject, Verdict};
use crate::user::User;

/// Returns what each rule does with a call, followed by the verdict. Missing fields default as in a
/// real call: the user's only target, and `run_sql_readonly` for a SQL text.
pub fn explain(config: &ai::Config, asked: &ai::RuleQuestion) -> Result<Vec<ai::RuleStep>, String> {
    let rules = Rules::compile(&config.rules)?;
    let arguments = match asked.subject.trim_start().starts_with('{') {
        true => serde_json::from_str(&asked.subject)
            .map_err(|e| format!("the arguments are no JSON: {e}"))?,
        false => serde_json::json!({ "sql": asked.subject }),
    };
    let json = Value::to_string(&arguments);
    let named = |given: &str, argument: &str| match given {
        "" => arguments[argument].as_str().map(str::to_owned),
        _ => Some(given.to_owned()),
    };
    let schema = named(&asked.schema, "schema");
    let sql = arguments["sql"].as_str();
    let input = RuleInput {
        user: &asked.user,
        tool: match asked.tool.as_str() {
            "" if sql.is_some() => "run_sql_readonly",
            tool => tool,
        },
        target: target(config, &asked.user, named(&asked.target_id, "target_id"))?,
        schema: schema.as_deref(),
        subject: sql.map_or(Subject::Arguments(&json), Subject::Sql),
    };
    let mut steps = Vec::new();
    let block_by_default = config.settings.as_ref().is_some_and(|s| s.block_by_default);
    let verdict = rules.trace(&input, block_by_default, &mut |rule, step| {
        steps.push(describe(rule, step));
    });
    for rule in &config.rules[steps.len()..] {
        steps.push(step(
            Some(rule.rule_id),
            "skipped",
            "an earlier rule has decided".into(),
        ));
    }
    steps.push(step(None, verdict.word(), conclusion(&verdict)));
    Ok(steps)
}

fn target<'a>(
    config: &'a ai::Config,
    user: &str,
    id: Option<String>,
) -> Result<Option<&'a ai::Target>, String> {
    if let Some(id) = id {
        let found = config.targets.iter().find(|target| target.id == id);
        return found
            .map(Some)
            .ok_or_else(|| format!("there is no target {id}"));
    }
    let user = config
        .users
        .iter()
        .find(|row| row.name == user)
        .cloned()
        .map(User::new);
    let mut usable = config
        .targets
        .iter()
        .filter(|t| user.as_ref().is_none_or(|user| user.has_target(&t.id)));
    Ok(usable.next().filter(|_| usable.next().is_none()))
}

fn step(rule_id: Option<i64>, result: &str, detail: String) -> ai::RuleStep {
    ai::RuleStep {
        rule_id,
        result: result.into(),
        detail,
    }
}

fn describe(rule: &ai::Rule, outcome: Step<'_>) -> ai::RuleStep {
    let (result, detail) = match outcome {
        Step::OtherChain(flag) => (
            "skipped",
            format!("flagIN is {}, the flag is {flag}", rule.flag_in),
        ),
        Step::NoMatch(column) => ("no match", format!("{column} does not fit")),
        Step::Matched(_) if rule.shadow => ("matched", "shadow: only counted".into()),
        Step::Matched(subject) => {
            let actions = [
                rule.error_msg.as_ref().map(|_| "error_msg".into()),
                rule.ok_msg.as_ref().map(|_| "OK_msg".into()),
                rule.replace_pattern
                    .as_ref()
                    .map(|_| format!("rewritten to {subject}")),
                rule.timeout_ms.map(|ms| format!("timeout_ms {ms}")),
                rule.require_where.then(|| "require_where".into()),
                rule.flag_out
                    .filter(|_| !rule.apply)
                    .map(|flag| format!("flagOUT {flag}")),
                rule.apply.then(|| "apply".into()),
            ];
            (
                "matched",
                actions
                    .into_iter()
                    .flatten()
                    .collect::<Vec<String>>()
                    .join("; "),
            )
        }
    };
    step(Some(rule.rule_id), result, detail)
}

fn conclusion(verdict: &Verdict) -> String {
    if let Action::Block(_, text) | Action::Answer(text) = &verdict.action {
        return text.clone();
    }
    let limits = [
        ("timeout_ms", verdict.timeout_ms),
        ("max_rows", verdict.max_rows),
        ("max_bytes", verdict.max_bytes),
        ("max_cost", verdict.max_cost),
    ];
    let limits = limits
        .iter()
        .filter_map(|(name, limit)| Some(format!("{name} {}", (*limit)?)));
    let rewritten = verdict.rewritten.iter().map(|(_, text)| text.clone());
    rewritten.chain(limits).collect::<Vec<_>>().join("; ")
}
