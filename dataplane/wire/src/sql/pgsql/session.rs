//! Parses a statement's changes to its session: SET, RESET, `set_config()`, DEALLOCATE.

use super::lexer::Lexer;
use super::set_config::{self, ConfigCall};
use crate::sql::keyword::Keyword;
use crate::sql::quote;
use crate::sql::token::Token;

/// The most values of one parameter.
const MAX_VALUES: usize = 64;
/// The longest value that a session tracks.
const LONGEST_VALUE: usize = 16 * 1024;
/// The longest name that a session tracks. PostgreSQL truncates the parts of longer names.
const LONGEST_NAME: usize = 63;

/// A change to the session that takes effect when its statement succeeds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SessionChange {
    /// A parameter, by its name in lower case, gets a value.
    Set(String, SettingValue),
    /// A parameter returns to its value at the start of the session.
    Reset(String),
    /// All parameters but the role return to their values at the start of the session.
    ResetAll,
    /// This parameter may have a new value, which only the server knows. An empty name stands for
    /// every parameter that is set.
    Unread(String),
    /// A call of `set_config` that becomes another variant once its parameters are bound.
    Call(Box<ConfigCall>),
    /// This parameter has another value until the transaction ends. The name is empty if the text
    /// does not show it.
    Local(String),
    /// The prepared statement of this name is gone.
    Deallocate(String),
    /// All prepared statements are gone, as after `DISCARD ALL`.
    DeallocateAll,
    /// A change that cannot be restored on another connection: the text does not show the name, or
    /// the parameter has side effects.
    Unfollowed,
}

/// A value as `set_config` takes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SettingValue {
    /// A literal in the text.
    Text(String),
    /// `$n`, which comes with Bind; counted from 1.
    Bound(u16),
}

impl SettingValue {
    /// The `$n` that ends at `end`.
    pub(super) fn parameter_before(sql: &[u8], end: usize) -> Option<Self> {
        let before = sql.get(..end)?;
        let digits = &before[before.iter().rposition(|byte| *byte == b'$')? + 1..];
        Some(Self::Bound(std::str::from_utf8(digits).ok()?.parse().ok()?))
    }

    /// The value's text, given the values of a Bind. A text is the same in the binary and text
    /// formats.
    pub(super) fn with(&self, values: &[Option<&[u8]>]) -> Option<String> {
        match self {
            Self::Text(text) => Some(text.clone()),
            Self::Bound(number) => {
                let value = (*values.get(usize::from(*number).checked_sub(1)?)?)?;
                std::str::from_utf8(value).ok().map(str::to_owned)
            }
        }
    }
}

impl SessionChange {
    /// Reads one statement that may change the session, and appends its changes.
    pub(super) fn read(sql: &[u8], backslash_escapes: bool, changes: &mut Vec<Self>) {
        let mut parser = Parser {
            sql,
            lexer: Lexer::new(sql, backslash_escapes),
            token: Token::End,
            backslash_escapes,
            named: None,
        };
        let known = changes.len();
        parser.advance();
        let is_read = parser.statement(changes).is_some();
        while parser.symbol(b';') {}
        if !is_read || parser.token != Token::End {
            changes.truncate(known);
            match parser.named {
                Some(name) => changes.push(Self::unread(name)),
                None => changes.extend(
                    set_config::read(sql, backslash_escapes).unwrap_or(vec![Self::Unfollowed]),
                ),
            }
        }
    }

    /// The change for a parameter whose new value the text does not show.
    pub(super) fn unread(name: String) -> Self {
        if is_of_transaction(&name) {
            Self::Local(name)
        } else if name.is_empty() || !is_plain_name(&name) {
            Self::Unfollowed
        } else {
            Self::Unread(name)
        }
    }

    /// Notes that the change may have been rolled back, so that the value must be read from the
    /// server.
    pub(super) fn doubt(&mut self) {
        match self {
            Self::Set(name, _) | Self::Reset(name) => *self = Self::unread(std::mem::take(name)),
            Self::ResetAll => *self = Self::Unread(String::new()),
            _ => {}
        }
    }

    /// The bytes of memory that the change takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let texts = match self {
            Self::Set(name, SettingValue::Text(value)) => name.len() + value.len(),
            Self::Set(name, SettingValue::Bound(_))
            | Self::Reset(name)
            | Self::Unread(name)
            | Self::Local(name)
            | Self::Deallocate(name) => name.len(),
            Self::Call(_) => size_of::<ConfigCall>(),
            Self::ResetAll | Self::DeallocateAll | Self::Unfollowed => 0,
        };
        size_of::<Self>() + texts
    }

    /// Whether the change depends on the values of a Bind.
    #[must_use]
    pub fn is_bound(&self) -> bool {
        matches!(self, Self::Call(_) | Self::Set(_, SettingValue::Bound(_)))
    }

    /// The change with the values of a Bind.
    #[must_use]
    pub fn bind(&self, values: &[Option<&[u8]>]) -> Self {
        match self {
            Self::Call(call) => call.change(values),
            Self::Set(name, bound @ SettingValue::Bound(_)) => match bound.with(values) {
                Some(text) => Self::set(name.clone(), text),
                None => Self::unread(name.clone()),
            },
            _ => self.clone(),
        }
    }

    /// The change for a parameter's new value: [`Self::Unfollowed`] if that value cannot be
    /// restored on another connection.
    #[must_use]
    pub fn set(name: String, value: String) -> Self {
        let is_followed = match name.as_str() {
            // The lexer assumes this value anyway.
            "standard_conforming_strings" => ["on", "true", "yes", "1"]
                .iter()
                .any(|on| on.eq_ignore_ascii_case(&value)),
            // Any other value would end the connection while it is idle in the pool or serves
            // another client.
            "idle_session_timeout" => value == "0",
            // With `pg_temp` in the path, later objects may be temporary although no statement says
            // so.
            "search_path" => !value.to_ascii_lowercase().contains("pg_temp"),
            "backslash_quote"
            | "local_preload_libraries"
            | "seed"
            | "session_authorization"
            | "session_preload_libraries" => false,
            // A connection that has ever had a temporary table refuses this parameter.
            "temp_buffers" => false,
            _ => is_plain_name(&name),
        };
        if is_followed && value.len() <= LONGEST_VALUE {
            Self::Set(name, SettingValue::Text(value))
        } else {
            Self::Unfollowed
        }
    }
}

/// Parses one statement. Its methods return `None` for text that is not understood or not tracked.
struct Parser<'a> {
    sql: &'a [u8],
    lexer: Lexer<'a>,
    token: Token<'a>,
    backslash_escapes: bool,
    /// The parameter of a SET, whether its value is understood or not.
    named: Option<String>,
}

impl Parser<'_> {
    fn advance(&mut self) {
        self.token = match self.lexer.next() {
            // `local.tenant` is a name.
            Token::Word(_, word) if self.sql.get(self.lexer.position()) == Some(&b'.') => {
                Token::Word(Keyword::Unknown, word)
            }
            token => token,
        };
    }

    fn is(&self, wanted: Keyword) -> bool {
        matches!(self.token, Token::Word(word, _) if word == wanted)
    }

    fn keyword(&mut self, wanted: Keyword) -> bool {
        let found = self.is(wanted);
        if found {
            self.advance();
        }
        found
    }

    fn symbol(&mut self, wanted: u8) -> bool {
        let found = self.token == Token::Symbol(wanted);
        if found {
            self.advance();
        }
        found
    }

    fn expect(&mut self, wanted: u8) -> Option<()> {
        self.symbol(wanted).then_some(())
    }

    fn skip_rest(&mut self) -> Option<()> {
        while !matches!(self.token, Token::End | Token::Symbol(b';')) {
            self.advance();
        }
        Some(())
    }

    fn statement(&mut self, changes: &mut Vec<SessionChange>) -> Option<()> {
        if self.keyword(Keyword::Set) {
            self.set(changes)
        } else if self.keyword(Keyword::Reset) {
            self.reset(changes)
        } else if self.keyword(Keyword::Deallocate) {
            self.deallocate(changes)
        } else if self.keyword(Keyword::Discard) {
            changes.push(SessionChange::DeallocateAll);
            self.skip_rest()
        } else {
            self.keyword(Keyword::Select).then_some(())?;
            self.set_config(changes)
        }
    }

    fn set(&mut self, changes: &mut Vec<SessionChange>) -> Option<()> {
        // SET TRANSACTION and SET CONSTRAINTS end with the transaction.
        if self.is(Keyword::Transaction)
            || matches!(self.token, Token::Word(_, word) if word.eq_ignore_ascii_case(b"constraints"))
        {
            self.advance();
            return if self.symbol(b'.') {
                None
            } else {
                self.skip_rest()
            };
        }
        if self.keyword(Keyword::Local) {
            changes.push(SessionChange::Local(self.parameter().unwrap_or_default()));
            return self.skip_rest();
        }
        if self.keyword(Keyword::Session) && self.keyword(Keyword::Characteristics) {
            return self.characteristics(changes);
        }
        if self.keyword(Keyword::Authorization) {
            // `SESSION AUTHORIZATION DEFAULT` only resets the role.
            self.keyword(Keyword::Default).then_some(())?;
            changes.push(SessionChange::Unread("role".into()));
            return Some(());
        }
        let name = self.parameter()?;
        self.named = Some(name.clone());
        let is_default = self.keyword(Keyword::Default)
            || matches!(self.token, Token::End | Token::Symbol(b';')) && name == "client_encoding"
            || name == "timezone" && self.keyword(Keyword::Local);
        if is_default {
            return reset(name, changes);
        }
        let value = self.values(&name)?;
        if !is_of_transaction(&name) {
            changes.push(SessionChange::set(name, value));
        }
        Some(())
    }

    /// Reads the parameter of a SET, up to its values. Forms such as `NAMES 'x'` have no `=` or TO.
    fn parameter(&mut self) -> Option<String> {
        let special = match self.token {
            Token::Word(Keyword::Time, _) => "timezone",
            Token::Word(Keyword::Names, _) => "client_encoding",
            Token::Word(Keyword::Schema, _) => "search_path",
            Token::Word(Keyword::Role, _) => "role",
            _ => {
                let name = self.name()?;
                (self.keyword(Keyword::To) || self.symbol(b'=')).then_some(())?;
                return Some(name);
            }
        };
        self.advance();
        if special == "timezone" {
            self.keyword(Keyword::Zone).then_some(())?;
        } else if special == "role" && !self.keyword(Keyword::To) {
            self.symbol(b'=');
        }
        Some(special.to_owned())
    }

    fn reset(&mut self, changes: &mut Vec<SessionChange>) -> Option<()> {
        if self.keyword(Keyword::All) {
            changes.push(SessionChange::ResetAll);
            return Some(());
        }
        if self.is(Keyword::Transaction) {
            return self.skip_rest();
        }
        if self.keyword(Keyword::Time) {
            self.keyword(Keyword::Zone).then_some(())?;
            return reset("timezone".into(), changes);
        }
        if self.keyword(Keyword::Session) {
            self.keyword(Keyword::Authorization).then_some(())?;
            changes.push(SessionChange::Unread("role".into()));
            return Some(());
        }
        reset(self.name()?, changes)
    }

    fn deallocate(&mut self, changes: &mut Vec<SessionChange>) -> Option<()> {
        // A statement may have the name "prepare".
        if self.keyword(Keyword::Prepare)
            && !matches!(self.token, Token::Word(..) | Token::Quoted(_))
        {
            changes.push(SessionChange::Deallocate("prepare".into()));
        } else if self.keyword(Keyword::All) {
            changes.push(SessionChange::DeallocateAll);
        } else {
            changes.push(SessionChange::Deallocate(self.identifier()?));
        }
        Some(())
    }

    /// After SELECT: a list of `set_config('name', 'value' | $n, true | false)` and
    /// `current_setting('name')`, with or without names for the columns.
    fn set_config(&mut self, changes: &mut Vec<SessionChange>) -> Option<()> {
        loop {
            let mut function = self.identifier()?;
            if function == "pg_catalog" {
                self.expect(b'.')?;
                function = self.identifier()?;
            }
            self.expect(b'(')?;
            let name = self.argument()?;
            match function.as_str() {
                "set_config" => self.call(name, changes)?,
                "current_setting" => {}
                _ => return None,
            }
            self.expect(b')')?;
            if self.keyword(Keyword::As) {
                self.identifier()?;
            }
            if !self.symbol(b',') {
                return Some(());
            }
        }
    }

    /// The other arguments of `set_config`.
    fn call(&mut self, name: SettingValue, changes: &mut Vec<SessionChange>) -> Option<()> {
        self.expect(b',')?;
        let value = self.argument()?;
        self.expect(b',')?;
        if self.keyword(Keyword::True) {
            let name = Some(name);
            let is_local = Some(SettingValue::Text("true".into()));
            changes.push(ConfigCall { name, is_local }.into_change());
            return Some(());
        }
        self.keyword(Keyword::False).then_some(())?;
        let SettingValue::Text(name) = name else {
            return None;
        };
        let name = name.to_ascii_lowercase();
        match value {
            _ if is_of_transaction(&name) => {}
            SettingValue::Text(value) => changes.push(SessionChange::set(name, value)),
            bound @ SettingValue::Bound(_) => changes.push(SessionChange::Set(name, bound)),
        }
        Some(())
    }

    fn argument(&mut self) -> Option<SettingValue> {
        let value = match self.token {
            Token::String(inner) => {
                SettingValue::Text(plain_string(self.sql, inner, self.backslash_escapes)?)
            }
            Token::Symbol(b'$') => SettingValue::parameter_before(self.sql, self.lexer.position())?,
            _ => return None,
        };
        self.advance();
        Some(value)
    }

    /// A parameter's name: `Outer.Inner` or quoted.
    fn name(&mut self) -> Option<String> {
        let mut name = self.identifier()?;
        while self.symbol(b'.') {
            name.push('.');
            name.push_str(&self.identifier()?);
        }
        Some(name.to_ascii_lowercase())
    }

    /// A name as the server compares it.
    fn identifier(&mut self) -> Option<String> {
        let name = match self.token {
            Token::Word(_, word) => std::str::from_utf8(word).ok()?.to_ascii_lowercase(),
            Token::Quoted(inner) => std::str::from_utf8(inner).ok()?.replace("\"\"", "\""),
            _ => return None,
        };
        self.advance();
        Some(name)
    }

    /// The values of a SET in one text, as `set_config` takes it.
    fn values(&mut self, name: &str) -> Option<String> {
        let is_list_of_names = matches!(name, "search_path" | "temp_tablespaces");
        let mut all = String::new();
        // From PostgreSQL 19, NULL empties a list (`flatten_set_variable_args` in `guc_funcs.c`).
        if matches!(self.token, Token::Word(_, word) if word.eq_ignore_ascii_case(b"null")) {
            self.advance();
            return is_list_of_names.then_some(all);
        }
        for count in 0..MAX_VALUES {
            let value = self.value()?;
            if is_list_of_names {
                all.push_str(&quoted(&value));
            } else {
                all.push_str(&value);
            }
            if !self.symbol(b',') {
                // SET has rules of its own for an offset's sign and fraction.
                let is_offset = name == "timezone"
                    && !all.starts_with(|first: char| first.is_ascii_alphabetic());
                return (!is_offset && (count == 0 || is_list_of_names || name == "datestyle"))
                    .then_some(all);
            }
            all.push_str(", ");
        }
        None
    }

    fn value(&mut self) -> Option<String> {
        let is_negative = self.symbol(b'-');
        let has_sign = is_negative || self.symbol(b'+');
        let value = match self.token {
            // A server keeps the value, not the spelling: 007 is 7.
            Token::Number([b'0', next, ..]) if *next != b'.' => return None,
            Token::Number(number) => format!(
                "{}{}",
                if is_negative { "-" } else { "" },
                std::str::from_utf8(number).ok()?
            ),
            _ if has_sign => return None,
            Token::String(inner) => plain_string(self.sql, inner, self.backslash_escapes)?,
            _ => return self.identifier(),
        };
        self.advance();
        Some(value)
    }

    /// Parses `SET SESSION CHARACTERISTICS` into the parameters that it sets.
    fn characteristics(&mut self, changes: &mut Vec<SessionChange>) -> Option<()> {
        (self.keyword(Keyword::As) && self.keyword(Keyword::Transaction)).then_some(())?;
        loop {
            let (mode, value) = if self.keyword(Keyword::Isolation) {
                self.keyword(Keyword::Level).then_some(())?;
                let level = self.identifier()?;
                (
                    "isolation",
                    if level == "serializable" {
                        level
                    } else {
                        format!("{level} {}", self.identifier()?)
                    },
                )
            } else if self.keyword(Keyword::Read) {
                (
                    "read_only",
                    if self.identifier()? == "only" {
                        "on".into()
                    } else {
                        "off".into()
                    },
                )
            } else {
                let is_on = !self.keyword(Keyword::Not);
                self.keyword(Keyword::Deferrable).then_some(())?;
                ("deferrable", if is_on { "on".into() } else { "off".into() })
            };
            changes.push(SessionChange::set(
                format!("default_transaction_{mode}"),
                value,
            ));
            if !self.symbol(b',') && !matches!(self.token, Token::Word(..)) {
                return Some(());
            }
        }
    }
}

/// Whether a name needs no quoting in the proxy's own queries.
fn is_plain_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.');
    name.len() <= LONGEST_NAME && name.bytes().all(is_plain)
}

fn is_of_transaction(name: &str) -> bool {
    matches!(
        name,
        "transaction_isolation" | "transaction_read_only" | "transaction_deferrable"
    )
}

/// Notes that a parameter returns to its initial value. A transaction's parameters end with the
/// transaction anyway.
fn reset(name: String, changes: &mut Vec<SessionChange>) -> Option<()> {
    // Resetting `session_authorization` also resets the role.
    (name != "session_authorization").then_some(())?;
    if !is_of_transaction(&name) {
        changes.push(SessionChange::Reset(name));
    }
    Some(())
}

/// Quotes a name as PostgreSQL does in a list, except that a keyword needs no quotes here.
fn quoted(name: &str) -> String {
    let is_plain = name
        .bytes()
        .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_')
        && name.starts_with(|first: char| first.is_ascii_lowercase() || first == '_');
    if is_plain {
        name.to_owned()
    } else {
        quote::pgsql_identifier(name)
    }
}

/// The value of the string literal whose contents are the slice `inner` of `sql`; `None` if the
/// literal has escapes, which are not evaluated.
pub(super) fn plain_string(sql: &[u8], inner: &[u8], backslash_escapes: bool) -> Option<String> {
    let text = std::str::from_utf8(inner).ok()?;
    let start = (inner.as_ptr() as usize).checked_sub(sql.as_ptr() as usize)?;
    // Only a backslash or a prefix makes a string's value differ from its contents.
    match sql.get(start.checked_sub(1)?)? {
        // A quote that is not doubled means that the constant continues on another line.
        b'\'' if text.replace("''", "").contains('\'') => None,
        b'\'' if !text.contains('\\') => Some(text.replace("''", "'")),
        b'\'' => {
            let before = start.checked_sub(2).map_or(b' ', |at| sql[at]);
            let has_prefix = before.is_ascii_alphanumeric()
                || matches!(before, b'&' | b'_' | b'$')
                || before >= 0x80;
            (!has_prefix && !backslash_escapes).then(|| text.replace("''", "'"))
        }
        b'$' => Some(text.to_owned()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::SessionChange::{Deallocate, Reset, ResetAll, Unfollowed};
    use super::*;
    use crate::sql::{ScanOptions, StatementFacts, scan_pgsql};

    fn changes(sql: &str) -> Vec<SessionChange> {
        let mut facts = StatementFacts::new();
        scan_pgsql(sql.as_bytes(), &ScanOptions::PGSQL, &mut facts);
        facts.changes
    }

    fn unread(name: &str) -> SessionChange {
        SessionChange::Unread(name.into())
    }

    fn set(name: &str, value: &str) -> SessionChange {
        SessionChange::Set(name.into(), SettingValue::Text(value.into()))
    }

    #[test]
    fn every_form_of_set_and_reset() {
        for (sql, expected) in [
            ("SET work_mem = '8MB'", vec![set("work_mem", "8MB")]),
            ("set session Work_Mem to 64;", vec![set("work_mem", "64")]),
            (
                "SET search_path = mine, \"Odd\", 'x y'",
                vec![set("search_path", "mine, \"Odd\", \"x y\"")],
            ),
            ("SET search_path TO ''", vec![set("search_path", "\"\"")]),
            ("SET search_path = NULL", vec![set("search_path", "")]),
            ("SET search_path = 'null'", vec![set("search_path", "null")]),
            ("SET SCHEMA 'x'", vec![set("search_path", "x")]),
            (
                "SET DateStyle = ISO, DMY",
                vec![set("datestyle", "iso, dmy")],
            ),
            ("SET app.tenant = 'it''s'", vec![set("app.tenant", "it's")]),
            (
                "SET statement_timeout = -1",
                vec![set("statement_timeout", "-1")],
            ),
            (
                "SET synchronous_commit = local",
                vec![set("synchronous_commit", "local")],
            ),
            (
                "SET TIME ZONE 'Asia/Tokyo'",
                vec![set("timezone", "Asia/Tokyo")],
            ),
            ("SET TIME ZONE LOCAL", vec![Reset("timezone".into())]),
            ("SET TIME ZONE -7", vec![unread("timezone")]),
            ("SET NAMES 'utf8'", vec![set("client_encoding", "utf8")]),
            ("SET NAMES", vec![Reset("client_encoding".into())]),
            ("SET work_mem = DEFAULT", vec![Reset("work_mem".into())]),
            ("RESET TIME ZONE", vec![Reset("timezone".into())]),
            (
                "SET LOCAL work_mem = 64",
                vec![SessionChange::Local("work_mem".into())],
            ),
            (
                "SET LOCAL TIME ZONE 'UTC'",
                vec![SessionChange::Local("timezone".into())],
            ),
            (
                "SET LOCAL app.x = E'\\n'",
                vec![SessionChange::Local("app.x".into())],
            ),
            (
                "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY",
                vec![],
            ),
            ("SET CONSTRAINTS ALL DEFERRED", vec![]),
            ("SET ROLE x", vec![set("role", "x")]),
            ("SET role = none", vec![set("role", "none")]),
            ("RESET role", vec![Reset("role".into())]),
            ("SET ROLE TO DEFAULT", vec![Reset("role".into())]),
            ("SET idle_session_timeout = 5", vec![Unfollowed]),
            ("SET temp_buffers = '64MB'", vec![Unfollowed]),
            (
                "SET idle_session_timeout = 0",
                vec![set("idle_session_timeout", "0")],
            ),
            ("SET SESSION AUTHORIZATION bob", vec![Unfollowed]),
            ("RESET SESSION AUTHORIZATION", vec![unread("role")]),
            ("SET transaction_read_only = on", vec![]),
            ("SET standard_conforming_strings = off", vec![Unfollowed]),
            (
                "SET standard_conforming_strings = On",
                vec![set("standard_conforming_strings", "on")],
            ),
            ("SET search_path = public, pg_temp", vec![Unfollowed]),
            ("RESET ALL", vec![ResetAll]),
            ("SET a = 1, 2", vec![unread("a")]),
            ("SET a = E'x\\n'", vec![unread("a")]),
            ("SET a", vec![Unfollowed]),
            ("SET app.\"\u{fc}\" = 1", vec![Unfollowed]),
            (
                "SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY",
                vec![set("default_transaction_read_only", "on")],
            ),
            (
                "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL READ COMMITTED, NOT DEFERRABLE",
                vec![
                    set("default_transaction_isolation", "read committed"),
                    set("default_transaction_deferrable", "off"),
                ],
            ),
        ] {
            assert_eq!(changes(sql), expected, "{sql}");
        }
    }

    #[test]
    fn calls_of_set_config() {
        let bound = SessionChange::Set("jit".into(), SettingValue::Bound(1));
        for (sql, expected) in [
            (
                "SELECT set_config('app.x', 'it''s', false)",
                vec![set("app.x", "it's")],
            ),
            (
                "SELECT pg_catalog.set_config('App.X', '', true), set_config('b', 'c', false) AS \"New\";",
                vec![SessionChange::Local("app.x".into()), set("b", "c")],
            ),
            (
                "SELECT current_setting('jit') AS cur, set_config('jit', $1, false) AS new",
                vec![bound.clone()],
            ),
            (
                "SELECT set_config(k, v::text, true) FROM t",
                vec![SessionChange::Local(String::new())],
            ),
            ("SELECT set_config(k, 'v', false) FROM t", vec![Unfollowed]),
            (
                "SELECT set_config('a', 'b' || 'c', false)",
                vec![unread("a")],
            ),
            ("SELECT set_config('a', $65536, false)", vec![unread("a")]),
            (
                "SELECT set_config('a', 'b', false) FROM t",
                vec![unread("a")],
            ),
            (
                "SELECT set_config('role', 'x', false)",
                vec![set("role", "x")],
            ),
            (
                "PREPARE p AS SELECT set_config('a', 'b', false)",
                vec![Unfollowed],
            ),
            ("UPDATE pg_settings SET setting = 'b'", vec![Unfollowed]),
            ("SELECT lower('a')", vec![]),
        ] {
            assert_eq!(changes(sql), expected, "{sql}");
        }
        assert_eq!(bound.bind(&[Some(b"on")]), set("jit", "on"));
        for values in [&[][..], &[None], &[Some(&b"\xff"[..])]] {
            assert_eq!(bound.bind(values), unread("jit"), "{values:?}");
        }
        let call = &changes("SELECT set_config($1::text, $2, $3)")[0];
        let with = |is_local: &[u8]| call.bind(&[Some(b"App.x"), None, Some(is_local)]);
        assert_eq!(with(&[1]), SessionChange::Local("app.x".into()));
        assert_eq!(with(b"f"), unread("app.x"));
    }

    #[test]
    fn changes_of_several_statements() {
        for (sql, expected) in [
            (
                "SELECT 1;SET a = 1 ; RESET b",
                vec![set("a", "1"), Reset("b".into())],
            ),
            ("SELECT ';'; SET a = ';'", vec![set("a", ";")]),
            (
                "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT 1; SELECT 2; END; SET a = 1",
                vec![set("a", "1")],
            ),
            // The end of the text does not show whether the change was undone.
            ("BEGIN; SET a = 1; COMMIT", vec![unread("a")]),
            ("SET a = 1; ROLLBACK TO s", vec![unread("a")]),
            ("BEGIN; SELECT 1; COMMIT", vec![]),
            (
                "BEGIN; SET LOCAL jit = on; COMMIT",
                vec![SessionChange::Local("jit".into())],
            ),
        ] {
            assert_eq!(changes(sql), expected, "{sql}");
        }
    }

    #[test]
    fn names_of_statements_that_are_forgotten() {
        for (sql, expected) in [
            ("DEALLOCATE PREPARE P", vec![Deallocate("p".into())]),
            ("DEALLOCATE \"A \"\"b\"", vec![Deallocate("A \"b".into())]),
            ("DEALLOCATE prepare", vec![Deallocate("prepare".into())]),
            ("DEALLOCATE /* x */ \"all\"", vec![Deallocate("all".into())]),
            ("DEALLOCATE PREPARE ALL", vec![SessionChange::DeallocateAll]),
            ("DISCARD ALL", vec![SessionChange::DeallocateAll]),
            ("DISCARD PLANS", vec![]),
            ("CLOSE c", vec![]),
        ] {
            assert_eq!(changes(sql), expected, "{sql}");
        }
    }
}
