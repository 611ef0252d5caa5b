//! The objects that DDL changes, and the code that it gives them.
//!
//! A statement that is not understood may lead any name to the code that exists.

use std::collections::BTreeSet;
use std::ops::Range;

use super::code::read_pgsql_code;
use super::composed;
use super::lexer::Lexer;
use crate::sql::code::{Code, Cursor, Word};
use crate::sql::{NameKey, Names, StatementClass, StatementFacts, Suspect};

/// The longest text that is read.
const MAX_TEXT: usize = 1 << 20;
/// The most routines, and the most calls, of one definition.
const MAX_ROUTINES: usize = 4096;
/// The words between a verb and the kind of its object.
const MODIFIERS: &str = "or replace unique unlogged materialized recursive constraint global local";
/// The kinds of objects that have no code. `GRANT CREATE ON` looks like one more.
const WITHOUT_CODE: &str =
    "database group on publication role schema subscription tablespace temp temporary user";
/// The words with which `ALTER TABLE` lets other names lead to the table's code.
const LINKS: &str = "attach inherit references";
/// The words of a statement that may bring code, or a sequence's cache, which its text does not show.
const UNSEEN_CODE: &str = "aggregate cache extension function language procedure routine";
/// The words of composed DDL that may lead a name to the code behind another.
const COMPOSED_LINKS: &str =
    "attach inherit inherits like partition policy references rename rule trigger view";

/// The changes that one or more DDL statements make to stored code.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Definition {
    /// The tables, views and routines whose use may now run other code.
    pub targets: Names,
    /// The names in the new code, which lead to the existing code that it runs.
    pub sources: Names,
    /// The routines that the new code may call.
    pub calls: BTreeSet<Box<str>>,
    /// The functions of new triggers. Unlike `calls`, all of these exist.
    pub trigger_functions: BTreeSet<Box<str>>,
    /// The routines that are created or replaced.
    pub routines: BTreeSet<DefinedRoutine>,
    /// The new code itself may have effects on a session, or its text does not tell.
    pub may_have_effects: bool,
    /// The `targets` may now lead to any code that exists, as after a RENAME.
    pub may_reach_all: bool,
    /// Code may have been dropped.
    pub drops: bool,
    /// The database of a `DROP DATABASE … WITH (FORCE)`.
    pub forced_drop: Option<String>,
}

/// The properties of a new routine that decide where its callers may run.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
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

/// One statement, from its verb to its end. `spans` are the positions of its `words` in `sql`.
struct Statement<'t, 'w> {
    sql: &'t [u8],
    words: &'w [Word<'t>],
    spans: &'w [Range<usize>],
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
        definition.note_unknown();
    } else {
        definition.read_text(sql, false);
    }
    (definition != Definition::default()).then(|| Box::new(definition))
}

impl Definition {
    /// Adds the changes of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.targets.merge(&other.targets);
        self.sources.merge(&other.sources);
        self.calls.extend(other.calls.iter().cloned());
        self.trigger_functions
            .extend(other.trigger_functions.iter().cloned());
        self.routines.extend(other.routines.iter().cloned());
        self.may_have_effects |= other.may_have_effects;
        self.may_reach_all |= other.may_reach_all;
        self.drops |= other.drops;
        if self.calls.len().max(self.routines.len()) > MAX_ROUTINES {
            *self = Self::default();
            self.note_unknown();
        }
    }

    fn note_unknown(&mut self) {
        self.targets.open();
        self.may_have_effects = true;
    }

    fn read_text(&mut self, sql: &[u8], is_block: bool) {
        let mut lexer = Lexer::new(sql, false);
        let (words, spans) = Word::all(sql, || lexer.next_with_span());
        if lexer.has_escaped_names() {
            return self.note_unknown();
        }
        // CREATE is a reserved word, and also stands within CREATE SCHEMA and EXPLAIN.
        let is_verb = |at: &usize| {
            let here = Cursor {
                words: &words,
                at: *at,
            };
            match here.word(0) {
                "create" => true,
                "alter" | "drop" | "do" => here.begins_statement(),
                "execute" => is_block && !is_among(here.word(1), "function procedure on"),
                _ => false,
            }
        };
        if (0..words.len()).any(|at| is_verb(&at) && words[at].plain() == "execute") {
            self.read_composed(sql, &composed::texts(sql, &words, &spans));
        }
        for start in (0..words.len()).filter(is_verb) {
            let is_end = |at: &usize| words[*at] == Word::Symbol(b';') || is_verb(at);
            let end = (start + 1..words.len()).find(is_end).unwrap_or(words.len());
            let statement = Statement {
                sql,
                words: &words[start..end],
                spans: &spans[start..end],
            };
            if self.read_statement(&statement, is_block).is_none() {
                self.read_unclear(&statement);
            }
        }
    }

    /// Reads a statement that is not understood.
    fn read_unclear(&mut self, statement: &Statement<'_, '_>) {
        self.targets.open();
        self.may_reach_all = true;
        self.may_have_effects |=
            statement.word(0) == "do" || UNSEEN_CODE.split(' ').any(|word| statement.has(word));
        self.note_code(&statement.code_after(0));
    }

    /// Judges the dynamic SQL of a `block` by the `texts` of its literals. The polls find what the
    /// computed parts define.
    fn read_composed(&mut self, block: &[u8], texts: &[Vec<u8>]) {
        let literals = String::from_utf8_lossy(&texts.join(&b' ')).to_lowercase();
        let has_word_of = |list| {
            let mut words =
                literals.split(|symbol: char| !symbol.is_alphanumeric() && symbol != '_');
            words.any(|word| is_among(word, list))
        };
        let code = read_pgsql_code(block);
        let is_plain = code.suspects.iter().all(|it| *it == Suspect::Composed);
        self.targets.open();
        self.calls.extend(code.calls);
        self.may_reach_all |= has_word_of(COMPOSED_LINKS);
        self.may_have_effects |=
            !is_plain || code.keeps.is_some() || code.names_settings || has_word_of(UNSEEN_CODE);
    }

    /// Returns `None` if the statement is not understood.
    fn read_statement(&mut self, statement: &Statement<'_, '_>, is_block: bool) -> Option<()> {
        let kind = (1..).find(|at| !is_among(statement.word(*at), MODIFIERS))?;
        match (statement.word(0), statement.word(kind)) {
            ("do", _) if !is_block && statement.has_known_language() => {
                self.read_text(statement.body(1).or_else(|| statement.body(3))?, true);
            }
            ("do", _) => return None,
            ("execute", _) => {}
            ("drop", "database") if statement.has("force") => {
                self.forced_drop = super::exclusive_database(statement.sql);
            }
            ("drop", "database" | "index" | "role" | "sequence" | "table" | "user" | "view") => {}
            ("drop", _) => self.drops = true,
            (_, kind) if kind.is_empty() || is_among(kind, WITHOUT_CODE) => {}
            ("alter", "default" | "index") => {}
            // A sequence's cache changes how all connections are passed on.
            (_, "sequence" | "table") if statement.sets_cache() => return None,
            (_, "sequence") => {}
            (_, "type") if statement.follows("as", "enum") || statement.follows("add", "value") => {
            }
            (_, "table" | "view") => self.read_relation(statement, kind + 1)?,
            (_, "index" | "policy" | "trigger") => {
                self.read_relation(statement, statement.find("on")? + 1)?
            }
            ("create", "function" | "procedure") => self.read_routine(statement, kind + 1)?,
            ("alter", _) if statement.follows("owner", "to") => {}
            _ => return None,
        }
        Some(())
    }

    /// Reads a statement about the table or view whose name begins at the word `start`.
    fn read_relation(&mut self, statement: &Statement<'_, '_>, start: usize) -> Option<()> {
        let (own, name) = statement.name(start)?;
        if own >= 2 && statement.word(own - 2) == "pg_temp" {
            return Some(());
        }
        self.targets.add(name.as_bytes());
        for at in own + 1..statement.words.len() {
            let next = || statement.name(at + 1).map(|(_, name)| name);
            match (statement.word(at - 1), statement.word(at)) {
                (_, "references" | "inherit")
                | ("partition", "of")
                | ("attach", "partition")
                | ("rename", "to") => {
                    self.targets.add(next().unwrap_or(name).as_bytes());
                }
                (_, "inherits") => self.targets.open(),
                ("execute", "function" | "procedure") => {
                    self.trigger_functions.insert(next()?.into());
                }
                _ => {}
            }
        }
        self.may_reach_all |= statement.follows("rename", "to");
        // The code that the relation already has matters only if it gets new users, or may be gone.
        let is_linked =
            statement.word(0) == "alter" && LINKS.split(' ').any(|word| statement.has(word));
        if is_linked || statement.word(1) == "or" {
            self.sources.add(name.as_bytes());
        }
        self.note_code(&statement.code_after(own));
        Some(())
    }

    fn read_routine(&mut self, statement: &Statement<'_, '_>, start: usize) -> Option<()> {
        let (own, name) = statement.name(start)?;
        if statement.word(start) == "pg_temp" {
            return Some(());
        }
        self.targets.add(name.as_bytes());
        self.calls.insert(name.into());
        // The types and defaults of the arguments.
        let head = statement.code_after(own);
        self.note_code(&head);
        let sets_custom = (0..statement.words.len())
            .any(|at| statement.word(at) == "set" && statement.word(at + 1) != "search_path");
        let body = statement.find("as").and_then(|at| statement.body(at + 1));
        let Some(body) = body.filter(|_| statement.has_known_language() && !sets_custom) else {
            self.may_have_effects = true;
            return Some(());
        };
        let code = read_pgsql_code(body);
        self.note_code(&code);
        self.routines.insert(DefinedRoutine {
            name: name.into(),
            writes: code.writes || head.writes,
            reads_settings: code.reads_settings || head.reads_settings,
            calls: [code.calls, head.calls].concat(),
            is_immutable: statement.has("immutable"),
        });
        Some(())
    }

    fn note_code(&mut self, code: &Code) {
        self.may_have_effects |= code.has_effects();
        self.sources.merge(&code.names);
        self.calls.extend(code.calls.iter().cloned());
    }
}

impl<'t> Statement<'t, '_> {
    fn word(&self, at: usize) -> &str {
        self.words.get(at).map_or("", Word::plain)
    }

    fn find(&self, word: &str) -> Option<usize> {
        self.words.iter().position(|own| own.plain() == word)
    }

    fn has(&self, word: &str) -> bool {
        self.find(word).is_some()
    }

    fn follows(&self, first: &str, second: &str) -> bool {
        (self.words.windows(2)).any(|pair| pair[0].plain() == first && pair[1].plain() == second)
    }

    fn sets_cache(&self) -> bool {
        (1..self.words.len()).any(|at| {
            self.word(at - 1) == "cache"
                && self.words[at] == Word::Other
                && &self.sql[self.spans[at].clone()] != b"1"
        })
    }

    /// Whether the statement names no language but SQL and PL/pgSQL.
    fn has_known_language(&self) -> bool {
        let is_known = |word: &Word<'_>| {
            matches!(word, Word::String(b"sql" | b"plpgsql"))
                || is_among(word.plain(), "sql plpgsql")
        };
        (self.words.windows(2)).all(|pair| pair[0].plain() != "language" || is_known(&pair[1]))
    }

    /// The position and the text of the last part of the name that begins at the word `start`.
    fn name(&self, start: usize) -> Option<(usize, &str)> {
        let mut at = (start..).find(|at| !is_among(self.word(*at), "if not exists only"))?;
        while self.words.get(at + 1) == Some(&Word::Symbol(b'.')) {
            at += 2;
        }
        Some((at, self.words.get(at)?.name()?))
    }

    /// The string at a word, if it has no escapes and no continuation.
    fn body(&self, at: usize) -> Option<&'t [u8]> {
        let Word::String(text) = self.words.get(at)? else {
            return None;
        };
        let is_verbatim = self.sql[self.spans[at].start] == b'$'
            || !text.iter().any(|byte| b"'\\".contains(byte));
        let is_continued = matches!(self.words.get(at + 1), Some(Word::String(_)));
        (is_verbatim && !is_continued).then_some(text)
    }

    /// Reads the rest of the statement as code.
    fn code_after(&self, at: usize) -> Code {
        // The comma keeps a clause such as SET SCHEMA from counting as a statement.
        let mut text = b", ".to_vec();
        for next in at + 1..self.words.len() {
            // The word FUNCTION of a trigger's EXECUTE FUNCTION would lead to all code.
            let is_call = |at| {
                self.word(at) == "execute" && is_among(self.word(at + 1), "function procedure")
            };
            if !is_call(next) && !is_call(next - 1) {
                text.extend_from_slice(&self.sql[self.spans[next - 1].end..self.spans[next].end]);
            }
        }
        read_pgsql_code(&text)
    }
}

fn is_among(word: &str, list: &str) -> bool {
    list.split(' ').any(|listed| listed == word)
}
