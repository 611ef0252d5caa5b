//! Follows a session's `ROW_COUNT()` and `FOUND_ROWS()`, so that the session can answer them on any
//! connection.
//!
//! `FOUND_ROWS()` is computed where the statement and its response decide it. Otherwise the
//! connection is asked before it leaves the session, provided that its value cannot be another
//! client's.

use quorumsql_errors::{ErrorMessage, NodeError, SqlstateClass};
use quorumsql_servers::backend::mysql::call::BrokenBackend;
use quorumsql_servers::backend::mysql::{Backend, Product};
use quorumsql_servers::pins::mysql::SelectCount;
use quorumsql_wire::mysql::scanner::ServerResponse;
use quorumsql_wire::sql::{Effects, Encoding, FoundRows, Offset, ScanOptions, skipped_rows};

use crate::frontend::mysql::acquire::connection::number;
use crate::frontend::mysql::request::{Request, ServerCommand};
use crate::frontend::mysql::state::{SessionState, Texts};

/// The error for a statement that asks about an earlier statement whose connection the session no
/// longer holds.
const COUNTS_LOST: &str = "FOUND_ROWS(), ROW_COUNT() and @@last_gtid need the server connection of the statement that they ask about; \
     put both into one transaction or one text";

/// The counts of a session's last statements. The `on_held` of the methods is what the session
/// knows about the `FOUND_ROWS()` of its connection.
#[derive(Clone, Copy)]
pub(crate) struct Counts {
    /// `None` if at most the held connection knows the value.
    found_rows: Option<u64>,
    /// Follows from the last response to the client.
    row_count: i64,
}

impl Counts {
    pub(crate) const OF_LOGIN: Self = Self {
        found_rows: Some(0),
        row_count: 0,
    };

    /// The counts after COM_RESET_CONNECTION, which leaves `FOUND_ROWS()` alone.
    pub(crate) fn after_reset(self) -> Self {
        Self {
            row_count: 0,
            ..self
        }
    }

    #[inline]
    pub(crate) fn row_count(&self) -> i64 {
        self.row_count
    }

    pub(crate) fn found_rows(&self) -> Option<u64> {
        self.found_rows
    }

    /// Whether the session's last statement has changed rows, and `server` has that `ROW_COUNT()`.
    /// No command could give such a count to another connection.
    #[inline]
    pub(crate) fn has_own_count(&self, server: &Backend) -> bool {
        self.row_count > 0 && server.state.row_count == self.row_count
    }

    /// Refuses a request that would read a count of another statement on `server`.
    #[inline]
    pub(crate) fn check_before_send(
        &self,
        on_held: &mut SelectCount,
        server: &Backend,
        request: &Request,
    ) -> Result<(), ErrorMessage> {
        if !request.on_held {
            *on_held = SelectCount::Foreign;
        }
        let lacks_count = request.needs_found_rows() && *on_held == SelectCount::Foreign
            || request.needs_row_count() && server.state.row_count != self.row_count;
        // Any connection with the session's row count gives the right answer.
        let needs_own_connection = !request.facts.needs_row_count || request.facts.needs_last_gtid;
        let lacks_connection = request.has_lost(Effects::FOUND_ROWS) && needs_own_connection;
        if lacks_connection || lacks_count && request.command.runs() {
            return Err(NodeError::NotSupported.with(COUNTS_LOST));
        }
        Ok(())
    }

    /// Records that the session itself has answered with an OK packet.
    pub(crate) fn note_ok(&mut self) {
        self.row_count = 0;
    }

    /// Records that the session itself has answered with rows or an error.
    pub(crate) fn note_no_count(&mut self) {
        self.row_count = -1;
    }

    /// Updates `ROW_COUNT()` from a server's answer.
    #[inline]
    pub(crate) fn note_row_count(&mut self, answer: &ServerResponse) {
        self.row_count = answer.row_count().unwrap_or(self.row_count);
    }

    /// Records a SELECT of one row that the session has answered without a server.
    pub(crate) fn note_local_select(&mut self, on_held: &mut SelectCount) {
        self.note_internal_select(on_held);
        self.found_rows = Some(1);
        if *on_held == SelectCount::Unreported {
            *on_held = SelectCount::Known;
        }
    }

    /// Records a SELECT of one row that the held connection has run for the proxy.
    pub(crate) fn note_internal_select(&self, on_held: &mut SelectCount) {
        if self.found_rows != Some(1) {
            *on_held = SelectCount::Foreign;
        }
    }

    /// Takes over the `FOUND_ROWS()` that a connection has shown before it leaves the session.
    pub(crate) fn take_found_rows(&mut self, count: Option<u64>) {
        self.found_rows = count.or(self.found_rows);
    }

    /// Reads the `FOUND_ROWS()` that only the connection knows, as after a procedure's SELECT, before
    /// an internal query replaces it.
    pub(crate) async fn save(
        &mut self,
        on_held: &mut SelectCount,
        server: &mut Backend,
    ) -> Result<(), BrokenBackend> {
        if *on_held == SelectCount::Unreported {
            let row = server.select_row("SELECT FOUND_ROWS() LIMIT 1").await?;
            let count = row.into_iter().flatten().next();
            self.found_rows = count.as_deref().and_then(number);
            *on_held = SelectCount::Known;
        }
        Ok(())
    }
}

/// Updates `FOUND_ROWS()` after a server has run a statement.
#[inline]
pub(crate) fn follow_answer(
    state: &mut SessionState,
    product: Product,
    request: &Request,
    answer: &ServerResponse,
) {
    match effect(product, request, answer) {
        FoundRows::Unchanged => {}
        FoundRows::Unknown => state.counts.found_rows = None,
        _ => {
            let rows = answer.last_rows.filter(|_| !answer.has_cursor);
            state.counts.found_rows =
                rows.and_then(|rows| found_rows_of(state.texts(), request, rows));
            state.affinity.count = match state.counts.found_rows {
                Some(_) => SelectCount::Known,
                None => SelectCount::Unreported,
            };
        }
    }
}

/// Updates the counts after the query cache has answered `request` with `rows`.
pub(crate) fn follow_cached(state: &mut SessionState, request: &Request, rows: u64) {
    state.counts.note_no_count();
    if request.facts.found_rows != FoundRows::Unchanged {
        state.counts.found_rows = found_rows_of(state.texts(), request, rows);
    }
}

/// `FOUND_ROWS()` after a request that has returned `rows`; `None` if only its server knows.
#[inline]
fn found_rows_of(texts: Texts<'_>, request: &Request, rows: u64) -> Option<u64> {
    match request.facts.found_rows {
        FoundRows::Returned => Some(rows),
        FoundRows::Union if !texts.settings.variables.contains_key("sql_select_limit") => {
            Some(rows)
        }
        // An empty result does not tell how many rows there were to skip.
        FoundRows::WithOffset => offset_of(texts, request)
            .filter(|offset| rows > 0 || *offset == 0)?
            .checked_add(rows),
        _ => None,
    }
}

#[inline(never)]
fn offset_of(texts: Texts<'_>, request: &Request) -> Option<u64> {
    let find = |sql| {
        let mut options = ScanOptions::MYSQL;
        (texts.mode(sql, &mut options) == Encoding::Plain).then(|| skipped_rows(sql, &options))?
    };
    let ServerCommand::Execute { id, .. } = request.command else {
        // Texts that differ only in their numbers share a scan, so the scan cannot hold the
        // offset.
        let Offset::Rows(rows) = find(request.sql()?)? else {
            return None;
        };
        return Some(rows);
    };
    let statement = texts.statements.get(id)?;
    match (*statement
        .offset
        .get_or_init(|| find(&statement.bound.text.sql)))?
    {
        Offset::Rows(rows) => Some(rows),
        Offset::Parameter(index) => {
            let text = texts.values(&request.packet, id)?.get(index)?.to_text()?;
            str::from_utf8(&text).ok()?.parse().ok()
        }
    }
}

/// How a request has changed `FOUND_ROWS()` on this product, given its response.
#[inline]
fn effect(product: Product, request: &Request, answer: &ServerResponse) -> FoundRows {
    let of_text = request.facts.found_rows;
    let statements = request.facts.statements;
    let effect = match (of_text, product) {
        (FoundRows::Do | FoundRows::Update, Product::Mariadb) => FoundRows::Unchanged,
        (FoundRows::Do, Product::Mysql) => FoundRows::Unreported,
        (FoundRows::Update, Product::Mysql) => FoundRows::Unknown,
        (FoundRows::Indirect, _) => {
            let has_result_set = answer.further_results >= statements
                || statements == 1 && answer.last_rows.is_some();
            if has_result_set {
                FoundRows::Unreported
            } else {
                FoundRows::Unknown
            }
        }
        _ => of_text,
    };
    let Some(error) = &answer.error else {
        return effect;
    };
    // A syntax error, an unknown name or a missing privilege stops a statement before it runs.
    let has_not_run = error.sqlstate_class() == SqlstateClass::SyntaxOrAccess
        && statements == 1
        && of_text != FoundRows::Indirect;
    if has_not_run || effect == FoundRows::Unchanged {
        FoundRows::Unchanged
    } else {
        FoundRows::Unknown
    }
}
