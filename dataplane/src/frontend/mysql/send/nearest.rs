//! Rewrites a statement with `DISTANCE()` into one that its server can run.
//!
//! The search uses the statement's own connection, so the server answers each query with the
//! client's rights, settings and snapshot. Rules, the firewall and logs have seen the client's
//! text. A retry or a mirror gets the rewritten text, which has no call left. The query cache takes
//! neither, since the statement calls a function that is not built in.
//!
//! A prepared statement is rewritten for each execution. The server prepares the result, runs it
//! once with the client's values, and closes it.

use std::collections::HashSet;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use quorumsql_config::workload::Class;
use quorumsql_errors::{NodeError, ServerErrorKind};
use quorumsql_policy::pipeline::mirror::MAX_STATEMENT;
use quorumsql_policy::vector::keys::KeyType;
use quorumsql_policy::vector::statements::{Rewriter, is_permanent};
use quorumsql_policy::vector::{
    IndexError, IndexedColumn, MAX_BYTES, MAX_CANDIDATES, MAX_LISTED, MAX_ROWS, Neighbor, Refusal,
    Reply, Search, VectorIndex, form_error, is_repeatable,
};
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::backend::mysql::align::AlignError;
use quorumsql_servers::backend::mysql::call::BrokenBackend;
use quorumsql_servers::backend::mysql::prepared::StatementText;
use quorumsql_servers::backend::mysql::rows::{Selected, Selection};
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pins::mysql::Writes;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_wire::mysql::ErrPacket;
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::scanner::ResponseKind;
use quorumsql_wire::sql::{Encoding, NearestRows, ScanOptions, Unsupported, nearest_rows};

use super::execute::send_execute_copy;
use super::residue;
use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::acquire::align::prepare_again;
use crate::frontend::mysql::client::ClientSide;
use crate::frontend::mysql::obstacle::{ClientError, LossCause, Obstacle};
use crate::frontend::mysql::request::{EXECUTE_FLAGS, Request, ServerCommand};
use crate::frontend::mysql::side_connection::{KILLS, KillTarget};
use crate::frontend::mysql::state::SessionState;
use crate::worker::session::SessionEntry;

/// Extra rows, which replace any that are deleted before the statement runs.
const SPARE_ROWS: usize = 32;

type Server = PooledConnection<Mysql>;

/// A rewritten form of a prepared statement. The server closes it after one use.
#[derive(Clone, Copy)]
pub(crate) enum StandIn {
    /// The text of a prepare. It selects no rows, and tells the columns and parameters.
    Description,
    /// The server's id of the statement that answers an execution.
    Statement(u32),
}

/// The form in which the server gets a statement with `DISTANCE()`.
#[derive(Default)]
pub(crate) struct NearestForm {
    /// The part that has kept the index from answering the statement.
    unsupported: Option<Unsupported>,
    stand_in: Option<StandIn>,
}

impl NearestForm {
    /// What the server gets in place of the client's prepared statement.
    #[inline]
    pub(crate) fn stand_in(&self) -> Option<StandIn> {
        self.stand_in
    }
}

/// Why the statement is not sent.
enum SearchFailure {
    Refused(Refusal),
    /// The payload of the server's error.
    Server(Vec<u8>),
    /// A KILL QUERY has arrived, and nothing runs on the connection.
    Stopped,
    /// The time limit has passed, and nothing runs on the connection.
    TimedOut,
    /// The connection is unusable.
    Lost(LossCause),
}

impl From<Refusal> for SearchFailure {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<BrokenBackend> for SearchFailure {
    fn from(error: BrokenBackend) -> Self {
        Self::Lost(LossCause::Server(error.to_string()))
    }
}

impl Request {
    /// Whether the request compares vectors, in a hostgroup whose servers cannot.
    #[inline]
    pub(crate) fn may_need_index(&self) -> bool {
        self.facts.workload == Class::Vector && self.is_emulated()
    }

    #[cold]
    fn is_emulated(&self) -> bool {
        let has_text = self.command.runs() || matches!(self.command, ServerCommand::Prepare { .. });
        // A retry needs a new stand-in, whatever its hostgroup.
        self.nearest.stand_in.is_some()
            || self.hostgroup_emulates() && has_text && is_repeatable(&self.facts)
    }

    fn hostgroup_emulates(&self) -> bool {
        let hostgroups = &self.config.mysql.hostgroups;
        hostgroups.of(self.route.hostgroup()).emulates_distance
    }

    /// The refusal that names the unsupported part, if the server's error says that it lacks the
    /// function.
    pub(crate) fn form_error(&self, error: &ErrPacket) -> Option<Refusal> {
        form_error(&self.facts, self.nearest.unsupported, error)
            .filter(|_| self.hostgroup_emulates())
    }
}

/// The text that the server gets.
enum Rewrite {
    /// The client's statement with the index's answer in place of the calls.
    Answer(Vec<u8>),
    /// The client's own text, which has this part that the index cannot answer.
    Unchanged(Unsupported),
}

/// Rewrites a request for which [`Request::may_need_index`] holds, if the index can answer it.
pub(crate) async fn rewrite(
    client: &mut ClientSide,
    core: &MysqlCore,
    state: &mut SessionState,
    server: &mut Server,
    request: &mut Request,
) -> Result<(), Obstacle> {
    client.entry.timer.arm(request.time_limit());
    if let ServerCommand::Execute { id, .. } = request.command {
        // An execution ends the statement's cursor, which an earlier stand-in has.
        let closed = server.state.prepared.take_cursor(id);
        server.close_statements(closed);
        state.affinity.note_cursor(id, false);
    }
    // The search's own statements may run the same code.
    residue::mark(&core.owner, server, request);
    let mut search = NearestSearch {
        client,
        core,
        state,
    };
    let error = match search.make_ready(server, request).await {
        Ok(()) => return Ok(()),
        Err(SearchFailure::Lost(cause)) => return Err(Obstacle::Lost(cause)),
        Err(SearchFailure::Server(payload)) => ClientError::Server(payload),
        Err(SearchFailure::Refused(refusal)) => ClientError::Node(refusal.error()),
        Err(SearchFailure::Stopped) => ClientError::Node(NodeError::Canceled.into()),
        Err(SearchFailure::TimedOut) => ClientError::Node(NodeError::QueryTimeout.into()),
    };
    follow_transaction(state, core, &client.entry, server);
    let keeps_warnings = matches!(error, ClientError::Server(_)) && request.handles_warnings();
    state.affinity.pins.add_if(Pin::Warnings, keeps_warnings);
    Err(Obstacle::Refused(error))
}

/// The parts of a session that a search for the nearest rows uses.
struct NearestSearch<'a> {
    client: &'a mut ClientSide,
    core: &'a MysqlCore,
    state: &'a SessionState,
}

impl NearestSearch<'_> {
    /// Rewrites `request` if the index can answer it. For an execution, prepares the statement.
    async fn make_ready(
        &mut self,
        server: &mut Server,
        request: &mut Request,
    ) -> Result<(), SearchFailure> {
        let rewritten = self.rewrite(server, request).await?;
        match (request.command.statement(&self.state.statements), rewritten) {
            (None, Rewrite::Unchanged(part)) => request.nearest.unsupported = Some(part),
            (None, Rewrite::Answer(sql)) => {
                request.packet.set_text(&sql);
                request.mirrored.take_if(|_| sql.len() > MAX_STATEMENT);
                request.nearest.stand_in =
                    (!request.command.runs()).then_some(StandIn::Description);
            }
            (Some(bound), Rewrite::Unchanged(part)) => {
                request.nearest.unsupported = Some(part);
                request.nearest.stand_in = None;
                if !server.state.prepared.has(bound) {
                    self.prepare(server, request, &bound.text, &bound.text.sql)
                        .await?;
                }
            }
            (Some(bound), Rewrite::Answer(sql)) => {
                let server_id = self.prepare(server, request, &bound.text, &sql).await?;
                request.nearest.stand_in = Some(StandIn::Statement(server_id));
                request.mirrored = None;
            }
        }
        Ok(())
    }

    async fn rewrite(
        &mut self,
        server: &mut Server,
        request: &Request,
    ) -> Result<Rewrite, SearchFailure> {
        let state = self.state;
        let (sql, schema): (&[u8], &str) = match request.command.statement(&state.statements) {
            Some(bound) => (&bound.text.sql, &bound.text.schema),
            None => (&request.packet.payload()[1..], &state.settings.schema),
        };
        let shape = match shape_of(state, request, sql, schema) {
            Ok(shape) => shape,
            Err(part) => return Ok(Rewrite::Unchanged(part)),
        };
        let Some(index) = self.core.ctx.shared().vector_index.get().map(Arc::clone) else {
            return Ok(Rewrite::Unchanged(Unsupported::Unindexed));
        };
        let schema = shape.schema.as_deref().unwrap_or(schema);
        let table = shape.table.clone();
        let column = shape.call.column.clone();
        let described = index.describe(schema.to_owned(), table, column);
        let Some(indexed) = self.await_index(described).await? else {
            return Ok(Rewrite::Unchanged(Unsupported::Unindexed));
        };
        if !request.command.runs() {
            // Without rows, the key's type does not matter.
            let rewriter = Rewriter::new(sql, &shape, &indexed.key, KeyType::Number);
            return Ok(Rewrite::Answer(rewriter.answering(&[])));
        }
        let (wanted, search) = search_of(state, &shape, &indexed)?;
        let key_type = self.check_rights(server, request, &indexed).await?;
        let rewriter = Rewriter::new(sql, &shape, &indexed.key, key_type);
        let found = self.find_rows(server, request, &*index, &rewriter, search, wanted);
        let mut rows = found.await?;
        rows.truncate(wanted + SPARE_ROWS);
        let sql = rewriter.answering(&rows);
        if sql.len() > MAX_BYTES {
            return Err(Refusal::Length.into());
        }
        Ok(Rewrite::Answer(sql))
    }

    /// Has the server confirm that the client may read what was indexed. Returns the key's type.
    async fn check_rights(
        &mut self,
        server: &mut Server,
        request: &Request,
        indexed: &IndexedColumn,
    ) -> Result<KeyType, SearchFailure> {
        let check = indexed.rights_check();
        if self.state.settings.encoding(check.as_bytes()) != Encoding::Plain {
            return Err(Refusal::Names.into());
        }
        // A client has all rights to a temporary table, and may give it the indexed table's name.
        if request.on_held {
            // `SHOW CREATE TABLE` is never denied for a temporary table.
            let is_denied = |payload: &[u8]| {
                ErrPacket::decode(payload)
                    .is_ok_and(|error| error.kind() == ServerErrorKind::TableDenied)
            };
            match self
                .select(server, indexed.definition().as_bytes(), 1)
                .await
            {
                Ok(shown) if shown.values.first().is_some_and(|it| is_permanent(it)) => {}
                Ok(_) => return Err(Refusal::Hidden.into()),
                Err(SearchFailure::Server(payload)) if is_denied(&payload) => {}
                Err(failure) => return Err(failure),
            }
        }
        let row = self.select(server, check.as_bytes(), 0).await?;
        let key = row.types.get(1).zip(row.values.first());
        let key_type = key.and_then(|(column_type, charset)| KeyType::of(*column_type, charset));
        Ok(key_type.ok_or(Refusal::KeyType)?)
    }

    /// The nearest rows that exist and meet the condition: at least `wanted`, or all there are.
    async fn find_rows(
        &mut self,
        server: &mut Server,
        request: &Request,
        index: &dyn VectorIndex,
        rewriter: &Rewriter<'_>,
        mut search: Search,
        wanted: usize,
    ) -> Result<Vec<Neighbor>, SearchFailure> {
        loop {
            let mut rows = self.await_index(index.nearest(search.clone())).await?;
            let is_all = rows.len() < search.rows;
            let sql = rewriter.matching_keys_query(Some(&rows), MAX_LISTED + 1);
            let keys = self.select_keys(server, request, rewriter, &sql).await?;
            let keys: HashSet<_> = keys.ok_or(Refusal::Filter)?.into_iter().collect();
            rows.retain(|row| keys.contains(&row.key));
            if rows.len() >= wanted || is_all {
                return Ok(rows);
            }
            if search.rows == MAX_CANDIDATES {
                return Err(Refusal::Filter.into());
            }
            // Few of the nearest rows meet the condition, so few rows probably meet it at all.
            let sql = rewriter.matching_keys_query(None, MAX_LISTED + 1);
            search.among = self.select_keys(server, request, rewriter, &sql).await?;
            if search.among.is_some() {
                return self.await_index(index.nearest(search)).await;
            }
            search.rows = MAX_CANDIDATES;
        }
    }

    /// The keys that `sql` selects; `None` if there are too many.
    async fn select_keys(
        &mut self,
        server: &mut Server,
        request: &Request,
        rewriter: &Rewriter<'_>,
        sql: &[u8],
    ) -> Result<Option<Vec<String>>, SearchFailure> {
        let Selected { values, is_cut, .. } = self.select_with_values(server, request, sql).await?;
        if is_cut || values.len() > MAX_LISTED {
            return Ok(None);
        }
        let text = |value| rewriter.key_type.text(value);
        Ok(Some(values.into_iter().filter_map(text).collect()))
    }

    /// Prepares `sql` in the schema of the client's statement. Returns the server's id.
    async fn prepare(
        &mut self,
        server: &mut Server,
        request: &Request,
        of_client: &StatementText,
        sql: &[u8],
    ) -> Result<u32, SearchFailure> {
        if sql.len() > MAX_BYTES {
            return Err(Refusal::Length.into());
        }
        let text = Arc::new(StatementText::new(
            sql,
            &of_client.schema,
            &of_client.variables,
        ));
        let state = self.state;
        let mut is_stopped = false;
        let mut steps = Box::pin(prepare_again(server, &state.settings, &text));
        let prepared = loop {
            match self.await_step(steps.as_mut()).await {
                Ok(prepared) => break prepared,
                // Stopping here would close the connection and lose the transaction.
                Err(LossCause::Stopped) => is_stopped = true,
                Err(cause) => return Err(SearchFailure::Lost(cause)),
            }
        };
        match prepared {
            Ok(_) if is_stopped => Err(SearchFailure::Stopped),
            Ok(server_id) => Ok(server_id),
            Err(AlignError::Broken(error)) => Err(error.into()),
            Err(AlignError::Refused(payload)) => {
                let error = ErrPacket::decode(&payload).ok();
                let refusal = error.and_then(|error| request.form_error(&error));
                Err(refusal.map_or(SearchFailure::Server(payload), SearchFailure::Refused))
            }
        }
    }

    /// Runs an internal statement that has one column, and the parameters of the client's.
    async fn select_with_values(
        &mut self,
        server: &mut Server,
        request: &Request,
        sql: &[u8],
    ) -> Result<Selected, SearchFailure> {
        let ServerCommand::Execute { id, types_follow } = request.command else {
            return self.select(server, sql, 0).await;
        };
        let state = self.state;
        let statement = state
            .statements
            .get(id)
            .ok_or(Refusal::Form(Unsupported::Arguments))?;
        let server_id = self
            .prepare(server, request, &statement.bound.text, sql)
            .await?;
        let mut payload = request.packet.payload().to_vec();
        // The client may have asked for a cursor.
        payload[EXECUTE_FLAGS] = 0;
        send_execute_copy(
            server,
            server_id,
            &payload,
            statement,
            &state.long_data,
            types_follow,
        );
        let selection = server.select_executed(MAX_BYTES);
        let selected = self.await_rows(server, selection).await;
        let spent = server.state.prepared.forget_last();
        server.close_statements(spent);
        selected
    }

    /// Runs an internal statement for one `column` of its result.
    async fn select(
        &mut self,
        server: &mut Server,
        sql: &[u8],
        column: usize,
    ) -> Result<Selected, SearchFailure> {
        if sql.len() > MAX_BYTES {
            return Err(Refusal::Length.into());
        }
        let selection = server.select(sql, column, MAX_BYTES);
        self.await_rows(server, selection).await
    }

    /// Reads the result of an internal statement. KILL QUERY is passed on to the server, so that
    /// the session keeps its connection and its transaction.
    async fn await_rows(
        &mut self,
        server: &mut Server,
        mut selection: Selection,
    ) -> Result<Selected, SearchFailure> {
        let answer = loop {
            match self.await_step(server.selected(&mut selection)).await {
                Ok(answer) => break answer?,
                Err(LossCause::Stopped) if server.state.kills.len() < KILLS => {
                    let kill =
                        self.core
                            .account
                            .kill(&self.core.ctx, server, KillTarget::Statement, None);
                    server.state.kills.push(kill);
                }
                Err(LossCause::Stopped) => {}
                Err(cause) => return Err(SearchFailure::Lost(cause)),
            }
        };
        if answer.is_err() {
            // An error does not tell whether a transaction is open.
            let ping = server.call(ResponseKind::Simple, &[byte::PING]);
            let _status = self.await_step(ping).await.map_err(SearchFailure::Lost)??;
        }
        match answer {
            Ok(_) if !server.state.kills.is_empty() => Err(SearchFailure::Stopped),
            answer => answer.map_err(SearchFailure::Server),
        }
    }

    async fn await_index<T>(&mut self, reply: Reply<T>) -> Result<T, SearchFailure> {
        let reply: Result<T, IndexError> = match self.await_step(reply).await {
            Ok(reply) => reply,
            Err(LossCause::Stopped) => return Err(SearchFailure::Stopped),
            Err(LossCause::TimedOut) => return Err(SearchFailure::TimedOut),
            Err(cause) => return Err(SearchFailure::Lost(cause)),
        };
        Ok(reply.map_err(Refusal::Index)?)
    }

    /// Waits for `step` until the session is interrupted, or the statement's time is over.
    async fn await_step<T>(&mut self, step: impl Future<Output = T>) -> Result<T, LossCause> {
        let mut step = pin!(step);
        let timer = &self.client.entry.timer;
        let timed = poll_fn(|cx| match step.as_mut().poll(cx) {
            Poll::Ready(done) => Poll::Ready(Ok(done)),
            Poll::Pending => timer.poll_expired(cx).map(|()| Err(LossCause::TimedOut)),
        });
        self.client
            .entry
            .watch(&mut self.client.link, timed)
            .await?
    }
}

/// Matches the request's text `sql`, which runs in `schema`, with the values of an execution.
fn shape_of(
    state: &SessionState,
    request: &Request,
    sql: &[u8],
    schema: &str,
) -> Result<NearestRows, Unsupported> {
    let values = match request.command {
        ServerCommand::Execute { id, .. } => state
            .texts()
            .values(&request.packet, id)
            .ok_or(Unsupported::Arguments)?,
        _ => Vec::new(),
    };
    let texts = values.iter().map(|it| it.to_text().unwrap_or_default());
    let mut options = ScanOptions::MYSQL;
    let encoding = state.texts().mode(sql, &mut options);
    nearest_rows(sql, &options, encoding, schema, &texts.collect::<Vec<_>>())
}

/// The number of rows that the statement wants, and the first search for them.
fn search_of(
    state: &SessionState,
    shape: &NearestRows,
    indexed: &IndexedColumn,
) -> Result<(usize, Search), Refusal> {
    if state.affinity.pins.in_transaction() && state.affinity.writes == Writes::Certain {
        return Err(Refusal::Written);
    }
    let wanted = usize::try_from(shape.rows).ok();
    let wanted = wanted
        .filter(|rows| *rows <= MAX_ROWS)
        .ok_or(Refusal::Rows)?;
    let search = Search {
        source_id: indexed.source_id,
        origin: indexed.origin.clone(),
        from: shape.call.argument().ok_or(Refusal::Vector)?,
        metric: shape.call.metric.clone().unwrap_or(indexed.metric.clone()),
        rows: (4 * wanted).max(100),
        among: None,
    };
    Ok((wanted, search))
}

/// Updates the transaction state after the search's queries. They may have begun a transaction
/// with autocommit off, or ended one by a deadlock.
fn follow_transaction(
    state: &mut SessionState,
    core: &MysqlCore,
    entry: &SessionEntry,
    server: &Server,
) {
    let affinity = &mut state.affinity;
    let is_open = server.state.in_transaction()
        || affinity.pins.in_transaction() && !state.settings.autocommit;
    if is_open && !affinity.pins.in_transaction() {
        entry.begin_transaction(core.ctx.ticker());
    }
    affinity.note_transaction(is_open);
}
