//! Calls of functions in a statement, and in the body of a DO block.

use super::{FOREIGN_NAME, Lead, MAX_DEPTH, Statement};
use crate::sql::code::{Cursor, Word, lower};
use crate::sql::keyword::Keyword;
use crate::sql::pgsql::code::{is_pgsql_builtin, read_pgsql_code};
use crate::sql::pgsql::fields::FunctionAliases;
use crate::sql::pgsql::functions;
use crate::sql::pgsql::lexer::Lexer;
use crate::sql::token::Token;
use crate::sql::{Effects, StatementClass, Suspect};

/// The most called functions whose names are reported.
const CALLS: usize = 64;

impl<'a> Statement<'a> {
    /// Notes whether a list in parentheses after this name would be columns and not a call.
    pub(super) fn on_name(&mut self) {
        let is_qualified = self.qualifier.is_some() && self.name.is_none();
        if !is_qualified {
            self.qualifier = None;
            self.is_relation = matches!(
                self.previous,
                Some(
                    Keyword::Into
                        | Keyword::As
                        | Keyword::With
                        | Keyword::Prepare
                        | Keyword::Execute
                )
            ) || self.name.is_some_and(|name| {
                name.eq_ignore_ascii_case(b"recursive") || name.eq_ignore_ascii_case(b"references")
            });
        }
    }

    /// Whether the last name, which a parenthesis follows, may be a function that runs now.
    fn is_call(&self) -> bool {
        !self.is_relation
            && !matches!(
                self.lead,
                Lead::Create | Lead::CreateTemp | Lead::CreateRoutine | Lead::Body
            )
    }

    /// Handles a possible call of a name whose effects are not known.
    fn on_unknown_call(&mut self, name: &[u8]) {
        let is_own = self
            .qualifier
            .is_none_or(|schema| schema.eq_ignore_ascii_case(b"pg_catalog"));
        let is_grammar = || {
            self.before
                .is_some_and(|before| functions::is_grammar(name, before))
        };
        if self.is_call()
            && (self.class == StatementClass::Call || !(is_own && functions::is_harmless(name)))
            && !is_grammar()
        {
            self.calls_unknown(name);
        }
    }

    pub(super) fn calls_unknown(&mut self, name: &[u8]) {
        self.effects |= Effects::CALLS_UNKNOWN;
        let name = lower(if name == FOREIGN_NAME {
            self.quoted
        } else {
            name
        });
        if self.calls.len() == CALLS {
            self.calls[0] = "".into();
        } else if !self.calls.contains(&name) {
            self.calls.push(name);
        }
    }

    pub(super) fn open(&mut self) {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            self.effects |= Effects::AMBIGUOUS;
            self.depth = MAX_DEPTH;
        }
        if self.lead == Lead::CopySource {
            (self.lead, self.is_copied, self.writes) = (Lead::Start, true, false);
        }
        // The parentheses of COPY itself hold a query, columns or options.
        let is_of_copy = matches!(self.lead, Lead::Copy | Lead::CopyOptions)
            || self.is_copied && self.depth == 1;
        if let Some(name) = self.name.filter(|_| !is_of_copy) {
            self.on_call(name);
        }
    }

    /// Takes `g.f` for a call if `g` may be a function in FROM. `sql` is the whole statement, because
    /// the select list precedes the alias.
    #[cold]
    pub(super) fn note_fields_of_functions(&mut self, sql: &[u8], backslash: bool) {
        let mut lexer = Lexer::new(sql, backslash);
        let words = Word::all(sql, || lexer.next_with_span());
        let aliases = FunctionAliases::of(Cursor::all(&words));
        // These describe the statement's last token.
        self.qualifier = None;
        self.before = None;
        self.is_relation = false;
        self.is_compared = false;
        for here in Cursor::all(&words).filter(|here| aliases.may_be_call(*here)) {
            if let Token::Word(_, name) | Token::Quoted(name) = here.token(0) {
                self.on_call(name);
            }
        }
    }

    /// Handles a name that may be a called function.
    pub(super) fn on_call(&mut self, name: &[u8]) {
        self.runs_text |= functions::runs_text(name) && self.is_call();
        let Some(call) = functions::lookup(name) else {
            self.lists_statements |= functions::lists_statements(name);
            return self.on_unknown_call(name);
        };
        if !call.writes && self.is_compared && self.class == StatementClass::Read {
            return;
        }
        self.effects |= call.effects;
        if call.effects.contains(Effects::CALLS_UNKNOWN) || self.class == StatementClass::Call {
            self.calls_unknown(name);
        }
        if call.writes {
            // `set_config` alone is not a write: a read-only transaction allows it.
            let writes = self.writes || !call.effects.contains(Effects::SET_CONFIG);
            self.raise(StatementClass::Write);
            self.writes = writes;
        }
    }

    /// Adds the effects of a DO block's body, which runs at once, or of a statement with dynamic SQL.
    pub(super) fn hidden(&mut self, body: &[u8]) {
        let code = read_pgsql_code(body);
        if code.effects.keeps.is_some() {
            self.effects |= Effects::HIDDEN;
        }
        self.suspects.join(&code.effects.suspects);
        // The statement's own names do not show a table whose name is computed.
        if code.names.keys().is_none() && !code.effects.needs_reset {
            self.suspects.add(Suspect::Composed);
        }
        self.needs_reset |= code.effects.needs_reset;
        self.names_settings |= code.effects.names_settings;
        self.hides_warnings |= code.effects.hides_warnings;
        self.lists_statements |= code.effects.lists_statements;
        if code.effects.reads_numbers {
            self.effects |= Effects::LAST_INSERT_ID;
        }
        let names = |word: &[u8]| {
            body.windows(word.len())
                .any(|window| window.eq_ignore_ascii_case(word))
        };
        if [&b"function"[..], b"procedure", b"routine", b"extension"]
            .into_iter()
            .any(names)
        {
            self.effects |= Effects::DEFINES_FUNCTION;
        }
        for name in code.calls.iter().filter(|name| !is_pgsql_builtin(name)) {
            self.calls_unknown(name.as_bytes());
        }
    }
}
