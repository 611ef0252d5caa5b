//! Generates `docs/reference/commands.md` from the description of the command line.

use clap::{Arg, Command};
use regex::Regex;

use crate::command_line;

const INTRODUCTION: &str = "\
# Commands

`--help` explains each option of a command, with its default. The options of a group, \
such as `quorumsql ctl`, apply to all commands of that group.

## Exit codes

These are the exit codes of `quorumsql ctl`. [Nodes](errors.md#exit-codes-of-a-node) have their own.

| Code | Meaning |
|---|---|
| 1 | The request was refused or is invalid. |
| 2 | The arguments are wrong. |
| 3 | There is no such module or revision, or `--limit` has ended `rag ingest`. |
| 4 | The request conflicts with another change, or with staged edits. |
| 5 | The node did not answer, or there is no quorum. For `rag`, the model or `ai-worker` may be unavailable. |
| 6 | The password is wrong, or the account lacks the rights. |
| 7 | The outcome is unknown. Run `apply` again. |
| 8 | `--exit-code` found differences or errors, a check failed, or an import needs your decision. |
| 130 | `rag ingest` was interrupted. |
| 141 | The reader of the output, such as `head`, closed the pipe. The command may not have finished. |
";

pub(super) fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    add_section(&mut page, "quorumsql", &command_line());
    page
}

/// Adds the section of a command, and those of its subcommands.
fn add_section(page: &mut String, name: &str, command: &Command) {
    let about = command.get_long_about().or_else(|| command.get_about());
    let about = about.unwrap_or_else(|| panic!("{name} needs a description"));
    let level = if name.split(' ').count() > 2 {
        "###"
    } else {
        "##"
    };
    *page += &format!("\n{level} {name}\n\n{}\n", paragraph(&about.to_string()));

    let arguments = command.get_arguments().filter(|arg| !arg.is_hide_set());
    let arguments: Vec<_> = arguments.map(synopsis).collect();
    if !arguments.is_empty() {
        *page += &format!("\nArguments: `{}`\n", arguments.join(" "));
    }
    for subcommand in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
        add_section(
            page,
            &format!("{name} {}", subcommand.get_name()),
            subcommand,
        );
    }
}

/// Makes one paragraph of a help text, in which the paths of the manual's pages become links.
fn paragraph(help: &str) -> String {
    let sentences = help
        .split("\n\n")
        .map(|part| format!("{}.", part.trim_end_matches('.')));
    let text = Vec::from_iter(sentences).join(" ").replace('*', "\\*");
    let path = Regex::new(r"docs/[\w/-]+\.md(#[\w-]+)?").expect("a valid pattern");
    path.replace_all(&text, "[the guide]($0)").into()
}

fn synopsis(argument: &Arg) -> String {
    let choices = argument.get_possible_values();
    let value = match argument.get_value_names() {
        _ if !choices.is_empty() => {
            Vec::from_iter(choices.iter().map(|choice| choice.get_name())).join("|")
        }
        Some([name, ..]) => name.to_string(),
        _ => argument.get_id().as_str().to_uppercase(),
    };
    let text = match argument.get_long() {
        Some(flag) if argument.get_action().takes_values() => format!("--{flag}={value}"),
        Some(flag) => format!("--{flag}"),
        None => value,
    };
    if argument.is_required_set() {
        text
    } else {
        format!("[{text}]")
    }
}
