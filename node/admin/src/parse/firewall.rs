//! `LEARN MYSQL FIREWALL` and `LEARN PGSQL FIREWALL`.

use quorumsql_config::Protocol;

use super::{Command, Cursor, refused};

/// Parses `LEARN … FIREWALL`, with `cursor` at LEARN.
pub(super) fn parse(cursor: &mut Cursor<'_>) -> Command {
    cursor.next();
    learn(cursor).unwrap_or_else(|| refused("say LEARN {MYSQL | PGSQL} FIREWALL [USER 'u']"))
}

fn learn(cursor: &mut Cursor<'_>) -> Option<Command> {
    let protocol = if cursor.accept_all(&["MYSQL", "FIREWALL"]) {
        Protocol::Mysql
    } else if cursor.accept_all(&["PGSQL", "FIREWALL"]) {
        Protocol::Pgsql
    } else {
        return None;
    };
    let user = if cursor.accept("USER") {
        Some(cursor.next()?.unquoted())
    } else {
        None
    };
    cursor.accept_sign(';');
    cursor
        .at_end()
        .then_some(Command::LearnFirewall(protocol, user))
}
