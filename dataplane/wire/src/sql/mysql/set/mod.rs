//! SET of MySQL, read into what a session can remember of it.

mod literal;

use super::command::{Parser, text};
use crate::sql::keyword::Keyword;
use crate::sql::token::Token;
use literal::{boolean, charset};

/// Most assignments of one SET.
const MAX_ITEMS: usize = 256;
/// Longest literal that a session remembers, and each of its prepared statements with it.
const MAX_LITERAL: usize = 2048;

/// What a SET does to its session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MysqlSet {
    /// Nothing but settings that can be repeated on any connection.
    Settings(SettingChanges),
    /// Nothing: it sets global or persisted variables, or an account's password.
    Global,
    /// What only the connection knows on which it has run.
    Untracked,
}

/// Settings that a SET changes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SettingChanges {
    /// New value of `autocommit`.
    pub autocommit: Option<bool>,
    /// Variables, by the words that stand before the value, with its literal. DEFAULT is one like others: it is not always the
    /// value that a new connection has.
    pub variables: Vec<(&'static str, String)>,
    /// `sql_mode` has a new value, which the server tells: statements are read by it.
    pub sql_mode: bool,
    /// A server must be asked: it may refuse a value, warn of it, or tell of it.
    pub asks: bool,
    /// It sets a variable that sessions do not remember, which stays on a connection that runs it.
    pub has_ignored: bool,
}

/// Word before the character set of the session's texts, which sets all variables of character sets.
pub const NAMES: &str = "NAMES";
/// The same with a collation, behind the one without: not every server knows it.
pub const NAMES_COLLATE: &str = "NAMES COLLATE";
/// Words before the session's isolation level.
pub const ISOLATION: &str = "TRANSACTION ISOLATION LEVEL";
/// Words before the session's access mode: `READ ONLY`, `READ WRITE`.
pub const ACCESS_MODE: &str = "TRANSACTION";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// Digits, with or without decimals.
    Number,
    /// 0, 1, ON, OFF, TRUE, FALSE.
    Boolean,
    /// The same, which every server of both products takes without a word.
    Switch,
    /// A name, a number or a short text.
    Text,
    /// The name of a character set or collation, or NULL.
    Charset,
    /// The same as [`Self::Boolean`], but only OFF can be repeated.
    Off,
    /// An isolation level, kept as [`ISOLATION`].
    Isolation,
    /// A boolean, kept as [`ACCESS_MODE`].
    ReadOnly,
}

/// Variables that a session remembers.
#[rustfmt::skip]
const TRACKED: &[(Kind, &[&str])] = &[
    (Kind::Number, &[
        "auto_increment_increment", "auto_increment_offset", "group_concat_max_len", "information_schema_stats_expiry",
        "innodb_lock_wait_timeout", "join_buffer_size", "lock_wait_timeout", "long_query_time", "max_execution_time", "max_heap_table_size",
        "max_sort_length", "max_statement_time", "optimizer_prune_level", "optimizer_search_depth",
        "optimizer_use_condition_selectivity", "sort_buffer_size", "sql_select_limit", "timestamp", "tmp_table_size", "wait_timeout",
        "wsrep_sync_wait",
    ]),
    (Kind::Boolean, &[
        "aurora_read_replica_read_committed", "innodb_strict_mode", "innodb_table_locks", "sql_big_selects",
        "sql_generate_invisible_primary_key", "sql_quote_show_create", "sql_require_primary_key", "sql_safe_updates",
    ]),
    (Kind::Switch, &["foreign_key_checks", "unique_checks"]),
    (Kind::Text, &[
        "default_storage_engine", "default_tmp_storage_engine", "group_replication_consistency", "lc_messages", "lc_time_names",
        "log_slow_filter", "query_cache_type", "session_track_gtids", "time_zone", "wsrep_osu_method",
    ]),
    (Kind::Charset, &["character_set_client", "character_set_results", "collation_connection"]),
    // ON makes `id IS NULL` read LAST_INSERT_ID().
    (Kind::Off, &["sql_auto_is_null"]),
    (Kind::Isolation, &["transaction_isolation", "tx_isolation"]),
    (Kind::ReadOnly, &["transaction_read_only", "tx_read_only"]),
];

/// The name under which [`SettingChanges`] has a variable (in lower case); `None` = sessions do not remember it, or texts are read by it.
#[must_use]
pub fn optional_setting(variable: &str) -> Option<&'static str> {
    match TRACKED
        .iter()
        .find_map(|(kind, names)| Some((kind, *names.iter().find(|name| **name == variable)?)))?
    {
        (Kind::Charset, _) => None,
        (Kind::Isolation, _) => Some(ISOLATION),
        (Kind::ReadOnly, _) => Some(ACCESS_MODE),
        (_, name) => Some(name),
    }
}

/// Accepted and not remembered. What servers tell of changes of a session, this side must know.
const IGNORED: &[&str] = &[
    "interactive_timeout",
    "net_buffer_length",
    "net_read_timeout",
    "net_write_timeout",
    "read_buffer_size",
    "read_rnd_buffer_size",
    "session_track_schema",
    "session_track_state_change",
    "session_track_system_variables",
    "session_track_transaction_info",
];

/// Whom a variable is set for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Scope {
    Session,
    Global,
}

/// A value as it was written.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Value {
    Default,
    /// A bare word, such as `ON`, `utf8mb4`, `NULL`, or what stands in quotes. Escapes stay: no value with one is remembered.
    Word(String),
    /// Digits, perhaps with sign and point.
    Number(String),
    /// Anything else, as text.
    Expression(String),
}

/// What one assignment is.
enum Item {
    Setting,
    Global,
    Untracked,
}

/// Reads one SET statement. What is not understood is for the connection alone.
pub(super) fn read(sql: &[u8], backslash_escapes: bool) -> MysqlSet {
    let mut reader = Reader {
        parser: Parser::new(sql, backslash_escapes),
        changes: SettingChanges::default(),
    };
    let set = if is_conditional(sql) {
        None
    } else {
        reader.statement()
    };
    set.unwrap_or(MysqlSet::Untracked)
}

/// Whether some servers may skip a part of it: an executable comment, unless it is the whole statement and for every server.
fn is_conditional(sql: &[u8]) -> bool {
    /// MariaDB skips comments for versions from 5.7 on; nobody runs what is older than this.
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
}

impl Reader<'_> {
    fn statement(&mut self) -> Option<MysqlSet> {
        self.parser.keyword(Keyword::Set)?;
        let mut scope = self.scope();
        if self.parser.keyword(Keyword::Transaction).is_some() {
            return self.transaction(scope);
        }
        if self.parser.keyword(Keyword::Password).is_some() {
            while self.parser.token != Token::End && self.parser.token != Token::Symbol(b',') {
                self.parser.advance();
            }
            return self.parser.at_end().then_some(MysqlSet::Global);
        }
        let (mut items, mut globals, mut untracked) = (1, 0, false);
        loop {
            match self.item(scope)? {
                Item::Setting => {}
                Item::Global => globals += 1,
                Item::Untracked => untracked = true,
            }
            if !self.parser.symbol(b',') {
                break;
            }
            items += 1;
            scope = self.scope();
        }
        if items > MAX_ITEMS || !self.parser.at_end() {
            return None;
        }
        Some(if untracked || globals > 0 && globals < items {
            MysqlSet::Untracked
        } else if globals > 0 {
            MysqlSet::Global
        } else {
            MysqlSet::Settings(std::mem::take(&mut self.changes))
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

    /// One assignment; `None` = it is not understood, as that of a role.
    fn item(&mut self, scope: Option<Scope>) -> Option<Item> {
        match self.parser.token {
            Token::UserVariable if scope.is_none() => {
                self.parser.advance();
                self.assigned()?;
                Some(Item::Untracked)
            }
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
            Token::Word(_, name) | Token::Quoted(name) => {
                self.variable(scope.unwrap_or(Scope::Session), name)
            }
            _ => None,
        }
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

    /// A variable of the session; `None` = it is not tracked, or not with this value.
    fn setting(&mut self, name: &str, value: &Value) -> Option<Item> {
        match name {
            "autocommit" => self.changes.autocommit = Some(boolean(value)? == "ON"),
            "sql_mode" => {
                // A user variable is state of one connection; what is computed from it is not known to be a literal.
                if let Value::Expression(text) = value {
                    (!text.replace("@@", "").contains('@')).then_some(())?;
                }
                self.changes.sql_mode = true;
                self.changes.asks = true;
            }
            _ if IGNORED.contains(&name) => self.changes.has_ignored = true,
            _ => {
                let tracked = |(kind, names): &(Kind, &[&'static str])| {
                    Some((*kind, *names.iter().find(|known| **known == name)?))
                };
                let (kind, name) = TRACKED.iter().find_map(tracked)?;
                self.changes.asks |= kind != Kind::Switch;
                self.changes.variables.push(kind.literal(name, value)?);
            }
        }
        Some(Item::Setting)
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

    /// `=` or `:=` and everything to the next comma or semicolon outside of parentheses.
    fn assigned(&mut self) -> Option<Value> {
        self.parser.symbol(b':');
        self.parser.symbol(b'=').then_some(())?;
        let (first, start) = (self.parser.token, self.parser.lexer.span().start);
        let (mut tokens, mut end, mut depth) = (0_u32, start, 0_u32);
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
        Some(match (tokens, first) {
            (0, _) => return None,
            (1, Token::Word(Keyword::Default, _)) => Value::Default,
            (1, Token::Word(_, word) | Token::Quoted(word) | Token::String(word)) => {
                Value::Word(text(word)?)
            }
            (1, Token::Number(number)) => Value::Number(text(number)?),
            _ if depth > 0 => return None,
            _ => Value::Expression(text(&self.parser.sql[start..end])?),
        })
    }

    fn transaction(&mut self, scope: Option<Scope>) -> Option<MysqlSet> {
        self.changes = SettingChanges {
            asks: true,
            ..SettingChanges::default()
        };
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
            self.changes.variables.push((change.0, change.1.to_owned()));
            if !self.parser.symbol(b',') {
                break;
            }
        }
        self.parser.at_end().then(|| match scope {
            Some(Scope::Session) => MysqlSet::Settings(std::mem::take(&mut self.changes)),
            Some(Scope::Global) => MysqlSet::Global,
            // The next transaction only.
            None => MysqlSet::Untracked,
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

fn scope_of(word: Keyword) -> Option<Scope> {
    match word {
        Keyword::Session | Keyword::Local => Some(Scope::Session),
        Keyword::Global | Keyword::Persist | Keyword::PersistOnly => Some(Scope::Global),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
