//! The session settings that the proxy tracks and replays on whichever connection the session uses.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use quorumsql_config::intern::Interner;
use quorumsql_wire::mysql::charset;
use quorumsql_wire::sql::{
    ACCESS_MODE, Effects, Encoding, ISOLATION, NAMES, NAMES_COLLATE, SettingChanges,
};

use super::Product;
use super::prepared::StatementText;
use super::user_variables::UserVariables;

/// The variables that a session has set, each with its value as an SQL literal.
///
/// A key is a variable's name in lower case, or [`NAMES`], [`NAMES_COLLATE`], [`ISOLATION`] or
/// [`ACCESS_MODE`]. An absent variable has the server's default.
pub(crate) type Variables = BTreeMap<&'static str, String>;

/// The bytes of memory that the variables take.
pub(super) fn bytes_of(variables: &Variables) -> usize {
    let entry = size_of::<(&str, String)>();
    variables.values().map(|value| entry + value.len()).sum()
}

/// The only variable whose value is taken from the server's report: a SET may compute it from the
/// old value, and it changes how statements are parsed.
pub const SQL_MODE: &str = "sql_mode";

/// The key for the character sets that the server gives a login. The value is the handshake's
/// character set.
const LOGIN_NAMES: &str = "NAMES OF LOGIN";
/// Like [`LOGIN_NAMES`], after COM_RESET_CONNECTION: MariaDB returns to the login's character sets,
/// MySQL to the server's defaults.
const RESET_NAMES: &str = "NAMES OF RESET";

/// The key for the types of the user variables, in [`Settings::of_prepared`].
const USER_TYPES: &str = "TYPES OF USER VARIABLES";

/// The key for the session's later `sql_mode` and character sets, in [`Settings::of_executed`].
const LATER_PARSING: &str = "PARSING AT EXECUTION";

/// The keys that SET NAMES overwrites, beginning with its own.
const OF_NAMES: [&str; 8] = [
    NAMES,
    NAMES_COLLATE,
    LOGIN_NAMES,
    RESET_NAMES,
    "character_set_client",
    "character_set_connection",
    "character_set_results",
    "collation_connection",
];

/// Pairs in which setting the first variable also sets the second. [`Variables`] sorts each pair in
/// this order.
const COUPLED: [[&str; 2]; 3] = [
    ["character_set_connection", "collation_connection"],
    ["character_set_server", "collation_server"],
    ["max_join_size", "sql_big_selects"],
];

/// Turns on tracking of `sql_mode` and of all other session state changes, in addition to the
/// variables that a server reports by default.
///
/// The isolation level is included because MariaDB Connector/J skips SETs of it otherwise. Its
/// variable has a new name since MariaDB 11.1.1 and MySQL 5.7.20.
pub const REPORT_CHANGES: &str = "SET session_track_system_variables=CONCAT('autocommit,character_set_client,\
     character_set_connection,character_set_results,time_zone,sql_mode,', \
     IF(0 /*M!110101 +1*/ /*!50720 +1*/, 'transaction_isolation', 'tx_isolation')), \
     session_track_schema=ON, session_track_transaction_info=OFF, session_track_state_change=ON";

thread_local! {
    /// Equal variables are stored once per worker, so that comparing them compares pointers.
    static KNOWN: RefCell<Interner<Variables>> = RefCell::default();
}

/// The settings that a session wants or that a server connection has.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Settings {
    /// The current schema; empty if there is none.
    pub schema: String,
    /// The value of `autocommit`.
    pub autocommit: bool,
    /// Whether a query may hold several statements. COM_SET_OPTION changes this.
    pub multi_statements: bool,
    /// All other tracked variables.
    pub variables: Arc<Variables>,
    /// The user variables that have literal values.
    pub user_variables: UserVariables,
}

impl Settings {
    /// The settings after a login with the collation id `charset`.
    pub fn of_login(charset: u8, multi_statements: bool) -> Self {
        Self::with_names(LOGIN_NAMES, charset, multi_statements)
    }

    /// The settings after COM_RESET_CONNECTION, for a login with the collation id `charset`.
    pub fn of_reset(charset: u8, multi_statements: bool) -> Self {
        Self::with_names(RESET_NAMES, charset, multi_statements)
    }

    fn with_names(names: &'static str, charset: u8, multi_statements: bool) -> Self {
        let (charset, _) = charset::collation(u16::from(charset)).unwrap_or_default();
        Self {
            schema: String::new(),
            autocommit: true,
            multi_statements,
            variables: shared(Variables::from([(names, charset.to_owned())])),
            user_variables: UserVariables::default(),
        }
    }

    /// Applies the changes of a SET statement.
    pub fn apply(&mut self, changes: &SettingChanges) {
        self.autocommit = changes.autocommit.unwrap_or(self.autocommit);
        // A server has read the statement's strings before it changes any character set.
        if !changes.user_variables.is_empty() {
            let charsets = self.charsets();
            (self.user_variables).apply(&changes.user_variables, &charsets);
        }
        if changes.variables.is_empty() {
            return;
        }
        let mut variables = Variables::clone(&self.variables);
        for (name, literal) in &changes.variables {
            if *name == NAMES {
                variables.retain(|name, _| !OF_NAMES.contains(name));
            }
            if let Some([_, second]) = COUPLED.iter().find(|[first, _]| first == name) {
                variables.remove(second);
            }
            variables.insert(name, literal.clone());
        }
        self.variables = shared(variables);
    }

    /// Whether the user variables in `changes` can follow the session. `sql` is the text that sets
    /// them, which has this many `statements`.
    pub fn can_follow(&self, changes: &SettingChanges, sql: &[u8], statements: u32) -> bool {
        if changes.user_variables.is_empty() {
            return true;
        }
        let changes_strings =
            changes.sql_mode || (changes.variables.iter()).any(|(name, _)| OF_NAMES.contains(name));
        let has_own_mode = statements > 1 && changes_strings;
        // The scan has seen other bytes than the server if a wide character has an ASCII byte.
        let is_read_as_sent = *self.encoding(sql).plain(sql) == *sql;
        is_read_as_sent
            && !has_own_mode
            && self.user_variables.has_room_for(&changes.user_variables)
    }

    /// An SQL condition that holds if the user variable `name` has another value on the server than
    /// in these settings, as after a write by stored code.
    pub fn user_variable_differs(&self, name: &str) -> String {
        self.user_variables.differs(name, &self.charsets())
    }

    /// The variables that decide the meaning of a prepared statement with these `effects`.
    ///
    /// From MySQL 8.0.22, a statement keeps the types that its user variables had when it was
    /// prepared. Sessions share such a statement only if these types agree.
    #[inline]
    pub fn of_prepared(&self, effects: Effects) -> Cow<'_, Arc<Variables>> {
        if !effects.contains(Effects::NAMES_USER_VARIABLE) {
            return Cow::Borrowed(&self.variables);
        }
        let mut variables = Variables::clone(&self.variables);
        variables.insert(USER_TYPES, self.user_variables.types());
        Cow::Owned(shared(variables))
    }

    /// Like [`Self::of_prepared`], for a statement that was last used with the variables `former`.
    /// As on a server, the text keeps the `sql_mode` and the character sets of its prepare.
    ///
    /// A server parses the text again when one of its tables changes, and then takes the settings
    /// of that moment. So sessions share the statement only if those agree too.
    #[inline]
    pub fn of_executed(
        &self,
        effects: Effects,
        former: &Arc<Variables>,
    ) -> Cow<'_, Arc<Variables>> {
        let present = self.of_prepared(effects);
        if *present == *former || parsing(&present).eq(parsing(former)) {
            return present;
        }
        let mut variables = with_parsing(&present, former);
        let later: Vec<_> = parsing(&present).collect();
        variables.insert(LATER_PARSING, format!("{later:?}"));
        Cow::Owned(shared(variables))
    }

    /// The settings under which a connection with this `default_sql_mode` prepares `text`.
    #[must_use]
    pub fn for_prepare(&self, text: &StatementText, default_sql_mode: &str) -> Self {
        let mut variables = with_parsing(&self.variables, &text.variables);
        if self.variables.contains_key(SQL_MODE) {
            (variables.entry(SQL_MODE)).or_insert_with(|| default_sql_mode.to_owned());
        }
        Self {
            schema: text.schema.to_string(),
            variables: shared(variables),
            ..self.clone()
        }
    }

    /// The variables that SET NAMES overwrites.
    fn charsets(&self) -> Arc<Variables> {
        let mut charsets = Variables::clone(&self.variables);
        charsets.retain(|name, _| OF_NAMES.contains(name));
        shared(charsets)
    }

    /// Whether a connection with these settings can reach `goal` without a reset.
    ///
    /// A connection cannot drop its schema, and only a reset unsets a variable. `= DEFAULT` does
    /// not: MySQL 9 reads it as OFF for `foreign_key_checks`.
    pub fn can_become(&self, goal: &Self) -> bool {
        let is_foreign =
            |name: &&str| !goal.variables.contains_key(name) && !OF_NAMES.contains(name);
        (self.schema.is_empty() || !goal.schema.is_empty())
            && !self.variables.keys().any(is_foreign)
            && self.user_variables.can_become(&goal.user_variables)
    }

    /// The variables to set to reach `goal`, in order, each with its statement. `login_names` is
    /// the statement that restores the character sets of the connection's login.
    pub(super) fn changes_to(
        &self,
        goal: &Self,
        product: Product,
        login_names: &str,
    ) -> Vec<(&'static str, String)> {
        let differs = |name: &&str| self.variables.get(name) != goal.variables.get(name);
        let is_changed = |name: &&str| {
            let coupled = COUPLED.iter().map(|pair| &pair[..]);
            let mut groups = coupled.chain([&OF_NAMES[..]]);
            differs(name) || groups.any(|group| group.contains(name) && group.iter().any(differs))
        };
        let statement = |name: &str, literal: &str| match name {
            RESET_NAMES if product == Product::Mysql => "SET NAMES DEFAULT".to_owned(),
            LOGIN_NAMES | RESET_NAMES => login_names.to_owned(),
            NAMES | NAMES_COLLATE => format!("SET NAMES {literal}"),
            ISOLATION | ACCESS_MODE => format!("SET SESSION {name} {literal}"),
            _ => format!("SET SESSION {name}={literal}"),
        };
        goal.variables
            .iter()
            .filter(|(name, _)| is_changed(name))
            .map(|(name, literal)| (*name, statement(name, literal)))
            .collect()
    }

    /// The statements that set the user variables of `goal`, once its other variables are in force.
    /// A statement that changes a character set for them comes with its key.
    pub(super) fn user_changes_to(
        &self,
        goal: &Self,
        product: Product,
        login_names: &str,
    ) -> Vec<(Option<&'static str>, Vec<u8>)> {
        let with = |variables| Self {
            variables,
            ..goal.clone()
        };
        let switch = |from: &Self, to: &Self| {
            let statements = from.changes_to(to, product, login_names).into_iter();
            statements.map(|(name, sql)| (Some(name), sql.into_bytes()))
        };
        let mut steps = Vec::new();
        for (charsets, sql) in self.user_variables.changes_to(&goal.user_variables) {
            let now = with(goal.charsets());
            let then = with(Arc::clone(charsets));
            steps.extend(switch(&now, &then));
            steps.push((None, sql));
            steps.extend(switch(&then, &now));
        }
        steps
    }

    /// The encoding in which to lex `sql`; ASCII text needs no special one. Reads every byte.
    pub fn encoding(&self, sql: &[u8]) -> Encoding {
        if sql.is_ascii() {
            return Encoding::Plain;
        }
        let charset = ["character_set_client", NAMES, LOGIN_NAMES, RESET_NAMES]
            .into_iter()
            .find_map(|name| self.variables.get(name));
        Encoding::of_mysql(charset.map_or("", String::as_str))
    }

    /// Whether `sql_mode` has `ANSI_QUOTES`, so that double quotes enclose identifiers; `None` if
    /// the server's default applies.
    pub fn ansi_quotes(&self) -> Option<bool> {
        (self.variables.get(SQL_MODE)).map(|modes| has_mode(modes, "ANSI_QUOTES"))
    }
}

/// Whether a value of `sql_mode`, or its literal, lists `mode`.
pub fn has_mode(modes: &str, mode: &str) -> bool {
    modes.split([',', '\'']).any(|listed| listed == mode)
}

/// Whether a variable decides how a server parses a text.
fn is_for_parsing(name: &str) -> bool {
    name == SQL_MODE || OF_NAMES.contains(&name)
}

/// The `variables` that decide how a server parses a text.
fn parsing(variables: &Variables) -> impl Iterator<Item = (&'static str, &String)> {
    let all = variables.iter().map(|(name, literal)| (*name, literal));
    all.filter(|(name, _)| is_for_parsing(name))
}

/// `variables`, with the `sql_mode` and the character sets of `other`.
fn with_parsing(variables: &Variables, other: &Variables) -> Variables {
    let mut variables = variables.clone();
    variables.retain(|name, _| !is_for_parsing(name));
    variables.extend(parsing(other).map(|(name, literal)| (name, literal.clone())));
    variables
}

fn shared(variables: Variables) -> Arc<Variables> {
    KNOWN.with_borrow_mut(|known| known.intern_sized(variables, bytes_of))
}

/// Turns the `sql_mode` that a server reported into an SQL literal. Returns `None` for unexpected
/// characters.
pub fn sql_mode(told: &[u8]) -> Option<String> {
    let mode = std::str::from_utf8(told).ok()?;
    let is_plain = mode.bytes().all(|byte| {
        byte.is_ascii_uppercase() || byte.is_ascii_digit() || matches!(byte, b'_' | b',')
    });
    is_plain.then(|| format!("'{mode}'"))
}

/// The collation id to send in the handshake. A server without MySQL 8's collations would fall back
/// to its default character set, so it gets the same character set with a collation that it knows.
pub(super) fn handshake_id(id: u8, has_0900: bool) -> u8 {
    let is_0900 =
        charset::collation(u16::from(id)).is_some_and(|(_, name)| name.contains("_0900_"));
    if is_0900 && !has_0900 {
        charset::UTF8MB4_GENERAL_CI
    } else {
        id
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::versions::has_0900_collations;

    fn after(variables: &[(&'static str, &str)]) -> Settings {
        let variables = variables
            .iter()
            .map(|(name, literal)| (*name, (*literal).to_owned()))
            .collect();
        let mut settings = Settings::of_login(45, false);
        settings.apply(&SettingChanges {
            variables,
            ..SettingChanges::default()
        });
        settings
    }

    #[test]
    fn what_is_set_for_a_session() {
        let collation = "collation_connection";
        let results = ("character_set_results", "null");
        for (have, goal, statements) in [
            (after(&[]), after(&[]), vec![]),
            (
                after(&[]),
                after(&[("time_zone", "'+01:00'")]),
                vec!["SET SESSION time_zone='+01:00'"],
            ),
            (
                after(&[]),
                after(&[(NAMES, "latin1")]),
                vec!["SET NAMES latin1"],
            ),
            (after(&[(NAMES, "latin1")]), after(&[]), vec!["as at login"]),
            // `max_join_size` also sets `sql_big_selects`.
            (
                after(&[("max_join_size", "5"), ("sql_big_selects", "ON")]),
                after(&[("max_join_size", "6"), ("sql_big_selects", "ON")]),
                vec![
                    "SET SESSION max_join_size=6",
                    "SET SESSION sql_big_selects=ON",
                ],
            ),
            (
                after(&[]),
                after(&[("sql_big_selects", "ON"), ("max_join_size", "6")]),
                vec!["SET SESSION max_join_size=6"],
            ),
            // The character set variables are set as a group, because SET NAMES overwrites them.
            (
                after(&[(NAMES, "utf8mb4"), results]),
                after(&[(NAMES, "utf8mb4"), (collation, "utf8mb4_bin"), results]),
                vec![
                    "SET NAMES utf8mb4",
                    "SET SESSION character_set_results=null",
                    "SET SESSION collation_connection=utf8mb4_bin",
                ],
            ),
            (
                after(&[]),
                after(&[(ISOLATION, "SERIALIZABLE")]),
                vec!["SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE"],
            ),
        ] {
            let told: Vec<_> = have
                .changes_to(&goal, Product::Mysql, "as at login")
                .into_iter()
                .map(|(_, statement)| statement)
                .collect();
            assert_eq!(told, statements);
        }
        let of_reset = Settings::of_reset(45, false);
        let names = [Product::Mysql, Product::Mariadb].map(|product| {
            after(&[])
                .changes_to(&of_reset, product, "as at login")
                .remove(0)
                .1
        });
        assert_eq!(names, ["SET NAMES DEFAULT", "as at login"]);
        assert_eq!(
            Settings::of_reset(28, false).encoding("ü".as_bytes()),
            Encoding::of_mysql("gbk")
        );
    }

    #[test]
    fn a_login_keeps_a_collation_of_mysql_8_where_the_server_has_it() {
        for (version, id) in [
            ("9.6.0", 255),
            ("5.5.5-10.11.14-MariaDB", 45),
            ("11.4.4-MariaDB", 45),
            ("11.4.5-MariaDB", 255),
            ("11.6.2-MariaDB", 45),
            ("11.8.3-MariaDB-0+deb13u1", 255),
        ] {
            assert_eq!(
                handshake_id(255, has_0900_collations(version)),
                id,
                "{version}"
            );
        }
    }

    #[test]
    fn what_only_a_reset_takes_off() {
        let plain = after(&[]);
        let zone = after(&[("time_zone", "'+01:00'")]);
        assert!(plain.can_become(&zone) && !zone.can_become(&plain));
        assert!(
            after(&[("character_set_results", "null")]).can_become(&plain),
            "SET NAMES does"
        );
        let shop = Settings {
            schema: "shop".into(),
            ..plain.clone()
        };
        assert!(plain.can_become(&shop) && !shop.can_become(&plain));
    }

    #[test]
    fn modes_that_a_server_tells() {
        assert_eq!(
            sql_mode(b"STRICT_TRANS_TABLES,ANSI_QUOTES").as_deref(),
            Some("'STRICT_TRANS_TABLES,ANSI_QUOTES'")
        );
        assert_eq!(sql_mode(b"").as_deref(), Some("''"));
        assert_eq!(sql_mode(b"A'B"), None);
        assert!(
            after(&[(SQL_MODE, "'A,ANSI_QUOTES'")]).ansi_quotes() == Some(true)
                && after(&[(SQL_MODE, "'ANSI'")]).ansi_quotes() == Some(false)
        );
    }
}
