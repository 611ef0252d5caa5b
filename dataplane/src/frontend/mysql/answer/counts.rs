//! Follows a session's `FOUND_ROWS()`, so that the session can answer it on any connection.
//!
//! The value is computed where the statement and its response decide it. Otherwise the connection
//! is asked before it leaves the session, provided that its value cannot be another client's.

use quorumsql_errors::SqlstateClass;
use quorumsql_servers::backend::mysql::{Backend, Product};
use quorumsql_servers::pins::mysql::SelectCount;
use quorumsql_wire::mysql::scanner::ServerResponse;
use quorumsql_wire::sql::{Encoding, FoundRows, Offset, ScanOptions, skipped_rows};

use crate::frontend::mysql::request::{Request, ServerCommand};
use crate::frontend::mysql::state::SessionState;

impl SessionState {
    /// Whether the session's last statement has changed rows, and `server` has that `ROW_COUNT()`.
    /// No command could give such a count to another connection.
    #[inline]
    pub(crate) fn has_own_count(&self, server: &Backend) -> bool {
        self.row_count > 0 && server.state.row_count == self.row_count
    }

    /// Updates `FOUND_ROWS()` after a server has run a statement.
    #[inline]
    pub(crate) fn note_found_rows(
        &mut self,
        product: Product,
        request: &Request,
        answer: &ServerResponse,
    ) {
        match effect(product, request, answer) {
            FoundRows::Unchanged => {}
            FoundRows::Unknown => self.found_rows = None,
            _ => {
                let rows = answer.last_rows.filter(|_| !answer.has_cursor);
                self.found_rows = rows.and_then(|rows| self.found_rows_of(request, rows));
                self.affinity.count = match self.found_rows {
                    Some(_) => SelectCount::Known,
                    None => SelectCount::Unreported,
                };
            }
        }
    }

    /// `FOUND_ROWS()` after a request that has returned `rows`; `None` if only its server knows.
    #[inline]
    pub(crate) fn found_rows_of(&self, request: &Request, rows: u64) -> Option<u64> {
        match request.facts.found_rows {
            FoundRows::Returned => Some(rows),
            FoundRows::Union if !self.settings.variables.contains_key("sql_select_limit") => {
                Some(rows)
            }
            // An empty result does not tell how many rows there were to skip.
            FoundRows::WithOffset => (self.offset_of(request))
                .filter(|offset| rows > 0 || *offset == 0)?
                .checked_add(rows),
            _ => None,
        }
    }

    #[inline(never)]
    fn offset_of(&self, request: &Request) -> Option<u64> {
        let find = |sql| {
            let mut options = ScanOptions::MYSQL;
            (self.text_mode(sql, &mut options) == Encoding::Plain)
                .then(|| skipped_rows(sql, &options))?
        };
        let ServerCommand::Execute { id, .. } = request.command else {
            // Texts that differ only in their numbers share a scan, so the scan cannot hold the
            // offset.
            let Offset::Rows(rows) = find(request.sql()?)? else {
                return None;
            };
            return Some(rows);
        };
        let statement = self.statements.get(id)?;
        match (*statement
            .offset
            .get_or_init(|| find(&statement.bound.text.sql)))?
        {
            Offset::Rows(rows) => Some(rows),
            Offset::Parameter(index) => {
                let text = self.values(&request.packet, id)?.get(index)?.to_text()?;
                str::from_utf8(&text).ok()?.parse().ok()
            }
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
