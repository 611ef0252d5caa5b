//! Finds a client's prepared statements on its current connection, or parses them again under their
//! original settings.

use std::collections::HashSet;
use std::sync::LazyLock;

use quorumsql_config::RuntimeConfig;
use quorumsql_config::rules::Multiplex;
use quorumsql_servers::backend::pgsql::pending::{Expects, OnSuccess, PendingResponse};
use quorumsql_servers::backend::pgsql::prepared::{PreparedStatement, ServerName, next_id};
use quorumsql_servers::backend::pgsql::settings::{SET, affects_literals, encode_step};
use quorumsql_servers::pins::Pin;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::frontend::{self, Target};
use quorumsql_wire::sql::{NameKey, StatementFacts};

use crate::frontend::pgsql::request::Request;
use crate::frontend::pgsql::{AttachedServer, PgsqlCore, SessionState};

/// Whether a text may read `pg_prepared_statements`.
#[inline]
fn lists_statements(facts: &StatementFacts) -> bool {
    static VIEW: LazyLock<NameKey> = LazyLock::new(|| NameKey::of(b"pg_prepared_statements"));
    facts.names_table && facts.names.keys().is_none_or(|keys| keys.contains(&VIEW))
}

/// The keys under which a connection may hold the statements of `session`.
fn own_keys(session: &SessionState) -> HashSet<u64> {
    let own = session.statements.iter();
    own.flat_map(|(_, statement)| [statement.key(), statement.private_key()])
        .collect()
}

impl AttachedServer {
    /// The key under which the connection holds a statement for this session. Whenever a table
    /// changes, a server parses the text again under the current settings. A statement that runs
    /// under other settings than it was prepared with is therefore not shared with other clients.
    #[inline]
    pub(crate) fn key_for(&mut self, statement: &PreparedStatement) -> u64 {
        let Some(parsed) = statement
            .parsed
            .as_ref()
            .filter(|parsed| !parsed.is_private && !parsed.text.needs_no_description())
        else {
            return statement.key();
        };
        let has_local = self
            .transaction
            .local
            .iter()
            .any(|name| affects_literals(name));
        if has_local || self.pins.has(Pin::Unread) || self.conn.due.may_change_literals() {
            if !self.transaction.spoiled.contains(&parsed.id) {
                self.transaction.spoiled.push(parsed.id);
            }
        } else if !self.conn.state.settings.reads_literals_as(&parsed.settings) {
            return statement.private_key();
        }
        parsed.id
    }

    /// Closes statements that nobody uses, so that their number is bounded. If `request` lists the
    /// connection's statements, closes all that are not its session's.
    pub(crate) fn close_old_statements(&mut self, session: &SessionState, request: &Request) {
        if self.conn.status == TransactionStatus::Failed {
            return;
        }
        let prepared = &mut self.conn.state.prepared;
        let verdict = &request.verdict;
        let old = if verdict.lists_statements || verdict.texts().any(|text| lists_statements(text))
        {
            prepared.take_others(&own_keys(session))
        } else {
            prepared.take_old()
        };
        if !old.is_empty() {
            self.map(|mut map, out| map.close_own(out, &old));
        }
    }

    /// Closes the statements of other sessions before a later statement of a batch lists them. That
    /// statement may have arrived after the request began.
    pub(crate) fn close_others_in_batch(
        &mut self,
        core: &PgsqlCore,
        config: &RuntimeConfig,
        session: &SessionState,
        facts: &StatementFacts,
    ) {
        if self.request.verdict.lists_statements {
            return;
        }
        let is_checked = self.request.multiplex != Some(Multiplex::AssumeStateless);
        let code_lists = is_checked && self.judge_text(core, config, facts).lists_statements;
        if !code_lists && !lists_statements(facts) {
            return;
        }
        self.request.verdict.lists_statements = true;
        // After an error, the server skips these messages, so the statements stay retired.
        let prepared = &mut self.conn.state.prepared;
        for number in prepared.retire_others(&own_keys(session)).to_vec() {
            self.write(|out| frontend::close(out, Target::Statement, &ServerName::of(number)));
            let closed = PendingResponse::own(Expects::Close, OnSuccess::Nothing);
            self.conn.due.push(closed);
        }
    }

    /// Sends a Parse for the statement with this `key`, and returns its new name. A key of 0 means
    /// that the statement is used only once.
    pub(crate) fn parse(&mut self, key: u64, sql: &[u8], types: &[u8]) -> ServerName {
        self.map(|mut map, out| map.parse_own(out, key, sql, types))
    }

    /// Sets parameters within the client's batch.
    pub(crate) fn set_all(&mut self, steps: Vec<(&str, Option<&str>)>) {
        for step in steps {
            self.run_in_batch(SET, |out, name| encode_step(out, name, step));
        }
    }

    /// Runs an internal statement within the client's batch, which fails with it. `execute` appends
    /// the Bind and the Execute, given the unique name of the statement and its portal.
    pub(crate) fn run_in_batch(&mut self, sql: &[u8], execute: impl FnOnce(&mut Vec<u8>, &[u8])) {
        let name = ServerName::of(next_id());
        self.write(|out| {
            frontend::parse(out, &name, sql, b"");
            execute(out, &name);
            frontend::close(out, Target::Statement, &name);
        });
        for expects in [
            Expects::Parse,
            Expects::Bind,
            Expects::Execute,
            Expects::Close,
        ] {
            self.conn
                .due
                .push(PendingResponse::own(expects, OnSuccess::Nothing));
        }
    }
}
