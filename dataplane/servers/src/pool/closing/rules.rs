//! Decides whether a connection stays, is renewed or closes. Pure. The first rule that applies wins.
//!
//! | Rule | The connection | Decision |
//! |---|---|---|
//! | 1 | is not proven clean ([`Evidence`]) | closes for what the evidence shows |
//! | 2 | has lost its socket | `Lost` |
//! | 3 | leads to a server that is not ONLINE, or is shunned | `ServerOffline` |
//! | 4 | has another address, TLS or `init_connect` than a new one would | `Reconfigured` |
//! | 5 | is from before a `PAUSE`, a change of users or a cutover | `Retired` |
//! | 6 | is of an account whose login the server has since refused | `LoginRefused` |
//! | 7 | exceeds a limit that has been lowered, or was exempt from it | `OverLimit` |
//! | 8 | is too old | `MaxAge`, or is renewed if it may be irreplaceable |
//! | 9 | is idle, and within `min_pool_size` | rules 10 to 12 do not apply |
//! | 10 | is idle on a full server | `ServerFull`, but a key's last connection closes only if a request waits |
//! | 11 | is idle for ten minutes | `IdleTimeout` |
//! | 12 | is idle for 5 s, and beyond `free_connections_pct` or in a reserve | `Surplus` |
//! | 13 | has a password that is being rotated | is renewed |
//!
//! A connection that is *renewed* stays in use while the pool tries to open its successor. Rule 8
//! closes the connection once the server has accepted that login, or rejected it for good; "too many
//! connections" does not count.
//!
//! Rules 8 and 10 protect the *last* connection to a server that has a given key (user, database and
//! options). Another program may take the place that we free on a full server, and the key's open
//! sessions would then fail although a direct connection would have gone on working.

use std::time::Duration;

use quorumsql_observe::stats::CloseReason;

use crate::passwords::PasswordStatus;

/// Idle time after which a connection goes back to a full server. A connection that is between two
/// statements of a busy pool stays.
const FULL_SERVER_IDLE_TIME: Duration = Duration::from_millis(200);
/// Idle time after which a surplus connection closes. Under load many connections are idle for a
/// moment, and closing one of those costs the server another login.
const SURPLUS_IDLE_TIME: Duration = Duration::from_secs(5);
/// Idle time after which a last connection loses its protection.
const UNUSED_TIME: Duration = Duration::from_secs(10);
/// Idle time after which any connection closes: its user or database may have been dropped.
pub(crate) const MAX_IDLE_TIME: Duration = Duration::from_secs(600);

/// The fate of a connection that no statement is using.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Decision {
    Keep,
    /// Keep the connection, and try to open its successor.
    Renew,
    Close(CloseReason),
}

/// What is known about a connection. The default describes a healthy connection, so a caller on the
/// query path can leave out the facts that cost too much there. The next sweep has them all.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Facts {
    /// The result of [`Evidence::judge`], if that is against reuse.
    pub(crate) unclean: Option<CloseReason>,
    pub(crate) is_lost: bool,
    pub(crate) is_server_offline: bool,
    pub(crate) is_reconfigured: bool,
    pub(crate) is_retired: bool,
    pub(crate) is_login_refused: bool,
    pub(crate) is_over_limit: bool,
    /// `None` unless the password comes from a `password_ref`.
    pub(crate) password: Option<PasswordStatus>,
    /// `None` until the connection reaches `connection_max_age`.
    pub(crate) expired: Option<Expired>,
    /// `None` outside the sweep of idle connections.
    pub(crate) idle: Option<Idle>,
}

/// The facts about a connection that has reached its maximum age.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Expired {
    /// Since then, the server has accepted a login with the same key, or rejected one for good.
    pub(crate) has_later_login: bool,
    /// No other connection to the server has the same key.
    pub(crate) is_last: bool,
    pub(crate) unused_for: Duration,
}

/// The facts about an idle connection.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Idle {
    pub(crate) unused_for: Duration,
    /// Without the connection, its key would have fewer than `min_pool_size`.
    pub(crate) is_within_minimum: bool,
    /// The connection is beyond `free_connections_pct`, or belongs to a reserve pool.
    pub(crate) is_surplus: bool,
    /// `None` unless, after this connection's login, the server has refused another at a limit that
    /// this connection counts against.
    pub(crate) full_server: Option<FullServer>,
}

/// The facts about an idle connection to a server that has too many.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FullServer {
    /// No other connection to the server has the same key.
    pub(crate) is_last: bool,
    /// The node has no other connection to the server at all.
    pub(crate) is_only: bool,
    /// The limit is that of the connection's user or database, and not the whole server's.
    pub(crate) is_own_limit: bool,
    /// A request waits because the server has no place for its login.
    pub(crate) has_waiter: bool,
    /// Such a request has another key, and so cannot take this connection.
    pub(crate) has_foreign_waiter: bool,
    /// The number of waiting keys that have no connection to the server at all.
    pub(crate) keys_without_connection: u64,
    /// A session of this worker has the connection's key.
    pub(crate) has_sessions: bool,
    /// The places that the node has freed on the server in this tick.
    pub(crate) places_freed: u64,
    /// The node has freed a place in an earlier tick, and has got no login since.
    pub(crate) is_freed_place_not_regained: bool,
}

/// Applies the rules of the header. Always inlined, so that the facts which a caller leaves out cost
/// no instruction.
#[inline(always)]
pub(crate) fn decide(facts: &Facts) -> Decision {
    let reason = if let Some(reason) = facts.unclean {
        reason
    } else if facts.is_lost {
        CloseReason::Lost
    } else if facts.is_server_offline {
        CloseReason::ServerOffline
    } else if facts.is_reconfigured {
        CloseReason::Reconfigured
    } else if facts.is_retired {
        CloseReason::Retired
    } else if facts.is_login_refused || facts.password == Some(PasswordStatus::Refused) {
        CloseReason::LoginRefused
    } else if facts.is_over_limit {
        CloseReason::OverLimit
    } else if (facts.expired).is_some_and(|expired| is_replaceable(expired, facts.password)) {
        CloseReason::MaxAge
    } else if let Some(reason) = facts.idle.and_then(reason_to_close_idle) {
        reason
    } else if facts.expired.is_some() || facts.password == Some(PasswordStatus::Rotating) {
        return Decision::Renew;
    } else {
        return Decision::Keep;
    };
    Decision::Close(reason)
}

/// Rule 8: whether an old connection may close before it has a successor.
fn is_replaceable(expired: Expired, password: Option<PasswordStatus>) -> bool {
    match password {
        // No login succeeds until the reference has the server's new password.
        Some(PasswordStatus::Rotating) => false,
        // Only a login can show that a rotation has begun on the server.
        Some(_) => expired.has_later_login,
        // Only a login can show that the server has a place for the successor.
        None => expired.has_later_login || !expired.is_last || expired.unused_for >= UNUSED_TIME,
    }
}

/// Rules 9 to 12.
fn reason_to_close_idle(idle: Idle) -> Option<CloseReason> {
    if idle.is_within_minimum || idle.unused_for < FULL_SERVER_IDLE_TIME {
        None
    } else if (idle.full_server).is_some_and(|full| must_give_way(full, idle.unused_for)) {
        Some(CloseReason::ServerFull)
    } else if idle.unused_for >= MAX_IDLE_TIME {
        Some(CloseReason::IdleTimeout)
    } else if idle.is_surplus && idle.unused_for >= SURPLUS_IDLE_TIME {
        Some(CloseReason::Surplus)
    } else {
        None
    }
}

/// Rule 10: whether an idle connection gives its place back to a full server.
fn must_give_way(full: FullServer, unused_for: Duration) -> bool {
    debug_assert!(full.is_last || !full.is_only);
    if !full.is_last {
        return true;
    }
    // Under the limit of one user or database, only that user's or database's connections can make
    // room. And nobody misses an unused connection. So in both cases any waiter is reason enough, even
    // one with the same key that needs a newer connection.
    if full.is_own_limit || unused_for >= UNUSED_TIME {
        return full.has_waiter;
    }
    // A waiter with the same key will get this very connection.
    if !full.has_foreign_waiter {
        return false;
    }
    if !full.has_sessions {
        return true;
    }
    // Open sessions depend on the connection. If the node itself has filled the server, users must
    // take turns; if another program takes each freed place, closing only spreads the outage. Freeing
    // a place is the one way to find out. So free one place, or one for each key that has none, then
    // stop until a login succeeds, and never stake the node's only connection.
    let places_needed = full.keys_without_connection.max(1);
    full.places_freed < places_needed && !full.is_freed_place_not_regained && !full.is_only
}

/// The facts that decide whether a released connection is clean enough for another session. There
/// is no default on purpose: a dialect must state every field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Evidence {
    /// A response from the server is outstanding or only partly read.
    pub responses_due: bool,
    /// The transaction status that the server last reported.
    pub transaction: ReportedTransaction,
    /// A cancel request may still reach the connection.
    pub cancelled: bool,
    /// The connection may have state that the server does not report, such as a lock or a role, or
    /// has revealed something private to its session, such as its id.
    pub leftovers: bool,
}

/// The transaction status that a server last reported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReportedTransaction {
    /// No transaction is open.
    Idle,
    /// A transaction is open.
    InTransaction,
    /// A statement has run since the last report.
    Unknown,
}

impl Evidence {
    /// Checks that another client may get the connection.
    ///
    /// Session state (variables, temporary tables) is not checked here. The session tracks it, and
    /// keeps or resets the connection.
    ///
    /// # Errors
    /// The most serious reason against reuse.
    #[inline]
    pub fn judge(self) -> Result<(), CloseReason> {
        if self.responses_due {
            Err(CloseReason::Interrupted)
        } else if self.cancelled {
            Err(CloseReason::CancelPending)
        } else if self.transaction != ReportedTransaction::Idle {
            Err(CloseReason::OpenTransaction)
        } else if self.leftovers {
            Err(CloseReason::SessionState)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_connection_is_renewed_only_while_it_may_be_irreplaceable() {
        use PasswordStatus::{Refused, Rotating, Working};
        let old = Decision::Close(CloseReason::MaxAge);
        let refused = Decision::Close(CloseReason::LoginRefused);
        for (password, is_last, has_later_login, unused_seconds, expected) in [
            (None, false, false, 0, old),
            (None, true, false, 0, Decision::Renew),
            (None, true, true, 0, old),
            (None, true, false, 10, old),
            (Some(Working), false, false, 10, Decision::Renew),
            (Some(Working), false, true, 0, old),
            (Some(Rotating), false, true, 10, Decision::Renew),
            (Some(Refused), true, false, 0, refused),
        ] {
            let expired = Expired {
                has_later_login,
                is_last,
                unused_for: Duration::from_secs(unused_seconds),
            };
            let facts = Facts {
                password,
                expired: Some(expired),
                ..Facts::default()
            };
            assert_eq!(decide(&facts), expected, "{facts:?}");
        }
    }
}
