//! Says what a step waits for, and what ends the wait.

use std::fmt;

use quorumsql_types::ServerAddress;

use super::{Hold, Situation};

/// The state of a server that keeps a step from ending. `Display` gives the rest of a sentence
/// whose subject is the server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Wait {
    Answer,
    Release,
    StopWrites,
    Revocation,
    Backlog,
    Collations,
    /// The target needs this replica for `min_copies`.
    Follower,
    Writable,
    Confirmation,
}

/// The wait of a replica's replay, as the server shows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReplayWait {
    /// PostgreSQL runs the shell command in the setting of this name.
    Command(&'static str),
    /// `recovery_min_apply_delay` holds a commit back.
    Delay,
    /// Any other wait event of the startup process, or the state of the SQL thread.
    Other(String),
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Answer => "does not answer",
            Self::Release => "is quarantined or has no row",
            Self::StopWrites => "has not stopped writes",
            Self::Revocation => "is not yet proven to receive nothing from the old primary",
            Self::Backlog => "is applying what it has received",
            Self::Follower => "is needed as the target's synchronous replica, because min_copies is 2, and cannot follow yet",
            Self::Collations => "has collations that are still being compared",
Self::Writable => "is not writable yet",
            Self::Confirmation => "has no synchronous replica that confirms its commits yet",
        })
    }
}

impl Wait {
    /// The wait as a sentence, with the cause that `server` shows.
    pub(super) fn describe(self, situation: &Situation<'_>, server: &ServerAddress) -> String {
        let cause = match situation.inspection(server).map(|own| &own.replay_wait) {
            Err(error) => error.into(),
            Ok(None) => return format!("{server} {self}"),
            Ok(Some(ReplayWait::Command(setting))) => format!("it waits for its {setting}"),
            Ok(Some(ReplayWait::Delay)) => "it waits for recovery_min_apply_delay".into(),
            Ok(Some(ReplayWait::Other(event))) if situation.is_pgsql() => {
                format!("its startup process waits in {event}")
            }
            Ok(Some(ReplayWait::Other(state))) => format!("its SQL thread shows: {state}"),
        };
        format!("{server} {self} ({cause})")
    }

    /// The action that ends the wait for `server`.
    pub(super) fn remedy(self, situation: &Situation<'_>, server: &ServerAddress) -> String {
        let domain = situation.domain.id.in_sql();
        match self {
            _ if situation.state.frozen && !situation.promotion().by_operator => {
                format!("FAILOVER UNFREEZE {domain}")
            }
            Self::Answer if situation.is(server, |seen| seen.is_healthy) => format!(
                "other nodes reach it, so apply what FAILOVER PREPARE {domain} says, or run quorumsql ctl transfer-leadership"
            ),
            Self::Answer => "bring it back".into(),
            Self::Collations => "wait while the cluster reads its databases".into(),
            Self::Release => format!("FAILOVER RELEASE '{server}', or restore its row"),
            Self::StopWrites => format!("end its long statements, or run FAILOVER ABORT {domain}"),
            Self::Confirmation => {
                format!("bring a replica back, and see FAILOVER PREPARE {domain}")
            }
            Self::Follower => replay_remedy(situation, server) + "; or set min_copies = 1",
            Self::Revocation | Self::Backlog | Self::Writable => replay_remedy(situation, server),
        }
    }
}

fn replay_remedy(situation: &Situation<'_>, server: &ServerAddress) -> String {
    match situation
        .answer(server)
        .map(|own| (&own.hold, &own.replay_wait))
    {
        Some((Some(Hold::Paused), _)) => format!("resume replay on {server}"),
        Some((Some(Hold::Blocked(_)), _)) => format!("end the sessions that block {server}"),
        Some((_, Some(ReplayWait::Command(setting)))) => {
            format!(
                "fix the {setting} of {server}; if it hangs, clear that setting and restart the server"
            )
        }
        Some((_, Some(ReplayWait::Delay))) => {
            format!("set recovery_min_apply_delay = 0 on {server}, and reload its configuration")
        }
        _ => format!(
            "wait while the position of {server} advances; otherwise check its log and its disk"
        ),
    }
}
