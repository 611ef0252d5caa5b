//! Finds a client's prepared statements on its current connection, or parses them again under their
//! original settings.

use std::collections::HashSet;
use std::sync::LazyLock;

use quorumsql_config::RuntimeConfig;
use quorumsql_config::rules::Multiplex;
use quorumsql_errors::NodeError;
use quorumsql_servers::backend::pgsql::pending::{Expects, OnSuccess, PendingResponse};
use quorumsql_servers::backend::pgsql::prepared::{PreparedStatement, ServerName};
use quorumsql_servers::backend::pgsql::settings::affects_literals;
use quorumsql_servers::pins::Pin;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::pgsql::frontend::{self, Target};
use quorumsql_wire::sql::{NameKey, StatementFacts};

use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::connection::Connection;
use crate::frontend::pgsql::plan::sharing::judge_text;
use crate::frontend::pgsql::request::Request;
use crate::frontend::pgsql::session::PgsqlCore;
use crate::frontend::pgsql::state::SessionState;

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

/// Closes statements that nobody uses, so that their number is bounded. If `request` lists the
/// connection's statements, closes all that are not its session's.
pub(crate) fn close_old_statements(
    conn: &mut Connection,
    session: &SessionState,
    request: &Request,
) {
    if conn.status == TransactionStatus::Failed {
        return;
    }
    let prepared = &mut conn.state.prepared;
    let verdict = &request.verdict;
    let old = if verdict.lists_statements || verdict.texts().any(|text| lists_statements(text)) {
        prepared.take_others(&own_keys(session))
    } else {
        prepared.take_old()
    };
    if !old.is_empty() {
        conn.map(|mut map, out| map.close_own(out, &old));
    }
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
            .settings
            .local()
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
        let code_lists = is_checked && judge_text(self, core, config, facts).lists_statements;
        if !code_lists && !lists_statements(facts) {
            return;
        }
        self.request.verdict.lists_statements = true;
        // After an error, the server skips these messages, so the statements stay retired.
        let prepared = &mut self.conn.state.prepared;
        for number in prepared.retire_others(&own_keys(session)).to_vec() {
            self.conn
                .write(|out| frontend::close(out, Target::Statement, &ServerName::of(number)));
            let closed = PendingResponse::own(Expects::Close, OnSuccess::Nothing);
            self.conn.due.push(closed);
        }
    }
}

/// PostgreSQL's error for a statement that was not prepared.
pub(crate) fn unknown_statement(name: &[u8]) -> ErrorFields {
    let text = if name.is_empty() {
        "unnamed prepared statement does not exist".to_owned()
    } else {
        format!(
            "prepared statement \"{}\" does not exist",
            String::from_utf8_lossy(name)
        )
    };
    ErrorFields::error(NodeError::UnknownStatement.with(text))
}
