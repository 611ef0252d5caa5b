//! Class and effects of MySQL text.

mod accounts;
mod kill;
mod variables;
mod words;

use self::accounts::AccountChange;
use self::kill::KillSearch;
use self::variables::VariableContext;
use super::found_rows::{Clauses, FoundRows};
use super::lexer::Lexer;
use super::questions::Questions;
use super::set::SetFinder;
use super::similarity::Similarity;
use super::{functions, quoting};
use crate::sql::code::lower;
use crate::sql::keyword::Keyword;
use crate::sql::token::Token;
use crate::sql::{Effects, Hints, ScanOptions, StatementClass, StatementFacts};

/// The first words of MariaDB's blocks, which run other statements.
const BLOCKS: [&[u8]; 6] = [b"if", b"case", b"loop", b"while", b"repeat", b"for"];
/// Variables that make a connection keep the texts of statements, even beyond a reset.
const RECORDERS: [&[u8]; 2] = [b"profiling", b"optimizer_trace"];
/// The most calls, and the most qualifiers, whose names are reported.
const MAX_NAMES: usize = 32;
/// Deeper parentheses are not followed: such a statement is never a plain read.
const MAX_DEPTH: u32 = 1000;

/// Reads all of `sql` and fills class, effects and count of `scan`. Returns the length of the part
/// in which values and code can be told apart.
pub(super) fn classify(sql: &[u8], options: &ScanOptions, scan: &mut StatementFacts) -> usize {
    let mut lexer = Lexer::new(sql, options.backslash_escapes, options.ansi_quotes);
    let mut statement = Statement::default();
    let mut has_set = false;
    let mut has_call = false;
    let mut sets = SetFinder::default();
    let mut start = 0;
    loop {
        match lexer.next() {
            Token::End => break,
            Token::Symbol(b';') if statement.lead != Lead::Body => {
                let end = lexer.span().end;
                if statement.is_block || lexer.in_executable_comment() {
                    sets.note_unclear();
                }
                sets.note(
                    scan.statements,
                    (statement.class, statement.effects),
                    start..end,
                );
                statement.finish(scan);
                (statement, start) = (Statement::default(), end);
            }
            token => {
                scan.names_table |= matches!(token, Token::Word(Keyword::From | Keyword::Table, _));
                match token {
                    // A name if the server's `sql_mode` has ANSI_QUOTES, which the session may not
                    // know.
                    Token::String(text) if sql[lexer.span().start] == b'"' => scan.names.add(text),
                    _ => scan.names.add_token(token),
                }
                scan.reads_strings |= statement.kill == KillSearch::BeforeText;
                statement.on_token(token);
                if matches!(token, Token::Symbol(b',')) && statement.ignores_values() {
                    lexer.skip_values(&mut scan.names);
                }
                has_set |= statement.class == StatementClass::Set;
                has_call |= statement.class == StatementClass::Call;
            }
        }
    }
    if (has_set || has_call) && scan.statements > 0 {
        sets.note(
            scan.statements,
            (statement.class, statement.effects),
            start..sql.len(),
        );
    }
    statement.finish(scan);
    scan.hints = lexer.first_comment().and_then(Hints::read);
    if lexer.is_ambiguous() {
        scan.effects |= Effects::AMBIGUOUS;
    }
    if lexer.sets_variables() {
        scan.effects |= Effects::SETS_FOR_ITSELF;
    }
    let mut certain = lexer.certain_end();
    if has_set && scan.statements > 1 {
        let sets = sets.finish(sql, options.backslash_escapes, scan.effects);
        scan.sets = sets.map(Box::new);
        if scan.sets.is_none() {
            scan.effects |= Effects::SESSION_SETTING;
        }
        // SETs that the session can follow change no character set in a way that matters.
        if scan.sets.as_ref().is_none_or(|sets| sets.has_sql_mode()) {
            certain = certain.min(quoting::certain_end(sql, options));
        }
    } else if has_call && scan.statements > 1 {
        let sets = sets.finish(sql, options.backslash_escapes, scan.effects);
        scan.sets = sets.map(Box::new);
    }
    if scan.effects.contains(Effects::AMBIGUOUS) {
        // A part that a server may skip cannot be trusted to end or set anything, and may hide
        // where a statement ends.
        (scan.class, scan.selects) = (StatementClass::Other, false);
        scan.is_harmless_mix = false;
        scan.found_rows = FoundRows::Indirect;
        scan.effects = scan
            .effects
            .without(Effects::UNLOCK_TABLES | Effects::RELEASE_LOCKS)
            .with(Effects::MULTI);
    }
    certain
}

/// The position in a statement, which decides the meaning of the next word.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Lead {
    /// Nothing read yet.
    #[default]
    Start,
    /// The class is decided; only effects can be added.
    Rest,
    /// In a query expression: locking clauses, INTO OUTFILE, sequences.
    Query,
    /// After WITH: the main verb decides.
    With,
    /// After EXPLAIN or DESCRIBE; `true` with ANALYZE.
    Explain(bool),
    /// After ANALYZE: a table, or in MariaDB a statement that is run.
    Analyze,
    /// After CREATE, before the kind of object.
    Create,
    /// In a stored program, whose semicolons do not end the statement.
    Body,
    Begin,
    Start2,
    StartTransaction,
    Rollback,
    Set,
    /// MariaDB's `SET STATEMENT … FOR statement`.
    SetStatement,
    Show,
    Handler,
    Lock,
    Unlock,
    Load,
}

/// A name that a parenthesis may follow.
#[derive(Clone, Copy, Debug)]
struct Name<'a> {
    text: &'a [u8],
    /// The qualifier before the name's dot.
    schema: Option<&'a [u8]>,
    /// The name is quoted or qualified, and so never a built-in function.
    explicit: bool,
    /// The keyword before the name.
    before: Option<Keyword>,
}

/// One statement of the text.
#[derive(Debug, Default)]
struct Statement<'a> {
    class: StatementClass,
    effects: Effects,
    lead: Lead,
    /// The keyword of the previous token; `Unknown` if that was not a word.
    previous: Option<Keyword>,
    /// The previous token, if it was a quoted name. Before a parenthesis, a quoted name also calls
    /// a function.
    quoted: Option<Keyword>,
    /// The keyword before the previous token, if that token was an opening parenthesis.
    opened_by: Option<Keyword>,
    depth: u32,
    /// Depth at which the statement began.
    base: u32,
    /// The statement names accounts, whose `@` begins no user variable.
    accounts: bool,
    variable_context: VariableContext,
    /// How much of `SELECT RELEASE_ALL_LOCKS()` the statement has matched.
    release: Release,
    /// The statement is one of MariaDB's blocks, which run other statements.
    is_block: bool,
    /// The statement calls `FOUND_ROWS()`.
    needs_select: bool,
    /// The statement calls `ROW_COUNT()`.
    needs_row_count: bool,
    needs_last_gtid: bool,
    /// The previous token was the opening parenthesis of LAST_INSERT_ID.
    calls_last_insert_id: bool,
    /// The previous token, if it is a name. A following dot keeps it.
    name: Option<Name<'a>>,
    /// The routines that the statement calls, each with its schema.
    calls: Vec<Name<'a>>,
    /// Names before a dot.
    qualifiers: Vec<&'a [u8]>,
    /// The previous token was a dot.
    dotted: bool,
    /// At this point, parentheses hold columns, and the name before them is a table, an index or a
    /// type.
    defines: bool,
    clauses: Clauses<'a>,
    kill: KillSearch,
    account_change: AccountChange,
    /// The definition of a stored program has had a semicolon, so further statements may follow.
    is_past_semicolon: bool,
    questions: Questions,
    similarity: Similarity<'a>,
}

/// Matches a lone `SELECT RELEASE_ALL_LOCKS()` or `DO RELEASE_ALL_LOCKS()`. In a longer statement,
/// the function may never be called.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Release {
    #[default]
    Nothing,
    Verb,
    Name,
    Open,
    All,
    Other,
}

impl Release {
    fn next(self, token: Token<'_>) -> Self {
        match (self, token) {
            (Self::Nothing, Token::Word(Keyword::Select | Keyword::Do, _)) => Self::Verb,
            (Self::Verb, Token::Word(Keyword::ReleaseAllLocks, _)) => Self::Name,
            (Self::Name, Token::Symbol(b'(')) => Self::Open,
            (Self::Open, Token::Symbol(b')')) => Self::All,
            _ => Self::Other,
        }
    }
}

impl<'a> Statement<'a> {
    fn on_token(&mut self, token: Token<'a>) {
        self.release = self.release.next(token);
        self.account_change = self.account_change.next(token);
        self.search_kill(token);
        self.note_name(token);
        self.note_user_variable(token);
        if !self.defines_routine() {
            self.similarity.on_token(token);
        }
        if self.class != StatementClass::Write {
            self.questions.on_token(token, self.lead == Lead::Show);
        }
        let mut keyword = Keyword::Unknown;
        let starting = self.lead == Lead::Start;
        self.clauses.on_token(token, self.depth, starting);
        let quoted = self.quoted.take();
        if let (Some(function), Token::Symbol(b')')) = (self.opened_by.take(), token) {
            self.note_empty_call(function);
        }
        match token {
            Token::Quoted(name) => self.quoted = Some(Keyword::find(name)),
            Token::Symbol(b'(') if quoted.is_some() => {
                self.previous = quoted;
                quoted
                    .into_iter()
                    .for_each(|function| self.effect(function));
                self.open();
            }
            Token::Word(word, text) => {
                keyword = word;
                self.note_word(word, text);
            }
            Token::Symbol(b'(') => self.open(),
            Token::Symbol(b')') => {
                self.depth = self.depth.saturating_sub(1);
                self.calls_last_insert_id = false;
            }
            Token::SystemVariable(_, name) => self.system_variable(name),
            _ => {}
        }
        if let (
            Lead::Set | Lead::SetStatement,
            Token::Word(_, name) | Token::Quoted(name) | Token::SystemVariable(_, name),
        ) = (self.lead, token)
            && RECORDERS
                .iter()
                .any(|recorder| name.eq_ignore_ascii_case(recorder))
        {
            self.effects |= Effects::CONNECTION_ID;
        }
        if self.calls_last_insert_id && token != Token::Symbol(b'(') {
            // With an argument the function sets the value, and only a response without rows
            // reports that.
            self.calls_last_insert_id = false;
            if self.class != StatementClass::Write {
                self.effects |= Effects::HIDDEN;
            }
        }
        if starting && self.lead == Lead::Start && !matches!(token, Token::Symbol(b'(')) {
            self.decide(StatementClass::Other, Lead::Rest);
        }
        self.previous = Some(keyword);
    }

    /// Takes a word: its part in the grammar, and the effects that its text has.
    fn note_word(&mut self, word: Keyword, text: &[u8]) {
        let starting = self.lead == Lead::Start;
        self.accounts |= match self.previous {
            None => matches!(word, Keyword::Grant | Keyword::Revoke),
            Some(Keyword::Show) => text.eq_ignore_ascii_case(b"grants"),
            Some(Keyword::Set) => text.eq_ignore_ascii_case(b"password"),
            // A DEFINER precedes a view, or a body that does not run now.
            Some(_)
                if self.class == StatementClass::Ddl
                    && word == Keyword::Unknown
                    && text.eq_ignore_ascii_case(b"definer") =>
            {
                true
            }
            Some(Keyword::Create | Keyword::Alter | Keyword::Drop | Keyword::Rename) => {
                text.eq_ignore_ascii_case(b"user")
            }
            Some(_) => false,
        };
        self.effect(word);
        if word == Keyword::Value
            && (self.is_after(Keyword::Next) || self.is_after(Keyword::Previous))
        {
            self.effects |= Effects::NEXTVAL;
        }
        self.on_word(word);
        let drops = self.is_after(Keyword::Deallocate) || self.is_after(Keyword::Drop);
        if word == Keyword::Prepare && drops && self.lead == Lead::Rest {
            self.effects |= Effects::DEALLOCATE_TEXT;
        }
        if starting && BLOCKS.iter().any(|block| text.eq_ignore_ascii_case(block)) {
            self.is_block = true;
            self.effects |= Effects::CALLS_UNKNOWN;
        }
        // FLUSH TABLES t FOR EXPORT.
        if self.lead == Lead::Lock
            && self.is_after(Keyword::For)
            && text.eq_ignore_ascii_case(b"export")
        {
            self.effects |= Effects::LOCK_TABLES;
        }
        // GET DIAGNOSTICS, which is otherwise classified as an unknown statement.
        if word == Keyword::Unknown
            && self.class == StatementClass::Other
            && text.eq_ignore_ascii_case(b"diagnostics")
        {
            self.effects |= Effects::SHOW_WARNINGS;
        }
    }

    /// Finds calls of functions that are not built in.
    fn note_name(&mut self, token: Token<'a>) {
        let (text, quoted) = match token {
            Token::Word(_, text) => (text, false),
            Token::Quoted(text) => (text, true),
            Token::Symbol(b'.') if self.name.is_some() => {
                self.dotted = true;
                let text = self.name.map(|name| name.text).unwrap_or_default();
                if self.qualifiers.len() <= MAX_NAMES && !self.qualifiers.contains(&text) {
                    self.qualifiers.push(text);
                }
                return;
            }
            _ => {
                self.end_name(token == Token::Symbol(b'('));
                (self.name, self.dotted) = (None, false);
                return;
            }
        };
        let before = match self.name {
            Some(schema) if self.dotted => schema.before,
            _ => self.previous,
        };
        self.name = Some(Name {
            text,
            schema: self.name.filter(|_| self.dotted).map(|schema| schema.text),
            explicit: quoted || self.dotted,
            before,
        });
        self.dotted = false;
    }

    /// Handles a complete name. A procedure may be called without parentheses.
    fn end_name(&mut self, has_parenthesis: bool) {
        let Some(name) = self.name else { return };
        let is_procedure = self.class == StatementClass::Call && name.before == Some(Keyword::Call);
        if is_procedure || has_parenthesis && self.calls_unknown(name) {
            self.effects |= Effects::CALLS_UNKNOWN;
            let is_known =
                |known: &Name<'_>| (known.text, known.schema) == (name.text, name.schema);
            if self.calls.len() <= MAX_NAMES && !self.calls.iter().any(is_known) {
                self.calls.push(name);
            }
        } else if self.class == StatementClass::Use {
            self.qualifiers.push(name.text);
        }
    }

    /// Adds the statement's routines and schemas to the facts of the text.
    fn tell_names(&mut self, scan: &mut StatementFacts) {
        self.end_name(false);
        let add = |names: &mut Vec<Box<str>>, name: Box<str>| {
            let name = if names.len() < MAX_NAMES {
                name
            } else {
                "".into()
            };
            if !names.contains(&name) {
                names.push(name);
            }
        };
        for name in &self.calls {
            let parts: Vec<_> = name.schema.into_iter().chain([name.text]).collect();
            add(&mut scan.calls, lower(&parts.join(&b'.')));
        }
        // A block of statements.
        if self.effects.contains(Effects::CALLS_UNKNOWN) && (self.calls.is_empty() || self.is_block)
        {
            add(&mut scan.calls, "".into());
        }
        for name in &self.qualifiers {
            add(&mut scan.qualifiers, lower(name));
        }
    }

    fn calls_unknown(&self, name: Name<'_>) -> bool {
        let defined = self.defines
            || matches!(name.before, Some(Keyword::As | Keyword::With))
            || self.lead == Lead::With && self.depth == self.base
            || self.defines_routine();
        !defined && (name.explicit || !functions::is_known(name.text))
    }

    /// Whether the scan is in a body that is only defined, not run.
    fn defines_routine(&self) -> bool {
        self.lead == Lead::Body && self.class == StatementClass::Ddl
    }

    /// Whether the previous token was this word.
    fn is_after(&self, word: Keyword) -> bool {
        self.previous == Some(word)
    }

    fn open(&mut self) {
        self.depth += 1;
        self.calls_last_insert_id |= self.is_after(Keyword::LastInsertId);
        self.opened_by = self.previous;
        if self.depth > MAX_DEPTH {
            self.effects |= Effects::AMBIGUOUS;
            self.depth = MAX_DEPTH;
        }
        // MariaDB's Oracle-compatible sequence functions.
        if [Keyword::Nextval, Keyword::Setval, Keyword::Lastval]
            .into_iter()
            .any(|function| self.is_after(function))
        {
            self.raise(StatementClass::Write);
            self.effects |= Effects::NEXTVAL;
        }
    }

    /// Handles `function()`. With anything in the parentheses, these names are a table or an index.
    fn note_empty_call(&mut self, function: Keyword) {
        match function {
            Keyword::ConnectionId => self.effects |= Effects::CONNECTION_ID,
            Keyword::FoundRows | Keyword::RowCount if !self.defines_routine() => {
                self.needs_select |= function == Keyword::FoundRows;
                self.needs_row_count |= function == Keyword::RowCount;
                self.effects |= Effects::FOUND_ROWS;
            }
            _ => {}
        }
    }

    fn system_variable(&mut self, name: &[u8]) {
        match Keyword::find(name) {
            Keyword::Identity | Keyword::LastInsertId => self.effects |= Effects::LAST_INSERT_ID,
            Keyword::WarningCount => self.effects |= Effects::SHOW_WARNINGS,
            _ if name.eq_ignore_ascii_case(b"error_count") => {
                self.effects |= Effects::SHOW_WARNINGS
            }
            _ if name.eq_ignore_ascii_case(b"last_gtid") => {
                self.needs_last_gtid = true;
                self.effects |= Effects::FOUND_ROWS;
            }
            _ if name.eq_ignore_ascii_case(b"pseudo_thread_id") => {
                self.effects |= Effects::CONNECTION_ID
            }
            _ => {}
        }
    }

    /// Adds the effects that a word has wherever it stands.
    fn effect(&mut self, word: Keyword) {
        match word {
            Keyword::GetLock => self.effects |= Effects::LOCK,
            Keyword::ReleaseLock => self.effects |= Effects::MAY_UNPIN,
            Keyword::ReleaseAllLocks => self.effects |= Effects::RELEASE_LOCKS,
            Keyword::LastInsertId => self.effects |= Effects::LAST_INSERT_ID,
            Keyword::Identity if self.lead == Lead::Set => self.effects |= Effects::LAST_INSERT_ID,
            Keyword::SqlCalcFoundRows => self.effects |= Effects::CALC_FOUND_ROWS,
            _ => {}
        }
    }

    /// After a comma: whether further values and rows would change nothing.
    fn ignores_values(&self) -> bool {
        self.lead == Lead::Rest
            && self.depth > 0
            && self.clauses.inserts()
            && self.kill == KillSearch::Nothing
            && !self.similarity.counts_arguments()
    }

    fn decide(&mut self, class: StatementClass, lead: Lead) {
        self.class = class;
        self.lead = lead;
    }

    /// Raises the class of a read that turns out to lock or write.
    fn raise(&mut self, class: StatementClass) {
        if self.class == StatementClass::Read
            || (self.class == StatementClass::LockingRead && class == StatementClass::Write)
        {
            self.class = class;
        }
    }

    fn found_rows(&self) -> FoundRows {
        if self.is_block {
            FoundRows::Indirect
        } else if self.defines_routine() {
            FoundRows::Unchanged
        } else if self.lead == Lead::Explain(false) && self.clauses.describes_table() {
            FoundRows::Returned
        } else {
            self.clauses.found_rows(self.lead == Lead::Query)
        }
    }

    /// Adds the statement to the facts of the text.
    fn finish(mut self, scan: &mut StatementFacts) {
        if self.lead == Lead::Start && self.previous.is_none() {
            return;
        }
        if self.lead == Lead::Start {
            self.class = StatementClass::Other;
        }
        if matches!(self.class, StatementClass::Read | StatementClass::Neutral) {
            self.effects |= self.questions.effects;
        }
        if self.effects.contains(Effects::NAMES_USER_VARIABLE) && !self.shows_all_assignments() {
            self.effects |= Effects::USER_VARIABLE;
        }
        if self.runs_kill() {
            self.effects |= Effects::KILLS;
        }
        if self.account_change.is_found() {
            self.effects |= Effects::CHANGES_ACCOUNTS;
        }
        self.tell_names(scan);
        scan.workload = scan.workload.max(self.similarity.class(self.class));
        scan.uses_local_index |= self.similarity.uses_local_index;
        scan.calls_only_vectors = scan.statements == 0 && self.similarity.knows_all(&scan.calls);
        if self.release != Release::All {
            self.effects = self.effects.without(Effects::RELEASE_LOCKS);
        }
        scan.needs_select |= self.needs_select && !scan.found_rows.is_replaced();
        scan.needs_last_gtid |= self.needs_last_gtid;
        scan.defines_routine |= scan.statements == 0 && self.defines_routine();
        scan.needs_row_count |= self.needs_row_count && scan.statements == 0;
        scan.found_rows = match scan.statements {
            0 => self.found_rows(),
            _ => scan.found_rows.then(self.found_rows()),
        };
        scan.selects |= self.lead == Lead::Query || self.effects.contains(Effects::CALC_FOUND_ROWS);
        if scan.statements > 0 && !scan.needs_select {
            // The statement reads the counts of an earlier statement in the same text.
            self.effects = self.effects.without(Effects::FOUND_ROWS);
        }
        scan.add(self.class, self.effects);
    }
}

#[cfg(test)]
mod tests;
