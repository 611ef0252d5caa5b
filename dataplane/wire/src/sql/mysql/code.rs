//! Bodies of stored routines, triggers and views, and the expressions of column defaults.

use std::collections::HashSet;

use super::lexer::Lexer;
use super::questions::asks_role;
use super::schemas::named_schemas;
use super::{composed, dynamic, functions, optional_setting, plain};
use crate::sql::code::{Code, Cursor, Word, lower};
use crate::sql::token::Token;
use crate::sql::{Lifelong, ScanOptions, Suspect};

/// Scans a body that was defined under `sql_mode`. `parameters` are its routine's parameter names.
#[must_use]
pub fn read_mysql_code(body: &[u8], sql_mode: &str, parameters: &[&str]) -> Code {
    let mut reader = Reader::default();
    (reader.locals).extend(parameters.iter().map(|name| name.to_lowercase()));
    let mut lexer = lexer(body, sql_mode);
    let words = Word::all(body, || (lexer.next(), lexer.span()));
    if lexer.is_ambiguous() {
        reader.keep(Lifelong::Unreadable);
    }
    Cursor::all(&words).for_each(|here| reader.on_token(here));
    if reader.sets_next_transaction {
        reader.keep(Lifelong::Setting);
    }
    let strings = composed::strings(body, &options(sql_mode));
    dynamic::note_dynamic_sql(&words, &strings, &mut reader.code);
    plain::note_words(&words, &mut reader.code.effects);
    reader.code.effects.writes |= Cursor::all(&words).any(|here| asks_role(here.token(0)));
    reader.code.schemas = named_schemas(&words);
    reader.code.finished()
}

/// Whether `information_schema` may have hidden code in this body. It drops the escapes in strings,
/// so that `'it''s'` reads `'it's'` there, and the code up to the next quote looks like a string.
#[must_use]
pub fn may_be_garbled(body: &[u8], sql_mode: &str) -> bool {
    let mut lexer = lexer(body, sql_mode);
    let tokens = std::iter::repeat_with(|| (lexer.next(), lexer.span()));
    let mut tokens = tokens.take_while(|(token, _)| *token != Token::End);
    let is_text = |byte: &u8| !b"@(;\\'\"`#".contains(byte);
    tokens.any(|(token, span)| {
        let Token::String(inner) = token else {
            return false;
        };
        let is_closed = inner.len() + 2 <= span.len();
        let touches_word = body.get(span.end).is_some_and(u8::is_ascii_alphanumeric);
        !is_closed || touches_word || !inner.iter().all(is_text)
    })
}

fn lexer<'a>(body: &'a [u8], sql_mode: &str) -> Lexer<'a> {
    let options = options(sql_mode);
    Lexer::new(body, options.backslash_escapes, options.ansi_quotes)
}

fn options(sql_mode: &str) -> ScanOptions {
    ScanOptions {
        backslash_escapes: !sql_mode.contains("NO_BACKSLASH_ESCAPES"),
        ansi_quotes: sql_mode.contains("ANSI_QUOTES"),
        ..ScanOptions::MYSQL
    }
}

/// Whether a call of this name is taken for a built-in function, without a look at the catalog.
#[must_use]
pub fn is_mysql_builtin(name: &str) -> bool {
    functions::is_known(name.as_bytes())
}

/// The part of a statement that the scan is in.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Clause {
    #[default]
    Other,
    /// A statement whose SET names columns.
    Columns,
    /// A SET statement.
    Set,
    Declare,
    /// The rest of a statement after RENAME.
    Rename,
    /// A list in which each user variable gets a value: after INTO, or the arguments of CALL.
    Targets,
}

#[derive(Default)]
struct Reader {
    code: Code,
    /// Parameters and declared variables. A SET of any other name sets a system variable.
    locals: HashSet<String>,
    clause: Clause,
    depth: u32,
    /// An earlier statement of the body has produced an insert id or counts of its own.
    has_inserted: bool,
    has_counted: bool,
    /// The current statement will have done so at its semicolon.
    inserts: bool,
    counts: bool,
    /// No START TRANSACTION has followed a SET TRANSACTION yet.
    sets_next_transaction: bool,
}

impl Reader {
    fn on_token(&mut self, here: Cursor<'_>) {
        self.code.names.add_token(here.token(0));
        let begins_item = self.depth == 0 && here.is(-1, b',');
        if self.clause == Clause::Set && (begins_item || here.word(-1) == "set") {
            self.assignment(here);
        }
        if self.clause == Clause::Declare && (begins_item || here.word(-1) == "declare") {
            self.locals.extend(here.name(0).map(str::to_owned));
        }
        match here.token(0) {
            Token::Symbol(b';') => {
                (self.clause, self.depth) = (Clause::Other, 0);
                (self.has_inserted, self.has_counted) = (self.inserts, self.counts);
            }
            Token::Symbol(b'(') => self.depth += 1,
            Token::Symbol(b')') => self.depth = self.depth.saturating_sub(1),
            Token::UserVariable => self.user_variable(here),
            Token::Word(..) | Token::Quoted(_) => self.name(here),
            _ => {}
        }
    }

    fn assignment(&mut self, here: Cursor<'_>) {
        match (here.token(0), here.name(0), here.name(1)) {
            (Token::UserVariable, ..) => {}
            (Token::SystemVariable(scope, _), ..) if scope.eq_ignore_ascii_case(b"global") => {}
            (Token::SystemVariable(_, name), ..) => self.setting(&lower(name)),
            (_, Some("new" | "old"), _) if here.is(1, b'.') => {}
            (_, Some(name), _) if self.is_local(name) => self.code.effects.causes_report = true,
            // The second item of SET TRANSACTION.
            (_, Some("read" | "isolation" | "global"), _) => {}
            (_, Some("transaction"), _) => self.sets_next_transaction = true,
            (_, Some("session" | "local"), Some("transaction")) => {
                self.setting("transaction_isolation");
                self.setting("transaction_read_only");
            }
            (_, Some("session" | "local"), Some(name)) | (_, Some(name), _) => self.setting(name),
            (_, None, _) => self.keep(Lifelong::Setting),
        }
    }

    /// Whether a SET of `name` needs no question. The scan knows no scopes, so a local variable that
    /// is named like a setting is asked for too.
    fn is_local(&self, name: &str) -> bool {
        self.locals.contains(name) && (name == "timestamp" || optional_setting(name).is_none())
    }

    fn setting(&mut self, name: &str) {
        self.code.effects.causes_report = true;
        match name {
            // Each response shows the first, and a server restores the second when the code ends.
            "autocommit" | "sql_mode" => {}
            // Unless it is set, its value is the present time.
            "timestamp" => self.keep(Lifelong::Setting),
            _ if optional_setting(name).is_none() => self.keep(Lifelong::Setting),
            _ => self.suspect(Some(Suspect::Setting(name.into()))),
        }
    }

    /// A read leaves nothing, and finds the session's own value.
    fn user_variable(&mut self, here: Cursor<'_>) {
        self.code.effects.causes_report = true;
        let is_condition = here.is(-1, b'(')
            || matches!(
                here.word(-1),
                "if" | "elseif" | "when" | "where" | "and" | "or" | "not" | "while" | "until"
            );
        let is_target = self.clause == Clause::Targets || here.is(1, b':');
        let name = lower(&here.text()[1..]);
        let name = name.trim_matches(['`', '\'', '"']);
        if is_target || here.is(1, b'=') && !is_condition {
            self.suspect(plain(name.as_bytes()).map(Suspect::Variable));
        } else {
            (self.code.effects.typed_variables).add(Suspect::Variable(name.into()));
        }
    }

    fn keep(&mut self, reason: Lifelong) {
        self.code.effects.keep(reason);
    }

    /// Notes state that a server can show only by its name. `None` stands for a name that is not plain.
    fn suspect(&mut self, suspect: Option<Suspect>) {
        match suspect {
            Some(suspect) => self.code.effects.suspects.add(suspect),
            None => self.keep(Lifelong::Name),
        }
    }

    fn name(&mut self, here: Cursor<'_>) {
        let name = here.name(0).unwrap_or_default();
        let is_qualified = here.is(-1, b'.');
        if here.is(1, b'.') {
            return self.code.qualifiers.push(name.into());
        }
        let before = here.word(if is_qualified { -3 } else { -1 });
        let is_relation = matches!(
            before,
            "into" | "insert" | "table" | "exists" | "references" | "with"
        );
        let is_builtin = !is_qualified && functions::is_known(here.word(0).as_bytes());
        if before == "call" || here.is(1, b'(') && !is_builtin && !is_relation {
            let schema = here.name(-2).filter(|_| is_qualified);
            let call = schema.map_or(name.into(), |schema| format!("{schema}.{name}"));
            self.code.calls.push(call.into());
        }
        if here.is(1, b'(') {
            self.function(here, name);
        }
        if is_qualified {
            // MariaDB's Oracle mode: `sequence.nextval`.
            if matches!(name, "nextval" | "currval") {
                self.keep(Lifelong::OtherState);
            }
        } else if here.is(1, b':') && here.is(2, b'=') && !self.locals.contains(name) {
            self.setting(name);
        } else {
            self.keyword(here);
        }
    }

    fn function(&mut self, here: Cursor<'_>, name: &str) {
        match name {
            "get_lock" => self.suspect(lock(here)),
            // The session may be pinned by this lock.
            "release_lock" => self.code.effects.suspects.extend(lock(here)),
            "service_get_read_locks" | "service_get_write_locks" => self.keep(Lifelong::Library),
            "connection_id" | "ps_current_thread_id" => self.code.note_connection_id(here),
            "nextval" | "setval" | "lastval" => self.keep(Lifelong::OtherState),
            // A server restores the id after a function or trigger, and the session reads it after a
            // CALL.
            "last_insert_id" if !here.is(2, b')') => self.inserts = true,
            "last_insert_id" if !self.has_inserted => {
                self.code.effects.earlier.insert_id = true;
                self.code.effects.reads_numbers = true;
            }
            "row_count" | "found_rows" if !self.has_counted => {
                self.code.effects.earlier.row_count |= name == "row_count";
                self.code.effects.earlier.found_rows |= name == "found_rows";
                self.code.effects.reads_numbers = true;
                self.keep(Lifelong::EarlierResult);
            }
            _ => {}
        }
    }

    fn keyword(&mut self, here: Cursor<'_>) {
        let before = here.word(-1);
        let word = here.word(0);
        self.counts |= word == "execute";
        match word {
            "insert" | "replace" if here.is(1, b'(') => {}
            "update" if before == "for" => {}
            "insert" | "replace" | "update" | "delete" | "load" => {
                self.inserts |= word == "insert";
                (self.clause, self.counts) = (Clause::Columns, true);
                self.code.effects.writes = true;
            }
            "signal" | "resignal" => self.clause = Clause::Columns,
            "select" => self.counts = true,
            "set" if self.clause != Clause::Columns && !plain::names_type(here) => {
                self.clause = Clause::Set;
            }
            "declare" => self.clause = Clause::Declare,
            // The columns of a cursor's query are no variables.
            "for" if self.clause == Clause::Declare => self.clause = Clause::Other,
            "into" if self.clause != Clause::Columns => self.clause = Clause::Targets,
            "call" => (self.clause, self.counts) = (Clause::Targets, true),
            "from" if self.clause == Clause::Targets && self.depth == 0 => {
                self.clause = Clause::Other
            }
            "start" if here.word(1) == "transaction" => self.sets_next_transaction = false,
            "create" | "alter" | "drop" | "truncate" => self.code.effects.writes = true,
            // The table may be temporary, and keeps the connection under its new name.
            "rename" | "to" | "as" if word == "rename" || self.clause == Clause::Rename => {
                (self.clause, self.code.effects.writes) = (Clause::Rename, true);
                if !matches!(here.word(1), "table" | "to" | "as" | "column") {
                    self.code.effects.suspects.extend(table(here.after(1)));
                }
            }
            // The session may be pinned by this table.
            "temporary" if before == "drop" => {
                self.code.effects.causes_report = true;
                self.code.effects.suspects.extend(temporary_table(here));
            }
            "temporary" if matches!(before, "create" | "replace") => {
                self.code.effects.causes_report = true;
                self.suspect(temporary_table(here));
            }
            "handler" if here.word(2) == "open" || here.is(2, b'.') && here.word(4) == "open" => {
                self.keep(Lifelong::OtherState)
            }
            "xa" | "backup" if begins_statement(here) => self.keep(Lifelong::OtherState),
            "value" if matches!(before, "next" | "previous") => self.keep(Lifelong::OtherState),
            _ => {}
        }
    }
}

/// The table of the `TEMPORARY TABLE` at `here`.
fn temporary_table(here: Cursor<'_>) -> Option<Suspect> {
    let is_condition = |here: &Cursor<'_>| matches!(here.word(0), "if" | "not" | "exists");
    table(here.after(2).skip(is_condition))
}

/// The table whose name begins at `first`, as the body spells it: the case of its name may count.
fn table(first: Cursor<'_>) -> Option<Suspect> {
    let spelling = |offset| match first.token(offset) {
        Token::Word(_, name) | Token::Quoted(name) => plain(name),
        _ => None,
    };
    let (schema, name) = if first.is(1, b'.') {
        (spelling(0)?, spelling(2)?)
    } else {
        ("".into(), spelling(0)?)
    };
    Some(Suspect::Table { schema, name })
}

pub(super) fn begins_statement(here: Cursor<'_>) -> bool {
    here.begins_statement() || matches!(here.word(-1), "do" | "repeat")
}

/// The lock that the call at `here` names, if its first argument is a plain string.
fn lock(here: Cursor<'_>) -> Option<Suspect> {
    let name = plain(here.string(2)?)?;
    (here.is(3, b',') || here.is(3, b')')).then(|| Suspect::Lock(format!("'{name}'").into()))
}

/// The name, if it means the same within any quotes, in any character set and `sql_mode`.
fn plain(name: &[u8]) -> Option<Box<str>> {
    let is_plain = |byte: &u8| (b' '..=b'~').contains(byte) && !b"'\"`\\".contains(byte);
    let is_usable = (1..=64).contains(&name.len()) && name.iter().all(is_plain);
    is_usable.then(|| String::from_utf8_lossy(name).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql::CodeEffects;

    fn read(body: &str) -> CodeEffects {
        read_mysql_code(body.as_bytes(), "", &["Result"]).effects
    }

    #[test]
    fn what_no_question_shows_pins_for_life() {
        for body in [
            "SET ROLE admin",
            "SET sql_log_bin = 0",
            "BEGIN DECLARE c CURSOR FOR SELECT id, timestamp FROM t; SET timestamp = 1; END",
            "SET TRANSACTION READ ONLY",
            "DO GET_LOCK(CONCAT('job', id), 0)",
            "HANDLER t OPEN",
            "DELETE FROM context WHERE id = connection_id()",
            "RETURN ROW_COUNT()",
            "nextval(`demo`.`s`)",
        ] {
            assert!(read(body).keeps.is_some(), "{body}");
        }
    }

    #[test]
    fn other_state_is_suspected_by_its_name() {
        for (body, expected) in [
            (
                "CREATE TEMPORARY TABLE T AS SELECT 1",
                r#"Table { schema: "", name: "T" }"#,
            ),
            (
                "CREATE TEMPORARY TABLE IF NOT EXISTS `A`.t (a INT)",
                r#"Table { schema: "A", name: "t" }"#,
            ),
            ("SELECT a, b FROM t INTO result, @B", r#"Variable("b")"#),
            ("IF x THEN SET @`a b` = 'a'; END IF", r#"Variable("a b")"#),
            (
                "ALTER TABLE t RENAME TO u",
                r#"Table { schema: "", name: "u" }"#,
            ),
            ("SELECT @n := 1", r#"Variable("n")"#),
            ("CALL p(1, @out)", r#"Variable("out")"#),
            (
                "GET DIAGNOSTICS CONDITION 1 @e = MESSAGE_TEXT",
                r#"Variable("e")"#,
            ),
            (
                "DECLARE CONTINUE HANDLER FOR NOT FOUND SET @done = 1",
                r#"Variable("done")"#,
            ),
            (
                "SET result = 1, SESSION foreign_key_checks = 0",
                r#"Setting("foreign_key_checks")"#,
            ),
            (
                "SET @@session.time_zone = '+01:00'",
                r#"Setting("time_zone")"#,
            ),
            (
                "BEGIN BEGIN DECLARE time_zone INT; END; SET time_zone = 'UTC'; END",
                r#"Setting("time_zone")"#,
            ),
            ("DO GET_LOCK('Job', 0)", r#"Lock("'Job'")"#),
        ] {
            let code = read(body);
            let found = Vec::from_iter(code.suspects.iter().map(|it| format!("{it:?}")));
            assert_eq!((code.keeps, &*found.join(" ")), (None, expected), "{body}");
        }
    }

    #[test]
    fn a_lost_escape_is_noticed_wherever_it_hides_code() {
        for (body, expected) in [
            ("SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'can't'", true),
            ("BEGIN SELECT '''; SET @a = 1; SELECT '''; END", true),
            (r"BEGIN SELECT 'a\'; CALL p; SELECT 'b'; END", true),
            ("INSERT INTO log VALUES ('insert', 'of a row: 50 %')", false),
        ] {
            assert_eq!(may_be_garbled(body.as_bytes(), ""), expected, "{body}");
        }
    }

    #[test]
    fn locals_columns_and_reads_keep_nothing() {
        for body in [
            "BEGIN DECLARE a, b DECIMAL(5, 2); SET a = f(1, 2), b = 2, result = 3; END",
            "BEGIN DECLARE s TEXT CHARACTER SET utf8mb4; SELECT v INTO s FROM t WHERE w = @w; END",
            "SET NEW.changed = NOW(), NEW.process = CONNECTION_ID()",
            "INSERT INTO audit (handler, execute, prepare, temporary) VALUES (1, 2, 3, 4)",
            "BEGIN SET TRANSACTION READ ONLY; START TRANSACTION; COMMIT; END",
            "BEGIN UPDATE numbers SET n = LAST_INSERT_ID(n + 1); RETURN LAST_INSERT_ID(); END",
            "UPDATE t SET v = 1, w = 'SET @a = 1'",
            "IF @quiet IS NULL OR @quiet = 0 THEN INSERT INTO log (who) VALUES (@who); END IF",
            "SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'no'",
            "BEGIN DECLARE EXIT HANDLER FOR SQLEXCEPTION ROLLBACK; DELETE FROM t; SELECT ROW_COUNT(); END",
        ] {
            let code = read(body);
            assert!(code.keeps.is_none() && code.suspects.is_empty(), "{body}");
        }
    }

    #[test]
    fn calls_and_schemas_are_noted() {
        let body = b"BEGIN CALL P; INSERT INTO audit.log (a) VALUES (Lib.f(1), g(), abs(1)); END";
        let code = read_mysql_code(body, "", &[]);
        assert_eq!(code.calls, ["g".into(), "lib.f".into(), "p".into()]);
        assert_eq!(code.qualifiers, ["audit".into(), "lib".into()]);
        assert!(code.effects.writes && !code.effects.reads_numbers);
        assert!(read("SELECT LAST_INSERT_ID()").reads_numbers);
        assert!(read("RETURN @@global.read_only").writes && !read("RETURN @@port").writes);
    }
}
