//! Generates `docs/reference/variables.md`.

use quorumsql_store::tables::{Schema, VariableDescription, VariableEffect, VariableKind};

use super::{code, read};

const INTRODUCTION: &str = "\
# Variables

Variables are the rows of `global_variables`, under ProxySQL's names. On an \
[admin port](../configure/admin.md), set one with `SET name = value`, then run \
`LOAD MYSQL VARIABLES TO RUNTIME` (or `PGSQL`, `ADMIN`, `FAILOVER`, `MCP`, `GENAI`). \
The value applies to the whole cluster; limits count per node.

A name that begins with `*-` stands for two variables: `*-max_connections` is `mysql-max_connections` \
and `pgsql-max_connections`. The allowed values follow the default, in parentheses.

The variables that are [not built](#not-built) or have [no meaning here](#no-meaning-here) are \
accepted and stored, so that existing configurations load. LOAD warns if one differs from its default.
";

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
    let not_built = join_twins(having(VariableEffect::NotBuilt), |_| String::new());
    lines.push(format!("## Not built\n\n{}.\n", names(&not_built)));
    lines.push(section_without_meaning(having(VariableEffect::Meaningless)));
    lines.join("\n") + "\n"
}

/// One variable or a pair of twins, and what the page says of them.
struct Entry {
    name: String,
    text: String,
}

fn names<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> String {
    Vec::from_iter(entries.into_iter().map(|entry| code(&entry.name))).join(", ")
}

/// A table with one row for each description. Variables with equal descriptions share the row.
fn section_in_force(title: &str, variables: &[&VariableDescription]) -> String {
    let entries = join_twins(variables.iter().copied(), |variable| {
        format!("{} | {}", default_and_values(variable), variable.meaning)
    });
    let mut section =
        format!("## {title} variables\n\n| Variable | Default | Meaning |\n|---|---|---|\n");
    for (text, names) in grouped(&entries) {
        section += &format!("| {names} | {text} |\n");
    }
    section
}

/// The section "No meaning here", with one item for each reason.
fn section_without_meaning<'a>(variables: impl Iterator<Item = &'a VariableDescription>) -> String {
    let reasons = read("reasons.tsv");
    let entries = join_twins(variables, |variable| reason(&reasons, variable.name).into());
    let mut section = "## No meaning here\n".to_owned();
    for (why, names) in grouped(&entries) {
        section += &format!("\n- {names}: {why}");
    }
    section
}

/// Each distinct text, with the names of its entries.
fn grouped(entries: &[Entry]) -> Vec<(&str, String)> {
    let mut groups: Vec<(&str, String)> = Vec::new();
    for entry in entries {
        if groups.iter().all(|(text, _)| *text != entry.text) {
            let equal = entries.iter().filter(|other| other.text == entry.text);
            groups.push((&entry.text, names(equal)));
        }
    }
    groups
}

/// A PostgreSQL variable joins the preceding MySQL twin if the descriptions are equal.
fn join_twins<'a>(
    variables: impl Iterator<Item = &'a VariableDescription>,
    describe: impl Fn(&VariableDescription) -> String,
) -> Vec<Entry> {
    let mut joined: Vec<Entry> = Vec::new();
    for variable in variables {
        let text = describe(variable);
        let twin = variable.name.replacen("pgsql-", "mysql-", 1);
        match joined.last_mut() {
            Some(last) if last.name == twin && last.text == text => {
                last.name = twin.replacen("mysql-", "*-", 1);
            }
            _ => joined.push(Entry {
                name: variable.name.into(),
                text,
            }),
        }
    }
    joined
}

/// Why a variable has no meaning. Each line of `reasons` has a name pattern and a reason, and the
/// first match counts.
fn reason<'a>(reasons: &'a str, name: &str) -> &'a str {
    let mut lines = reasons.lines().filter_map(|line| line.split_once('\t'));
    let found = lines.find(|(pattern, _)| matches(pattern, name));
    let (_, reason) = found.unwrap_or_else(|| panic!("reasons.tsv lacks {name}"));
    reason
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

fn default_and_values(variable: &VariableDescription) -> String {
    let default = code(variable.default);
    match values(variable) {
        Some(values) => format!("{default} ({values})"),
        None => default,
    }
}

/// The allowed values, unless the type says all.
fn values(variable: &VariableDescription) -> Option<String> {
    let hint = variable.max_or_allowed;
    match (variable.kind, variable.min, hint.parse::<i64>()) {
        (VariableKind::Bool, ..) | (VariableKind::Int, None, Err(_)) => None,
        (VariableKind::Int, Some(min), Ok(max)) => Some(format!("{min}–{max}")),
        (VariableKind::Int, Some(min), Err(_)) => Some(format!("{min} or more")),
        (VariableKind::Int, None, Ok(max)) => Some(format!("up to {max}")),
        (VariableKind::String, ..) => match variable.allowed() {
            Some(words) => Some(Vec::from_iter(words.into_iter().map(code)).join(", ")),
            None if hint.is_empty() => None,
            None => Some(hint.replace('|', ", ")),
        },
    }
}
