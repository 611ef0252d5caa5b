//! Commands that act on this node only, such as `PROXYSQL PAUSE` and `SET LOCAL OVERRIDE`.

use std::time::Duration;

use quorumsql_host::lifecycle::ProcessCommand;
use quorumsql_runtime::LocalChange;

use super::set::{assignment, is_one_value, literal};
use super::{Command, Cursor, refused};

/// The longest and the default duration of an override, in seconds.
const DAY: u64 = 24 * 3600;
const USAGE: &str = "expected SET LOCAL OVERRIDE name = value | SERVER 'host:port' STATUS status | WRITER OF HOSTGROUP n 'host:port', \
                     then at will FOR 1 to 86400 seconds";

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum NodeCommand {
    Process(ProcessCommand),
    Override(LocalChange, Duration),
    /// `RESET LOCAL OVERRIDES`.
    ResetOverrides,
}

/// Parses a node command. For any other statement, returns `None`.
pub(super) fn parse(cursor: &mut Cursor<'_>) -> Option<Command> {
    if cursor.accept_all(&["SET", "LOCAL", "OVERRIDE"]) {
        return Some(local_override(cursor).map_or_else(|| refused(USAGE), Command::Node));
    }
    if cursor.accept_all(&["RESET", "LOCAL"]) {
        let is_whole = cursor.accept("OVERRIDES") && cursor.at_end();
        return Some(if is_whole {
            Command::Node(NodeCommand::ResetOverrides)
        } else {
            refused("expected RESET LOCAL OVERRIDES")
        });
    }
    let [first, verb] = cursor.tokens else {
        return None;
    };
    let command = match verb.text.to_ascii_uppercase().as_str() {
        "PAUSE" => ProcessCommand::Pause,
        "RESUME" => ProcessCommand::Resume,
        "START" => ProcessCommand::Start,
        "STOP" => ProcessCommand::Stop,
        "RESTART" => ProcessCommand::Restart,
        _ => return None,
    };
    first
        .is("PROXYSQL")
        .then_some(Command::Node(NodeCommand::Process(command)))
}

fn local_override(cursor: &mut Cursor<'_>) -> Option<NodeCommand> {
    let mut seconds = DAY;
    if let Some(at) = cursor.tokens.iter().position(|token| token.is("FOR")) {
        let (before, [word, number]) = cursor.tokens.split_at(at) else {
            return None;
        };
        seconds = number
            .text
            .parse()
            .ok()
            .filter(|seconds| (1..=DAY).contains(seconds))?;
        (cursor.sql, cursor.tokens) = (cursor.sql.get(..word.start)?, before);
    }
    // Tables show an IPv6 address without brackets.
    let server = |cursor: &mut Cursor<'_>| Some(cursor.next()?.unquoted().replace(['[', ']'], ""));
    let change = if cursor.accept("SERVER") {
        let server = server(cursor).filter(|_| cursor.accept("STATUS"))?;
        LocalChange::Status {
            server,
            status: cursor
                .next()
                .filter(|_| cursor.at_end())?
                .unquoted()
                .to_ascii_uppercase(),
        }
    } else if cursor.accept_all(&["WRITER", "OF", "HOSTGROUP"]) {
        let hostgroup = cursor.next()?.text.parse().ok()?;
        LocalChange::Writer {
            protocol: String::new(),
            hostgroup,
            server: server(cursor).filter(|_| cursor.at_end())?,
        }
    } else {
        let (name, value) = assignment(cursor).filter(|(_, value)| is_one_value(value))?;
        LocalChange::Variable {
            name,
            value: literal(&value),
        }
    };
    Some(NodeCommand::Override(change, Duration::from_secs(seconds)))
}
