//! Makes hand-written TOML parseable: names and booleans in any letter case, and comments in any
//! encoding.

use crate::user_file::{FOREIGN, FileError};

/// The largest TOML file, in bytes.
pub const MAX_BYTES: usize = 1 << 20;

/// Rewrites `key = True` in lower case, as TOML requires. Line and column numbers do not change.
pub fn lower_booleans(text: &str) -> String {
    map_lines(text, |line| {
        let Some((key, value)) = assignment(line) else {
            return line.to_owned();
        };
        let (word, comment) = value.split_at(value.find('#').unwrap_or(value.len()));
        let word = word.to_ascii_lowercase();
        if matches!(word.trim(), "true" | "false") {
            format!("{key}={word}{comment}")
        } else {
            line.to_owned()
        }
    })
}

/// Puts the names of sections and keys in lower case.
pub fn lower_names(text: &str) -> String {
    map_lines(text, |line| match assignment(line) {
        Some((key, value)) => format!("{}={value}", key.to_ascii_lowercase()),
        None if section(line).is_some() => line.to_ascii_lowercase(),
        None => line.to_owned(),
    })
}

/// Refuses bytes that are not UTF-8 outside comments. `table` is the parsed `text`.
pub fn check_encoding(text: &str, table: &toml::Table) -> Result<(), FileError> {
    if !text.contains(FOREIGN) || !table.to_string().contains(FOREIGN) {
        return Ok(());
    }
    let is_quoted = |line: &str| {
        let before = line.split_once(FOREIGN).map(|(before, _)| before);
        before.is_some_and(|before| before.matches(['"', '\'']).count() % 2 == 1)
            && !line.trim_start().starts_with('#')
    };
    let at = text.lines().position(is_quoted);
    let at = at.or_else(|| text.lines().position(|line| line.contains(FOREIGN)));
    Err(FileError::Encoding(at.unwrap_or(0) + 1))
}

/// The number of the line that sets `name`, which is `section.key` in any case.
pub fn line_of(text: &str, name: &str) -> Option<usize> {
    let mut prefix = String::new();
    let at = text.lines().position(|line| {
        if let Some(section) = section(line) {
            prefix = format!("{section}.");
        }
        assignment(line)
            .is_some_and(|(key, _)| format!("{prefix}{}", key.trim()).eq_ignore_ascii_case(name))
    });
    at.map(|at| at + 1)
}

/// The name of the section that `line` begins.
pub(crate) fn section(line: &str) -> Option<&str> {
    let (name, _) = line.trim_start().strip_prefix('[')?.split_once(']')?;
    Some(name.trim())
}

/// Splits a line at the `=` after an unquoted key.
fn assignment(line: &str) -> Option<(&str, &str)> {
    let is_bare = |sign: char| sign.is_ascii_alphanumeric() || "_-. \t".contains(sign);
    line.split_once('=')
        .filter(|(key, _)| key.chars().all(is_bare))
}

/// Applies `change` to each line, except comments and the continuation lines of strings.
fn map_lines(text: &str, change: impl Fn(&str) -> String) -> String {
    let mut in_string = false;
    let map = |line: &str| {
        let is_kept = in_string || line.trim_start().starts_with('#');
        if in_string || !is_kept {
            let quotes = line.matches("\"\"\"").count() + line.matches("\'\'\'").count();
            in_string ^= quotes % 2 == 1;
        }
        if is_kept {
            line.to_owned()
        } else {
            change(line)
        }
    };
    text.split_inclusive('\n').map(map).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_keep_their_case() {
        let text = "[A]\nB = True # C\nD = 'True'\nE = \"\"\"\nF = TRUE\n\"\"\"\nG=FALSE";
        assert_eq!(
            lower_names(&lower_booleans(text)),
            "[a]\nb = true # C\nd = 'True'\ne = \"\"\"\nF = TRUE\n\"\"\"\ng=false"
        );
        assert_eq!(
            (line_of(text, "a.d"), line_of(text, "b.d")),
            (Some(3), None)
        );
    }
}
