//! The lists of commands in `--help`, and the tips for a command that does not exist.

use clap::Command;
use clap::error::{ContextKind, ContextValue};

/// Headings with the names of their commands, the everyday ones first.
type Groups = &'static [(&'static str, &'static [&'static str])];

const COMMANDS: Groups = &[
    ("Everyday", &["ctl", "demo", "version"]),
    (
        "Set up a node",
        &[
            "init",
            "token",
            "join",
            "run",
            "check-config",
            "client-certificate",
            "accept-server",
        ],
    ),
    (
        "Recover a cluster",
        &[
            "restore",
            "force-new-cluster",
            "raft-inspect",
            "raft-rebuild",
        ],
    ),
    (
        "On a database host",
        &["rejoin-setup", "rejoin-service", "rejoin"],
    ),
    ("Tools", &["mcp-stdio", "eventslog", "completions", "man"]),
];

const CTL_COMMANDS: Groups = &[
    (
        "Everyday",
        &["status", "doctor", "failover", "sql", "top", "tail"],
    ),
    ("Configure", &["setup", "apply", "config", "import", "rag"]),
    ("Maintain", &["backup", "upgrade", "version"]),
    (
        "Change the members",
        &[
            "remove",
            "leave",
            "promote",
            "demote",
            "replace",
            "transfer-leadership",
            "rotate-peer-key",
        ],
    ),
];

const FAILOVER_COMMANDS: Groups = &[
    (
        "Look",
        &[
            "status", "history", "decision", "watch", "verdicts", "evaluate", "locks",
        ],
    ),
    (
        "Change the primary",
        &["prepare", "switchover", "promote", "abort"],
    ),
    ("Hold automatic failover", &["freeze", "unfreeze", "ack"]),
    (
        "Maintain a server",
        &[
            "downtime",
            "end-downtime",
            "quarantine",
            "release",
            "rebuild",
        ],
    ),
    ("Upgrade PostgreSQL", &["scripts", "cutover"]),
    (
        "Rarely needed",
        &["accept-identity", "take-over", "save-placement"],
    ),
];

/// Makes `--help` show the commands in groups. clap itself has headings only for options.
pub(crate) fn with_groups(program: Command) -> Command {
    grouped(program, COMMANDS).mut_subcommand("ctl", |ctl| {
        grouped(ctl, CTL_COMMANDS)
            .mut_subcommand("failover", |failover| grouped(failover, FAILOVER_COMMANDS))
    })
}

fn grouped(parent: Command, groups: Groups) -> Command {
    let width = visible_names(&parent).map(str::len).max().unwrap_or(0);
    let mut list = String::new();
    for (heading, names) in groups {
        list += &format!("{heading}:\n");
        for name in *names {
            let about = parent.find_subcommand(name).and_then(Command::get_about);
            list += &format!("  {name:width$}  {}\n", about.cloned().unwrap_or_default());
        }
        list += "\n";
    }
    parent.help_template(format!(
        "{{about}}\n\nUsage: {{usage}}\n\n{list}Options:\n{{options}}"
    ))
}

fn visible_names(parent: &Command) -> impl Iterator<Item = &str> {
    let visible = parent
        .get_subcommands()
        .filter(|command| !command.is_hide_set());
    visible.map(Command::get_name)
}

/// Corrects clap's tip for an unknown first command. clap would name internal commands, and none of
/// `ctl`, which users often leave out.
pub(crate) fn correct_tip(program: &Command, error: &mut clap::Error) {
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand) else {
        return;
    };
    let ctl = program.find_subcommand("ctl").expect("the program has it");
    let mut tips = Vec::new();
    if ctl.find_subcommand(typed).is_some() {
        tips.push(format!("ctl {typed}"));
    } else {
        tips.extend(similar(program, typed));
        tips.extend(similar(ctl, typed).iter().map(|name| format!("ctl {name}")));
    }
    error.remove(ContextKind::SuggestedSubcommand);
    if !tips.is_empty() {
        error.insert(
            ContextKind::SuggestedSubcommand,
            ContextValue::Strings(tips),
        );
    }
}

/// The visible commands of `parent` that clap suggests for `typed`.
fn similar(parent: &Command, typed: &str) -> Vec<String> {
    let error = parent.clone().try_get_matches_from(["", typed]).err();
    let tip = error.and_then(|mut error| error.remove(ContextKind::SuggestedSubcommand));
    let Some(ContextValue::Strings(mut names)) = tip else {
        return Vec::new();
    };
    names.retain(|name| visible_names(parent).any(|visible| visible == name));
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line;

    #[test]
    fn each_command_has_one_short_line_in_a_group() {
        let program = command_line();
        let ctl = program.find_subcommand("ctl").unwrap();
        for parent in [&program, ctl, ctl.find_subcommand("failover").unwrap()] {
            let help = parent.clone().render_help().to_string();
            let (list, _) = help.split_once("Options:").unwrap();
            assert!(list.lines().all(|line| line.len() <= 80), "{list}");
            let listed = list
                .lines()
                .filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
            let mut listed = Vec::from_iter(listed);
            let mut names = Vec::from_iter(visible_names(parent));
            listed.sort_unstable();
            names.sort_unstable();
            assert_eq!(listed, names);
        }
    }
}
