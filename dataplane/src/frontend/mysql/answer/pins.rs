//! The pins that end when the last GET_LOCK lock is released, or the last temporary table is
//! dropped. A server can list neither, so the session remembers their names.

use quorumsql_servers::backend::mysql::{Backend, Leftovers};
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pins::mysql::{ConnectionAffinity, Failed, LockList};
use quorumsql_wire::mysql::params::{ParameterKind, Value};
use quorumsql_wire::sql::{
    Effects, Encoding, ScanOptions, StatementClass, TableName, TemporaryTables, lock_names, quote,
    temporary_tables,
};

use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::state::Texts;

/// The most temporary tables that a session tracks.
const MAX_NAMES: usize = 64;

/// The most locks that a session tracks.
pub(crate) const MAX_LOCKS: usize = 64;
/// The most bytes of a parameter in a lock's name.
const MAX_PARAMETER: usize = 256;

/// Updates the list of locks after a statement in a session that may have locks.
#[cold]
pub(crate) fn follow_locks(
    affinity: &mut ConnectionAffinity,
    texts: Texts<'_>,
    server: &mut Backend,
    request: &Request,
) {
    let effects = request.traits.effects;
    let names = if effects.contains(Effects::LOCK) {
        names_in(texts, request)
    } else {
        Some(Vec::new())
    };
    let mut is_complete = names.is_some();
    let locks = &mut affinity.locks;
    locks.extend(names.into_iter().flatten());
    locks.sort_unstable();
    locks.dedup();
    is_complete &= locks.len() <= MAX_LOCKS;
    locks.truncate(MAX_LOCKS);
    if !locks.iter().all(|name| is_plain(name)) {
        // Under another character set, SQL mode or schema, the expression may name another
        // lock.
        let may_change_meaning = effects.contains(Effects::MULTI)
            || request.schema().is_some()
            || request.changes().is_some_and(|set| {
                set.sql_mode || !set.variables.is_empty() || !set.computed.is_empty()
            });
        is_complete &= !may_change_meaning;
        // The reset makes sure that no lock reaches the next client.
        server.state.leave(Leftovers::OfSession);
    }
    if !is_complete {
        affinity.lock_list = LockList::Incomplete;
    } else if effects.intersects(Effects::LOCK | Effects::MAY_UNPIN) {
        affinity.lock_list = LockList::Unchecked.max(affinity.lock_list);
    }
}

/// The names that a query or an execution passes to GET_LOCK; `None` unless all are known.
fn names_in(texts: Texts<'_>, request: &Request) -> Option<Vec<Box<str>>> {
    let mut options = ScanOptions::MYSQL;
    if texts.mode(request.packet.payload(), &mut options) != Encoding::Plain {
        return None;
    }
    let Some(bound) = request.command.statement(texts.statements) else {
        return lock_names(request.sql()?, &options, |_| None);
    };
    let values = texts.values(&request.packet, bound.id)?;
    let settings = texts.settings;
    let names = lock_names(&bound.text.sql, &options, |at| {
        literal(
            *values.get(at)?,
            *bound.kinds.get(at)?,
            options.backslash_escapes,
        )
    })?;
    let reads_alike = *bound.text.schema == settings.schema
        && names
            .iter()
            .all(|name| settings.encoding(name.as_bytes()) == Encoding::Plain);
    let is_readable = settings.encoding(&bound.text.sql) == Encoding::Plain;
    (is_readable && (reads_alike || names.iter().all(|name| is_plain(name)))).then_some(names)
}

/// Updates the list of temporary tables after a statement in a session that lists all its untracked state.
/// `is_unknown` is true if the statement has changed more than its text shows.
#[cold]
pub(crate) fn follow_names(
    affinity: &mut ConnectionAffinity,
    texts: Texts<'_>,
    server: &mut Backend,
    request: &Request,
    failed: Failed,
    is_unknown: bool,
) {
    let schema = texts.settings.schema.as_bytes();
    let effects = request.traits.effects;
    let known = &mut affinity.tables;
    let full =
        |(own_schema, table): TableName| (Some(own_schema.unwrap_or_else(|| schema.into())), table);
    let is_ddl = request.traits.class == StatementClass::Ddl && request.facts.statements == 1;
    match request.sql().filter(|_| is_ddl).and_then(temporary_tables) {
        Some(_) if failed == Failed::Yes => {}
        Some(TemporaryTables::Create(table)) if known.len() < MAX_NAMES => known.push(full(table)),
        Some(TemporaryTables::Drop(tables)) if !known.is_empty() => {
            for table in tables.into_iter().map(full) {
                known.retain(|other| *other != table);
            }
            if known.is_empty() {
                affinity.pins.remove(Pin::Temporary);
                if !affinity.has_lasting_state() {
                    server.state.leave(Leftovers::OfSession);
                }
            }
        }
        _ => {
            let is_do = request.facts.statements == 1 && request.facts.verb() == "DO";
            let may_rename = request.traits.class == StatementClass::Other && !is_do
                || matches!(&*request.facts.verb(), "ALTER" | "RENAME");
            if known.is_empty() || is_unknown || may_rename || effects.contains(Effects::TEMP_TABLE)
            {
                known.clear();
                affinity.has_unlisted_state = true;
            }
        }
    }
}

/// Whether an expression is a string that means the same under all settings.
fn is_plain(name: &str) -> bool {
    let text = name
        .strip_prefix('\'')
        .and_then(|rest| rest.strip_suffix('\''));
    text.is_some_and(|text| text.is_ascii() && !text.contains(['\'', '\\']))
}

/// A parameter as an SQL literal; `None` if a server might convert it to a different string.
fn literal(value: Value<'_>, kind: ParameterKind, backslash_escapes: bool) -> Option<String> {
    match (value, kind) {
        (Value::Int(number), _) => Some(number.to_string()),
        (Value::UInt(number), _) => Some(number.to_string()),
        (
            Value::Bytes(bytes),
            ParameterKind::Text | ParameterKind::BigNumber | ParameterKind::Binary,
        ) if bytes.len() <= MAX_PARAMETER => {
            let text = str::from_utf8(bytes).ok()?;
            let text = if backslash_escapes {
                quote::mysql_string(text)
            } else {
                quote::string(text)
            };
            match kind {
                ParameterKind::Binary => Some(format!("_binary{text}")),
                _ => Some(text),
            }
        }
        _ => None,
    }
}
