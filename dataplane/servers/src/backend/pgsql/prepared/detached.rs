//! A client's prepared statement on its way to another worker.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::intern::Interner;
use quorumsql_observe::statement::{DetachedStatement, KnownStatement};

use super::{ParsedStatement, PreparedStatement, Registry, StatementText, TextMode, next_id};
use crate::backend::pgsql::settings::Parameters;

/// A copy of a [`PreparedStatement`] that shares nothing with its worker.
#[derive(Debug)]
pub struct DetachedPrepared {
    id: u64,
    sql: Box<[u8]>,
    types: Box<[u8]>,
    encoding: Option<Box<str>>,
    has_backslash_escapes: bool,
    has_escaped_quote: bool,
    written: Option<Box<[u8]>>,
    scanned: DetachedStatement,
    description: Option<Description>,
}

/// A [`ParsedStatement`] without its text.
#[derive(Debug)]
struct Description {
    id: u64,
    settings: Arc<Parameters>,
    types: Box<[u8]>,
    rows: u64,
    is_private: bool,
}

impl PreparedStatement {
    /// Copies the statement for another worker, whose [`Registry::attach`] takes it.
    pub fn detach(&self) -> DetachedPrepared {
        let text = &self.text;
        DetachedPrepared {
            id: self.id,
            sql: text.sql.clone(),
            types: text.types.clone(),
            encoding: text.encoding.clone(),
            has_backslash_escapes: text.has_backslash_escapes,
            has_escaped_quote: text.has_escaped_quote,
            written: text.written().map(Into::into),
            scanned: text.scanned.detach(),
            description: self.parsed.as_ref().map(|parsed| Description {
                id: parsed.id,
                settings: Arc::clone(&parsed.settings),
                types: parsed.types.clone(),
                rows: parsed.rows,
                is_private: parsed.is_private,
            }),
        }
    }
}

impl Registry {
    /// Takes over a statement of another worker, and shares its text and description as if it had
    /// been prepared here. `attach_scan` takes over the scan of a text.
    pub fn attach(
        &mut self,
        detached: DetachedPrepared,
        parameters: &mut Interner<Parameters>,
        attach_scan: impl FnOnce(DetachedStatement, &[u8]) -> Rc<KnownStatement>,
    ) -> PreparedStatement {
        let sql = &detached.sql;
        let types = &detached.types;
        let encoding = &detached.encoding;
        let mode = TextMode {
            encoding: encoding.as_deref(),
            has_backslash_escapes: detached.has_backslash_escapes,
        };
        let make = || StatementText {
            id: next_id(),
            sql: sql.clone(),
            types: types.clone(),
            encoding: encoding.clone(),
            has_backslash_escapes: mode.has_backslash_escapes,
            has_escaped_quote: detached.has_escaped_quote,
            scanned: attach_scan(detached.scanned, sql),
        };
        let written = detached.written.as_deref();
        let text = self.text((sql, mode), written, types, make);
        let parsed = detached.description.map(|description| {
            self.settle(ParsedStatement {
                id: description.id,
                text: Rc::clone(&text),
                settings: parameters.intern(Arc::unwrap_or_clone(description.settings)),
                types: description.types,
                rows: description.rows,
                is_private: description.is_private,
            })
        });
        PreparedStatement {
            id: detached.id,
            text,
            parsed,
        }
    }
}
