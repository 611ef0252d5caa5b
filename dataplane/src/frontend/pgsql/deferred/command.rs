//! Decides whether a request is a command that the session may answer before its server has it.

use std::rc::Rc;

use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::backend::pgsql::prepared::StatementText;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::frame;
use quorumsql_wire::pgsql::frontend::{FrontendMessage, Target};
use quorumsql_wire::sql::{Dialect, LexemeKind, StatementClass, Transaction, lexemes};

use crate::frontend::pgsql::SMALL_MESSAGE;
use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::connection::Connection;
use crate::frontend::pgsql::plan::begin::{plain_end, tag_of};
use crate::frontend::pgsql::request::{Request, Source};
use crate::session::parts::{DeferredBegin, is_plain_begin};

/// The longest text of a deferred command, with its comments.
const MAX_TEXT: usize = 1024;
/// The server cuts a longer name, and sends a notice.
const MAX_NAME: usize = 63;
/// The keywords that cannot name a savepoint: categories R and T of `pg_get_keywords()`.
const RESERVED: &str = "all analyse analyze and any array as asc asymmetric authorization binary \
    both case cast check collate collation column concurrently constraint create cross \
    current_catalog current_date current_role current_schema current_time current_timestamp \
    current_user default deferrable desc distinct do else end except false fetch for foreign freeze \
    from full grant group having ilike in initially inner intersect into is isnull join lateral \
    leading left like limit localtime localtimestamp natural not notnull null offset on only or \
    order outer overlaps placing primary references returning right select session_user similar \
    some symmetric system_user table tablesample then to trailing true union unique user using \
    variadic verbose when where window with";

/// A client's command that cannot fail.
pub(crate) enum Command {
    Begin(Box<DeferredBegin>),
    Savepoint {
        sql: Box<str>,
        name: Box<str>,
    },
    /// The RELEASE of the innermost savepoint.
    Release(Box<str>),
    /// A COMMIT or ROLLBACK, with its tag, of a transaction that the server does not have yet.
    End(&'static str),
}

/// A request that is one [`Command`].
pub(crate) struct Deferrable {
    pub(crate) command: Command,
    pub(crate) facts: Rc<KnownStatement>,
    /// `None` for a Query.
    pub(crate) batch: Option<Batch>,
}

/// A complete batch that executes one statement without parameters, once and in the unnamed portal.
pub(crate) struct Batch {
    /// The bytes of its messages, with the Sync.
    pub(crate) size: usize,
    /// The text that it parses as the unnamed statement, unless it binds an earlier one.
    pub(crate) parses: Option<Rc<StatementText>>,
    pub(crate) describes: bool,
}

impl Deferrable {
    /// The command of a `request` that is about to be sent to `server`, if it may be deferred.
    #[inline]
    pub(crate) fn find(
        server: &AttachedServer,
        request: &Request,
        source: Source<'_>,
    ) -> Option<Self> {
        let StatementClass::Transaction(kind) = request.class else {
            return None;
        };
        Self::of_kind(server, request, source, kind)
    }

    #[inline(never)]
    fn of_kind(
        server: &AttachedServer,
        request: &Request,
        source: Source<'_>,
        kind: Transaction,
    ) -> Option<Self> {
        let conn = &server.conn;
        let deferred = &server.transaction.deferred;
        let is_as_written = request.mirror.is_none() && request.rewritten.is_none();
        if !is_as_written || !conn.state.is_direct || conn.due.awaits_sync() || !deferred.has_room()
        {
            return None;
        }
        let (sql, facts, batch) = match source {
            Source::Query(sql) => (sql, request.text.as_ref()?, None),
            Source::Batch(input) => {
                let text = request.evaluated.as_ref()?;
                (&*text.sql, &text.scanned, Some(Batch::at(input, text)?))
            }
            Source::FunctionCall(_) => return None,
        };
        let command = match (kind, conn.status) {
            (Transaction::Begin { .. }, TransactionStatus::Idle) => {
                let sql = plain_text(sql).filter(|sql| takes_begin(conn, sql))?;
                let is_plain = is_plain_begin(Dialect::Pgsql, sql);
                let (route, multiplex) = (request.route, request.multiplex);
                is_plain.then(|| {
                    Command::Begin(DeferredBegin::on_route((sql, facts), route, multiplex))
                })?
            }
            // A tainted connection may be in an implicit block, which takes no savepoint.
            (Transaction::Savepoint, TransactionStatus::InTransaction) if !conn.tainted => {
                let sql = plain_text(sql)?;
                match savepoint_command(sql)? {
                    (Verb::Savepoint, name) => Command::Savepoint {
                        sql: sql.into(),
                        name: name.into(),
                    },
                    (Verb::Release, name) if deferred.is_innermost(name) => {
                        Command::Release(sql.into())
                    }
                    (Verb::Release, _) => return None,
                }
            }
            (Transaction::Commit | Transaction::Rollback, _) if deferred.has_unsent_begin() => {
                Command::End(plain_text(sql).and(plain_end(facts))?)
            }
            _ => return None,
        };
        Some(Self {
            command,
            facts: Rc::clone(facts),
            batch,
        })
    }
}

impl Command {
    /// The command tag with which a server would answer.
    pub(crate) fn tag(&self) -> &'static str {
        match self {
            Self::Begin(begin) => tag_of(begin),
            Self::Savepoint { .. } => "SAVEPOINT",
            Self::Release(_) => "RELEASE",
            Self::End(tag) => tag,
        }
    }
}

impl Batch {
    /// The batch at the start of `input`, whose first message names `text`.
    fn at(input: &[u8], text: &Rc<StatementText>) -> Option<Self> {
        use FrontendMessage::{Bind, Describe, Execute, Parse, Sync};
        let mut size = 0;
        let mut next = || {
            let frame = frame::decode(&input[size..], SMALL_MESSAGE).ok()??;
            size += frame.size();
            FrontendMessage::decode(frame).ok()
        };
        let (parses, bind) = match next()? {
            Parse(parse) if parse.name.is_empty() => (true, next()?),
            other => (false, other),
        };
        let Bind(bind) = bind else {
            return None;
        };
        let arguments = bind.arguments().ok()?;
        let (describes, execute) = match next()? {
            Describe(Target::Portal, []) => (true, next()?),
            other => (false, other),
        };
        let is_whole = matches!(execute, Execute { portal: [], .. }) && next()? == Sync;
        let is_plain =
            text.types.is_empty() && text.written().is_none() && arguments.values.is_empty();
        let is_unnamed = bind.portal.is_empty() && (!parses || bind.statement.is_empty());
        (is_whole && is_plain && is_unnamed).then(|| Self {
            size,
            parses: parses.then(|| Rc::clone(text)),
            describes,
        })
    }
}

/// Whether the server of `conn` cannot refuse a well-formed BEGIN, and runs it itself. A standby
/// refuses two modes.
pub(crate) fn takes_begin(conn: &Connection, sql: &str) -> bool {
    let needs_primary = || {
        let mut words = sql.split(|symbol: char| !symbol.is_ascii_alphabetic());
        words.any(|word| {
            word.eq_ignore_ascii_case("write") || word.eq_ignore_ascii_case("serializable")
        })
    };
    conn.state.is_direct
        && (!needs_primary() || conn.state.reported("in_hot_standby") == Some("off"))
}

/// A short text that is valid in every encoding, and closes its comments.
fn plain_text(sql: &[u8]) -> Option<&str> {
    let sql = str::from_utf8(sql).ok()?;
    let is_closed = match sql.rsplit_once("/*") {
        Some((before, last)) => !before.contains("/*") && last.contains("*/"),
        None => true,
    };
    (sql.len() <= MAX_TEXT && sql.is_ascii() && is_closed).then_some(sql)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verb {
    Savepoint,
    Release,
}

/// The verb and the name of a well-formed SAVEPOINT or RELEASE.
fn savepoint_command(sql: &str) -> Option<(Verb, &str)> {
    let tokens: Vec<_> = lexemes(Dialect::Pgsql, sql)
        .map(|token| (token.kind, &sql[token.span]))
        .collect();
    let tokens = (tokens.strip_suffix(&[(LexemeKind::Symbol(b';'), ";")])).unwrap_or(&tokens);
    let is = |word: &str, token: &(LexemeKind, &str)| token.1.eq_ignore_ascii_case(word);
    let (verb, (kind, name)) = match tokens {
        [verb, name] if is("savepoint", verb) => (Verb::Savepoint, *name),
        [verb, name] if is("release", verb) => (Verb::Release, *name),
        [verb, noun, name] if is("release", verb) && is("savepoint", noun) => {
            (Verb::Release, *name)
        }
        _ => return None,
    };
    let is_name = match kind {
        LexemeKind::Word => {
            name.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
                && !(RESERVED.split_ascii_whitespace()).any(|word| word.eq_ignore_ascii_case(name))
        }
        _ => (name
            .strip_prefix('"')
            .and_then(|name| name.strip_suffix('"')))
        .is_some_and(|inner| !inner.is_empty() && !inner.contains('"')),
    };
    (is_name && name.len() <= MAX_NAME).then_some((verb, name))
}

#[cfg(test)]
mod tests {
    use super::Verb::{Release, Savepoint};
    use super::*;

    #[test]
    fn only_a_savepoint_command_that_no_server_would_refuse_is_deferred() {
        let long = format!("SAVEPOINT {}", "s".repeat(MAX_NAME + 1));
        for (sql, expected) in [
            ("SAVEPOINT s", Some((Savepoint, "s"))),
            (
                "/* shop */ savepoint \"s1_x2\";",
                Some((Savepoint, "\"s1_x2\"")),
            ),
            (
                "RELEASE SAVEPOINT active_record_1",
                Some((Release, "active_record_1")),
            ),
            ("RELEASE s", Some((Release, "s"))),
            ("SAVEPOINT user", None),
            ("SAVEPOINT \"\"", None),
            ("SAVEPOINT \"s", None),
            ("SAVEPOINT 's'", None),
            ("SAVEPOINT 1", None),
            ("SAVEPOINT s /* open", None),
            ("SAVEPOINT s /* /* nested */", None),
            ("SAVEPOINT é", None),
            ("SAVEPOINT a; SAVEPOINT b", None),
            ("ROLLBACK TO s", None),
            (&long, None),
        ] {
            let found = plain_text(sql.as_bytes()).and_then(savepoint_command);
            assert_eq!(found, expected, "{sql}");
        }
    }
}
