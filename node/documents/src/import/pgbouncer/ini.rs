//! The syntax of `pgbouncer.ini` and of its user list (PgBouncer's doc/config.md). `%include` is resolved before.

use std::collections::BTreeMap;

use crate::DocumentError;

/// Values by name. What the import has used is removed, so that the rest can be reported.
pub(super) type Settings = BTreeMap<String, String>;

/// The sections of the file.
#[derive(Debug, Default)]
pub(super) struct Ini {
    pub(super) pgbouncer: Settings,
    pub(super) databases: BTreeMap<String, Settings>,
    pub(super) users: BTreeMap<String, Settings>,
    pub(super) has_peers: bool,
}

pub(super) fn parse(text: &str) -> Result<Ini, DocumentError> {
    let (mut ini, mut section) = (Ini::default(), "");
    for (line, number) in lines(text) {
        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            section = name;
            continue;
        }
        let quoted_name = ['"', '\'']
            .into_iter()
            .find_map(|quote| quoted(line, quote));
        let pair = match quoted_name {
            Some((name, rest)) => rest.strip_prefix('=').map(|value| (name, value)),
            None => line
                .split_once('=')
                .map(|(name, value)| (name.trim().to_owned(), value)),
        };
        let (name, value) =
            pair.ok_or_else(|| DocumentError::syntax(number, "expected name = value"))?;
        let pairs = || {
            connection_string(value.trim()).ok_or_else(|| {
                DocumentError::syntax(number, "expected name = key=value key='value' …")
            })
        };
        match section {
            "pgbouncer" => drop(ini.pgbouncer.insert(name, value.trim().to_owned())),
            "databases" => drop(ini.databases.insert(name, pairs()?)),
            "users" => drop(ini.users.insert(name, pairs()?)),
            "peers" => ini.has_peers = true,
            _ => {
                return Err(DocumentError::syntax(
                    number,
                    "not in one of the sections [pgbouncer], [databases], [users] and [peers]",
                ));
            }
        }
    }
    Ok(ini)
}

/// Passwords by user.
pub(super) fn user_list(text: &str) -> Result<Settings, DocumentError> {
    let pair = |line| quoted(line, '"').and_then(|(user, rest)| Some((user, quoted(rest, '"')?.0)));
    lines(text)
        .map(|(line, number)| {
            pair(line).ok_or_else(|| DocumentError::syntax(number, r#"expected "user" "password""#))
        })
        .collect()
}

/// Lines with their numbers. Only whole lines can be comments.
fn lines(text: &str) -> impl Iterator<Item = (&str, usize)> {
    text.lines()
        .map(str::trim)
        .zip(1..)
        .filter(|(line, _)| !line.is_empty() && !line.starts_with([';', '#']))
}

fn connection_string(mut text: &str) -> Option<Settings> {
    let mut settings = Settings::new();
    while !text.is_empty() {
        let (name, rest) = text
            .split_once('=')
            .map(|(name, rest)| (name.trim(), rest.trim_start()))?;
        if name.contains(char::is_whitespace) {
            return None;
        }
        let (word, after) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
        let (value, after) = if rest.starts_with('\'') {
            quoted(rest, '\'')?
        } else {
            (word.to_owned(), after)
        };
        settings.insert(name.to_owned(), value);
        text = after;
    }
    Some(settings)
}

/// The quoted text at the start, in which a quote is doubled, and what follows it.
fn quoted(text: &str, quote: char) -> Option<(String, &str)> {
    let (mut value, mut rest) = (String::new(), text);
    loop {
        let (part, after) = rest.strip_prefix(quote)?.split_once(quote)?;
        value.push_str(part);
        if !after.starts_with(quote) {
            return Some((value, after.trim_start()));
        }
        value.push(quote);
        rest = after;
    }
}
