//! `FAILOVER …` and `SHOW FAILOVER …`. The clauses after the verb may come in any order.

use std::str::FromStr;

use quorumsql_failover::operator::{self, CutoverCheck, Selector, Verb};
use quorumsql_proto::admin::{ChangeRequest, PrepareCutoverRequest};
use quorumsql_proto::unavailable::not_available;
use quorumsql_sql::lexer::Kind;

use super::{Command, Cursor};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum FailoverCommand {
    Show(Subject, Selector),
    Evaluate(Selector),
    Prepare(Selector),
    PrepareCutover(CutoverCheck),
    Change(Box<operator::OperatorCommand>),
}

/// The variants of `SHOW FAILOVER`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Subject {
    Status,
    Verdicts,
    Locks,
    /// `limit` 0 = the default.
    History {
        limit: u32,
    },
}

/// Each verb with its usual clauses, for error messages.
const SYNTAX: [(Verb, &str); 15] = [
    (
        Verb::Switchover,
        "HOSTGROUP n TO 'host:port' [ACCEPT 'cause']",
    ),
    (
        Verb::Promote,
        "'host:port' IN HOSTGROUP n [ACCEPT 'cause'] [FORCE]",
    ),
    (
        Verb::Cutover,
        "HOSTGROUP n TO 'host:port' [ACCEPT 'cause,cause']",
    ),
    (Verb::Abort, "HOSTGROUP n"),
    (Verb::Freeze, "[HOSTGROUP n] [FOR seconds] [REASON 'text']"),
    (Verb::Unfreeze, "[HOSTGROUP n]"),
    (Verb::Acknowledge, "{HOSTGROUP n | DECISION 'id'}"),
    (Verb::Quarantine, "'host:port' [REASON 'text']"),
    (Verb::Release, "'host:port'"),
    (Verb::Downtime, "'host:port' FOR seconds REASON 'text'"),
    (Verb::EndDowntime, "'host:port'"),
    (Verb::AcceptIdentity, "HOSTGROUP n"),
    (Verb::SavePlacement, "HOSTGROUP n"),
    (Verb::Rebuild, "'host:port' [DISCARD]"),
    (Verb::TakeOver, "HOSTGROUP n"),
];

/// Parses `FAILOVER …`, with `cursor` at FAILOVER.
pub(super) fn parse(cursor: &mut Cursor<'_>) -> Command {
    statement(cursor, |cursor| {
        if cursor.accept("PREPARE") {
            return prepare(cursor);
        }
        if !cursor.accept("EVALUATE") {
            return change(cursor);
        }
        selector(cursor)
            .filter(|_| ends(cursor))
            .map(FailoverCommand::Evaluate)
            .ok_or_else(|| "say FAILOVER EVALUATE [HOSTGROUP n]".into())
    })
}

/// Parses `SHOW FAILOVER …`, with `cursor` at FAILOVER.
pub(super) fn parse_show(cursor: &mut Cursor<'_>) -> Command {
    const USAGE: &str = "say SHOW FAILOVER {STATUS | VERDICTS | LOCKS} [HOSTGROUP n], or SHOW FAILOVER HISTORY [HOSTGROUP n] [LIMIT n]";
    statement(cursor, |cursor| show(cursor).ok_or_else(|| USAGE.into()))
}

fn statement(
    cursor: &mut Cursor<'_>,
    rest: fn(&mut Cursor<'_>) -> Result<FailoverCommand, String>,
) -> Command {
    cursor.next();
    match cursor.peek().and_then(|word| not_available(word.text)) {
        Some(why) => Command::Refused(why),
        None => rest(cursor).map_or_else(Command::Refused, Command::Failover),
    }
}

fn show(cursor: &mut Cursor<'_>) -> Option<FailoverCommand> {
    let word = cursor.next()?.text.to_ascii_uppercase();
    let selector = selector(cursor)?;
    let subject = match word.as_str() {
        "STATUS" => Subject::Status,
        "VERDICTS" => Subject::Verdicts,
        "LOCKS" => Subject::Locks,
        "HISTORY" => Subject::History {
            limit: if cursor.accept("LIMIT") {
                number(cursor)?
            } else {
                0
            },
        },
        _ => return None,
    };
    ends(cursor).then_some(FailoverCommand::Show(subject, selector))
}

fn prepare(cursor: &mut Cursor<'_>) -> Result<FailoverCommand, String> {
    const USAGE: &str = "say FAILOVER PREPARE HOSTGROUP n [TO 'host:port' [COMPARE]]";
    let (protocol, hostgroup) = domain(cursor).ok_or(USAGE)?;
    let command = if cursor.accept("TO") {
        let request = PrepareCutoverRequest {
            protocol: protocol.into(),
            hostgroup,
            server: text(cursor).ok_or(USAGE)?,
            compare: cursor.accept("COMPARE"),
        };
        CutoverCheck::new(&request).map(FailoverCommand::PrepareCutover)
    } else {
        Selector::new(protocol, hostgroup).map(FailoverCommand::Prepare)
    };
    if !ends(cursor) {
        return Err(USAGE.into());
    }
    command.map_err(|error| format!("{error}: {USAGE}"))
}

fn selector(cursor: &mut Cursor<'_>) -> Option<Selector> {
    let (protocol, hostgroup) = domain(cursor)?;
    Selector::new(protocol, hostgroup).ok()
}

/// `[MYSQL | PGSQL] [HOSTGROUP n]`
fn domain(cursor: &mut Cursor<'_>) -> Option<(&'static str, Option<u32>)> {
    let protocol = ["mysql", "pgsql"]
        .into_iter()
        .find(|word| cursor.accept(word))
        .unwrap_or_default();
    let hostgroup = if cursor.accept("HOSTGROUP") {
        Some(number(cursor)?)
    } else {
        None
    };
    Some((protocol, hostgroup))
}

fn change(cursor: &mut Cursor<'_>) -> Result<FailoverCommand, String> {
    let found = SYNTAX
        .into_iter()
        .find(|(verb, _)| cursor.accept_all(&verb.as_str().split(' ').collect::<Vec<_>>()));
    let (verb, syntax) = found.ok_or_else(|| {
        format!(
            "say SHOW FAILOVER STATUS, or FAILOVER and one of EVALUATE, PREPARE, {}",
            SYNTAX.map(|(verb, _)| verb.as_str()).join(", ")
        )
    })?;
    let wrong = |what: String| format!("{what}: say FAILOVER {verb} {syntax} [DRY RUN]");
    let mut arguments = ChangeRequest::default();
    while !ends(cursor) {
        let near = cursor.rest();
        clause(cursor, &mut arguments)
            .ok_or_else(|| wrong(format!("syntax error near \"{near:.40}\"")))?;
    }
    let command = operator::OperatorCommand::new(verb, arguments)
        .map_err(|error| wrong(error.to_string()))?;
    Ok(FailoverCommand::Change(Box::new(command)))
}

/// Reads one clause; `None` = the clause is invalid or repeated.
fn clause(cursor: &mut Cursor<'_>, arguments: &mut ChangeRequest) -> Option<()> {
    if cursor.accept("TO") || cursor.peek()?.kind != Kind::Word {
        return set_once(&mut arguments.server, text(cursor)?);
    }
    cursor.accept("IN");
    let word = cursor.next()?.text.to_ascii_lowercase();
    match word.as_str() {
        "mysql" | "pgsql" => set_once(&mut arguments.protocol, word),
        "hostgroup" => set_once(&mut arguments.hostgroup, Some(number(cursor)?)),
        "decision" => set_once(&mut arguments.decision_id, text(cursor)?),
        "for" => set_once(&mut arguments.duration_s, Some(number(cursor)?)),
        "reason" => set_once(&mut arguments.reason, text(cursor)?),
        "accept" => set_once(
            &mut arguments.accept,
            text(cursor)?.split(',').map(Into::into).collect(),
        ),
        "discard" => set_once(&mut arguments.discard, true),
        "force" => set_once(&mut arguments.force, true),
        "dry" if cursor.accept("RUN") => set_once(&mut arguments.dry_run, true),
        "if" if cursor.accept("VERSION") => {
            set_once(&mut arguments.expected_role_version, Some(number(cursor)?))
        }
        _ => None,
    }
}

fn set_once<T: Default + PartialEq>(place: &mut T, value: T) -> Option<()> {
    (std::mem::replace(place, value) == T::default()).then_some(())
}

fn number<T: FromStr>(cursor: &mut Cursor<'_>) -> Option<T> {
    cursor.next()?.text.parse().ok()
}

fn text(cursor: &mut Cursor<'_>) -> Option<String> {
    cursor
        .next()
        .filter(|token| matches!(token.kind, Kind::String | Kind::DoubleQuoted))
        .map(|token| token.unquoted())
}

fn ends(cursor: &Cursor<'_>) -> bool {
    cursor
        .tokens
        .iter()
        .skip(cursor.at)
        .all(|token| token.is_sign(';'))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::parse;
    use super::*;

    #[test]
    fn every_statement_means_the_same_as_its_grpc_call() {
        for (sql, verb, arguments) in [
            (
                "SWITCHOVER HOSTGROUP 10 TO 'a:1' DRY RUN",
                Verb::Switchover,
                json!({"hostgroup": 10, "server": "a:1", "dry_run": true}),
            ),
            (
                "promote '[::1]:5432' in pgsql hostgroup 0 force if version 7;",
                Verb::Promote,
                json!({"protocol": "pgsql", "hostgroup": 0, "server": "::1:5432", "force": true, "expected_role_version": 7}),
            ),
            ("ABORT HOSTGROUP 10", Verb::Abort, json!({"hostgroup": 10})),
            (
                "REBUILD 'a:1' DISCARD",
                Verb::Rebuild,
                json!({"server": "a:1", "discard": true}),
            ),
            (
                "CUTOVER PGSQL HOSTGROUP 10 TO 'a:1' ACCEPT 'Sessions, types' DRY RUN",
                Verb::Cutover,
                json!({"protocol": "pgsql", "hostgroup": 10, "server": "a:1", "accept": ["types", "sessions"], "dry_run": true}),
            ),
            ("FREEZE", Verb::Freeze, json!({})),
            (
                "FREEZE REASON 'it''s late' FOR 60",
                Verb::Freeze,
                json!({"reason": "it's late", "duration_s": 60}),
            ),
            (
                "UNFREEZE MYSQL",
                Verb::Unfreeze,
                json!({"protocol": "mysql"}),
            ),
            (
                "ACK DECISION 'ab'",
                Verb::Acknowledge,
                json!({"decision_id": "ab"}),
            ),
            (
                "QUARANTINE \"a:1\"",
                Verb::Quarantine,
                json!({"server": "a:1"}),
            ),
            (
                "RELEASE 'a:1' IN HOSTGROUP 3",
                Verb::Release,
                json!({"server": "a:1", "hostgroup": 3}),
            ),
            (
                "DOWNTIME 'a:1' FOR 5 REASON 'x'",
                Verb::Downtime,
                json!({"server": "a:1", "duration_s": 5, "reason": "x"}),
            ),
            (
                "END DOWNTIME 'a:1'",
                Verb::EndDowntime,
                json!({"server": "a:1"}),
            ),
            (
                "ACCEPT IDENTITY HOSTGROUP 1",
                Verb::AcceptIdentity,
                json!({"hostgroup": 1}),
            ),
            (
                "SAVE PLACEMENT HOSTGROUP 1",
                Verb::SavePlacement,
                json!({"hostgroup": 1}),
            ),
        ] {
            let call =
                operator::OperatorCommand::new(verb, serde_json::from_value(arguments).unwrap())
                    .unwrap();
            assert_eq!(
                parse(&format!("FAILOVER {sql}")),
                Command::Failover(FailoverCommand::Change(Box::new(call))),
                "{sql}"
            );
        }
        let request = json!({"hostgroup": 10, "server": "::1:5432", "compare": true});
        let check = CutoverCheck::new(&serde_json::from_value(request).unwrap()).unwrap();
        for sql in [
            "failover prepare hostgroup 10 to '[::1]:5432' compare;",
            &check.to_string(),
        ] {
            assert_eq!(
                parse(sql),
                Command::Failover(FailoverCommand::PrepareCutover(check.clone()))
            );
        }
        let history = FailoverCommand::Show(
            Subject::History { limit: 5 },
            Selector::new("pgsql", Some(10)).unwrap(),
        );
        assert_eq!(
            parse("SHOW FAILOVER HISTORY PGSQL HOSTGROUP 10 LIMIT 5"),
            Command::Failover(history)
        );
    }

    #[test]
    fn a_wrong_statement_is_told_what_to_say() {
        for (sql, expected) in [
            ("FAILOVER", "one of EVALUATE, PREPARE, SWITCHOVER"),
            ("SHOW FAILOVER STATUS LIMIT 1", "say SHOW FAILOVER {STATUS"),
            (
                "FAILOVER EVALUATE 10",
                "say FAILOVER EVALUATE [HOSTGROUP n]",
            ),
            (
                "FAILOVER PROMOTE 'a:1'",
                "PROMOTE needs a hostgroup: say FAILOVER PROMOTE 'host:port' IN HOSTGROUP n",
            ),
            (
                "FAILOVER PROMOTE 'a' IN HOSTGROUP 1",
                "needs a server as 'host:port'",
            ),
            (
                "FAILOVER PROMOTE 'a:1' IN HOSTGROUP 1 DRYRUN",
                "near \"DRYRUN\"",
            ),
            (
                "FAILOVER SWITCHOVER HOSTGROUP 1 TO 'a:1' FORCE",
                "takes no FORCE",
            ),
            ("FAILOVER CUTOVER TO 'a:1'", "CUTOVER needs a hostgroup"),
            (
                "FAILOVER CUTOVER HOSTGROUP 1 TO 'a:1' FORCE",
                "takes no FORCE",
            ),
            (
                "FAILOVER CUTOVER HOSTGROUP 1 TO 'a:1' ACCEPT 'all'",
                "knows no cause `all`; it can accept types, sessions",
            ),
            (
                "FAILOVER CUTOVER HOSTGROUP 1 TO 'a:1' ACCEPT 'types,lag'",
                "cannot accept `lag`",
            ),
            (
                "FAILOVER SWITCHOVER HOSTGROUP 1 TO 'a:1' ACCEPT 'types'",
                "`types` is not one of unlogged, events",
            ),
            (
                "FAILOVER ABORT HOSTGROUP 1 ACCEPT 'events'",
                "takes no ACCEPT",
            ),
            (
                "FAILOVER PREPARE HOSTGROUP 1 COMPARE",
                "[TO 'host:port' [COMPARE]]",
            ),
            ("FAILOVER PREPARE TO 'a:1'", "needs a hostgroup"),
            ("FAILOVER PREPARE HOSTGROUP 1 TO 'a'", "needs a server"),
            ("FAILOVER FREEZE 'a:1'", "takes no server"),
            ("FAILOVER FREEZE 10", "near \"10\""),
            (
                "FAILOVER FREEZE HOSTGROUP 1 HOSTGROUP 2",
                "near \"HOSTGROUP 2\"",
            ),
            ("FAILOVER FREEZE FOR 0", "a duration of 1 to"),
            ("FAILOVER FREEZE FOR 10 MINUTES", "[FOR seconds]"),
            ("FAILOVER FREEZE REASON 'a\nb'", "texts of one line"),
            ("FAILOVER FREEZE IF VERSION 3", "needs a hostgroup"),
            ("FAILOVER QUARANTINE 'a:1' FOR 60", "takes no duration"),
            ("FAILOVER DOWNTIME 'a:1' FOR 60", "needs a reason"),
            ("FAILOVER ACK", "needs a hostgroup or a decision"),
            ("FAILOVER ABORT", "ABORT needs a hostgroup"),
            (
                "FAILOVER PREPARE HOSTGROUP 1 FORCE",
                "say FAILOVER PREPARE HOSTGROUP n",
            ),
            (
                "FAILOVER RESUME HOSTGROUP 1",
                "FAILOVER RESUME is not available",
            ),
            (
                "FAILOVER LOCK TRANSFER HOSTGROUP 1 TO NODE 2",
                "ctl transfer-leadership",
            ),
            (
                "SHOW FAILOVER INTENTS",
                "SHOW FAILOVER INTENTS is not available",
            ),
        ] {
            assert!(
                matches!(parse(sql), Command::Refused(why) if why.contains(expected)),
                "{sql}: {:?}",
                parse(sql)
            );
        }
    }
}
