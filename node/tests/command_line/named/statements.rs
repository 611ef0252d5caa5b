//! Finds admin statements in a text, and parses them with the admin interface's parser.

use std::sync::LazyLock;

use quorumsql_admin::check_syntax;
use regex::Regex;

use super::Mention;
use super::passages::regex;

const FIRST_WORDS: &str = "CHECKSUM|(?:DROP|SET|UNSET) (?:LOCAL OVERRIDE|NODE)|EXPLAIN RULES|FAILOVER|IMPORT|LEARN|LOAD|\
                           MCP (?:KILL|TOKEN)|PROXYSQL|ROLLBACK CONFIG|SAVE|SHOW";
/// The verbs after `FAILOVER`, a word that the manual's table of these statements omits.
const FAILOVER_VERBS: &str = "ACCEPT|ACK|CUTOVER|DOWNTIME|END DOWNTIME|EVALUATE|FREEZE|PROMOTE|QUARANTINE|SWITCHOVER|UNFREEZE";
/// A keyword, a number, a string, or a placeholder of the manual or of a format string.
const WORD: &str = r"'[^']*'|\{[^{}]*\}|…|=|[A-Z]{2,}\b|(?:\d+|n|module)\b";

/// The values that are tried for a placeholder.
const VALUES: [&str; 10] = [
    "",
    "1",
    "'db:1'",
    "MYSQL",
    "MYSQL SERVERS",
    "MYSQL HOSTGROUP 1",
    "'db:1' IN HOSTGROUP 1",
    "RUNTIME",
    "STATUS",
    "mysql-max_connections",
];
/// The endings that are tried for a statement of which only the beginning is named.
const ENDINGS: [&str; 19] = [
    "",
    "STATUS",
    "CREATE FOR 'x'",
    "x TO RUNTIME",
    "1",
    "'db:1'",
    "TO RUNTIME",
    "TO DISK",
    "TO 1",
    "HOSTGROUP 1",
    "HOSTGROUP 1 TO 'db:1'",
    "'db:1' IN HOSTGROUP 1",
    "'db:1' FOR 1 REASON 'x'",
    "FOR 'x'",
    "= 1",
    "mysql-max_connections = 1",
    "1 mysql-max_connections = 1",
    "'x.cnf'",
    "FROM 'x.ini'",
];

static IN_PROSE: LazyLock<Regex> =
    LazyLock::new(|| regex(&format!(r"\b(?:{FIRST_WORDS})\b(?: +(?:{WORD}))*")));
/// Matches a statement in code, which may also have names and lower-case placeholders.
static IN_CODE: LazyLock<Regex> = LazyLock::new(|| {
    regex(&format!(
        r"^(?:{FIRST_WORDS}|{FAILOVER_VERBS})\b(?: +(?:{WORD}|[a-z][\w.*-]*))*"
    ))
});
static TOKEN: LazyLock<Regex> = LazyLock::new(|| regex(r"'[^']*'|\{[^{}]*\}|\S+"));

pub(super) fn mentions(text: &str, is_code: bool) -> Vec<Mention> {
    let whole = IN_CODE.find(text).filter(|_| is_code);
    let rest = IN_PROSE.find_iter(&text[whole.map_or(0, |it| it.end())..]);
    let mention = |found: regex::Match<'_>| {
        let words = Vec::from_iter(TOKEN.find_iter(found.as_str()).map(|word| word.as_str()));
        // A single keyword names a family of statements, and is not checked.
        let keywords = words
            .iter()
            .filter(|word| word.starts_with(|it: char| it.is_ascii_uppercase()));
        (keywords.count() > 1).then(|| (words.join(" "), parse(&words)))
    };
    whole.into_iter().chain(rest).filter_map(mention).collect()
}

fn parse(words: &[&str]) -> Result<(), String> {
    let as_named = words.join(" ");
    let is_module = || check_syntax(&format!("LOAD {as_named} TO RUNTIME")).is_ok();
    check_syntax(&as_named).or_else(|error| {
        (is_module() || fits("", words) || fits("FAILOVER", words))
            .then_some(())
            .ok_or(error)
    })
}

/// Whether the parser accepts `start` and `words` with some values for the placeholders, and an ending.
fn fits(start: &str, words: &[&str]) -> bool {
    let Some((word, rest)) = words.split_first() else {
        return (ENDINGS.iter()).any(|ending| check_syntax(&format!("{start} {ending}")).is_ok());
    };
    let is_placeholder = word.starts_with(|it: char| it.is_ascii_lowercase() || "{…'".contains(it));
    let values = VALUES.iter().filter(|value| match word.starts_with('\'') {
        true => **value == "'db:1'",
        false => is_placeholder,
    });
    std::iter::once(word)
        .chain(values)
        .any(|value| fits(&format!("{start} {value}"), rest))
}
