//! Finds command lines in a text, and parses them with clap.

use std::sync::LazyLock;

use clap::Command;
use clap::error::ErrorKind;
use regex::Regex;

use super::Mention;
use super::passages::regex;

static START: LazyLock<Regex> =
    LazyLock::new(|| regex(r#"(?:^|[\s('"])(quorumsql (?:ctl )?|ctl )"#));
static WORD: LazyLock<Regex> =
    LazyLock::new(|| regex(r#"'[^']*'|"\$\(.*?\)"(?:\s|$)|"[^"]*"|\$\([^)]*\)|\S+"#));
static PLACEHOLDER: LazyLock<Regex> = LazyLock::new(|| regex(r"^[A-Z][A-Z_]+\b|[{$…]"));
static CLI: LazyLock<Command> = LazyLock::new(|| {
    let mut cli = quorumsql::command_line();
    cli.build();
    cli
});

pub(super) fn mentions(text: &str, is_code: bool) -> Vec<Mention> {
    let mention = |start: regex::Captures<'_>| {
        let program = start.get(1)?;
        let mut words = vec!["quorumsql"];
        words.extend(program.as_str().contains("ctl").then_some("ctl"));
        words.extend(sentence(&text[program.end()..], is_code));
        // Otherwise "quorumsql" may mean the product, the service or the service's user.
        let is_command =
            is_code && program.start() == 0 || CLI.find_subcommand(words.get(1)?).is_some();
        if !is_code {
            words.truncate(length_in_prose(&words));
        }
        is_command.then(|| (words.join(" "), parse(&words)))
    };
    START.captures_iter(text).filter_map(mention).collect()
}

/// The words up to the shell's next operator, or up to the next punctuation mark of prose.
fn sentence(text: &str, is_code: bool) -> Vec<&str> {
    let line = text.lines().next().unwrap_or_default();
    let marks: &[char] = if is_code {
        &[';', ')']
    } else {
        &['.', ',', ';', ':', ')', '"']
    };
    let mut words = Vec::new();
    for word in WORD.find_iter(line).map(|word| word.as_str().trim_end()) {
        if word.starts_with(['|', '&', '<', '>', '#', '(', '…']) || word.starts_with("2>") {
            break;
        }
        let bare = word.trim_end_matches(marks);
        words.extend(Some(bare).filter(|bare| !bare.is_empty()));
        if bare != word {
            break;
        }
    }
    words
}

/// The number of words that belong to a command in prose: the verbs, then only options with their
/// values, and placeholders.
fn length_in_prose(words: &[&str]) -> usize {
    let mut command = &*CLI;
    let mut length = 1;
    while let Some(word) = words.get(length) {
        if let Some(name) = word.strip_prefix("--") {
            let option = command
                .get_arguments()
                .find(|it| it.get_long() == Some(name));
            length += 1 + usize::from(option.is_some_and(|it| it.get_action().takes_values()));
        } else if let Some(verb) = command.find_subcommand(word) {
            (command, length) = (verb, length + 1);
        } else if command.is_subcommand_required_set() {
            return length + usize::from(!PLACEHOLDER.is_match(word));
        } else if PLACEHOLDER.is_match(word) && command.get_positionals().next().is_some() {
            length += 1;
        } else {
            break;
        }
    }
    length
}

fn parse(words: &[&str]) -> Result<(), String> {
    let unquoted = words.iter().map(|word| word.trim_matches(['\'', '"']));
    let Err(error) = CLI.clone().try_get_matches_from(unquoted) else {
        return Ok(());
    };
    let lacks_value = words.last().is_some_and(|word| word.starts_with("--"));
    let has_placeholder = words.iter().any(|word| PLACEHOLDER.is_match(word));
    match error.kind() {
        ErrorKind::DisplayHelp
        | ErrorKind::DisplayVersion
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        | ErrorKind::MissingSubcommand
        | ErrorKind::MissingRequiredArgument => Ok(()),
        ErrorKind::InvalidValue | ErrorKind::ValueValidation if lacks_value || has_placeholder => {
            Ok(())
        }
        _ => Err(error.to_string().lines().take(1).collect()),
    }
}
