//! The schemas that a MySQL statement uses, and those that DDL can have changed. Pure functions.

use quorumsql_wire::sql::{Effects, NameKey, StatementClass, StatementFacts, read_mysql_code};

/// The words of statements that change code.
const VERBS: [&str; 7] = [
    "alter", "create", "drop", "execute", "grant", "rename", "revoke",
];

/// The kind of a text that may have changed stored code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::sharing) enum Kind {
    /// The text drops a trigger, or creates one that has no effects, calls no routine and stays in
    /// its schema.
    PlainTrigger,
    /// `ALTER TABLE`, whose table may be temporary. The server's counters lead to the check that is
    /// needed.
    Table,
    /// Any other DDL.
    Code,
    /// The text does not show what it runs, or where. The server's counters tell whether that was DDL.
    Hidden,
}

/// The names in a statement that may be schemas.
#[inline]
pub(in crate::sharing) fn schemas_of<'f>(
    schema: &'f str,
    facts: &'f StatementFacts,
) -> impl Iterator<Item = NameKey> + 'f {
    let has_more = facts.qualifiers.last().is_some_and(|name| name.is_empty());
    let others = facts.names.keys().filter(|_| has_more).unwrap_or_default();
    let named = facts.qualifiers.iter().map(|name| &**name).chain([schema]);
    named
        .map(|name| NameKey::of(name.as_bytes()))
        .chain(others.iter().copied())
}

/// Whether a statement is DDL that runs no stored code, and so needs no verdict.
pub(in crate::sharing) fn only_defines(facts: &StatementFacts) -> bool {
    let is_single = facts.statements == 1 && !facts.is_cut;
    if facts.class != StatementClass::Ddl || !is_single || !facts.calls.is_empty() {
        return false;
    }
    let text = lower_text(facts);
    let words = words(&text);
    // CREATE TABLE can read a view, and ALTER TABLE evaluates MariaDB's defaults.
    let tables = words.iter().filter(|word| **word == "table").count();
    let runs_query = tables > 1 || tables == 1 && words.contains(&"select");
    !runs_query && words.first() != Some(&"alter")
}

impl Kind {
    pub(in crate::sharing) fn of(facts: &StatementFacts) -> Self {
        let text = lower_text(facts);
        let words = words(&text);
        let verbs = words.iter().filter(|word| VERBS.contains(word)).count();
        let is_single = facts.statements == 1 && !facts.is_cut;
        match words[..] {
            _ if facts.effects.contains(Effects::EXECUTE_TEXT) => Self::Hidden,
            _ if !is_single || facts.effects.intersects(Effects::PINS) => Self::Code,
            ["alter", "table", ..] => Self::Table,
            ["drop", "trigger", ..] => Self::PlainTrigger,
            ["create", ..] if verbs == 1 && is_plain_trigger(&text) => Self::PlainTrigger,
            _ => Self::Code,
        }
    }
}

fn is_plain_trigger(text: &str) -> bool {
    let Some((head, body)) = text.split_once(" for each row ") else {
        return false;
    };
    let code = read_mysql_code(body.as_bytes(), "", &[]);
    // A digest has `?` for a name in double quotes.
    let hides_names = ["?(", "? (", "?.", "? .", ":="]
        .iter()
        .any(|mark| body.contains(mark));
    let is_row = |name: &str| matches!(name, "new" | "old");
    words(head).contains(&"trigger")
        && !hides_names
        && !code.has_effects()
        && code.calls.is_empty()
        && code.schemas.is_empty()
        && code.qualifiers.iter().all(|name| is_row(name))
}

fn lower_text(facts: &StatementFacts) -> String {
    String::from_utf8_lossy(&facts.digest_text).to_ascii_lowercase()
}

fn words(text: &str) -> Vec<&str> {
    text.split(|symbol: char| !symbol.is_alphanumeric() && symbol != '_')
        .filter(|word| !word.is_empty())
        .collect()
}

#[cfg(test)]
mod tests {
    use quorumsql_wire::sql::{ScanOptions, scan_mysql};

    use super::*;

    #[test]
    fn only_a_trigger_that_shows_all_it_does_is_plain() {
        let kind = |body: &str| {
            let sql = format!("CREATE TRIGGER a.b BEFORE INSERT ON a.t\nFOR EACH ROW\n{body}");
            let mut facts = StatementFacts::new();
            scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut facts);
            Kind::of(&facts)
        };
        for body in [
            "SET NEW.seen = NOW()",
            "BEGIN INSERT INTO log (a) VALUES (NEW.a); END",
        ] {
            assert_eq!(kind(body), Kind::PlainTrigger, "{body}");
        }
        for body in [
            "SET @last = NEW.id",
            "SET time_zone = '+01:00'",
            "SET NEW.a = f(1)",
            "SET NEW.a = \"f\"(1)",
            "CALL p",
            "INSERT INTO audit.log VALUES (1)",
            "INSERT INTO old.log VALUES (1)",
            "SET NEW.a = 1; CREATE VIEW v AS SELECT 1",
        ] {
            assert_eq!(kind(body), Kind::Code, "{body}");
        }
    }
}
