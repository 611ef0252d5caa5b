//! Finds reads that ask about their server, which a standby would answer differently from its
//! primary.

use super::lexer::Lexer;
use crate::sql::code::{Cursor, Word, lower};
use crate::sql::token::Token;
use crate::sql::{Effects, StatementFacts};

/// The most custom settings that are noted for one text.
const MAX_READ_SETTINGS: usize = 64;

/// The prefixes of functions and views; the first match counts.
const PREFIXES: &[(&str, Effects)] = &[
    ("pg_is_in_recovery", Effects::ASKS_ROLE),
    ("pg_is_wal_replay_paused", Effects::ASKS_ROLE),
    ("pg_get_wal_replay_pause_state", Effects::ASKS_ROLE),
    ("pg_last_wal_", Effects::ASKS_ROLE),
    ("pg_last_xact_replay_timestamp", Effects::ASKS_ROLE),
    ("pg_control_", Effects::ASKS_ROLE),
    ("pg_settings", Effects::ASKS_ROLE),
    ("pg_show_all_settings", Effects::ASKS_ROLE),
    ("pg_replication_", Effects::ASKS_ROLE),
    ("pg_get_replication_slots", Effects::ASKS_ROLE),
    ("pg_show_replication_origin_status", Effects::ASKS_ROLE),
    ("pg_stat_replication", Effects::ASKS_ROLE),
    ("pg_stat_wal_receiver", Effects::ASKS_ROLE),
    // Each server counts its own work.
    ("pg_stat_", Effects::ASKS_STATE),
    ("pg_statio_", Effects::ASKS_STATE),
    ("pg_lock", Effects::ASKS_STATE),
    ("pg_blocking_pids", Effects::ASKS_STATE),
    ("pg_safe_snapshot_blocking_pids", Effects::ASKS_STATE),
    ("pg_isolation_test_session_is_blocked", Effects::ASKS_STATE),
    ("pg_notification_queue_usage", Effects::ASKS_STATE),
    ("pg_prepared_xact", Effects::ASKS_STATE),
    ("pg_sequences", Effects::ASKS_STATE),
    ("pg_sequence_last_value", Effects::ASKS_STATE),
    ("pg_get_sequence_data", Effects::ASKS_STATE),
    ("pg_current_snapshot", Effects::ASKS_STATE),
    ("pg_xact_status", Effects::ASKS_STATE),
    ("txid_current_snapshot", Effects::ASKS_STATE),
    ("txid_status", Effects::ASKS_STATE),
    ("pgrowlocks", Effects::ASKS_STATE),
];

/// Parameters that tell a standby from a primary.
const ROLE_PARAMETERS: [&str; 4] = [
    "in_hot_standby",
    "transaction_read_only",
    "default_transaction_read_only",
    "primary_conninfo",
];

/// The last tokens, where they matter for the next.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Behind {
    #[default]
    Other,
    /// `last_value`: a sequence's column, unless it is called as the window function.
    LastValue,
    /// `current_setting`.
    Setting,
    /// `current_setting(`.
    SettingCall,
}

/// Collects what one statement asks about its server.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Questions {
    effects: Effects,
    behind: Behind,
}

impl Questions {
    pub(super) fn on_token(&mut self, token: Token<'_>) {
        match (std::mem::take(&mut self.behind), token) {
            (Behind::Setting, Token::Symbol(b'(')) => self.behind = Behind::SettingCall,
            (Behind::SettingCall, Token::String(name)) if !is_role_parameter(name) => {
                self.effects |= Effects::NAMES_SETTING;
            }
            (Behind::SettingCall, _) => self.effects |= Effects::NAMES_SETTING | Effects::ASKS_ROLE,
            (Behind::LastValue, Token::Symbol(b'(')) => {}
            (Behind::LastValue, _) => self.effects |= Effects::ASKS_STATE,
            _ => {}
        }
        if let Token::Word(_, name) | Token::Quoted(name) = token {
            self.on_name(name);
        }
    }

    fn on_name(&mut self, name: &[u8]) {
        let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
        let begins = |known: &str| {
            let start = name.get(..known.len());
            start.is_some_and(|start| start.eq_ignore_ascii_case(known.as_bytes()))
        };
        if begins("pg") || begins("txid_") {
            let found = PREFIXES.iter().find(|(known, _)| begins(known));
            self.effects |= found.map_or(Effects::NONE, |(_, effects)| *effects);
        } else if is("last_value") {
            self.behind = Behind::LastValue;
        } else if is("current_setting") {
            self.behind = Behind::Setting;
        } else if is("is_called") || is("log_cnt") {
            self.effects |= Effects::ASKS_STATE;
        } else if is_role_parameter(name) {
            self.effects |= Effects::ASKS_ROLE;
        }
    }

    /// Whether the statement so far calls `current_setting()`.
    pub(super) fn names_setting(self) -> bool {
        self.effects.contains(Effects::NAMES_SETTING)
    }

    /// The effects of the whole statement.
    pub(super) fn finish(mut self) -> Effects {
        self.on_token(Token::End);
        self.effects
    }
}

/// Notes the custom settings that one statement reads by their names.
#[cold]
pub(super) fn note_read_settings(sql: &[u8], backslash: bool, scan: &mut StatementFacts) {
    let mut lexer = Lexer::new(sql, backslash);
    let words = Word::all(sql, || lexer.next_with_span());
    let name_at = |here: Cursor<'_>| match here.word(0) {
        "current_setting" if here.is(1, b'(') => here.string(2).map(lower),
        "show" if here.at == 0 => {
            let parts = Vec::from_iter(here.after(1).rest().filter_map(|part| part.name(0)));
            (parts.len() == 1 || here.is(2, b'.')).then(|| parts.join(".").into())
        }
        _ => None,
    };
    let names = Cursor::all(&words).filter_map(name_at);
    for name in names.filter(|name| name.contains('.')) {
        scan.reads_strings = true;
        if scan.read_settings.len() < MAX_READ_SETTINGS && !scan.read_settings.contains(&name) {
            scan.read_settings.push(name);
        }
    }
}

/// Whether the function or view `name`, in lower case, tells a standby from a primary.
pub(super) fn asks_role(name: &str) -> bool {
    let found = PREFIXES.iter().find(|(known, _)| name.starts_with(known));
    found.is_some_and(|(_, effects)| effects.contains(Effects::ASKS_ROLE))
}

pub(super) fn is_role_parameter(name: &[u8]) -> bool {
    let is = |known: &&str| name.eq_ignore_ascii_case(known.as_bytes());
    ROLE_PARAMETERS.iter().any(is)
}

#[cfg(test)]
mod tests {
    use crate::sql::{Effects, ScanOptions, StatementFacts, scan_pgsql};

    #[test]
    fn what_a_standby_answers_differently() {
        let role = Effects::ASKS_ROLE;
        let state = Effects::ASKS_STATE;
        let setting = Effects::NAMES_SETTING;
        for (sql, expected) in [
            ("select pg_catalog.PG_IS_IN_RECOVERY()", role),
            ("SHOW transaction_read_only", role),
            ("SELECT current_setting('in_hot_standby')", role | setting),
            ("SELECT current_setting($1)", role | setting),
            ("SELECT current_setting('port')", setting),
            ("SELECT * FROM pg_stat_replication", role),
            ("SELECT 1; SELECT pid FROM \"pg_stat_activity\"", state),
            ("SELECT gid FROM pg_prepared_xacts", state),
            ("SELECT last_value FROM s", state),
            ("SELECT last_value(a) OVER () FROM t", Effects::NONE),
            (
                "SELECT inet_server_port(), 'pg_locks' FROM pg_stats",
                Effects::NONE,
            ),
            ("SET transaction_read_only = off", Effects::NONE),
        ] {
            let mut facts = StatementFacts::new();
            scan_pgsql(sql.as_bytes(), &ScanOptions::PGSQL, &mut facts);
            let others = facts.effects.without(Effects::QUESTIONS);
            assert_eq!(facts.effects.without(others), expected, "{sql}");
            assert!(
                !(expected.contains(setting) && facts.is_of_skeleton()),
                "{sql}"
            );
        }
    }
}
