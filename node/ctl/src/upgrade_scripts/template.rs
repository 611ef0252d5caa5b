//! Turns a template into one self-contained script, and quotes values for the shell. Pure.
//!
//! A line `. parts/NAME` stands for that file, and `__NAME__` for a value.

use std::collections::BTreeMap;

use quorumsql_host::escape::shell_quoted;

/// The shell text for each placeholder.
pub(super) type Values = BTreeMap<&'static str, String>;

const PARTS: [(&str, &str); 10] = [
    ("admin.sh", include_str!("templates/parts/admin.sh")),
    ("admit.sh", include_str!("templates/parts/admit.sh")),
    (
        "collations.sh",
        include_str!("templates/parts/collations.sh"),
    ),
    ("common.sh", include_str!("templates/parts/common.sh")),
    ("database.sh", include_str!("templates/parts/database.sh")),
    ("debian.sh", include_str!("templates/parts/debian.sh")),
    ("hba.sh", include_str!("templates/parts/hba.sh")),
    (
        "identities.sh",
        include_str!("templates/parts/identities.sh"),
    ),
    (
        "new_server.sh",
        include_str!("templates/parts/new_server.sh"),
    ),
    ("subscribe.sh", include_str!("templates/parts/subscribe.sh")),
];

/// Fills `template` in one pass, so a value that looks like a placeholder stays as it is.
pub(super) fn render(template: &str, values: &Values) -> String {
    let mut whole = String::new();
    for line in template.split_inclusive('\n') {
        let name = line.strip_prefix(". parts/").map(str::trim_end);
        match PARTS.iter().find(|(part, _)| Some(*part) == name) {
            Some((_, text)) => whole.extend([*text, "\n"]),
            None => whole += line,
        }
    }
    let lines = whole.split_inclusive('\n');
    let whole: String = lines
        .filter(|line| !line.starts_with("# shellcheck "))
        .collect();
    let pieces = whole.split("__").enumerate();
    pieces
        .map(|(index, piece)| match index % 2 {
            0 => piece,
            _ => &values[piece],
        })
        .collect()
}

/// Quotes `text` as one word of a shell.
pub(super) fn word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./:=".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.into()
    } else {
        shell_quoted(text)
    }
}

/// Quotes each item, for an array.
pub(super) fn words(items: impl IntoIterator<Item = impl ToString>) -> String {
    let quoted = items.into_iter().map(|item| word(&item.to_string()));
    quoted.collect::<Vec<_>>().join(" ")
}
