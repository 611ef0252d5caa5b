//! Generates `docs/reference/variables.md`.

use quorumsql_store::tables::{Schema, VariableDescription, VariableEffect, VariableKind};

use super::{OLDEST_LEVEL, code, level_note};

const INTRODUCTION: &str = "\
# Variables

Variables are the rows of `global_variables`, under ProxySQL's names. On an \
[admin port](../configure/admin.md), set one with `SET name = value`, then run \
`LOAD MYSQL VARIABLES TO RUNTIME` (or `PGSQL`, `ADMIN`, `FAILOVER`, `MCP`, `GENAI`). \
The value applies to the whole cluster; limits count per node. A boolean is `true` or `false`.

| Status | Meaning |
|---|---|
| In force: [admin](#admin-variables), [MySQL and PostgreSQL](#mysql-and-postgresql-variables), [failover](#failover-variables), [MCP](#mcp-variables), [GenAI](#genai-variables) | The variable works as described. |
| [Not built](#not-built) | quorumsql lacks the feature, or the setting for it. |
| [No meaning here](#no-meaning-here) | The variable has nothing to act on, for the reason in its row. |

Variables of the last two kinds are accepted and stored, so that existing configurations load. \
LOAD warns if one differs from its default.
";

/// Lines of a name pattern and the reason why such variables have no meaning. The first match counts.
const REASONS: &str = include_str!("reasons.tsv");

/// The sections of variables in force, with the prefixes of their names.
const IN_FORCE: [(&str, &[&str]); 5] = [
    ("Admin", &["admin"]),
    ("MySQL and PostgreSQL", &["mysql", "pgsql"]),
    ("Failover", &["failover"]),
    ("MCP", &["mcp"]),
    ("GenAI", &["genai"]),
];

pub(super) fn page() -> String {
    let mut variables = Schema::newest().variables.clone();
    // A MySQL variable and its PostgreSQL twin become neighbours.
    variables.sort_by_key(|variable| (variable.name.replace("pgsql-", "mysql-"), variable.name));
    let having = |effect| variables.iter().filter(move |one| one.effect == effect);

    let mut lines = vec![INTRODUCTION.to_owned()];
    for (title, prefixes) in IN_FORCE {
        let own = having(VariableEffect::InForce)
            .filter(|one| prefixes.iter().any(|prefix| one.name.starts_with(prefix)));
        lines.push(section_in_force(title, &own.collect::<Vec<_>>()));
    }
    lines.push("## Not built\n\n| Variable | Default | Values |\n|---|---|---|".into());
    lines.extend(rows(having(VariableEffect::NotBuilt), cells));
    lines.push(section_without_meaning(
        &having(VariableEffect::Meaningless).collect::<Vec<_>>(),
    ));
    lines.join("\n") + "\n"
}

fn section_in_force(title: &str, variables: &[&VariableDescription]) -> String {
    let levels = variables.iter().map(|one| first_level(one.name));
    let lowest = levels.min().expect("a section has variables");
    let mut lines = vec![format!("## {title} variables\n")];
    if lowest > OLDEST_LEVEL {
        lines.push(format!("These variables need feature level {lowest}.\n"));
    }
    lines.push("| Variable | Default | Values | Meaning |\n|---|---|---|---|".into());
    lines.extend(rows(variables.iter().copied(), |one| {
        let level = Some(first_level(one.name)).filter(|level| *level > lowest);
        let note = level.map(level_note).unwrap_or_default();
        format!("{} | {}{note}", cells(one), one.meaning)
    }));
    lines.join("\n") + "\n"
}

/// The section "No meaning here", with one row for each reason.
fn section_without_meaning(variables: &[&VariableDescription]) -> String {
    let mut section =
        "\n## No meaning here\n\n| Why | Variables (default; values) |\n|---|---|".to_owned();
    let mut reasons = Vec::new();
    for why in variables.iter().map(|one| reason(one.name)) {
        if !reasons.contains(&why) {
            reasons.push(why);
        }
    }
    for why in reasons {
        let own = variables.iter().filter(|one| reason(one.name) == why);
        let describe = |one: &VariableDescription| match one.kind {
            VariableKind::Bool => code(one.default),
            _ => format!("{}; {}", code(one.default), values(one)),
        };
        let items: Vec<_> = join_twins(own.copied(), describe)
            .iter()
            .map(|(names, text)| format!("{names} ({text})"))
            .collect();
        section += &format!("\n| {why} | {} |", items.join(", "));
    }
    section
}

/// The rows of a table whose first column has the names. `describe` gives the other cells.
fn rows<'a>(
    variables: impl Iterator<Item = &'a VariableDescription>,
    describe: impl Fn(&VariableDescription) -> String,
) -> impl Iterator<Item = String> {
    join_twins(variables, describe)
        .into_iter()
        .map(|(names, cells)| format!("| {names} | {cells} |"))
}

/// Pairs names with descriptions. A PostgreSQL variable joins the preceding MySQL twin if the descriptions are equal.
fn join_twins<'a>(
    variables: impl Iterator<Item = &'a VariableDescription>,
    describe: impl Fn(&VariableDescription) -> String,
) -> Vec<(String, String)> {
    let mut joined: Vec<(String, String)> = Vec::new();
    for variable in variables {
        let (name, description) = (code(variable.name), describe(variable));
        let twin = name.replace("`pgsql-", "`mysql-");
        match joined.last_mut() {
            Some((names, text)) if *names == twin && *text == description => {
                *names += &format!(" and {name}");
            }
            _ => joined.push((name, description)),
        }
    }
    joined
}

fn reason(name: &str) -> &'static str {
    let mut lines = REASONS.lines().filter_map(|line| line.split_once('\t'));
    let found = lines.find(|(pattern, _)| matches(pattern, name));
    found
        .unwrap_or_else(|| panic!("reasons.tsv lacks {name}"))
        .1
}

/// Whether `name` matches `pattern`, in which `*` stands for any text.
fn matches(pattern: &str, name: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == name,
        Some((start, rest)) => name
            .strip_prefix(start)
            .is_some_and(|name| (0..=name.len()).any(|at| matches(rest, &name[at..]))),
    }
}

/// The first feature level that has the variable. `since` may be too high, because a later description replaces the
/// first.
fn first_level(name: &str) -> u32 {
    (0..=Schema::newest().version)
        .find(|level| Schema::at(*level).variable(name).is_some())
        .expect("the newest level has it")
}

fn cells(variable: &VariableDescription) -> String {
    format!("{} | {}", code(variable.default), values(variable))
}

fn values(variable: &VariableDescription) -> String {
    let hint = variable.max_or_allowed;
    match (variable.kind, variable.min, hint.parse::<i64>()) {
        (VariableKind::Bool, ..) => "boolean".into(),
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
