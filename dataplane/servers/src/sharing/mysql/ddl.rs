//! The schemas that a MySQL statement uses, and those that DDL can have changed. Pure functions.
//!
//! Only a text that visibly creates or alters code, a default or a table's name counts as DDL here.
//! The polls find all else.

use quorumsql_wire::sql::{
    Dialect, Effects, LexemeKind, NameKey, Names, StatementClass, StatementFacts, lexemes,
    read_mysql_code,
};
use serde::{Deserialize, Serialize};

use crate::sharing::words::has_word;

/// The words of statements that change code.
const VERBS: [&str; 6] = ["alter", "create", "drop", "grant", "rename", "revoke"];
/// The kinds of objects that are code.
const CODE: [&str; 5] = ["function", "package", "procedure", "trigger", "view"];
/// The first words of the clauses that stand before the kind of such an object.
const CODE_CLAUSES: [&str; 4] = ["aggregate", "algorithm", "definer", "sql"];
/// The tokens with which a MariaDB column default uses session state. `@` is any user variable.
const STATE: [&str; 6] = [
    "@",
    "connection_id",
    "last_insert_id",
    "lastval",
    "nextval",
    "setval",
];

/// A text that may have changed stored code.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(in crate::sharing) struct Ddl {
    pub(super) kind: Kind,
    /// The session's schema, in lower case.
    pub(super) schema: String,
    pub(super) qualifiers: Vec<Box<str>>,
    pub(super) names: Names,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Kind {
    /// The text brings no effects of its own, but its names may lead to code that has some. It drops
    /// a trigger, copies a table's defaults, or creates a trigger that calls no routine and stays
    /// in its schema.
    Plain,
    /// The text may show an account code that it could not see.
    Grant,
    /// `ALTER TABLE … RENAME`, whose table may be temporary. The server's counters lead to the check
    /// that is needed.
    Table,
    /// Any other DDL.
    Code,
    /// An EXECUTE, which does not show what it runs, or where. The server's counters tell whether
    /// that was DDL.
    Hidden,
}

impl Ddl {
    /// See [`Notice::of_mysql`](crate::sharing::Notice::of_mysql).
    pub(in crate::sharing) fn of(
        schema: &str,
        facts: &StatementFacts,
        has_composed_ddl: bool,
    ) -> Option<Self> {
        Some(Self {
            kind: Kind::of(facts, has_composed_ddl)?,
            schema: schema.to_lowercase(),
            qualifiers: facts.qualifiers.clone(),
            names: facts.names.clone(),
        })
    }

    /// See [`schemas_of`].
    pub(super) fn schemas(&self) -> impl Iterator<Item = NameKey> {
        schemas_among(&self.schema, &self.qualifiers, &self.names)
    }
}

/// The names in a statement that may be schemas.
#[inline]
pub(in crate::sharing) fn schemas_of<'f>(
    schema: &'f str,
    facts: &'f StatementFacts,
) -> impl Iterator<Item = NameKey> + 'f {
    schemas_among(schema, &facts.qualifiers, &facts.names)
}

#[inline]
fn schemas_among<'f>(
    schema: &'f str,
    qualifiers: &'f [Box<str>],
    names: &'f Names,
) -> impl Iterator<Item = NameKey> + 'f {
    let has_more = qualifiers.last().is_some_and(|name| name.is_empty());
    let others = names.keys().filter(|_| has_more).unwrap_or_default();
    let named = qualifiers.iter().map(|name| &**name).chain([schema]);
    named
        .map(|name| NameKey::of(name.as_bytes()))
        .chain(others.iter().copied())
}

/// Whether a statement is DDL that runs no stored code, and so needs no verdict.
#[must_use]
pub fn only_defines(facts: &StatementFacts) -> bool {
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

/// Whether the strings of a text, which a later EXECUTE may run, have the words of DDL.
#[must_use]
pub fn composes_ddl(sql: &[u8]) -> bool {
    let has = |wanted: &[&str]| has_word(sql, wanted);
    has(&["rename"]) || has(&["alter", "create"]) && (has(&CODE) || has(&["default"]))
}

impl Kind {
    fn of(facts: &StatementFacts, has_composed_ddl: bool) -> Option<Self> {
        let shown = Self::shown_by(facts);
        let executes = facts.effects.contains(Effects::EXECUTE_TEXT);
        if executes && (has_composed_ddl || shown.is_some()) {
            Some(Self::Hidden)
        } else {
            shown
        }
    }

    fn shown_by(facts: &StatementFacts) -> Option<Self> {
        let has_verb = |keys: &[NameKey]| {
            (VERBS.iter()).any(|verb| keys.contains(&NameKey::of(verb.as_bytes())))
        };
        let is_single = facts.statements == 1;
        let may_define = matches!(facts.class, StatementClass::Ddl | StatementClass::Other)
            && facts.names.keys().is_none_or(has_verb);
        if !may_define {
            return None;
        }
        // The digest text may end before the words that tell.
        if facts.is_cut && facts.has_ddl {
            return Some(Self::Code);
        }
        let text = lower_text(facts);
        let mut tokens = tokens_of(&text);
        // With `query_digests_keep_comment`, an executable comment looks like any other.
        let uncommented = text
            .replace("/*m!", " ")
            .replace("/*", " ")
            .replace("*/", " ");
        if uncommented != text {
            let is_version = |token: &&str| token.bytes().all(|byte| byte.is_ascii_digit());
            tokens.push(";");
            tokens.extend((tokens_of(&uncommented).into_iter()).filter(|token| !is_version(token)));
        }
        let statements = tokens.split(|token| *token == ";");
        let kinds: Vec<_> = statements.filter_map(Self::of_statement).collect();
        let may_be_plain = is_single && !facts.effects.intersects(Effects::PINS);
        match kinds[..] {
            [] => None,
            [Self::Code] if may_be_plain && is_plain_trigger(&text) => Some(Self::Plain),
            [first, ..] if kinds.iter().all(|kind| *kind == first) => Some(first),
            _ => Some(Self::Code),
        }
    }

    /// The kind of one statement. In a block, other words may precede its verb.
    fn of_statement(tokens: &[&str]) -> Option<Self> {
        let start = tokens.iter().position(|token| VERBS.contains(token))?;
        if tokens[..start].contains(&"show") {
            return None;
        }
        let (verb, rest) = tokens[start..].split_first()?;
        let rest = rest.strip_prefix(&["or", "replace"]).unwrap_or(rest);
        let is_new_name =
            |pair: &[&str]| pair[0] == "rename" && !matches!(pair[1], "column" | "index" | "key");
        match (*verb, *rest.first()?) {
            ("grant" | "revoke", _) => Some(Self::Grant),
            ("drop", "trigger") => Some(Self::Plain),
            (_, kind) if CODE.contains(&kind) || CODE_CLAUSES.contains(&kind) => Some(Self::Code),
            ("rename", "table" | "tables") => Some(Self::Code),
            (_, "temporary") => None,
            _ if !rest.contains(&"table") => None,
            _ if has_default_with_state(rest) => Some(Self::Code),
            ("alter", _) if rest.windows(2).any(is_new_name) => Some(Self::Table),
            ("create", "table") if rest.contains(&"like") => Some(Self::Plain),
            _ => None,
        }
    }
}

fn has_default_with_state(tokens: &[&str]) -> bool {
    let start = tokens.iter().position(|token| *token == "default");
    let defaults = &tokens[start.unwrap_or(tokens.len())..];
    let is_sequence = |pair: &[&str]| matches!(pair, ["next" | "previous", "value"]);
    defaults.iter().any(|token| STATE.contains(token)) || defaults.windows(2).any(is_sequence)
}

/// The tokens of a digest text, with `@` for each user variable. Quoted names keep their quotes.
fn tokens_of(text: &str) -> Vec<&str> {
    let tokens = lexemes(Dialect::Mysql, text).map(|lexeme| {
        let token = text.get(lexeme.span).unwrap_or_default();
        let is_user_variable = lexeme.kind == LexemeKind::Variable && !token.starts_with("@@");
        if is_user_variable { "@" } else { token }
    });
    tokens.collect()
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

    fn kind_after(has_composed_ddl: bool, sql: &str) -> Option<Kind> {
        let options = ScanOptions {
            keep_comment: true,
            ..ScanOptions::MYSQL
        };
        let mut facts = StatementFacts::new();
        scan_mysql(sql.as_bytes(), &options, &mut facts);
        Kind::of(&facts, has_composed_ddl)
    }

    fn kind(sql: &str) -> Option<Kind> {
        kind_after(false, sql)
    }

    #[test]
    fn what_defines_no_code_is_no_ddl() {
        for sql in [
            "LOCK TABLES `view` WRITE, package READ",
            "FLUSH TABLES WITH READ LOCK",
            "LOCK INSTANCE FOR BACKUP",
            "DROP TABLE IF EXISTS `trigger`, view",
            "CREATE TABLE package (view int DEFAULT 0, `function` text) DEFAULT CHARSET=utf8mb4",
            "CREATE TABLE t (a int) /*!50100 PARTITION BY HASH (a) */",
            "/*!40000 ALTER TABLE `t` DISABLE KEYS */",
            "ALTER TABLE t RENAME COLUMN a TO b, RENAME INDEX i TO j, ALGORITHM = INPLACE",
            "SET @saved = @@character_set_client; CREATE TABLE t (a int DEFAULT 1); SET @b = 1",
            "CREATE TABLE t AS SELECT @n := @n + 1 FROM u",
            "CREATE TEMPORARY TABLE t (a int DEFAULT @a)",
            "CREATE USER app@localhost DEFAULT ROLE reader@localhost",
            "TRUNCATE package",
            "BEGIN; UPDATE package SET view = 1; COMMIT",
            "SET @a = 1; SHOW CREATE VIEW v",
            "EXECUTE s",
        ] {
            assert_eq!(kind(sql), None, "{sql}");
        }
    }

    #[test]
    fn code_a_default_with_state_and_a_new_name_are_ddl() {
        for (sql, expected) in [
            ("CREATE /* new */ OR REPLACE VIEW v AS SELECT 1", Kind::Code),
            (
                "/*!50001 CREATE ALGORITHM=UNDEFINED */ /*!50001 VIEW v AS SELECT 1 */",
                Kind::Code,
            ),
            (
                "CREATE DEFINER = a@b FUNCTION f() RETURNS int RETURN 1",
                Kind::Code,
            ),
            (
                "CREATE PROCEDURE p() CREATE TEMPORARY TABLE t (a int)",
                Kind::Code,
            ),
            ("BEGIN NOT ATOMIC ALTER VIEW v AS SELECT 1; END", Kind::Code),
            (
                "SET STATEMENT lock_wait_timeout = 1 FOR RENAME TABLE a TO b",
                Kind::Code,
            ),
            ("LOCK TABLES t WRITE; DROP FUNCTION f", Kind::Code),
            (
                "SELECT 1; ALTER TABLE t ADD n int DEFAULT (@n := 1)",
                Kind::Code,
            ),
            (
                "CREATE TABLE t (n int DEFAULT NEXT VALUE FOR s)",
                Kind::Code,
            ),
            ("ALTER TABLE a ADD b int, RENAME TO c", Kind::Table),
            ("CREATE TABLE a LIKE b", Kind::Plain),
            ("DROP TRIGGER t", Kind::Plain),
            ("GRANT CREATE VIEW ON a.* TO b", Kind::Grant),
        ] {
            assert_eq!(kind(sql), Some(expected), "{sql}");
        }
    }

    #[test]
    fn an_execute_is_ddl_only_after_a_string_has_shown_some() {
        for (sql, expected) in [
            ("PREPARE s FROM 'create trigger t BEFORE DELETE'", true),
            ("SET @s = CONCAT('RENAME TABLE ', @a, ' TO b')", true),
            ("SET @s = CONCAT('SELECT created, view FROM ', @a)", false),
            ("EXECUTE IMMEDIATE 'ALTER TABLE t ADD a int'", false),
        ] {
            assert_eq!(composes_ddl(sql.as_bytes()), expected, "{sql}");
        }
        assert_eq!(kind_after(true, "EXECUTE s"), Some(Kind::Hidden));
        assert_eq!(kind_after(true, "LOCK TABLES t READ"), None);
    }

    #[test]
    fn only_a_trigger_that_shows_all_it_does_is_plain() {
        let kind = |body: &str| {
            kind(&format!(
                "CREATE TRIGGER a.b BEFORE INSERT ON a.t\nFOR EACH ROW\n{body}"
            ))
        };
        for body in [
            "SET NEW.seen = NOW()",
            "BEGIN INSERT INTO log (a) VALUES (NEW.a); END",
        ] {
            assert_eq!(kind(body), Some(Kind::Plain), "{body}");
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
            assert_eq!(kind(body), Some(Kind::Code), "{body}");
        }
    }
}
