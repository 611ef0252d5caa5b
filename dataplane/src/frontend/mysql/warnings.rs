//! Keeps a session's warnings and last error when its connection goes back to the pool.
//!
//! Drivers send SHOW WARNINGS by themselves, and would report its failure as that of the write
//! before it. So the session reads that result in time. Any other way to read the warnings then
//! gets an error.

use std::ops::ControlFlow::{self, Break, Continue};

use quorumsql_observe::stats::digests::RowCounts;
use quorumsql_servers::backend::mysql::call::{BrokenBackend, ShownWarnings};
use quorumsql_servers::backend::mysql::{Backend, Product};
use quorumsql_wire::mysql::scanner::ServerResponse;
use quorumsql_wire::sql::{Effects, StatementClass, StatementFacts};

use super::MysqlSession;
use super::request::Request;
use crate::frontend::drive::Next;
use crate::session::mysql::state::{SessionState, Warnings, WarningsPlace};

impl SessionState {
    /// Forgets the warnings if a server would replace them for this text.
    #[inline]
    pub(super) fn replace_warnings(&mut self, facts: &StatementFacts) {
        (self.warnings).take_if(|warnings| replaces_warnings(warnings.product, facts));
    }

    /// Notes the warnings or the error in a server's answer.
    #[inline]
    pub(super) fn note_warnings(
        &mut self,
        product: Product,
        request: &Request,
        answer: &ServerResponse,
    ) {
        // The answer to COM_INIT_DB repeats the count of the previous statement.
        let has_warnings = answer.warnings > 0 && request.schema().is_none();
        if has_warnings || answer.error.is_some() {
            // They replace the earlier ones, also if they are not kept.
            let place = WarningsPlace::Connection;
            let keep = || Box::new(Warnings { place, product });
            self.warnings = request.handles_warnings().then(keep);
        }
    }

    /// Reads the warnings from the session's connection, before an internal query replaces them.
    pub(super) async fn save_warnings(
        &mut self,
        server: &mut Backend,
    ) -> Result<(), BrokenBackend> {
        let Some(warnings) = &mut self.warnings else {
            return Ok(());
        };
        if matches!(warnings.place, WarningsPlace::Connection) {
            match server.show_warnings().await? {
                ShownWarnings::Empty => self.warnings = None,
                ShownWarnings::Packets(packets) => warnings.place = WarningsPlace::Session(packets),
                ShownWarnings::Unread => warnings.place = WarningsPlace::Lost,
            }
        }
        Ok(())
    }

    /// Whether `request` reads warnings that its connection does not have.
    #[inline]
    pub(super) fn lacks_warnings(&self, request: &Request) -> bool {
        self.warnings.as_ref().is_some_and(|warnings| {
            let is_there = matches!(warnings.place, WarningsPlace::Connection) && request.on_held;
            !is_there && request.command.runs() && reads_warnings(&request.facts)
        })
    }
}

impl MysqlSession {
    /// Answers a plain SHOW WARNINGS if the session has saved its result.
    #[inline]
    pub(super) fn show_saved_warnings(&mut self, request: &Request) -> ControlFlow<Next> {
        let place = self.state.warnings.as_ref().map(|warnings| &warnings.place);
        let Some(WarningsPlace::Session(packets)) = place else {
            return Continue(());
        };
        let text = &request.facts.digest_text;
        let text = text.strip_suffix(b";").unwrap_or(text).trim_ascii_end();
        if request.sql().is_none() || !text.eq_ignore_ascii_case(b"SHOW WARNINGS") {
            return Continue(());
        }
        let packets = packets.clone();
        self.end_request(request, RowCounts::default());
        Break(self.reply().saved_rows(request.packet.sequence, &packets))
    }
}

/// Whether a text reads the warnings of an earlier text.
fn reads_warnings(facts: &StatementFacts) -> bool {
    facts.effects.contains(Effects::SHOW_WARNINGS) && facts.statements == 1
}

/// Whether a server forgets its warnings when it runs a text. MariaDB does so only if the text opens
/// a table ("SHOW WARNINGS" in its manual).
fn replaces_warnings(product: Product, facts: &StatementFacts) -> bool {
    use StatementClass::{Read, Set, Transaction, Use};
    let opens_no_table = matches!(facts.class, Read | Set | Transaction(_) | Use)
        && !facts.names_table
        && !facts.effects.contains(Effects::CALLS_UNKNOWN);
    !(reads_warnings(facts) || product == Product::Mariadb && opens_no_table)
}
