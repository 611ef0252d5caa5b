//! The cluster's answer about one server to the service on that server's host.

use quorumsql_types::ServerAddress;

use crate::decide::Action;
use crate::promotion::{DIVERGED, Step};
use crate::{Assignment, Domain, DomainState, Reason, words};

words! {
    /// Whether a server is a former primary that may be brought back.
    Standing {
        /// Another server is the open writer, and has every write that this server acknowledged.
        Replaced = "replaced",
        /// A promotion is under way, or will begin if this server is down.
        Replaceable = "replaceable",
        /// The cluster cannot take writes without this server.
        Needed = "needed",
        /// The server is a reader or a synchronous replica, or is out of use until it follows the
        /// writer. A replica that is down stays a reader.
        Replica = "replica",
        /// An operator has turned automatic changes off for the server or its domain, or the server
        /// belongs to another cluster, such as the other side of a cutover.
        Exempt = "exempt",
        /// The server may have acknowledged writes that the writer lacks.
        Unproven = "unproven",
    }
}

/// A committed change of roles, from the history.
#[derive(Clone, Copy, Debug)]
pub struct PastDecision {
    /// The decision's action; `None` if only a later build knows the word.
    pub action: Option<Action>,
    /// The decision's reason; `None` if only a later build knows the word.
    pub reason: Option<Reason>,
    /// A server got the writer role.
    pub adds_writer: bool,
    /// The server in question was the writer before.
    pub was_writer: bool,
    /// The server in question was a synchronous replica before; false if the evidence omits that.
    pub was_acker: bool,
    /// Whether the server in question got traffic afterwards. `None` if the evidence omits the
    /// server; oversized evidence first omits the servers whose roles stay.
    pub serves: Option<bool>,
    /// The domain's timeline before the decision; `None` if the evidence omits it.
    pub timeline_before: Option<u32>,
}

/// The standing of `server`, with a reason for the operator. `history` has the newest decision
/// first. `is_refused` means that the alert `promotion_refused` is raised.
pub fn standing(
    domain: &Domain,
    state: &DomainState,
    server: &ServerAddress,
    is_refused: bool,
    history: impl IntoIterator<Item = PastDecision>,
) -> (Standing, &'static str) {
    let promotion = &state.promotion;
    let role = state.roles.get(server);
    let is = |other: &Option<ServerAddress>| other.as_ref() == Some(server);
    if let Some(why) = exemption(domain, state, server) {
        return (Standing::Exempt, why);
    }
    if state.writers().any(|writer| writer == server) {
        return if promotion.protected && !state.blocked {
            (Standing::Replaceable, "it is the primary (writer)")
        } else {
            (
                Standing::Needed,
                "it is the primary (writer), and cannot be replaced",
            )
        };
    }
    let can_go_back = is_refused && promotion.step != Some(Step::Promote);
    if is(&promotion.target) || (is(&promotion.old_writer) && can_go_back) {
        return (Standing::Needed, "a promotion waits for it");
    }
    let serves = role.is_some_and(|role| role.role.serves());
    if !is(&promotion.old_writer) && (serves || promotion.ackers.contains(server)) {
        return (Standing::Replica, "it is in use as a replica");
    }
    if role == Some(&DIVERGED) || role == Some(&crate::promotion::MISORDERED) {
        return (Standing::Replica, "it is a replica that is out of use");
    }
    if !state.is_managed(domain) {
        return (Standing::Unproven, "the domain has no open primary");
    }
    if promotion.step.is_some() {
        return (Standing::Replaceable, "a promotion is under way");
    }
    match check_history(history) {
        Ok(()) => (Standing::Replaced, "another server has replaced it"),
        Err(why) => (Standing::Unproven, why),
    }
}

/// The writer from which the host of `server` may rewind or rebuild the server without an order.
/// The data of a synchronous replica belongs to the proof of the next promotion, and is left alone.
pub fn source_for_repair<'a>(
    domain: &Domain,
    state: &'a DomainState,
    server: &ServerAddress,
    standing: Standing,
) -> Option<&'a ServerAddress> {
    let is_settled = state.is_managed(domain) && state.promotion.step.is_none();
    let may_repair = match standing {
        Standing::Replaced => true,
        Standing::Replica => is_settled && !state.promotion.ackers.contains(server),
        Standing::Replaceable | Standing::Needed | Standing::Exempt | Standing::Unproven => false,
    };
    state.writers().next().filter(|_| may_repair)
}

fn exemption(domain: &Domain, state: &DomainState, server: &ServerAddress) -> Option<&'static str> {
    Some(if !domain.is_managed() {
        "its domain has no automatic failover"
    } else if state.frozen || !domain.policy.active {
        "its domain is frozen or not active"
    } else if state.downtimes.contains(server) {
        "it is in maintenance mode (downtime)"
    } else if state.roles.get(server) == Some(&Assignment::latched(Reason::Operator)) {
        "an operator has quarantined it"
    } else if (state.roles.get(server)).is_some_and(|it| it.reason == Reason::WrongCluster) {
        "it belongs to another cluster than the primary"
    } else {
        return None;
    })
}

/// Searches back to the decision that took the server out of use. That decision must be a step of a
/// promotion, and each later opening must have come with the executor's proof.
fn check_history(history: impl IntoIterator<Item = PastDecision>) -> Result<(), &'static str> {
    let mut is_deposed = false;
    for past in history {
        if past.serves != Some(true) {
            check_opening(past)?;
        }
        if past.serves == Some(false) {
            is_deposed = matches!(past.action, Some(Action::Revoke | Action::Promote));
        }
        if past.serves == Some(true) || past.was_writer {
            let why = "it was not taken out of use by a promotion";
            return is_deposed.then_some(()).ok_or(why);
        }
    }
    Err("the failover history does not go back to its last use, so FORCE cannot be ruled out")
}

pub(super) fn check_opening(past: PastDecision) -> Result<(), &'static str> {
    match (past.action, past.reason) {
        (Some(Action::Open), Some(Reason::Promoted | Reason::Switchover | Reason::WentBack)) => {
            Ok(())
        }
        (Some(Action::Open), Some(Reason::Operator)) => {
            Err("FORCE was used since its last use, so it may have writes that the primary lacks")
        }
        // A restored cluster opens its existing writer without adding a writer.
        (action, _) if past.adds_writer || action == Some(Action::Open) => {
            Err("a primary was opened without a promotion since its last use")
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_types::{HostgroupId, Protocol};

    use super::*;
    use crate::promotion::SWITCHED_OVER;
    use crate::{
        CheckType, DomainId, DomainKind, DomainMember, Executor, Phase, Policy, PromotionRule, Role,
    };

    /// Parses `action reason` for each decision, the oldest first. `+` = the server serves
    /// afterwards, `?` = the evidence omits the server, `w` = the server was the writer.
    fn history(text: &str) -> Vec<PastDecision> {
        let past = |entry: &str| {
            let words: Vec<_> = entry.split(' ').collect();
            PastDecision {
                action: words[0].parse().ok(),
                reason: words[1].parse().ok(),
                adds_writer: matches!(words[0], "open" | "move"),
                was_writer: words.contains(&"w"),
                was_acker: false,
                serves: (!words.contains(&"?")).then(|| words.contains(&"+")),
                timeline_before: None,
            }
        };
        text.rsplit(", ").map(past).collect()
    }

    #[test]
    fn only_promotions_without_force_may_follow_the_last_use() {
        for (text, refusal) in [
            ("revoke writer_down w, promote promoted, open promoted", ""),
            (
                "open operator +, drain switchover w +, revoke switchover, open switchover",
                "",
            ),
            (
                "revoke writer_down w, open promoted, quarantine two_writable, place down ?",
                "",
            ),
            (
                "revoke operator w, promote operator, open operator",
                "FORCE",
            ),
            (
                "revoke writer_down w, open promoted, revoke operator, open operator ?, open promoted",
                "FORCE",
            ),
            (
                "revoke writer_down w, open promoted, move follow_database",
                "without a promotion",
            ),
            // A cutover's source, and a primary that was replaced on that side before.
            (
                "drain cutover w +, move cutover w, admit cutover",
                "without a promotion",
            ),
            (
                "revoke writer_down w, open promoted, move cutover ?",
                "without a promotion",
            ),
            ("promote promoted, open promoted", "does not go back"),
            // A replica that was down in a later failover, or that somebody has promoted by hand.
            (
                "revoke writer_down w, open promoted, place follow_database +, place down, revoke writer_down, open promoted",
                "not taken out of use",
            ),
        ] {
            let found = check_history(history(text)).err().unwrap_or_default();
            assert!(found.contains(refusal), "{text}: {found}");
            assert_eq!(found.is_empty(), refusal.is_empty(), "{text}: {found}");
        }
    }

    #[test]
    fn a_server_is_replaced_only_by_an_open_writer_and_while_no_operator_objects() {
        type Change = fn(&mut DomainState, ServerAddress);
        let [old, new] = [1, 2].map(|port| ServerAddress {
            host: "db".into(),
            port,
        });
        let domain = Domain {
            id: DomainId {
                protocol: Protocol::Mysql,
                writer: HostgroupId(10),
            },
            reader: HostgroupId(20),
            kind: DomainKind::Pair(CheckType::ReadOnly),
            aurora: None,
            is_discovered: false,
            policy: Policy {
                executor: Executor::Managed,
                ..Policy::default()
            },
            members: vec![DomainMember {
                address: new.clone(),
                hostgroup: HostgroupId(10),
                disabled: false,
                rule: PromotionRule::Neutral,
                weight: 1,
                segment: None,
                max_lag: 0,
                is_discovered: false,
            }],
        };
        let writer = Assignment::new(Role::Writer, Reason::Promoted);
        let revoke: Change = |state, old| {
            (state.promotion.step, state.promotion.old_writer) = (Some(Step::Revoke), Some(old));
        };
        let cases: [(Change, bool, Standing); 9] = [
            (|_, _| {}, false, Standing::Replaced),
            (|state, _| state.frozen = true, false, Standing::Exempt),
            (
                |state, old| state.downtimes = [old].into(),
                false,
                Standing::Exempt,
            ),
            (
                |state, old| {
                    state
                        .roles
                        .extend([(old, Assignment::latched(Reason::Operator))])
                },
                false,
                Standing::Exempt,
            ),
            (
                |state, old| state.promotion.ackers = [old].into(),
                false,
                Standing::Replica,
            ),
            (
                |state, _| state.phase = Phase::Closed,
                false,
                Standing::Unproven,
            ),
            (
                |state, old| {
                    state
                        .roles
                        .extend([(old, Assignment::latched(Reason::WrongCluster))])
                },
                false,
                Standing::Exempt,
            ),
            (revoke, false, Standing::Replaceable),
            (revoke, true, Standing::Needed),
        ];
        let mut state = DomainState {
            phase: Phase::Open,
            roles: [(old.clone(), SWITCHED_OVER), (new.clone(), writer)].into(),
            ..DomainState::default()
        };
        let of = |state: &DomainState, server, is_refused| {
            let past = history("revoke switchover w, open switchover");
            standing(&domain, state, server, is_refused, past).0
        };
        for (number, (change, is_refused, expected)) in cases.into_iter().enumerate() {
            let mut state = state.clone();
            change(&mut state, old.clone());
            assert_eq!(of(&state, &old, is_refused), expected, "case {number}");
        }
        assert_eq!(of(&state, &new, false), Standing::Needed);
        state.promotion.protected = true;
        assert_eq!(of(&state, &new, false), Standing::Replaceable);

        state.roles.insert(old.clone(), DIVERGED);
        assert_eq!(of(&state, &old, false), Standing::Replica);
        let may_repair = |state: &DomainState| {
            source_for_repair(&domain, state, &old, of(state, &old, false)) == Some(&new)
        };
        assert!(may_repair(&state));
        let obstacles: [Change; 3] = [
            |state, old| state.promotion.ackers = [old].into(),
            |state, _| state.promotion.step = Some(Step::Revoke),
            |state, _| state.frozen = true,
        ];
        for obstacle in obstacles {
            let mut state = state.clone();
            obstacle(&mut state, old.clone());
            assert!(!may_repair(&state), "{state:?}");
        }
    }
}
