//! Parses MySQL's SET into the changes that a session can track.

mod literal;
mod several;
mod user;
mod variables;

use std::ops::Range;

use super::command::{Parser, text};
use crate::sql::keyword::Keyword;
use crate::sql::token::Token;
use literal::{boolean, charset};
pub(super) use several::SetFinder;
pub use several::{ExecutedSets, SetStatements};
pub use user::{UserAssignment, UserLiteral, user_variable_name};

/// Most assignments of one text.
const MAX_ITEMS: usize = 256;
/// The longest literal that a session tracks. Each of its prepared statements keeps a copy.
const MAX_LITERAL: usize = 2048;

/// The effect of a SET on its session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MysqlSet {
    /// The SET changes only settings that can be restored on any connection.
    Settings(SettingChanges),
    /// The SET changes only global or persisted variables, or an account's password.
    Global,
    /// The SET changes only user variables, and only the server knows some of their values.
    UserVariables,
    /// The SET leaves state that only its own connection has.
    Untracked,
}

/// Settings that a SET changes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SettingChanges {
    /// New value of `autocommit`.
    pub autocommit: Option<bool>,
    /// Each variable's key (the words before the value) and literal. DEFAULT is tracked like any
    /// literal, because a new connection does not always have that value.
    pub variables: Vec<(&'static str, String)>,
    /// The indexes in `variables` whose literal only the server knows, such as the result of an
    /// expression.
    pub computed: Vec<usize>,
    /// The user variables that get literal values, in the order of the text.
    pub user_variables: Vec<UserAssignment>,
    /// `sql_mode` has a new value, which the server reports. The mode decides how statements are
    /// lexed.
    pub sql_mode: bool,
    /// A server must run the SET, because it may refuse a value, warn about it, or report it.
    pub asks: bool,
    /// The SET changes a `session_track_…` variable, which sessions do not track.
    pub sets_reports: bool,
}

impl SettingChanges {
    /// The changes with the `values` that the server has for [`Self::computed`] after the SET.
    /// Variables whose value cannot be restored are left out.
    #[must_use]
    pub fn with_values(&self, values: &[Option<String>]) -> Self {
        let literal = |(place, variable): (usize, &(&'static str, String))| {
            let Some(index) = self.computed.iter().position(|at| *at == place) else {
                return Some(variable.clone());
            };
            setting_literal(variable.0, values.get(index)?.as_deref())
        };
        Self {
            variables: self
                .variables
                .iter()
                .enumerate()
                .filter_map(literal)
                .collect(),
            computed: Vec::new(),
            user_variables: self.user_variables.clone(),
            ..*self
        }
    }

    /// Adds the changes of a `later` SET.
    fn append(&mut self, later: &Self) {
        let offset = self.variables.len();
        (self.computed).extend(later.computed.iter().map(|place| offset + place));
        self.variables.extend_from_slice(&later.variables);
        self.user_variables.extend_from_slice(&later.user_variables);
        self.autocommit = later.autocommit.or(self.autocommit);
        self.sql_mode |= later.sql_mode;
        self.asks |= later.asks;
        self.sets_reports |= later.sets_reports;
    }

    /// Adds a variable whose value must be read back from the server.
    fn compute(&mut self, name: &'static str) {
        self.computed.push(self.variables.len());
        self.variables.push((name, String::new()));
        self.asks = true;
    }
}

/// The key of `SET NAMES`, which sets all variables of the session's character sets.
pub const NAMES: &str = "NAMES";
/// The key of `SET NAMES … COLLATE`. It is restored after [`NAMES`], because not every server knows
/// the collation.
pub const NAMES_COLLATE: &str = "NAMES COLLATE";
/// The key of the session's isolation level.
pub const ISOLATION: &str = "TRANSACTION ISOLATION LEVEL";
/// The key of the session's access mode: `READ ONLY` or `READ WRITE`.
pub const ACCESS_MODE: &str = "TRANSACTION";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// Digits, with or without decimals.
    Number,
    /// 0, 1, ON, OFF, TRUE, FALSE.
    Boolean,
    /// A boolean that every server of both products accepts without a warning.
    Switch,
    /// A name, a number or a short text.
    Text,
    /// The name of a character set or collation, or NULL.
    Charset,
    /// A boolean of which only OFF can be restored.
    Off,
    /// An isolation level, kept as [`ISOLATION`].
    Isolation,
    /// A boolean, kept as [`ACCESS_MODE`].
    ReadOnly,
}

/// The key of `variable` (in lower case) in [`SettingChanges`]; `None` if sessions do not track the
/// variable, or if it decides how texts are lexed.
#[must_use]
pub fn optional_setting(variable: &str) -> Option<&'static str> {
    match variables::find(variable)? {
        (Kind::Charset, _) => None,
        (Kind::Isolation, _) => Some(ISOLATION),
        (Kind::ReadOnly, _) => Some(ACCESS_MODE),
        (_, name) => Some(name),
    }
}

/// The key of `variable` in [`SettingChanges`], and the literal for the value that a server has
/// `told`. `None` if the value cannot be restored on another connection.
#[must_use]
pub fn setting_literal(variable: &str, told: Option<&str>) -> Option<(&'static str, String)> {
    let (kind, name) = variables::find(variable)?;
    kind.literal_of_told(name, told)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Scope {
    Session,
    Global,
}

/// A value as it was written.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Value {
    Default,
    /// A bare word, such as `ON`, `utf8mb4` or `NULL`, or the contents of quotes. Escapes are not
    /// evaluated, and no value with an escape is tracked.
    Word(String),
    /// Digits, perhaps with sign and point.
    Number(String),
    /// Anything else, as text.
    Expression(String),
}

/// The effect of one assignment or statement.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Item {
    Setting,
    Global,
    /// A user variable gets the value of an expression.
    Computed,
    Untracked,
}

/// Parses a text of SET statements. Anything not understood is [`MysqlSet::Untracked`].
pub(super) fn read(sql: &[u8], backslash_escapes: bool) -> MysqlSet {
    let mut reader = Reader {
        parser: Parser::new(sql, backslash_escapes),
        changes: SettingChanges::default(),
        items: 0,
        backslash_escapes,
    };
    let set = if is_conditional(sql) {
        None
    } else {
        reader.statements()
    };
    set.unwrap_or(MysqlSet::Untracked)
}

/// Whether some servers may skip a part of `sql`. That holds for any executable comment, unless it
/// is the whole statement and for every server.
fn is_conditional(sql: &[u8]) -> bool {
    /// MariaDB skips comments for versions from 5.7 on. Servers older than this version are not in
    /// use.
    const FOR_ALL: u32 = 50_600;
    let Some(at) = sql
        .windows(3)
        .position(|bytes| bytes == b"/*!" || bytes == b"/*M")
    else {
        return false;
    };
    let digits: String = sql[at + 3..]
        .iter()
        .take(6)
        .take_while(|byte| byte.is_ascii_digit())
        .map(|byte| char::from(*byte))
        .collect();
    let for_all = digits.parse().is_ok_and(|version: u32| version <= FOR_ALL);
    !(for_all && sql[at + 2] == b'!' && sql[..at].iter().all(u8::is_ascii_whitespace))
}

struct Reader<'a> {
    parser: Parser<'a>,
    changes: SettingChanges,
    /// Assignments so far.
    items: usize,
    backslash_escapes: bool,
}

impl<'a> Reader<'a> {
    /// Parses all statements. Several statements are tracked only if all are settings.
    fn statements(&mut self) -> Option<MysqlSet> {
        let item = self.statement()?;
        while !self.parser.at_end() {
            // A SET may change how the strings after it are read.
            let is_plain = self.parser.sql.is_ascii() && !self.parser.sql.contains(&b'\\');
            if !is_plain || item != Item::Setting || self.statement()? != Item::Setting {
                return None;
            }
            // Each statement has a result of its own, which only a server sends.
            self.changes.asks = true;
        }
        Some(match item {
            Item::Setting => MysqlSet::Settings(std::mem::take(&mut self.changes)),
            Item::Global => MysqlSet::Global,
            Item::Computed => MysqlSet::UserVariables,
            Item::Untracked => MysqlSet::Untracked,
        })
    }

    fn statement(&mut self) -> Option<Item> {
        let item = self.assignments()?;
        let is_over = matches!(self.parser.token, Token::End | Token::Symbol(b';'));
        (is_over && self.items <= MAX_ITEMS).then_some(item)
    }

    fn assignments(&mut self) -> Option<Item> {
        self.parser.keyword(Keyword::Set)?;
        let mut scope = self.scope();
        if self.parser.keyword(Keyword::Transaction).is_some() {
            return self.transaction(scope);
        }
        if self.parser.keyword(Keyword::Password).is_some() {
            while !matches!(self.parser.token, Token::End | Token::Symbol(b',' | b';')) {
                self.parser.advance();
            }
            return Some(Item::Global);
        }
        let mut items = 1;
        let mut globals = 0;
        let mut untracked = false;
        let mut has_computed = false;
        let mut has_only_user_variables = true;
        loop {
            has_only_user_variables &= self.parser.token == Token::UserVariable;
            match self.item(scope)? {
                Item::Setting => {}
                Item::Global => globals += 1,
                Item::Computed => has_computed = true,
                Item::Untracked => untracked = true,
            }
            if !self.parser.symbol(b',') {
                break;
            }
            items += 1;
            scope = self.scope();
        }
        self.items += items;
        let is_mixed = globals > 0 && globals < items || has_computed && !has_only_user_variables;
        Some(if untracked || is_mixed {
            Item::Untracked
        } else if has_computed {
            Item::Computed
        } else if globals > 0 {
            Item::Global
        } else {
            Item::Setting
        })
    }

    fn scope(&mut self) -> Option<Scope> {
        let Token::Word(word, _) = self.parser.token else {
            return None;
        };
        let scope = scope_of(word)?;
        self.parser.advance();
        Some(scope)
    }

    /// Parses one assignment; `None` if it is not understood, such as SET ROLE.
    fn item(&mut self, scope: Option<Scope>) -> Option<Item> {
        match self.parser.token {
            Token::UserVariable if scope.is_none() => self.user_variable(),
            Token::SystemVariable(prefix, name) if scope.is_none() => {
                // `@@tx_isolation` without a scope is for the next transaction only.
                if prefix.is_empty()
                    && matches!(
                        optional_setting(&text(name)?.to_ascii_lowercase()),
                        Some(ISOLATION | ACCESS_MODE)
                    )
                {
                    return None;
                }
                let scope = if prefix.is_empty() {
                    Scope::Session
                } else {
                    scope_of(Keyword::find(prefix))?
                };
                self.variable(scope, name)
            }
            Token::Word(Keyword::Names, _) if scope.is_none() => {
                self.parser.advance();
                if self.parser.keyword(Keyword::Default).is_some() {
                    return Some(self.compute_names());
                }
                let charset = self.charset()?;
                self.changes.variables.push((NAMES, charset.clone()));
                if self.parser.keyword(Keyword::Collate).is_some() {
                    let literal = format!("{charset} COLLATE {}", self.charset()?);
                    self.changes.variables.push((NAMES_COLLATE, literal));
                }
                // Servers know different collations, and warn of some character sets.
                self.changes.asks = true;
                Some(Item::Setting)
            }
            Token::Word(Keyword::Role | Keyword::Resource | Keyword::Statement, _)
                if scope.is_none() =>
            {
                None
            }
            Token::Word(_, word) if scope.is_none() && begins_charset(word) => {
                self.parser.advance();
                let _of_two_words = self.parser.keyword(Keyword::Set);
                if self.parser.keyword(Keyword::Default).is_none() {
                    self.charset()?;
                }
                Some(self.compute_names())
            }
            Token::Word(_, name) | Token::Quoted(name) => {
                self.variable(scope.unwrap_or(Scope::Session), name)
            }
            _ => None,
        }
    }

    fn user_variable(&mut self) -> Option<Item> {
        let sql = self.parser.sql;
        let name = user_variable_name(&sql[self.parser.lexer.span()])?;
        self.parser.advance();
        let (span, _) = self.assigned_tokens()?;
        let Some(assignment) = user::assignment(name, &sql[span], self.backslash_escapes) else {
            return Some(Item::Computed);
        };
        let literal = assignment.value.as_ref();
        self.changes.asks |= literal.is_some_and(|literal| !literal.is_always_valid);
        self.changes.user_variables.push(assignment);
        Some(Item::Setting)
    }

    fn variable(&mut self, scope: Scope, name: &[u8]) -> Option<Item> {
        let name = text(name)?.to_ascii_lowercase();
        self.parser.advance();
        let value = self.assigned()?;
        Some(match scope {
            Scope::Global if matches!(&value, Value::Expression(text) if text.contains('@')) => {
                Item::Untracked
            }
            Scope::Global => Item::Global,
            Scope::Session => self.setting(&name, &value).unwrap_or(Item::Untracked),
        })
    }

    /// Notes a session variable; `None` if the variable, or this value, is not tracked.
    fn setting(&mut self, name: &str, value: &Value) -> Option<Item> {
        match name {
            "autocommit" => self.changes.autocommit = Some(boolean(value)? == "ON"),
            "sql_mode" => {
                // A mode that is computed from a user variable is not tracked.
                if let Value::Expression(text) = value {
                    (!text.replace("@@", "").contains('@')).then_some(())?;
                }
                self.changes.sql_mode = true;
                self.changes.asks = true;
            }
            _ if variables::REPORTS.contains(&name) => self.changes.sets_reports = true,
            _ => {
                let (kind, name) = variables::find(name)?;
                self.changes.asks |= kind != Kind::Switch;
                match kind.literal(name, value) {
                    Some(variable) => self.changes.variables.push(variable),
                    // `timestamp = 0` reads back as the current time, and restoring that would stop
                    // the clock.
                    None if kind == Kind::Off || name == "timestamp" => return None,
                    None => self.changes.compute(name),
                }
            }
        }
        Some(Item::Setting)
    }

    /// Marks the character set variables as computed, since they depend on the server or the
    /// schema.
    fn compute_names(&mut self) -> Item {
        for name in [
            "character_set_client",
            "character_set_results",
            "collation_connection",
        ] {
            self.changes.compute(name);
        }
        Item::Setting
    }

    /// Name of a character set or collation.
    fn charset(&mut self) -> Option<String> {
        let (Token::Word(_, name) | Token::Quoted(name) | Token::String(name)) = self.parser.token
        else {
            return None;
        };
        let name = charset(text(name)?).filter(|name| !matches!(&**name, "default" | "null"))?;
        self.parser.advance();
        Some(name)
    }

    /// The value after `=` or `:=`.
    fn assigned(&mut self) -> Option<Value> {
        let (span, only) = self.assigned_tokens()?;
        Some(match only {
            Some(Token::Word(Keyword::Default, _)) => Value::Default,
            Some(Token::Word(_, word) | Token::Quoted(word) | Token::String(word)) => {
                Value::Word(text(word)?)
            }
            Some(Token::Number(number)) => Value::Number(text(number)?),
            _ => Value::Expression(text(&self.parser.sql[span])?),
        })
    }

    /// Skips `=` or `:=` and everything to the next comma or semicolon outside of parentheses.
    /// Returns the place of the value, and its token if it has only one.
    fn assigned_tokens(&mut self) -> Option<(Range<usize>, Option<Token<'a>>)> {
        self.parser.symbol(b':');
        self.parser.symbol(b'=').then_some(())?;
        let first = self.parser.token;
        let start = self.parser.lexer.span().start;
        let mut tokens = 0_u32;
        let mut end = start;
        let mut depth = 0_u32;
        loop {
            match self.parser.token {
                Token::End => break,
                Token::Symbol(b',' | b';') if depth == 0 => break,
                Token::Symbol(b'(') => depth += 1,
                Token::Symbol(b')') => depth = depth.checked_sub(1)?,
                _ => {}
            }
            tokens += 1;
            end = self.parser.lexer.span().end;
            self.parser.advance();
        }
        (tokens > 0 && depth == 0).then_some((start..end, (tokens == 1).then_some(first)))
    }

    fn transaction(&mut self, scope: Option<Scope>) -> Option<Item> {
        self.changes.asks = true;
        loop {
            let change = if self.parser.keyword(Keyword::Isolation).is_some() {
                self.parser.keyword(Keyword::Level)?;
                (ISOLATION, self.isolation()?)
            } else {
                self.parser.keyword(Keyword::Read)?;
                let is_read_only = self.parser.keyword(Keyword::Only).is_some();
                if !is_read_only {
                    self.parser.keyword(Keyword::Write)?;
                }
                (
                    ACCESS_MODE,
                    if is_read_only {
                        "READ ONLY"
                    } else {
                        "READ WRITE"
                    },
                )
            };
            self.items += 1;
            self.changes.variables.push((change.0, change.1.to_owned()));
            if !self.parser.symbol(b',') {
                break;
            }
        }
        Some(match scope {
            Some(Scope::Session) => Item::Setting,
            Some(Scope::Global) => Item::Global,
            // The next transaction only.
            None => Item::Untracked,
        })
    }

    fn isolation(&mut self) -> Option<&'static str> {
        if self.parser.keyword(Keyword::Serializable).is_some() {
            return Some("SERIALIZABLE");
        }
        if self.parser.keyword(Keyword::Repeatable).is_some() {
            self.parser.keyword(Keyword::Read)?;
            return Some("REPEATABLE READ");
        }
        self.parser.keyword(Keyword::Read)?;
        if self.parser.keyword(Keyword::Committed).is_some() {
            return Some("READ COMMITTED");
        }
        self.parser.keyword(Keyword::Uncommitted)?;
        Some("READ UNCOMMITTED")
    }
}

/// The first word of `CHARACTER SET name` or `CHARSET name`.
fn begins_charset(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"character") || word.eq_ignore_ascii_case(b"charset")
}

fn scope_of(word: Keyword) -> Option<Scope> {
    match word {
        Keyword::Session | Keyword::Local => Some(Scope::Session),
        Keyword::Global | Keyword::Persist | Keyword::PersistOnly => Some(Scope::Global),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
