//! Notices when a new login would fare differently from the pool's connections. A server checks an
//! account, and applies its privileges on databases and the global defaults, only at login.
//!
//! The defaults are read at each poll. The accounts are read after a counter of account statements has
//! moved. That counter alone proves no change: any user can move it with a statement that fails.
//! Passwords are left out, as on PostgreSQL, so that the pool carries clients through a rotation.

use std::time::{Duration, Instant};

use quorumsql_wire::sql::setting_literal;

use super::queries::hash;
use crate::sharing::accounts::{AccountKind, Accounts, Failure, Rows, unless_refused};

/// The counters of statements that change accounts, and also what the catalog's accounts see.
const GRANT_COUNTERS: [&str; 3] = ["Com_grant", "Com_revoke", "Com_revoke_all"];
/// Parts of the names of the other counters that concern accounts.
const ACCOUNT_COUNTERS: [&str; 3] = ["_user", "_role", "_flush"];

/// The variables that concern a login, apart from those that follow a session.
const LOGIN_VARIABLES: [&str; 11] = [
    "activate_all_roles_on_login",
    "autocommit",
    "completion_type",
    "default_collation_for_utf8mb4",
    "init_connect",
    "mandatory_roles",
    "max_allowed_packet",
    "offline_mode",
    "old_mode",
    "require_secure_transport",
    "sql_mode",
];

/// Checksums of all accounts. A table that a server lacks has the checksum NULL. Privileges on tables
/// apply at once, and so need no check.
const ALL_ACCOUNTS: [&str; 2] = [
    "SELECT (SELECT SUM(CRC32(CONCAT_WS(',', GRANTEE, PRIVILEGE_TYPE, IS_GRANTABLE))) \
        FROM information_schema.USER_PRIVILEGES) \
     /*!50706 , (SELECT SUM(CRC32(CONCAT_WS(',', User, Host, account_locked, password_expired, ssl_type, \
        max_questions, max_updates, max_user_connections))) FROM mysql.user) */ \
     /*!80016 , (SELECT SUM(CRC32(CONCAT(User, Host, JSON_EXTRACT(User_attributes, '$.Restrictions')))) \
        FROM mysql.user) */ \
     /*M!100402 , (SELECT SUM(CRC32(CONCAT_WS(',', User, Host, JSON_VALUE(Priv, '$.password_last_changed') = 0, \
        JSON_REMOVE(Priv, '$.plugin', '$.authentication_string', '$.password_last_changed', '$.auth_or')))) \
        FROM mysql.global_priv) */",
    "CHECKSUM TABLE mysql.db, mysql.roles_mapping, mysql.role_edges, mysql.default_roles",
];
/// What any account can read about itself.
const OWN_ACCOUNT: [&str; 2] = ["SHOW CREATE USER CURRENT_USER()", "SHOW GRANTS"];
/// The clauses that can follow the passwords there.
const AFTER_PASSWORD: [&str; 5] = [
    " DEFAULT ROLE ",
    " REQUIRE ",
    " WITH ",
    " ACCOUNT ",
    " PASSWORD EXPIRE",
];

/// The longest time between two reads of the accounts. MariaDB has no counter for `SET DEFAULT ROLE`.
const MAX_INTERVAL: Duration = Duration::from_secs(600);
/// The time after which a counted statement is unlikely to be waiting for a lock.
const SETTLED_AFTER: Duration = Duration::from_secs(10);

/// The state of the watch between two polls.
#[derive(Default)]
pub(super) struct LoginWatch {
    counters: Rows,
    /// When the counters were last seen to move.
    moved: Option<Instant>,
    /// When the accounts were read, unless the counters have moved since.
    read: Option<Instant>,
    accounts: u64,
    /// Selects the defaults that this server has, at a fraction of the cost of `SHOW VARIABLES`.
    defaults_query: Option<String>,
    defaults: u64,
}

impl LoginWatch {
    /// Notes the counters that concern accounts, and removes those that concern no code.
    pub(super) fn take_counters(&mut self, rows: &mut Rows, now: Instant) {
        let is_own = |row: &Vec<String>| {
            let is_in_name = |part: &&str| row.first().is_some_and(|name| name.contains(part));
            ACCOUNT_COUNTERS.iter().any(is_in_name)
        };
        let is_shared =
            |row: &Vec<String>| (row.first()).is_some_and(|name| GRANT_COUNTERS.contains(&&**name));
        let counters = rows.iter().filter(|row| is_own(row) || is_shared(row));
        let counters: Rows = counters.cloned().collect();
        rows.retain(|row| !is_own(row));
        if counters != self.counters {
            self.moved = (!self.counters.is_empty()).then_some(now);
            self.read = None;
            self.counters = counters;
        }
    }

    pub(super) async fn read_defaults(
        &mut self,
        accounts: &mut Accounts<'_>,
        who: AccountKind,
    ) -> Result<(), Failure> {
        let sql = match self.defaults_query.take() {
            Some(sql) => sql,
            None => match unless_refused(accounts.query(who, "SHOW GLOBAL VARIABLES").await)? {
                Some(variables) => defaults_query(&variables),
                None => return Ok(()),
            },
        };
        // After a refusal the names are listed again, because an upgrade may have removed one.
        if let Some(values) = unless_refused(accounts.query(who, &sql).await)? {
            self.defaults = hash(&values);
            self.defaults_query = Some(sql);
        }
        Ok(())
    }

    /// Reads the accounts if that is due: all of them if the catalog `is_for_everybody`, else that of
    /// its user. Returns the value for [`Connections::accounts`](crate::sharing::connections::Connections).
    pub(super) async fn check(
        &mut self,
        accounts: &mut Accounts<'_>,
        is_for_everybody: bool,
    ) -> Option<String> {
        let now = Instant::now();
        if self.is_due(now) {
            let (who, queries) = if is_for_everybody {
                (AccountKind::Monitor, ALL_ACCOUNTS)
            } else {
                (AccountKind::Client, OWN_ACCOUNT)
            };
            let answer = unless_refused(read_accounts(accounts, who, queries).await).ok()?;
            // An account that the server does not show, or lets in no more, may have changed in any way.
            self.accounts = answer.unwrap_or_else(|| hash(&self.counters));
            self.read = Some(now);
        }
        Some(format!("{} {}", self.accounts, self.defaults))
    }

    /// A server counts a statement when it begins, and the statement may then wait for a lock. So
    /// the accounts are read again, each time after twice as long.
    fn is_due(&self, now: Instant) -> bool {
        self.read.is_none_or(|read| {
            let interval = self.moved.map_or(MAX_INTERVAL, |moved| read - moved);
            now - read >= interval.min(MAX_INTERVAL)
        })
    }

    /// Whether an equal [`Self::polled`] of another reader can stand in for a poll.
    pub(super) fn is_settled(&self) -> bool {
        let is_late =
            |read: Instant| (self.moved).is_none_or(|moved| read - moved >= SETTLED_AFTER);
        self.read.is_some_and(is_late)
    }

    /// A hash of the last poll.
    pub(super) fn polled(&self) -> u64 {
        hash(&(&self.counters, self.defaults))
    }
}

async fn read_accounts(
    accounts: &mut Accounts<'_>,
    who: AccountKind,
    queries: [&str; 2],
) -> Result<u64, Failure> {
    let mut values = Vec::new();
    for sql in queries {
        values.extend(accounts.query(who, sql).await?.concat());
    }
    let values = values.iter().map(|value| without_password(value));
    Ok(hash(&values.collect::<Vec<_>>()))
}

/// The parts of a `CREATE USER` or `GRANT` before and after its `IDENTIFIED` clause.
fn without_password(statement: &str) -> (&str, &str) {
    let (before, clause) = (statement.split_once(" IDENTIFIED ")).unwrap_or((statement, ""));
    let ends = AFTER_PASSWORD.iter().filter_map(|next| clause.find(next));
    (before, ends.min().map_or("", |end| &clause[end..]))
}

/// The query for those of the server's `variables` that a session inherits.
fn defaults_query(variables: &Rows) -> String {
    let is_inherited = |name: &&str| {
        LOGIN_VARIABLES.contains(name)
            || setting_literal(&name.to_ascii_lowercase(), None).is_some()
    };
    let names = variables.iter().filter_map(|row| row.first());
    let names = names.map(String::as_str).filter(is_inherited);
    let values: Vec<_> = names.map(|name| format!(", @@global.{name}")).collect();
    format!("SELECT CRC32(CONCAT_WS(',', ''{}))", values.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_left_out_and_nothing_else() {
        for (clause, rest) in [
            ("BY PASSWORD '*B6'", ""),
            (
                "VIA ed25519 USING 'a' OR ed25519 USING 'b'",
                " ACCOUNT LOCK",
            ),
            ("BY PASSWORD '*B6'", " WITH GRANT OPTION"),
            (
                "WITH 'sha256_password' AS <secret>",
                " REQUIRE SSL PASSWORD EXPIRE",
            ),
        ] {
            let statement = format!("CREATE USER u IDENTIFIED {clause}{rest}");
            assert_eq!(without_password(&statement), ("CREATE USER u", rest));
        }
    }

    #[test]
    fn accounts_are_read_after_a_counter_has_moved_and_then_ever_more_rarely() {
        let mut watch = LoginWatch::default();
        let start = Instant::now();
        for step @ (seconds, flushes, is_due) in [
            (0, 0, true),
            (2, 0, false),
            (4, 1, true),
            (6, 1, true),
            (8, 1, true),
            (10, 1, false),
            (12, 1, true),
            (1000, 1, true),
            (1599, 1, false),
            (1600, 1, true),
        ] {
            let now = start + Duration::from_secs(seconds);
            let row = |name: &str| vec![name.to_owned(), flushes.to_string()];
            let mut rows = vec![row("Com_flush"), row("Com_grant"), row("Com_drop_view")];
            watch.take_counters(&mut rows, now);
            assert_eq!(rows, [row("Com_grant"), row("Com_drop_view")]);
            assert_eq!(watch.is_due(now), is_due, "{step:?}");
            if is_due {
                watch.read = Some(now);
            }
        }
    }
}
