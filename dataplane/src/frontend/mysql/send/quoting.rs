//! Checks that a connection reads quotes as the scan has read them.
//!
//! A text is scanned before its connection is known. The session therefore guesses the servers'
//! default `sql_mode`, which may also change at any time.

use std::rc::Rc;

use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::scan::scan;
use quorumsql_servers::backend::mysql::settings::SQL_MODE;
use quorumsql_servers::backend::mysql::{BackendState, Mysql};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_wire::mysql::Status;
use quorumsql_wire::sql::{StatementFacts, without_double_quoted};

use crate::frontend::mysql::MysqlSession;
use crate::frontend::mysql::request::{Request, ServerCommand};
use crate::frontend::mysql::state::SessionState;

/// The error for a text that the driver has escaped, and the node has scanned, in another mode than
/// the server's. A value in it could run as code that no rule and no pin has seen.
const OTHER_ESCAPES: &str = "the statement has a backslash, and the server's NO_BACKSLASH_ESCAPES is not the one that this \
     session was told; connect again";

/// The error for a text in which the guards have taken names for values, or values for names.
const OTHER_QUOTES: &str = "the statement has double quotes, and the server's ANSI_QUOTES is not the one that this session \
     expected; connect again";

impl SessionState {
    /// Whether the connection may read some texts otherwise than this session.
    #[inline]
    pub(crate) fn expects_other_quoting(&self, server: &BackendState) -> bool {
        self.expects_other_escapes(server)
            || self.has_mixed_escapes
            || self.has_ansi_default != server.has_ansi_default
    }

    fn expects_other_escapes(&self, server: &BackendState) -> bool {
        server.status.contains(Status::NO_BACKSLASH_ESCAPES) != self.no_backslash_escapes()
    }

    /// Takes `is_ansi` for the servers' default, unless prepared statements were scanned under the
    /// former one.
    fn expect_quotes(&mut self, is_ansi: bool) {
        if self.statements.iter().len() == 0 {
            self.has_ansi_default = is_ansi;
        }
    }

    /// The request's text, if the server's default decides what its double quotes hold.
    fn text_with_default_quotes<'a>(&'a self, request: &'a Request) -> Option<&'a [u8]> {
        let (sql, variables) = match request.command {
            ServerCommand::Query | ServerCommand::Prepare { .. } => {
                (&request.packet.payload()[1..], &self.settings.variables)
            }
            ServerCommand::Execute { id, .. } => {
                let text = &self.statements.get(id)?.bound.text;
                (&*text.sql, &text.variables)
            }
            _ => return None,
        };
        (!variables.contains_key(SQL_MODE) && sql.contains(&b'"')).then_some(sql)
    }
}

impl MysqlSession {
    /// Expects the `ANSI_QUOTES` of the default hostgroup's servers.
    pub(crate) fn guess_quotes(&mut self) {
        let candidates = self.core.ctx.candidates();
        let servers = candidates.of(Protocol::Mysql, self.core.default_hostgroup.get());
        let addresses = servers.iter().map(|candidate| &candidate.server.address);
        let is_ansi = self.core.ctx.dialer.versions.have_ansi_quotes(addresses);
        self.state.expect_quotes(is_ansi);
    }

    /// Hides what the scan has taken for names in double quotes. This is for a request that fails
    /// before a server could confirm that they are no values.
    #[cold]
    pub(crate) fn hide_quoted_names(&self, request: &mut Request) {
        if !self.state.has_ansi_default || self.state.text_with_default_quotes(request).is_none() {
            return;
        }
        let scanned: &StatementFacts = &request.facts;
        let facts = KnownStatement::new(StatementFacts {
            digest_text: without_double_quoted(&scanned.digest_text),
            ..scanned.clone()
        });
        self.entry.log.with(|trace| trace.replace_scan(&facts));
        request.facts = facts;
    }

    /// Decides whether a request may run on a connection that reads quotes in another mode.
    #[cold]
    pub(crate) fn pass_quoting(
        &mut self,
        server: &PooledConnection<Mysql>,
        request: &mut Request,
    ) -> Result<(), &'static str> {
        let is_other = self.state.expects_other_escapes(&server.state);
        if is_other {
            self.state.has_mixed_escapes = self.differ_in_escapes(server.hostgroup());
        }
        // Some drivers follow the flag in every answer, and others only in OK packets. So among
        // mixed servers nobody knows how the client escapes.
        let is_unknown =
            self.state.has_mixed_escapes && !self.state.settings.variables.contains_key(SQL_MODE);
        if (is_other || is_unknown) && has_backslash_in_text(request) {
            return Err(OTHER_ESCAPES);
        }
        let is_ansi = server.state.has_ansi_default;
        if self.state.has_ansi_default == is_ansi {
            return Ok(());
        }
        self.state.expect_quotes(is_ansi);
        self.scan_again(request, is_ansi)
    }

    /// Whether the servers of `hostgroup` and of the default hostgroup differ in their global
    /// `NO_BACKSLASH_ESCAPES`.
    fn differ_in_escapes(&self, hostgroup: HostgroupId) -> bool {
        let candidates = self.core.ctx.candidates();
        let versions = &self.core.ctx.dialer.versions;
        let mut modes = [hostgroup, self.core.default_hostgroup.get()]
            .into_iter()
            .flat_map(|hostgroup| candidates.of(Protocol::Mysql, hostgroup))
            .filter_map(|candidate| versions.of(&candidate.server.address))
            .map(|version| version.no_backslash_escapes);
        let first = modes.next();
        modes.any(|mode| Some(mode) != first)
    }

    /// Gives the request the scan for its connection's `ANSI_QUOTES`. Fails if a decision rests on
    /// the former scan.
    fn scan_again(&self, request: &mut Request, is_ansi: bool) -> Result<(), &'static str> {
        let Some(sql) = self.state.text_with_default_quotes(request) else {
            return Ok(());
        };
        let ctx = &*self.core.ctx;
        let side = &request.config.mysql;
        let facts = scan(ctx, Protocol::Mysql, side, sql, |options| {
            let encoding = self.state.text_mode(sql, options);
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
            (self.entry.activity).replace((ctx.ticker().now(), Some(Rc::clone(&facts))));
            self.entry.log.with(|trace| trace.replace_scan(&facts));
            request.facts = facts;
        }
        if is_refused {
            return Err(OTHER_QUOTES);
        }
        Ok(())
    }
}

fn has_backslash_in_text(request: &Request) -> bool {
    let has_text = matches!(
        request.command,
        ServerCommand::Query | ServerCommand::Prepare { .. }
    );
    has_text && request.packet.payload().contains(&b'\\')
}
