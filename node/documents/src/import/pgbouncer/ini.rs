//! Parses `pgbouncer.ini` and the user list (PgBouncer's doc/config.md). `%include` has been
//! resolved earlier.

use std::collections::BTreeMap;

use quorumsql_host::user_file::{FOREIGN, NOT_UTF8};

use super::values::normalize;
use crate::DocumentError;
use crate::limits::Budget;

/// Values by name. The import removes each value that it uses, so that the rest can be reported.
pub(super) type Settings = BTreeMap<String, String>;

/// The sections of the file.
#[derive(Debug, Default)]
pub(super) struct Ini {
    pub(super) pgbouncer: Settings,
    pub(super) databases: BTreeMap<String, Settings>,
    pub(super) users: BTreeMap<String, Settings>,
    pub(super) has_peers: bool,
}

impl Ini {
    pub(super) fn is_empty(&self) -> bool {
        self.pgbouncer.is_empty() && self.databases.is_empty() && self.users.is_empty()
    }

    /// Adds a line of `section`, or returns the line's mistake.
    fn add(&mut self, section: &str, line: &str, budget: &mut Budget) -> Result<(), String> {
        let (name, value) = assignment(line).ok_or("expected name = value")?;
        match section {
            "pgbouncer" => add_setting(&mut self.pgbouncer, &name, value, budget)?,
            "databases" => drop(
                self.databases
                    .insert(name, connection_string(value, budget)?),
            ),
            "users" => drop(self.users.insert(name, connection_string(value, budget)?)),
            "peers" => self.has_peers = true,
            _ => {
                let sections = "[pgbouncer], [databases], [users] and [peers]";
                return Err(format!("not in one of the sections {sections}"));
            }
        }
        Ok(())
    }
}

pub(super) fn parse(text: &str) -> Result<Ini, DocumentError> {
    let mut ini = Ini::default();
    let mut section = String::new();
    let mut budget = Budget::default();
    for (line, number) in lines(text) {
        match section_of(line) {
            Some(name) => section = name,
            None if line.contains(FOREIGN) => return Err(DocumentError::syntax(number, NOT_UTF8)),
            None => ini
                .add(&section, line, &mut budget)
                .map_err(|problem| DocumentError::syntax(number, problem))?,
        }
    }
    Ok(ini)
}

/// The line of each setting, database and user, under the name that findings use.
pub(super) fn subjects(text: &str) -> Vec<(String, usize)> {
    let mut section = String::new();
    let mut found = Vec::new();
    for (line, number) in lines(text) {
        if let Some(name) = section_of(line) {
            section = name;
        } else if let Some((name, _)) = assignment(line) {
            let subject = match section.as_str() {
                "pgbouncer" => name.to_ascii_lowercase(),
                _ => format!("[{section}] {name}"),
            };
            found.push((subject, number));
        }
    }
    found
}

fn section_of(line: &str) -> Option<String> {
    let (name, _) = line.strip_prefix('[')?.split_once(']')?;
    Some(name.trim().to_ascii_lowercase())
}

/// Parses the user list into passwords by user.
pub(super) fn user_list(text: &str) -> Result<Settings, DocumentError> {
    let mut budget = Budget::default();
    let mut account = |line| {
        budget.add_rows(1).map_err(|excess| excess.to_string())?;
        let pair = quoted(line, '"').and_then(|(user, rest)| Some((user, quoted(rest, '"')?.0)));
        let (user, password) = pair.ok_or(r#"expected "user" "password""#)?;
        if user.contains(FOREIGN) || password.contains(FOREIGN) {
            return Err(NOT_UTF8.to_owned());
        }
        Ok((user, password))
    };
    lines(text)
        .map(|(line, number)| {
            account(line).map_err(|problem| DocumentError::syntax(number, problem))
        })
        .collect()
}

/// The lines that are neither empty nor comments, with their numbers. Only whole lines can be
/// comments.
pub(super) fn lines(text: &str) -> impl Iterator<Item = (&str, usize)> {
    text.lines()
        .zip(1..)
        .flat_map(|(line, number)| line.split('\r').map(move |part| (part.trim(), number)))
        .filter(|(line, _)| !line.is_empty() && !line.starts_with([';', '#']))
}

fn assignment(line: &str) -> Option<(String, &str)> {
    let quoted_name = ['"', '\'']
        .into_iter()
        .find_map(|quote| quoted(line, quote));
    let (name, value) = match quoted_name {
        Some((name, rest)) => (name, rest.strip_prefix('=')?),
        None => line
            .split_once('=')
            .map(|(name, value)| (name.trim().to_owned(), value))?,
    };
    Some((name, value.trim()))
}

fn add_setting(
    settings: &mut Settings,
    name: &str,
    value: &str,
    budget: &mut Budget,
) -> Result<(), String> {
    let name = name.to_ascii_lowercase();
    // Each host becomes a row.
    let hosts = if name == "host" {
        value.matches(',').count()
    } else {
        0
    };
    let counted = budget
        .add_rows(hosts)
        .and_then(|()| budget.add_value(settings.len()));
    counted.map_err(|excess| excess.to_string())?;
    let value = normalize(&name, value)?;
    settings.insert(name, value);
    Ok(())
}

fn connection_string(mut text: &str, budget: &mut Budget) -> Result<Settings, String> {
    budget.add_rows(1).map_err(|excess| excess.to_string())?;
    let mut settings = Settings::new();
    while !text.is_empty() {
        if text.starts_with([';', '#']) {
            return Err("a comment needs a line of its own".into());
        }
        let (name, value, after) =
            next_pair(text).ok_or("expected name = key=value key='value' …")?;
        add_setting(&mut settings, name, &value, budget)?;
        text = after.trim_start();
    }
    Ok(settings)
}

/// Splits off the `key=value` at the start of a connection string.
fn next_pair(text: &str) -> Option<(&str, String, &str)> {
    let (name, rest) = text.split_once('=')?;
    let name = name.trim();
    let rest = rest.trim_start();
    if name.contains(char::is_whitespace) {
        return None;
    }
    if rest.starts_with('\'') {
        return quoted(rest, '\'').map(|(value, after)| (name, value, after));
    }
    let (word, after) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
    Some((name, word.to_owned(), after))
}

/// Splits off the quoted text at the start of `text`. A quote inside the text is doubled.
fn quoted(text: &str, quote: char) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut rest = text;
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

/// Removes and returns a numeric setting.
pub(super) fn take_number(settings: &mut Settings, name: &str) -> Option<u64> {
    let number = settings.get(name)?.parse().ok()?;
    settings.remove(name);
    Some(number)
}
