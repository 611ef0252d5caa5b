//! `docs/variables.md`.

use quorumsql_raft::tables::{Schema, VariableDescription, VariableEffect, VariableKind};

use super::{code, level_note};

const INTRODUCTION: &str = "\
# Variables

Variables are the rows of `global_variables`, under ProxySQL's names. Set one with `SET name = value`, \
then run `LOAD MYSQL VARIABLES TO RUNTIME` (or `PGSQL`, `ADMIN`, `FAILOVER`, `MCP`, `GENAI`). \
The value applies to the whole cluster; limits count per node. See [admin.md](admin.md).

| Status | Meaning |
|---|---|
| In force: [admin](#admin-variables), [MySQL](#mysql-variables), [PostgreSQL](#postgresql-variables), [failover](#failover-variables), [MCP](#mcp-variables), [GenAI](#genai-variables) | The variable works as described. |
| [Not built](#not-built) | quorumsql lacks the feature, or the setting for it. |
| [No meaning here](#no-meaning-here) | The variable tunes ProxySQL's internals, is obsolete, or does not apply to its protocol. |

Variables of the last two kinds are accepted and stored, so that existing configurations load. \
LOAD warns if one differs from its default.

Two of them work in spite of that warning: `pgsql-max_allowed_packet` limits the size of a client's \
message, and `pgsql-auto_increment_delay_multiplex` is the number of statements for which a session \
keeps its server connection after it has used a sequence.
";

const MEANINGLESS_NOTES: &str = "\
Raft replaces `admin-cluster_*` and `admin-checksum_*`. \
The [bootstrap file](bootstrap.md#listen) replaces `admin-*_ifaces` and `admin-restapi_port`.

";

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
    for (title, notes, effect) in [
        ("Not built", "", VariableEffect::NotBuilt),
        (
            "No meaning here",
            MEANINGLESS_NOTES,
            VariableEffect::Meaningless,
        ),
    ] {
        lines.push(format!(
            "## {title}\n\n{notes}| Variable | Default | Values |\n|---|---|---|"
        ));
        lines.extend(having(effect).map(cells));
        lines.push(String::new());
    }
    lines.join("\n")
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
