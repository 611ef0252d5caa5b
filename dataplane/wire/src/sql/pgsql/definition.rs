//! The objects that DDL changes, and the code that it gives them.
//!
//! Only what a text shows counts. DDL that is not understood may lead any name to the code that exists.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::code::read_pgsql_code;
use super::composed;
use super::lexer::Lexer;
use crate::sql::code::{Code, Cursor, Word};
use crate::sql::keyword::is_among;
use crate::sql::token::Token;
use crate::sql::{NameKey, Names, StatementClass, StatementFacts};

/// The longest text that is read.
const MAX_TEXT: usize = 1 << 20;
/// The most routines, and the most calls, of one definition.
const MAX_ROUTINES: usize = 4096;
/// The words between a verb and the kind of its object.
const MODIFIERS: &str = "or replace unique unlogged materialized recursive constraint global local";
/// The kinds of objects that have no code. `GRANT CREATE ON` looks like one more.
const WITHOUT_CODE: &str = "collation database group on publication role schema server statistics \
    subscription system tablespace temp temporary user";
/// The words with which `ALTER TABLE` lets other names lead to the table's code.
const LINKS: &str = "attach inherit references";
/// The words of a statement that may bring code, or a sequence's cache, which its text does not show.
const UNSEEN_CODE: &str = "aggregate cache extension function language procedure routine";
/// The words of composed DDL that may lead a name to the code behind another.
const COMPOSED_LINKS: &str =
    "attach inherit inherits like partition policy references rename rule trigger view";
/// The functions that yield the DDL or the code of an object, which a block may edit and run.
const COPY_CODE: &str = "pg_get_functiondef pg_get_ruledef pg_get_triggerdef pg_get_viewdef";

/// The changes that one or more DDL statements make to stored code.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Definition {
    /// The tables, views and routines whose use may now run other code.
    pub targets: Names,
    /// The names in the new code, which lead to the existing code that it runs.
    pub sources: Names,
    /// The routines that the new code may call.
    pub calls: BTreeSet<Box<str>>,
    /// Those of `calls` that a read may run, as through a view or a policy.
    pub calls_of_reads: BTreeSet<Box<str>>,
    /// The functions of new triggers. Unlike `calls`, all of these exist.
    pub trigger_functions: BTreeSet<Box<str>>,
    /// The routines that are created or replaced.
    pub routines: BTreeSet<DefinedRoutine>,
    /// The new code itself may have effects on a session, or its text does not tell.
    pub may_have_effects: bool,
    /// The `targets` may now lead to any code that exists, as after a RENAME.
    pub may_reach_all: bool,
    /// The database of a `DROP DATABASE … WITH (FORCE)`.
    pub forced_drop: Option<String>,
}

/// The properties of a new routine that decide where its callers may run.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct DefinedRoutine {
    /// The name in lower case, without its schema.
    pub name: Box<str>,
    /// See [`Code::calls`].
    pub calls: Vec<Box<str>>,
    /// See [`Code::writes`].
    pub writes: bool,
    /// See [`Code::reads_settings`].
    pub reads_settings: bool,
    /// The routine is declared `IMMUTABLE`.
    pub is_immutable: bool,
}

/// The definition in a text that has these `facts`; `None` if the text changes no code.
pub(super) fn read(
    sql: &[u8],
    backslash_escapes: bool,
    facts: &StatementFacts,
) -> Option<Box<Definition>> {
    let has_verb = |keys: &[NameKey]| {
        keys.contains(&NameKey::of(b"do")) || keys.contains(&NameKey::of(b"create"))
    };
    let may_hide_ddl =
        facts.class == StatementClass::Other && facts.names.keys().is_none_or(has_verb);
    if !(facts.has_ddl || facts.selects_into || may_hide_ddl) {
        return None;
    }
    let mut definition = Definition::default();
    if facts.selects_into {
        // The types of the new table's columns may lead to code.
        definition.targets.open();
        definition.sources = facts.names.clone();
        definition.calls.extend(facts.calls.iter().cloned());
    }
    if facts.is_uncertain || sql.len() > MAX_TEXT || backslash_escapes && sql.contains(&b'\\') {
        definition.note_unread(sql);
    } else {
        definition.read_text(sql, false);
    }
    (definition != Definition::default()).then(|| Box::new(definition))
}

impl Definition {
    /// The changes of DDL about which nothing is known.
    #[must_use]
    pub fn unknown() -> Self {
        let mut definition = Self::default();
        definition.targets.open();
        definition.may_have_effects = true;
        definition
    }

    /// Adds the changes of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.targets.merge(&other.targets);
        self.sources.merge(&other.sources);
        self.calls.extend(other.calls.iter().cloned());
        self.calls_of_reads
            .extend(other.calls_of_reads.iter().cloned());
        self.trigger_functions
            .extend(other.trigger_functions.iter().cloned());
        self.routines.extend(other.routines.iter().cloned());
        self.may_have_effects |= other.may_have_effects;
        self.may_reach_all |= other.may_reach_all;
        if self.calls.len().max(self.routines.len()) > MAX_ROUTINES {
            *self = Self::unknown();
        }
    }

    /// Judges a text whose statements cannot be told apart, by its words alone.
    fn note_unread(&mut self, text: &[u8]) {
        if shows_ddl(text) {
            self.merge(&Self::unknown());
        }
    }

    fn read_text(&mut self, sql: &[u8], is_block: bool) {
        let mut lexer = Lexer::new(sql, false);
        let words = Word::all(sql, || lexer.next_with_span());
        if lexer.has_escaped_names() {
            return self.note_unread(sql);
        }
        // CREATE is a reserved word, and also stands within CREATE SCHEMA and EXPLAIN.
        let is_verb = |here: &Cursor<'_>| match here.word(0) {
            "create" => true,
            "alter" | "drop" | "do" => here.begins_statement(),
            "execute" => is_block && !is_among(here.word(1), "function procedure on"),
            _ => false,
        };
        let verbs = Cursor::all(&words).filter(is_verb);
        if verbs.clone().any(|verb| verb.word(0) == "execute") {
            self.read_composed(&words);
        }
        for start in verbs {
            let is_within = |here: &Cursor<'_>| !here.is(0, b';') && !is_verb(here);
            let verb = start.until(start.after(1).skip(is_within));
            if self.read_statement(sql, verb, is_block).is_none() {
                self.targets.open();
                self.may_reach_all = true;
                self.may_have_effects |= has(verb, UNSEEN_CODE);
                self.note_code_of_reads(&code_after(verb));
            }
        }
    }

    /// Judges the dynamic SQL of a `block` by its literals. The polls find what the computed parts
    /// define.
    fn read_composed(&mut self, block: &[Word<'_>]) {
        if Cursor::all(block).any(|here| is_among(here.word(0), COPY_CODE)) {
            return self.merge(&Self::unknown());
        }
        let texts = composed::texts(block);
        let has_word_of = |list| {
            let mut words = texts.iter().flat_map(|text| words_of(text));
            words.any(|word| is_among(word, list))
        };
        if !texts.iter().any(|text| shows_ddl(text)) {
            return;
        }
        self.targets.open();
        self.may_reach_all |= has_word_of(COMPOSED_LINKS);
        self.may_have_effects |= has_word_of(UNSEEN_CODE);
        let is_for_reads = has_word_of("policy view");
        // Any literal may be a part of the DDL. The comma keeps a leading SET, which is the block's
        // own or a clause, from counting as new code.
        for text in &texts {
            let code = read_pgsql_code(&[b", ", &text[..]].concat());
            self.may_have_effects |= code.has_effects();
            if is_for_reads {
                self.calls_of_reads.extend(code.calls.iter().cloned());
            }
            self.calls.extend(code.calls);
        }
    }

    /// Reads the statement of `sql` that begins at `verb`. Returns `None` if it is not understood.
    fn read_statement(&mut self, sql: &[u8], verb: Cursor<'_>, is_block: bool) -> Option<()> {
        let kind = verb.after(1).skip(|here| is_among(here.word(0), MODIFIERS));
        match (verb.word(0), kind.word(0)) {
            ("do", _) => match body(verb.after(1)).or_else(|| body(verb.after(3))) {
                Some(block) if !is_block && has_known_language(verb) => self.read_text(block, true),
                _ => verb.rest().for_each(|here| self.note_unread(here.text())),
            },
            ("execute", _) => {}
            ("drop", "database") if has(verb, "force") => {
                self.forced_drop = super::exclusive_database(sql);
            }
            // A DROP adds no code, and the next poll finds what it has removed.
            ("drop", _) => {}
            (_, kind) if kind.is_empty() || is_among(kind, WITHOUT_CODE) => {}
            ("alter", "default" | "index") => {}
            // A sequence's cache changes how all connections are passed on.
            (_, "sequence" | "table") if verb.rest().any(sets_cache) => return None,
            (_, "sequence") => {}
            (_, "type") if has_pair(verb, "as", "enum") || has_pair(verb, "add", "value") => {}
            (_, kind_word @ ("table" | "view")) => {
                self.read_relation(verb, kind_word, kind.after(1))?;
            }
            (_, kind @ ("index" | "policy" | "trigger")) => {
                self.read_relation(verb, kind, after(verb, "on")?)?;
            }
            ("create", "function" | "procedure") => self.read_routine(verb, kind.after(1))?,
            ("alter", _) if has_pair(verb, "owner", "to") => {}
            _ => return None,
        }
        Some(())
    }

    /// Reads a statement about an object of this `kind`. The name of its table or view begins at `start`.
    fn read_relation(&mut self, verb: Cursor<'_>, kind: &str, start: Cursor<'_>) -> Option<()> {
        let own = last_part(start);
        let name = own.name(0)?;
        if own.word(-2) == "pg_temp" {
            return Some(());
        }
        self.targets.add(name.as_bytes());
        for here in own.after(1).rest() {
            let next = || last_part(here.after(1)).name(0);
            match (here.word(-1), here.word(0)) {
                (_, "references" | "inherit")
                | ("partition", "of")
                | ("attach", "partition")
                | ("rename", "to") => self.targets.add(next().unwrap_or(name).as_bytes()),
                (_, "inherits") => self.targets.open(),
                ("execute", "function" | "procedure") => {
                    self.trigger_functions.insert(next()?.into());
                }
                _ => {}
            }
        }
        self.may_reach_all |= has_pair(verb, "rename", "to");
        // The code that the relation already has matters only if it gets new users, or may be gone.
        let is_linked = verb.word(0) == "alter" && has(verb, LINKS);
        if is_linked || verb.word(1) == "or" {
            self.sources.add(name.as_bytes());
        }
        if matches!(kind, "view" | "policy") {
            self.note_code_of_reads(&code_after(own));
        } else {
            self.note_code(&code_after(own));
        }
        Some(())
    }

    fn read_routine(&mut self, verb: Cursor<'_>, start: Cursor<'_>) -> Option<()> {
        let own = last_part(start);
        let name = own.name(0)?;
        if start.word(0) == "pg_temp" {
            return Some(());
        }
        self.targets.add(name.as_bytes());
        self.calls.insert(name.into());
        // The types and defaults of the arguments.
        let head = code_after(own);
        self.note_code(&head);
        let sets_custom = |here: Cursor<'_>| here.word(0) == "set" && here.word(1) != "search_path";
        let is_readable = has_known_language(verb) && !verb.rest().any(sets_custom);
        let Some(body) = after(verb, "as").and_then(body).filter(|_| is_readable) else {
            self.may_have_effects = true;
            return Some(());
        };
        let code = read_pgsql_code(body);
        self.note_code(&code);
        self.may_have_effects |= code.effects.needs_reset;
        self.routines.insert(DefinedRoutine {
            name: name.into(),
            writes: code.effects.writes || head.effects.writes,
            reads_settings: code.effects.reads_settings || head.effects.reads_settings,
            calls: [code.calls, head.calls].concat(),
            is_immutable: has(verb, "immutable"),
        });
        Some(())
    }

    fn note_code(&mut self, code: &Code) {
        self.may_have_effects |= code.has_effects();
        self.sources.merge(&code.names);
        self.calls.extend(code.calls.iter().cloned());
    }

    fn note_code_of_reads(&mut self, code: &Code) {
        self.note_code(code);
        self.calls_of_reads.extend(code.calls.iter().cloned());
    }
}

/// The words of a text, also those in its strings and comments.
fn words_of(text: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    let words = text.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_');
    words.filter(|word| !word.is_empty())
}

/// Whether a text has a CREATE or ALTER of an object that may have code.
fn shows_ddl(text: &[u8]) -> bool {
    let kinds = words_of(text).skip(1).chain([&b""[..]]);
    (words_of(text).zip(kinds))
        .any(|(verb, kind)| is_among(verb, "alter create") && !is_among(kind, WITHOUT_CODE))
}

/// Whether the statement has one of the words in `list`.
fn has(verb: Cursor<'_>, list: &str) -> bool {
    verb.rest().any(|here| is_among(here.word(0), list))
}

fn has_pair(verb: Cursor<'_>, first: &str, second: &str) -> bool {
    (verb.rest()).any(|here| here.word(0) == first && here.word(1) == second)
}

/// The position after the statement's first `word`.
fn after<'w>(verb: Cursor<'w>, word: &str) -> Option<Cursor<'w>> {
    Some(verb.rest().find(|here| here.word(0) == word)?.after(1))
}

fn sets_cache(here: Cursor<'_>) -> bool {
    here.word(0) == "cache" && matches!(here.token(1), Token::Number(size) if size != b"1")
}

/// Whether the statement names no language but SQL and PL/pgSQL.
fn has_known_language(verb: Cursor<'_>) -> bool {
    let mut names = verb.rest().filter(|here| here.word(-1) == "language");
    names.all(|name| {
        matches!(name.string(0), Some(b"sql" | b"plpgsql")) || is_among(name.word(0), "sql plpgsql")
    })
}

/// The last part of the name that begins at `start`.
fn last_part(start: Cursor<'_>) -> Cursor<'_> {
    let first = start.skip(|here| is_among(here.word(0), "if not exists only"));
    first.skip(|here| here.is(0, b'.') || here.is(1, b'.'))
}

/// The string here, if it has no escapes and no continuation.
fn body(here: Cursor<'_>) -> Option<&[u8]> {
    let text = here.string(0)?;
    let is_verbatim = here.text()[0] == b'$' || !text.iter().any(|byte| b"'\\".contains(byte));
    (is_verbatim && here.string(1).is_none()).then_some(text)
}

/// Reads the rest of the statement as code.
fn code_after(start: Cursor<'_>) -> Code {
    // The comma keeps a clause such as SET SCHEMA from counting as a statement.
    let mut texts = vec![&b","[..]];
    for here in start.after(1).rest() {
        // The word FUNCTION of a trigger's EXECUTE FUNCTION would lead to all code.
        let is_call =
            |at| here.word(at) == "execute" && is_among(here.word(at + 1), "function procedure");
        if !is_call(0) && !is_call(-1) {
            texts.push(here.text());
        }
    }
    read_pgsql_code(&texts.join(&b' '))
}
