//! `docs/reference/variables.md`.

use quorumsql_raft::tables::{Schema, VariableDescription, VariableEffect, VariableKind};

use super::{code, level_note};

const INTRODUCTION: &str = "\
# Variables

Variables are the rows of `global_variables`, under ProxySQL's names. Set one with `SET name = value`, \
then run `LOAD MYSQL VARIABLES TO RUNTIME` (or `PGSQL`, `ADMIN`, `FAILOVER`, `MCP`, `GENAI`). \
The value applies to the whole cluster; limits count per node. See [admin.md](../configure/admin.md).

| Status | Meaning |
|---|---|
| In force: [admin](#admin-variables), [MySQL](#mysql-variables), [PostgreSQL](#postgresql-variables), [failover](#failover-variables), [MCP](#mcp-variables), [GenAI](#genai-variables) | The variable works as described. |
| [Not built](#not-built) | quorumsql lacks the feature, or the setting for it. |
| [No meaning here](#no-meaning-here) | The variable has nothing to act on, for the reason in its row. |

Variables of the last two kinds are accepted and stored, so that existing configurations load. \
LOAD warns if one differs from its default.
";

/// A pattern of names, and why they have no meaning. The first line that matches counts.
const REASONS: &str = include_str!("reasons.tsv");

const IN_FORCE: [(&str, &str); 6] = [
    ("Admin", "admin-"),
    ("MySQL", "mysql-"),
    ("PostgreSQL", "pgsql-"),
    ("Failover", "failover-"),
    ("MCP", "mcp-"),
    ("GenAI", "genai-"),
];

pub(super) fn page() -> String {
    let mut variables = Schema::newest().variables.clone();
    variables.sort_by_key(|variable| variable.name);
    let having = |effect| variables.iter().filter(move |one| one.effect == effect);

    let mut lines = vec![INTRODUCTION.to_owned()];
    for (title, prefix) in IN_FORCE {
        lines.push(format!(
            "## {title} variables\n\n| Variable | Default | Values | Meaning |\n|---|---|---|---|"
        ));
        let own = having(VariableEffect::InForce).filter(|one| one.name.starts_with(prefix));
        lines.extend(own.map(|one| {
            let level = level_note(first_level(one.name));
            format!("{} {}{level} |", cells(one), one.meaning)
        }));
        lines.push(String::new());
    }
    lines.push("## Not built\n\n| Variable | Default | Values |\n|---|---|---|".into());
    lines.extend(having(VariableEffect::NotBuilt).map(cells));
    lines.push(
        "\n## No meaning here\n\n| Variable | Default | Values | Why |\n|---|---|---|---|".into(),
    );
    let meaningless = having(VariableEffect::Meaningless);
    lines.extend(meaningless.map(|one| format!("{} {} |", cells(one), reason(one.name))));
    lines.join("\n") + "\n"
}

fn reason(name: &str) -> &'static str {
    let mut lines = REASONS.lines().filter_map(|line| line.split_once('\t'));
    let found = lines.find(|(pattern, _)| matches(pattern, name));
    found
        .unwrap_or_else(|| panic!("reasons.tsv lacks {name}"))
        .1
}

/// `*` stands for any text.
fn matches(pattern: &str, name: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == name,
        Some((start, rest)) => name
            .strip_prefix(start)
            .is_some_and(|name| (0..=name.len()).any(|at| matches(rest, &name[at..]))),
    }
}

/// A later description of a variable replaces its first, so its own `since` may be too high.
fn first_level(name: &str) -> u32 {
    (0..=Schema::newest().version)
        .find(|level| Schema::at(*level).variable(name).is_some())
        .expect("the newest level has it")
}

fn cells(variable: &VariableDescription) -> String {
    let (name, default) = (variable.name, code(variable.default));
    format!("| `{name}` | {default} | {} |", values(variable))
}

fn values(variable: &VariableDescription) -> String {
    let hint = variable.max_or_allowed;
    match (variable.kind, variable.min, hint.parse::<i64>()) {
        (VariableKind::Bool, ..) => "`true`, `false`".into(),
        (VariableKind::Int, Some(min), Ok(max)) => format!("{min} to {max}"),
        (VariableKind::Int, Some(min), Err(_)) => format!("{min} or more"),
        (VariableKind::Int, None, Ok(max)) => format!("up to {max}"),
        (VariableKind::Int, None, Err(_)) => "an integer".into(),
        (VariableKind::String, ..) => match variable.allowed() {
            Some(words) => words.into_iter().map(code).collect::<Vec<_>>().join(", "),
            None if hint.is_empty() => "text".into(),
            None => hint.replace('|', ", "),
        },
    }
}
