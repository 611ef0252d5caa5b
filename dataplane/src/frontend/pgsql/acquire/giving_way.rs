//! A session keeps its connection after dynamic SQL that may have left anything, and after it has read
//! the connection's id. It then differs in nothing from a direct one, until it must give way.
//!
//! To give way, the session asks the server for all its state ([`super::check`]). Settings follow the
//! session, and other state pins it. Otherwise the connection is reset for the next client, or closed
//! if it is tainted: its id must name no other client, and no reset clears a library's variables.

use std::ops::ControlFlow::{self, Break, Continue};

use quorumsql_config::ProtocolConfig;
use quorumsql_errors::NodeError;
use quorumsql_servers::backend::pgsql::settings::Settings;
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_wire::pgsql::error_fields::ErrorFields;

use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::connection::Connection;
use crate::frontend::pgsql::phase::Stop;
use crate::frontend::pgsql::request::Request;
use crate::frontend::pgsql::session::PgsqlCore;

/// How far a session has come with giving way.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum GivingWay {
    #[default]
    NotYet,
    /// The session has dynamic SQL from before this transaction, and keeps the connection.
    Holding,
    Asking,
    /// The first answer has named settings, which follow the session now.
    AskingAgain,
}

impl GivingWay {
    pub(crate) fn has_begun(self) -> bool {
        matches!(self, Self::Asking | Self::AskingAgain)
    }

    /// Ends an attempt to give way that state has stopped, because a new request begins.
    #[inline]
    pub(crate) fn resume_hold(&mut self) {
        if self.has_begun() {
            *self = Self::Holding;
        }
    }

    /// Begins to give way, unless that has begun.
    pub(crate) fn begin(&mut self) {
        if !self.has_begun() {
            *self = Self::Asking;
        }
    }

    /// Gives way after a second of idleness, unless that would close a connection which nobody needs.
    pub(crate) fn end_idle_hold(&mut self, conn: &Connection) {
        if !conn.tainted {
            self.begin();
        }
    }

    /// Decides between two requests whether the session keeps a connection that it may give up.
    #[cold]
    pub(crate) fn review(&mut self, conn: &Connection, pins: &mut PinSet, core: &PgsqlCore) {
        let hostgroup = conn.hostgroup();
        let is_dynamic = pins.has(Pin::Unchecked);
        // A session that stays on a reader could not write.
        let is_on_reader = || core.ctx.config().pgsql.writer_of(hostgroup) != hostgroup;
        if conn.must_be_given_up() || is_dynamic && is_on_reader() {
            self.begin();
        } else if is_dynamic && *self == Self::NotYet {
            *self = Self::Holding;
        }
        let is_last_pin = !is_dynamic && !pins.has(Pin::Sequence);
        if is_last_pin && self.has_begun() {
            pins.remove(Pin::BackendId);
        }
    }
}

/// Begins to give way before a request for another failover domain.
#[cold]
pub(crate) fn pass_held_connection(
    server: &mut AttachedServer,
    side: &ProtocolConfig,
    request: &Request,
) -> ControlFlow<Stop> {
    if !server
        .held()
        .may_park(side, request.class, request.route.hostgroup())
    {
        return Continue(());
    }
    server.pins.remove(Pin::Sequence);
    server.check.giving_way.begin();
    Break(Stop::GiveWay)
}

/// Learns the custom settings that the arguments of dynamic SQL may set. `input` has the request's
/// texts and values.
#[cold]
pub(crate) fn learn_settings(
    core: &PgsqlCore,
    side: &ProtocolConfig,
    request: &Request,
    input: &[u8],
) {
    if let Some(view) = core.view(side, request.route.hostgroup()) {
        for name in settings_in(input) {
            view.guess_setting(&name);
        }
    }
}

/// Fails `request` if it reads a custom setting that the session may have lost by giving way. The
/// setting then counts as the session's own, so that the client is told once.
#[cold]
pub(crate) fn pass_read_settings(
    core: &mut PgsqlCore,
    settings: &Settings,
    side: &ProtocolConfig,
    request: &Request,
) -> ControlFlow<Stop> {
    let Some(view) = core.view(side, request.route.hostgroup()) else {
        return Continue(());
    };
    let mut own = core.account.login.names.clone();
    (request.verdict.texts()).for_each(|text| own.add_those_of(&text.changes));
    let mut lost = None;
    for name in request.verdict.texts().flat_map(|text| &text.read_settings) {
        let is_own = own.has(name) || settings.get(name).is_some();
        if view.note_read_setting(name, core.account.login.first_asked) && !is_own {
            core.account.login.names.add(name);
            lost = Some(name);
        }
    }
    lost.map_or(Continue(()), |name| {
            let text = format!(
                "the statement has not run: dynamic SQL of this session may have set {name} on a server \
                 connection that has been reset since; set it again, and it will be kept"
            );
            Break(Stop::refuse(ErrorFields::error(NodeError::SettingLost.with(text))))
        })
}

/// The names with a dot that follow SET or `set_config` in the first bytes of `input`.
fn settings_in(input: &[u8]) -> impl Iterator<Item = String> {
    const SEARCHED: usize = 64 * 1024;
    let is_in_name = |byte: &u8| byte.is_ascii_alphanumeric() || b"_.".contains(byte);
    let words = input[..input.len().min(SEARCHED)].split(move |byte| !is_in_name(byte));
    let words = words.filter(|word| !word.is_empty());
    // The last byte of a value's length may look like a letter before the value.
    let sets = |word: &[u8]| {
        let word = word.to_ascii_lowercase();
        matches!(&word[..], b"set" | [_, b's', b'e', b't'])
            || word == b"session"
            || word == b"set_config"
    };
    (words.clone().zip(words.skip(1)))
        .filter(move |(verb, name)| name.contains(&b'.') && sets(verb))
        .map(|(_, name)| String::from_utf8_lossy(name).to_lowercase())
}
