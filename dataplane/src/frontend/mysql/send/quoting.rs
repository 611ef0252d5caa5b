//! Checks that a connection reads quotes as the scan has read them.
//!
//! A text is scanned before its connection is known. The session therefore guesses the servers'
//! default `sql_mode`, which may also change at any time.

use std::rc::Rc;

use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::scan::scan;
use quorumsql_servers::backend::mysql::settings::{SQL_MODE, Settings};
use quorumsql_servers::backend::mysql::{BackendState, Mysql};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_wire::mysql::Status;
use quorumsql_wire::sql::{Encoding, ScanOptions, StatementFacts, without_double_quoted};

use super::statements::Statements;
use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::request::{Request, ServerCommand};
use crate::frontend::mysql::state::Texts;
use crate::worker::session::SessionEntry;

/// The error for a text that the driver has escaped, and the node has scanned, in another mode than
/// the server's. A value in it could run as code that no rule and no pin has seen.
const OTHER_ESCAPES: &str = "the statement has a backslash, and the server's NO_BACKSLASH_ESCAPES is not the one that this \
     session was told; connect again";

/// The error for a text in which the guards have taken names for values, or values for names.
const OTHER_QUOTES: &str = "the statement has double quotes, and the server's ANSI_QUOTES is not the one that this session \
     expected; connect again";

/// How a session reads backslashes and double quotes.
pub(crate) struct Quoting {
    /// The status flags of the last response, for `NO_BACKSLASH_ESCAPES` and `ANSI_QUOTES`.
    modes: Status,
    /// The session has used servers that differ in their global `NO_BACKSLASH_ESCAPES`.
    has_mixed_escapes: bool,
    /// The servers' default `sql_mode` is taken to have `ANSI_QUOTES`.
    has_ansi_default: bool,
}

impl Quoting {
    pub(crate) fn new(modes: Status) -> Self {
        Self {
            modes,
            has_mixed_escapes: false,
            has_ansi_default: false,
        }
    }

    /// The quoting after a reset to the login's `modes`. The guess about the servers stays.
    pub(crate) fn after_reset(&self, modes: Status) -> Self {
        Self {
            has_ansi_default: self.has_ansi_default,
            ..Self::new(modes)
        }
    }

    #[inline]
    pub(crate) fn modes(&self) -> Status {
        self.modes
    }

    /// Follows the status flags of a server's response.
    #[inline]
    pub(crate) fn note_modes(&mut self, status: Status) {
        self.modes = status;
    }

    pub(crate) fn expects_ansi(&self) -> bool {
        self.has_ansi_default
    }

    /// Whether a backslash in a string literal is an ordinary character.
    fn no_backslash_escapes(&self) -> bool {
        self.modes.contains(Status::NO_BACKSLASH_ESCAPES)
    }

    /// Sets the `options` with which a server would read `sql`, and returns the text's encoding.
    pub(crate) fn text_mode(
        &self,
        settings: &Settings,
        sql: &[u8],
        options: &mut ScanOptions,
    ) -> Encoding {
        options.backslash_escapes = !self.no_backslash_escapes();
        options.ansi_quotes = settings.ansi_quotes().unwrap_or(self.has_ansi_default);
        settings.encoding(sql)
    }

    /// Whether the connection may read some texts otherwise than this session.
    #[inline]
    pub(crate) fn differs_from(&self, server: &BackendState) -> bool {
        self.expects_other_escapes(server)
            || self.has_mixed_escapes
            || self.has_ansi_default != server.has_ansi_default
    }

    fn expects_other_escapes(&self, server: &BackendState) -> bool {
        server.status.contains(Status::NO_BACKSLASH_ESCAPES) != self.no_backslash_escapes()
    }

    /// Takes `is_ansi` for the servers' default, unless prepared statements were scanned under the
    /// former one.
    fn expect_quotes(&mut self, statements: &Statements, is_ansi: bool) {
        if statements.iter().len() == 0 {
            self.has_ansi_default = is_ansi;
        }
    }

    /// Expects the `ANSI_QUOTES` of the default hostgroup's servers.
    pub(crate) fn guess(&mut self, core: &MysqlCore, statements: &Statements) {
        let candidates = core.ctx.candidates();
        let servers = candidates.of(Protocol::Mysql, core.default_hostgroup.get());
        let addresses = servers.iter().map(|candidate| &candidate.server.address);
        let is_ansi = core.ctx.dialer.versions.have_ansi_quotes(addresses);
        self.expect_quotes(statements, is_ansi);
    }

    /// Hides what the scan has taken for names in double quotes. This is for a request that fails
    /// before a server could confirm that they are no values.
    #[cold]
    pub(crate) fn hide_names(&self, texts: Texts<'_>, entry: &SessionEntry, request: &mut Request) {
        if !self.has_ansi_default
            || text_with_default_quotes(texts.settings, texts.statements, request).is_none()
        {
            return;
        }
        let scanned: &StatementFacts = &request.facts;
        let facts = KnownStatement::new(StatementFacts {
            digest_text: without_double_quoted(&scanned.digest_text),
            ..scanned.clone()
        });
        entry.log.with(|trace| trace.replace_scan(&facts));
        request.facts = facts;
    }

    /// Decides whether a request may run on a connection that reads quotes in another mode.
    #[cold]
    pub(crate) fn pass(
        &mut self,
        (settings, statements): (&Settings, &Statements),
        (core, entry): (&MysqlCore, &SessionEntry),
        server: &PooledConnection<Mysql>,
        request: &mut Request,
    ) -> Result<(), &'static str> {
        let is_other = self.expects_other_escapes(&server.state);
        if is_other {
            self.has_mixed_escapes = differ_in_escapes(core, server.hostgroup());
        }
        // Some drivers follow the flag in every answer, and others only in OK packets. So among
        // mixed servers nobody knows how the client escapes.
        let is_unknown = self.has_mixed_escapes && !settings.variables.contains_key(SQL_MODE);
        if (is_other || is_unknown) && has_backslash_in_text(request) {
            return Err(OTHER_ESCAPES);
        }
        let is_ansi = server.state.has_ansi_default;
        if self.has_ansi_default == is_ansi {
            return Ok(());
        }
        self.expect_quotes(statements, is_ansi);
        self.scan_again((settings, statements), (core, entry), request, is_ansi)
    }

    /// Gives the request the scan for its connection's `ANSI_QUOTES`. Fails if a decision rests on
    /// the former scan.
    fn scan_again(
        &self,
        (settings, statements): (&Settings, &Statements),
        (core, entry): (&MysqlCore, &SessionEntry),
        request: &mut Request,
        is_ansi: bool,
    ) -> Result<(), &'static str> {
        let Some(sql) = text_with_default_quotes(settings, statements, request) else {
            return Ok(());
        };
        let ctx = &*core.ctx;
        let side = &request.config.mysql;
        let facts = scan(ctx, Protocol::Mysql, side, sql, |options| {
            let encoding = self.text_mode(settings, sql, options);
            options.ansi_quotes = is_ansi;
            encoding
        });
        let former = &request.facts;
        if facts.digest_text == former.digest_text && !facts.is_cut {
            return Ok(());
        }
        // A rewritten statement's scan also holds the client's text, and so cannot be replaced.
        let is_checked = side.variables.firewall_enabled
            || side.rules.blocks_digests()
            || former.written.is_some();
        let does_the_same = facts.class == former.class
            && facts.effects == former.effects
            && facts.statements == former.statements;
        let is_refused = is_checked || !does_the_same;
        // A scan under `ANSI_QUOTES` may show a value as a name, so a refused text keeps the other.
        if !(is_refused && is_ansi) {
            (entry.activity).replace((ctx.ticker().now(), Some(Rc::clone(&facts))));
            entry.log.with(|trace| trace.replace_scan(&facts));
            request.facts = facts;
        }
        if is_refused {
            return Err(OTHER_QUOTES);
        }
        Ok(())
    }
}

/// The request's text, if the server's default decides what its double quotes hold.
fn text_with_default_quotes<'a>(
    settings: &'a Settings,
    statements: &'a Statements,
    request: &'a Request,
) -> Option<&'a [u8]> {
    let (sql, variables) = match request.command {
        ServerCommand::Query | ServerCommand::Prepare { .. } => {
            (&request.packet.payload()[1..], &settings.variables)
        }
        ServerCommand::Execute { id, .. } => {
            let text = &statements.get(id)?.bound.text;
            (&*text.sql, &text.variables)
        }
        _ => return None,
    };
    (!variables.contains_key(SQL_MODE) && sql.contains(&b'"')).then_some(sql)
}

/// Whether the servers of `hostgroup` and of the default hostgroup differ in their global
/// `NO_BACKSLASH_ESCAPES`.
fn differ_in_escapes(core: &MysqlCore, hostgroup: HostgroupId) -> bool {
    let candidates = core.ctx.candidates();
    let versions = &core.ctx.dialer.versions;
    let mut modes = [hostgroup, core.default_hostgroup.get()]
        .into_iter()
        .flat_map(|hostgroup| candidates.of(Protocol::Mysql, hostgroup))
        .filter_map(|candidate| versions.of(&candidate.server.address))
        .map(|version| version.no_backslash_escapes);
    let first = modes.next();
    modes.any(|mode| Some(mode) != first)
}

fn has_backslash_in_text(request: &Request) -> bool {
    let has_text = matches!(
        request.command,
        ServerCommand::Query | ServerCommand::Prepare { .. }
    );
    has_text && request.packet.payload().contains(&b'\\')
}
