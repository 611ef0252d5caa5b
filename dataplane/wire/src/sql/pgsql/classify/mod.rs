//! Class and effects of PostgreSQL text.

mod calls;
mod words;

use super::body::Body;
use super::fields::{FromList, Selection};
use super::lexer::Lexer;
use super::names;
use super::questions::{self, Questions};
use super::session::SessionChange;
use super::similarity::{self, Similarity};
use crate::sql::keyword::Keyword;
use crate::sql::token::Token;
use crate::sql::{Effects, Hints, StatementClass, StatementFacts, Suspects};

/// Deeper parentheses are not followed: such a statement is never a plain read.
const MAX_DEPTH: u32 = 1000;

/// Stands for a name that cannot be built in.
const FOREIGN_NAME: &[u8] = b"\"";

/// Reads all of `sql` and fills class, effects and count of `scan`.
/// Returns the length of the part in which values and code can be told apart.
pub(super) fn classify(sql: &[u8], backslash: bool, scan: &mut StatementFacts) -> usize {
    let mut lexer = Lexer::new(sql, backslash);
    let mut statement = Statement::default();
    let mut start = 0;
    let mut has_transaction_control = false;
    loop {
        let token = lexer.next();
        // Semicolons in parentheses separate the actions of CREATE RULE.
        let is_over = token == Token::Symbol(b';')
            && statement.depth == 0
            && (statement.lead != Lead::Body || statement.body.is_over());
        if !is_over && token != Token::End {
            scan.names_table |= matches!(token, Token::Word(Keyword::From | Keyword::Table, _));
            match token {
                Token::String(body) if statement.lead == Lead::Do => {
                    names::add_block(body, &mut scan.names)
                }
                _ => scan.names.add_pgsql_token(token),
            }
            scan.reads_strings |= matches!(
                (token, statement.lead),
                (Token::String(_), Lead::Do | Lead::Set)
            );
            statement.on_token(token);
            if matches!(token, Token::Symbol(b',')) && statement.ignores_values() {
                lexer.skip_values(&mut scan.names);
            }
            continue;
        }
        has_transaction_control |= matches!(statement.class, StatementClass::Transaction(_));
        if statement.changes_session() {
            SessionChange::read(&sql[start..lexer.position()], backslash, &mut scan.changes);
        }
        if statement.has_dot && statement.from_list == FromList::HasFunction {
            statement.note_fields_of_functions(&sql[start..lexer.position()], backslash);
        }
        if statement.runs_text {
            statement.hidden(&sql[start..lexer.position()]);
        }
        let class = statement.class;
        if class == StatementClass::Neutral || statement.questions.names_setting() {
            questions::note_read_settings(&sql[start..lexer.position()], backslash, scan);
        }
        let earlier = scan.statements;
        statement.finish(scan);
        if scan.statements > earlier && !scan.prelude.is_followed {
            super::Prelude::add(scan, &sql[start..lexer.position()], class);
        }
        if token == Token::End {
            break;
        }
        (statement, start) = (Statement::default(), lexer.position());
    }
    if has_transaction_control && scan.statements > 1 {
        // Only the server knows which changes a rollback undoes.
        scan.changes.iter_mut().for_each(SessionChange::doubt);
    }
    scan.hints = lexer.first_comment().and_then(Hints::read);
    if lexer.has_escaped_names() {
        // The escaped name may be any function, or the schema of temporary objects.
        scan.effects |= Effects::AMBIGUOUS | Effects::CALLS_UNKNOWN | Effects::TEMP_TABLE;
        scan.calls.push("".into());
        scan.calls_only_vectors = false;
    }
    if scan.effects.contains(Effects::AMBIGUOUS) {
        scan.class = StatementClass::Other;
        scan.is_harmless_mix = false;
    }
    lexer.certain_end()
}

/// The position in a statement, which decides the meaning of the next word.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Lead {
    /// Nothing read yet.
    #[default]
    Start,
    /// The class is decided; only effects can be added.
    Rest,
    /// In a query: locking clauses, INTO, data-modifying WITH.
    Query,
    /// After EXPLAIN; `true` with ANALYZE.
    Explain(bool),
    /// After CREATE, before the kind of object.
    Create,
    /// After `CREATE TEMP`: `ON COMMIT DROP` may follow.
    CreateTemp,
    /// After CREATE FUNCTION or PROCEDURE: `BEGIN ATOMIC` may follow.
    CreateRoutine,
    /// In a `BEGIN ATOMIC` body, whose semicolons do not end the statement.
    Body,
    Begin,
    Start2,
    Commit,
    Rollback,
    Prepare,
    Declare,
    /// Right after COPY: a table, or a query in parentheses.
    CopySource,
    /// After COPY's table: its columns, then FROM or TO.
    Copy,
    /// After COPY's query: TO STDOUT, a file or a program.
    CopyTarget,
    /// In COPY's options, whose parentheses are not calls.
    CopyOptions,
    Set,
    Discard,
    /// DO, whose text may hide anything.
    Do,
    Deallocate,
}

/// One statement of the text.
#[derive(Debug, Default)]
struct Statement<'a> {
    class: StatementClass,
    effects: Effects,
    /// A read-only transaction forbids the statement.
    writes: bool,
    lead: Lead,
    /// The keyword of the previous token; `Unknown` if that was not a word.
    previous: Option<Keyword>,
    /// The previous token, if it was a name. The name is a function if `(` follows.
    name: Option<&'a [u8]>,
    /// The last name in quotes.
    quoted: &'a [u8],
    /// The unknown functions that the statement calls. An empty name stands for code without a
    /// name.
    calls: Vec<Box<str>>,
    /// The state that a DO block may leave.
    suspects: Suspects,
    needs_reset: bool,
    /// A DO block sets a custom setting for its transaction.
    names_settings: bool,
    /// A DO block may set `client_min_messages`.
    hides_warnings: bool,
    /// The statement calls the function behind `pg_prepared_statements`, or a DO block uses either.
    lists_statements: bool,
    /// The statement calls a function that runs a text, such as `query_to_xml`.
    runs_text: bool,
    /// The qualifier before the dot of `name`, or of the next name.
    qualifier: Option<&'a [u8]>,
    /// The name is a table, an alias or a type, so parentheses after it are not a call.
    is_relation: bool,
    /// The previous token, if it was a name, a dot or a closing parenthesis; otherwise empty.
    last: &'a [u8],
    /// The value of `last` before `name`; `None` if the name is quoted, and so not a word of the
    /// grammar.
    before: Option<&'a [u8]>,
    /// The name is the right side of a comparison, so a read does not show its value to the client.
    is_compared: bool,
    selection: Selection,
    from_list: FromList,
    has_dot: bool,
    depth: u32,
    /// The statement creates a temporary object that outlives the transaction.
    temporary: bool,
    /// The statement is the query in the parentheses of a COPY.
    is_copied: bool,
    /// The statement has an INSERT or MERGE.
    inserts: bool,
    /// RETURNING follows the last INSERT or MERGE.
    returns: bool,
    /// The previous token was an INTO that does not belong to INSERT or MERGE.
    is_after_into: bool,
    selects_into: bool,
    /// The body of a routine.
    body: Body,
    questions: Questions,
    similarity: Similarity<'a>,
}

impl<'a> Statement<'a> {
    fn on_token(&mut self, token: Token<'a>) {
        let mut keyword = Keyword::Unknown;
        let mut name = None;
        self.questions.on_token(token);
        self.similarity.on_token(token);
        self.note_temporary_schema(token);
        if self.lead == Lead::CopyTarget {
            self.on_copy_target(token);
        }
        match token {
            Token::Word(word, text) => {
                keyword = word;
                name = Some(text);
                self.before = Some(self.last);
                self.on_name();
                self.is_relation |= self.lead == Lead::Start;
                self.note_insert(word);
                self.on_word(word, text);
            }
            Token::Quoted(text) => {
                // An option, which may be ANALYZE.
                if matches!(self.lead, Lead::Explain(_)) {
                    self.lead = Lead::Explain(true);
                }
                // No built-in function or schema is spelled with capitals.
                name = Some(if text.iter().any(u8::is_ascii_uppercase) {
                    FOREIGN_NAME
                } else {
                    text
                });
                self.quoted = text;
                self.before = None;
                self.on_name();
                self.on_word(Keyword::Unknown, text);
            }
            Token::Symbol(b'(') => self.open(),
            Token::Symbol(b')') => {
                self.depth = self.depth.saturating_sub(1);
                if self.depth == 0 && std::mem::take(&mut self.is_copied) {
                    self.lead = Lead::CopyTarget;
                }
            }
            Token::String(body) if self.lead == Lead::Do => self.hidden(body),
            _ => {}
        }
        self.selection = self.selection.after(token);
        self.from_list = self.from_list.after(token);
        if let (Selection::Field, Some(field)) = (self.selection, name) {
            self.on_call(field);
        }
        if self.lead == Lead::Start && !matches!(token, Token::Symbol(b'(')) {
            self.decide(StatementClass::Other, Lead::Rest);
        }
        match token {
            Token::Symbol(b'.') => {
                self.qualifier = self.name;
                self.has_dot = true;
            }
            Token::Word(..) | Token::Quoted(_) => {}
            _ => (self.qualifier, self.is_relation) = (None, false),
        }
        self.is_compared = match token {
            Token::Symbol(b'=') => true,
            // `<>`, but not the `=>` of an argument.
            Token::Symbol(b'>') => !self.is_compared,
            Token::Symbol(b'.') => self.is_compared,
            Token::Word(..) | Token::Quoted(_) => self.is_compared && self.name.is_none(),
            _ => false,
        };
        self.last = match token {
            Token::Word(_, text) | Token::Quoted(text) => text,
            Token::Symbol(b'.') => b".",
            Token::Symbol(b')') => b")",
            _ => b"",
        };
        self.note_into(keyword);
        self.previous = Some(keyword);
        self.name = name;
    }

    /// Notes a use of `pg_temp`, the connection's own schema. Objects in that schema, and a search
    /// path that leads there, stay on the connection.
    fn note_temporary_schema(&mut self, token: Token<'a>) {
        const SCHEMA: &[u8] = b"pg_temp";
        let names_it = match token {
            Token::Word(_, text) | Token::Quoted(text) => text.eq_ignore_ascii_case(SCHEMA),
            Token::String(body) if self.lead == Lead::Set => body
                .windows(SCHEMA.len())
                .any(|part| part.eq_ignore_ascii_case(SCHEMA)),
            _ => false,
        };
        if names_it {
            self.effects |= Effects::TEMP_TABLE;
        }
        if matches!(token, Token::Word(_, text) | Token::Quoted(text) if text.first() == Some(&b'_') && is_reserved(text))
        {
            self.effects |= Effects::RESERVED_NAME;
        }
    }

    /// Only a COPY to the client is a read: a file or a program needs a particular server.
    fn on_copy_target(&mut self, token: Token<'a>) {
        match token {
            Token::Word(Keyword::To, _) => {}
            Token::Word(Keyword::Stdout, _) => self.lead = Lead::CopyOptions,
            _ => self.decide(StatementClass::Write, Lead::CopyOptions),
        }
    }

    /// After a comma: whether further values and rows would change nothing.
    fn ignores_values(&self) -> bool {
        self.lead == Lead::Rest
            && self.depth > 0
            && self.class == StatementClass::Write
            && !self.is_copied
    }

    fn decide(&mut self, class: StatementClass, lead: Lead) {
        self.writes |= class == StatementClass::Write;
        self.class = class;
        self.lead = lead;
    }

    fn decide_with(&mut self, class: StatementClass, effects: Effects) {
        self.decide(class, Lead::Rest);
        self.effects |= effects;
    }

    /// Raises the class of a read that turns out to lock or write.
    fn raise(&mut self, class: StatementClass) {
        self.writes |= class == StatementClass::Write;
        if self.class == StatementClass::Read
            || (self.class == StatementClass::LockingRead && class == StatementClass::Write)
        {
            self.class = class;
        }
    }

    fn changes_session(&self) -> bool {
        self.class == StatementClass::Set
            || self
                .effects
                .intersects(Effects::SET_CONFIG | Effects::DISCARD_ALL)
            || self.lead == Lead::Deallocate
    }

    /// Adds the statement to the facts of the text.
    fn finish(mut self, scan: &mut StatementFacts) {
        if self.lead == Lead::Start {
            if self.previous.is_none() {
                return;
            }
            self.class = StatementClass::Other;
        }
        if matches!(self.class, StatementClass::Read | StatementClass::Neutral) {
            self.effects |= self.questions.finish();
        }
        if self.suspects.are_too_many() {
            self.effects |= Effects::HIDDEN;
        }
        if self.temporary {
            self.effects |= Effects::TEMP_TABLE;
        }
        if self.class == StatementClass::Set && !self.effects.contains(Effects::TRANSACTION_SETTING)
        {
            self.effects |= Effects::SESSION_SETTING;
        }
        scan.workload = scan.workload.max(self.similarity.class(self.class));
        scan.selects_into |= self.selects_into;
        scan.calls_only_vectors = scan.statements == 0 && similarity::knows_all(&self.calls);
        let takes_ids = Effects::NEXTVAL | Effects::READS_CLIENT;
        scan.hides_ids |= (self.inserts || self.effects.intersects(takes_ids)) && !self.returns;
        // `COPY table TO STDOUT` begins like a write.
        let writes = scan.writes || self.writes && self.class != StatementClass::Read;
        // `set_config` has the class of a write, but locks nothing.
        let only_sets = self.class == StatementClass::Write && !self.writes;
        let had_locks = scan.leaves_locks;
        scan.add(self.class, self.effects);
        scan.writes = writes;
        scan.leaves_locks &= had_locks || !only_sets;
        scan.suspects.join(&self.suspects);
        scan.needs_reset |= self.needs_reset;
        if self.suspects.has_dynamic_sql() {
            scan.names.open();
        }
        if self.lists_statements {
            scan.names_table = true;
            scan.names.add(b"pg_prepared_statements");
        }
        if self.hides_warnings {
            scan.changes
                .push(SessionChange::Local("client_min_messages".into()));
        }
        if self.names_settings {
            scan.changes.push(SessionChange::Local(String::new()));
        }
        for name in self.calls.drain(..) {
            if !scan.calls.contains(&name) {
                scan.calls.push(name);
            }
        }
    }
}

/// The prefix of all statement names that the proxy prepares on servers.
pub const RESERVED_PREFIX: &[u8] = b"__qsql_";

fn is_reserved(name: &[u8]) -> bool {
    name.get(..RESERVED_PREFIX.len())
        .is_some_and(|start| start.eq_ignore_ascii_case(RESERVED_PREFIX))
}

#[cfg(test)]
mod tests;
