//! The cache step: the key of a PostgreSQL request, and which answers may be shared.
//!
//! A request can be cached if it is a Query, or a batch that executes one statement once and has
//! arrived completely. The session must hold no connection, so it is neither pinned nor in a
//! transaction.

use std::ops::ControlFlow::{self, Break, Continue};
use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_errors::NodeError;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::cache::{CacheKey, CachePolicy, Timeout, TimeoutKind};
use quorumsql_servers::backend::pgsql::prepared::StatementText;
use quorumsql_servers::pins::PinSet;
use quorumsql_wire::pgsql::backend::tag;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::pgsql::frontend::{FrontendMessage, Target};
use quorumsql_wire::sql::Effects;

use super::Planning;
use super::sender::Planner;
use crate::frontend::drive::BACKLOG;
use crate::frontend::pgsql::connection::Connection;
use crate::frontend::pgsql::input::cancel::timeout_error;
use crate::frontend::pgsql::input::messages::{LONGEST, decode};
use crate::frontend::pgsql::phase::Stop;
use crate::frontend::pgsql::request::Request;
use crate::session::parts::{Cache, CacheLookup, Scope, Wait};

/// The data needed to answer a request from the cache.
#[derive(Debug)]
pub(crate) struct CachedRequest {
    pub(crate) facts: Rc<KnownStatement>,
    /// The length of the request's messages, in bytes.
    pub(crate) length: usize,
    pub(crate) unnamed: Unnamed,
}

impl Cache<CachedRequest> {
    /// Notes the server's error. A cancel and a timeout differ only in their text, so a translated
    /// text counts as any other error.
    pub(crate) fn on_error(&mut self, fields: &ErrorFields) {
        let reads_like = |error: NodeError| fields.message == error.text(Protocol::Pgsql);
        if reads_like(NodeError::Canceled) {
            self.abandon();
        } else if reads_like(NodeError::StatementTimeout) {
            self.on_server_timeout(TimeoutKind::Pgsql);
        }
    }
}

/// A request's effect on the client's unnamed statement.
#[derive(Debug)]
pub(crate) enum Unnamed {
    Keeps,
    Drops,
    Defines(Rc<StatementText>),
}

/// A batch of the form `[Parse] Bind [Describe] Execute Sync`.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct WholeBatch<'a> {
    /// The batch parses the unnamed statement.
    pub(crate) parses: bool,
    pub(crate) statement: &'a [u8],
    /// Formats, values and result formats.
    arguments: &'a [u8],
    describes: Option<Target>,
    /// The row limit of the Execute message.
    limit: &'a [u8],
    pub(crate) length: usize,
}

impl<'a> WholeBatch<'a> {
    /// Returns `None` if the batch at the start of `input` has another form, or is incomplete.
    pub(crate) fn read(input: &'a [u8]) -> Option<Self> {
        let mut length = 0;
        let mut next = || {
            let header = Header::decode(&input[length..], LONGEST).ok()??;
            let raw = input.get(length..length + header.size())?;
            length += raw.len();
            Some((decode(header, raw).continue_value()?, raw))
        };
        let mut message = next()?;
        let parses = matches!(message.0, FrontendMessage::Parse(parse) if parse.name.is_empty());
        if parses {
            message = next()?;
        }
        let FrontendMessage::Bind(bind) = message.0 else {
            return None;
        };
        message = next()?;
        let describes = match message.0 {
            FrontendMessage::Describe(Target::Portal, name) if name == bind.portal => {
                Some(Target::Portal)
            }
            FrontendMessage::Describe(Target::Statement, []) if parses => Some(Target::Statement),
            _ => None,
        };
        if describes.is_some() {
            message = next()?;
        }
        let (FrontendMessage::Execute { portal, .. }, execute) = message else {
            return None;
        };
        let is_whole = matches!(next()?.0, FrontendMessage::Sync);
        let is_one = portal == bind.portal && (!parses || bind.statement.is_empty());
        (is_whole && is_one).then_some(Self {
            parses,
            statement: bind.statement,
            arguments: bind.rest,
            describes,
            limit: execute.last_chunk::<4>()?,
            length,
        })
    }
}

/// The row count of an answer that holds only one result and ends outside a transaction. Returns
/// `None` for any other answer.
fn rows_of(mut answer: &[u8]) -> Option<u64> {
    let mut rows = 0;
    let mut has_ended = false;
    loop {
        let header = Header::decode(answer, LONGEST).ok()??;
        match header.tag {
            tag::PARSE_COMPLETE | tag::BIND_COMPLETE | tag::ROW_DESCRIPTION | tag::NO_DATA => {}
            tag::DATA_ROW => rows += 1,
            tag::COMMAND_COMPLETE | tag::PORTAL_SUSPENDED => has_ended = true,
            _ => return (has_ended && answer == b"Z\0\0\0\x05I").then_some(rows),
        }
        answer = answer.get(header.size()..)?;
    }
}

/// Records the `parts` of the answer that go to the client, and stores the answer once it is
/// complete.
#[inline(never)]
pub(crate) fn store_result(
    cache: &mut Cache<CachedRequest>,
    conn: &Connection,
    pins: PinSet,
    scope: Scope<'_>,
    parts: [&[u8]; 2],
) {
    for part in parts {
        cache.record(scope, part);
    }
    if conn.due.is_idle() {
        let has_state = !pins.is_empty();
        cache.store(scope, |bytes, _| rows_of(bytes).filter(|_| !has_state));
        cache.leave();
    }
}

impl Planning<'_> {
    /// Answers a judged request from the cache, or lets it wait for an identical request's result.
    /// Continues if a server must run the request.
    #[inline(never)]
    pub(crate) fn pass_cache(&mut self, request: &mut Request) -> ControlFlow<Stop> {
        // The judge step has removed this effect if the called functions cannot write.
        let may_write = request.effects.contains(Effects::CALLS_UNKNOWN);
        let has_effects =
            may_write || request.verdict.may_leave_state() || request.verdict.may_read_last_id;
        let Request {
            cache,
            route,
            attempts,
            ..
        } = &mut *request;
        match cache.look_up(
            self.core.scope(),
            &self.config.pgsql,
            route,
            attempts,
            has_effects,
        ) {
            CacheLookup::Miss => Continue(()),
            CacheLookup::Hit(result) => Break(Stop::Over(self.send_cached(request, &result))),
            CacheLookup::Wait => Break(Stop::Wait(Wait::CachedResult)),
            CacheLookup::TimedOut(kind) => {
                let fields = ErrorFields::error(timeout_error(kind));
                Break(Stop::refuse(fields))
            }
        }
    }
}

impl Planner<'_> {
    /// The cache state for a Query, or `None` if the Query may not use the cache.
    #[inline(never)]
    pub(crate) fn cached_query(
        &self,
        policy: CachePolicy,
        (sql, facts): (&[u8], &Rc<KnownStatement>),
        header: Header,
    ) -> Option<Cache<CachedRequest>> {
        (sql.len() <= CacheKey::MAX_STATEMENT).then_some(())?;
        let for_hit = CachedRequest {
            facts: Rc::clone(facts),
            length: header.size(),
            unnamed: Unnamed::Drops,
        };
        self.cache_for(policy, (b'Q', sql), for_hit)
    }

    /// Like [`Self::cached_query`], for the batch at the start of `input`, whose only statement is
    /// `text`.
    #[inline(never)]
    pub(crate) fn cached_batch(
        &self,
        policy: CachePolicy,
        text: &Rc<StatementText>,
        input: &[u8],
    ) -> Option<Cache<CachedRequest>> {
        let batch =
            WholeBatch::read(input).filter(|batch| batch.describes != Some(Target::Statement))?;
        (text.sql.len() + batch.length <= CacheKey::MAX_STATEMENT).then_some(())?;
        // A statement that was parsed earlier keeps the settings and types of that time, so they
        // are part of the key.
        let (meaning, unnamed) = if batch.parses {
            (None, Unnamed::Defines(Rc::clone(text)))
        } else {
            let parsed = self
                .state
                .statement(self.server, batch.statement)?
                .parsed
                .as_ref();
            let parsed = parsed.filter(|parsed| !parsed.is_private)?;
            let meaning = (&parsed.settings, &parsed.types, parsed.rows, text.mode());
            (Some(meaning), Unnamed::Keeps)
        };
        let form = (batch.arguments, batch.describes.is_some(), batch.limit);
        let for_hit = CachedRequest {
            facts: Rc::clone(&text.scanned),
            length: batch.length,
            unnamed,
        };
        self.cache_for(
            policy,
            (b'B', &text.sql, &text.types, meaning, form),
            for_hit,
        )
    }

    fn cache_for(
        &self,
        policy: CachePolicy,
        request: impl std::hash::Hash,
        for_hit: CachedRequest,
    ) -> Option<Cache<CachedRequest>> {
        // Hits must not pile up for a client that sends and does not read.
        let unread = self.client.backlog();
        (self.server.is_none() && !self.core.parking.is_used() && unread <= BACKLOG).then(|| {
            let origin = &self.core.origin;
            let state = &self.state;
            let account = self.core.account.key.parts();
            let settings = (
                &origin.schema,
                &account.database,
                &state.settings,
                &state.made_names,
                // Such a session may read `''` where another must read NULL.
                self.core.account.login.takes_any_names,
            );
            let timeout = state.settings.get("statement_timeout");
            let timeout = timeout.and_then(|value| Timeout::parse(TimeoutKind::Pgsql, value));
            Cache::new(
                self.core.scope(),
                policy,
                account,
                (settings, request),
                timeout,
                for_hit,
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_wire::pgsql::frontend;

    use super::*;

    /// A batch of these messages: capitals name the unnamed statement and portal, others `x`.
    fn batch(messages: &str) -> Vec<u8> {
        let mut out = Vec::new();
        for letter in messages.chars() {
            let name: &[u8] = if letter.is_uppercase() { b"" } else { b"x" };
            match letter.to_ascii_uppercase() {
                'P' => frontend::parse(&mut out, name, b"SELECT 1", b""),
                'B' => frontend::bind(&mut out, b"", name, &[0; 6]),
                'D' => frontend::describe(&mut out, Target::Portal, name),
                'E' => frontend::execute(&mut out, name, 0),
                'H' => frontend::flush(&mut out),
                _ => frontend::sync(&mut out),
            }
        }
        out
    }

    #[test]
    fn only_one_whole_execution_is_cached() {
        for messages in ["PBDES", "PBES", "bES", "bDES", "BES"] {
            let own = batch(messages);
            let more = batch(&format!("{messages}PB"));
            let length = WholeBatch::read(&more).map(|batch| batch.length);
            assert_eq!(length, Some(own.len()), "{messages}");
            assert_eq!(WholeBatch::read(&own[..own.len() - 1]), None, "{messages}");
        }
        for messages in [
            "pbES", "PbES", "PS", "BS", "BEES", "BEBES", "BEHS", "BeS", "BdES",
        ] {
            assert_eq!(WholeBatch::read(&batch(messages)), None, "{messages}");
        }
    }

    #[test]
    fn only_plain_results_are_shared() {
        let answer = |tags: &str, status: &str| {
            let messages: String = tags.chars().map(|tag| format!("{tag}\0\0\0\x04")).collect();
            rows_of(format!("{messages}Z\0\0\0\x05{status}").as_bytes())
        };
        assert_eq!(answer("TDDC", "I"), Some(2));
        assert_eq!(answer("12Ds", "I"), Some(1));
        for (tags, status) in [
            ("TDC", "T"),
            ("TDE", "I"),
            ("TNDC", "I"),
            ("TDCS", "I"),
            ("", "I"),
        ] {
            assert_eq!(answer(tags, status), None, "{tags} {status}");
        }
    }
}
