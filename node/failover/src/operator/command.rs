//! Validates an operator's change. SQL and gRPC both supply a verb and its arguments.

use std::collections::BTreeSet;
use std::mem::take;

use quorumsql_proto::admin::ChangeRequest;
use quorumsql_topology::cutover::{Cause, Level};
use quorumsql_topology::promotion::Leftover;
use quorumsql_topology::words;

use super::selector::Selector;
use crate::command::{Action, CommandError, Options};

/// The longest freeze or downtime that ends automatically: 366 days.
const MAX_DURATION_S: u32 = 366 * 86_400;
/// The longest text among the arguments, which the history stores.
const MAX_TEXT_BYTES: usize = 500;

words! {
    /// The verbs that follow FAILOVER.
    Verb {
        Switchover = "SWITCHOVER",
        Promote = "PROMOTE",
        Cutover = "CUTOVER",
        Abort = "ABORT",
        Freeze = "FREEZE",
        Unfreeze = "UNFREEZE",
        Acknowledge = "ACK",
        Quarantine = "QUARANTINE",
        Release = "RELEASE",
        Downtime = "DOWNTIME",
        EndDowntime = "END DOWNTIME",
        AcceptIdentity = "ACCEPT IDENTITY",
        SavePlacement = "SAVE PLACEMENT",
        Rebuild = "REBUILD",
        TakeOver = "TAKE OVER",
    }
}

/// A command whose arguments fit its verb.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OperatorCommand {
    /// The domains that the command applies to.
    pub selector: Selector,
    /// Selects the domain of this decision.
    pub(super) decision_id: Option<String>,
    pub(super) effect: Effect,
    pub(super) options: Options,
    pub(super) request_id: Option<String>,
}

/// The thing that a command changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Effect {
    /// The state of domains, by a decision of the leader.
    Decision(Action),
    /// The servers table in MEMORY.
    SavePlacement,
}

impl OperatorCommand {
    /// Validates `arguments` for `verb`.
    ///
    /// # Errors
    /// An argument is missing, is wrong, or does not belong to the verb.
    pub fn new(verb: Verb, mut arguments: ChangeRequest) -> Result<Self, CommandError> {
        let invalid = |what: &str| CommandError::Invalid(format!("{verb} {what}"));
        let texts = [
            &arguments.server,
            &arguments.decision_id,
            &arguments.reason,
            &arguments.request_id,
        ];
        if texts
            .into_iter()
            .chain(&arguments.accept)
            .any(|text| !is_short_line(text))
        {
            return Err(invalid(&format!(
                "takes texts of one line and at most {MAX_TEXT_BYTES} bytes"
            )));
        }
        if arguments
            .duration_s
            .is_some_and(|seconds| !(1..=MAX_DURATION_S).contains(&seconds))
        {
            return Err(invalid(&format!(
                "takes a duration of 1 to {MAX_DURATION_S} seconds"
            )));
        }
        let effect =
            take_effect(verb, &mut arguments).map_err(|mistake| invalid(&mistake.to_string()))?;
        check_rest(verb, &arguments).map_err(invalid)?;
        let ChangeRequest {
            protocol,
            hostgroup,
            decision_id,
            reason,
            dry_run,
            expected_role_version,
            request_id,
            ..
        } = arguments;
        let given = |text: String| Some(text).filter(|text| !text.is_empty());
        Ok(Self {
            selector: Selector::new(&protocol, hostgroup)?,
            decision_id: given(decision_id),
            effect,
            options: Options {
                reason,
                dry_run,
                expected_role_version,
            },
            request_id: given(request_id),
        })
    }
}

/// A mistake in a command's arguments, as a clause that follows the verb.
#[derive(Debug, thiserror::Error)]
enum ArgumentError {
    #[error("needs a server as 'host:port'")]
    NoServer,
    #[error("needs a duration")]
    NoDuration,
    #[error("cannot accept that: {0}")]
    UnknownLeftover(String),
    #[error("cannot accept `{0}`, only {known}", known = acceptable())]
    Unacceptable(Cause),
    #[error("knows no cause `{0}`; it can accept {known}", known = acceptable())]
    UnknownCause(String),
}

fn acceptable() -> String {
    Cause::ACCEPTABLE.map(Cause::as_str).join(", ")
}

/// Takes the verb's own arguments out of `arguments`.
fn take_effect(verb: Verb, arguments: &mut ChangeRequest) -> Result<Effect, ArgumentError> {
    let mut server = || address(&take(&mut arguments.server)).ok_or(ArgumentError::NoServer);
    Ok(Effect::Decision(match verb {
        Verb::Switchover => Action::Switchover {
            server: server()?,
            accept: leftovers(&take(&mut arguments.accept))?,
        },
        Verb::Promote => Action::Promote {
            server: server()?,
            force: take(&mut arguments.force),
            accept: leftovers(&take(&mut arguments.accept))?,
        },
        Verb::Freeze => Action::Freeze {
            duration_s: arguments.duration_s.take(),
        },
        Verb::Rebuild => Action::Rebuild {
            server: server()?,
            discard: take(&mut arguments.discard),
        },
        Verb::Cutover => Action::Cutover {
            server: server()?,
            accept: accepted(&take(&mut arguments.accept))?,
        },
        Verb::Abort => Action::Abort,
        Verb::TakeOver => Action::TakeOver,
        Verb::Unfreeze => Action::Unfreeze,
        Verb::Acknowledge => Action::Acknowledge,
        Verb::Quarantine => Action::Quarantine { server: server()? },
        Verb::Release => Action::Release { server: server()? },
        Verb::Downtime => Action::Downtime {
            server: server()?,
            duration_s: arguments
                .duration_s
                .take()
                .ok_or(ArgumentError::NoDuration)?,
        },
        Verb::EndDowntime => Action::EndDowntime { server: server()? },
        Verb::AcceptIdentity => Action::AcceptIdentity,
        Verb::SavePlacement => return Ok(Effect::SavePlacement),
    }))
}

/// Parses the words after a switchover's `ACCEPT`.
fn leftovers(words: &[String]) -> Result<BTreeSet<Leftover>, ArgumentError> {
    let words = words.iter().map(|word| word.trim());
    let parsed = words.filter(|word| !word.is_empty()).map(str::parse);
    parsed
        .map(|word| word.map_err(ArgumentError::UnknownLeftover))
        .collect()
}

/// Parses the causes after a cutover's `ACCEPT`.
fn accepted(words: &[String]) -> Result<BTreeSet<Cause>, ArgumentError> {
    let parse = |word: &str| match word.parse::<Cause>() {
        Ok(cause) if cause.level() == Level::Accept => Ok(cause),
        Ok(cause) => Err(ArgumentError::Unacceptable(cause)),
        Err(_) => Err(ArgumentError::UnknownCause(word.into())),
    };
    let words = words.iter().map(|word| word.trim());
    words.filter(|word| !word.is_empty()).map(parse).collect()
}

pub(super) fn is_short_line(text: &str) -> bool {
    text.len() <= MAX_TEXT_BYTES && !text.contains(char::is_control)
}

/// Refuses any argument that would be ignored: `FREEZE 'host:port'` must not freeze all domains.
fn check_rest(verb: Verb, rest: &ChangeRequest) -> Result<(), &'static str> {
    let of_one_domain = matches!(
        verb,
        Verb::Switchover
            | Verb::Promote
            | Verb::Cutover
            | Verb::Abort
            | Verb::AcceptIdentity
            | Verb::TakeOver
            | Verb::SavePlacement
    );
    let faults = [
        (!rest.server.is_empty(), "takes no server"),
        (rest.force, "takes no FORCE"),
        (!rest.accept.is_empty(), "takes no ACCEPT"),
        (rest.discard, "takes no DISCARD"),
        (rest.duration_s.is_some(), "takes no duration"),
        (
            verb != Verb::Acknowledge && !rest.decision_id.is_empty(),
            "takes no decision",
        ),
        (
            verb == Verb::Acknowledge && rest.decision_id.is_empty() && rest.hostgroup.is_none(),
            "needs a hostgroup or a decision",
        ),
        (
            verb == Verb::Downtime && rest.reason.is_empty(),
            "needs a reason",
        ),
        (
            of_one_domain && rest.hostgroup.is_none(),
            "needs a hostgroup",
        ),
        (
            rest.expected_role_version.is_some() && rest.hostgroup.is_none(),
            "with an expected role version needs a hostgroup",
        ),
    ];
    faults
        .into_iter()
        .find(|(found, _)| *found)
        .map_or(Ok(()), |(_, fault)| Err(fault))
}

/// Normalises `host:port` to the form in tables and answers, which has no brackets around an IPv6
/// address.
pub(super) fn address(text: &str) -> Option<String> {
    let (host, port) = text.rsplit_once(':')?;
    Some(format!(
        "{}:{}",
        host.trim_matches(['[', ']']),
        port.parse::<u16>().ok()?
    ))
}
