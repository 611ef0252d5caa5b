//! A Query or Parse with a long text waits for the worker's [scanner](crate::worker::scanner). It
//! stays the first message of the input, and is then read again.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;

use quorumsql_config::Protocol;
use quorumsql_policy::pipeline::long::{ScanMode, ScanOrder};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::pgsql::frontend::FrontendMessage;

use super::messages::{LONGEST, MessageStep, decode};
use crate::frontend::pgsql::{End, PgsqlSession};
use crate::worker::scanner::LongMessage;
use crate::worker::session::Interruption;

impl PgsqlSession {
    #[cold]
    pub(crate) fn scan_mode(&self, config: &Snapshot) -> ScanMode {
        ScanMode::new(Protocol::Pgsql, &config.pgsql, |sql, options| {
            self.text_mode(sql, options)
        })
    }

    /// Continues if a long message needs no scan, or has it.
    #[cold]
    pub(crate) fn require_scan(
        &mut self,
        config: &Snapshot,
        header: Header,
        input: &[u8],
    ) -> ControlFlow<MessageStep> {
        // A read may have moved the input, and put a later text where the scanned one was.
        let mode = self.scan_mode(config);
        (self.input.scan).take_if(|scan| scan.facts_of(text(input), mode).is_none());
        // A Query that waits is planned already.
        let needs_scan = header.tag == b'P' || header.tag == b'Q' && self.phase.waiting().is_none();
        if !needs_scan || self.input.scan.is_some() {
            return Continue(());
        }
        if input.len() < header.size() {
            return Break(MessageStep::More(header.size()));
        }
        self.input.awaits_scan = true;
        Break(MessageStep::Dialogue)
    }

    fn scan_order(&self) -> ScanOrder {
        let config = self.core.config_of(self.phase.waiting());
        ScanOrder {
            mode: self.scan_mode(&config),
            rules: Arc::clone(&config.pgsql.rules),
            origin: Arc::clone(&self.core.origin),
            needs_copy: (self.input.bytes.as_ref()).is_some_and(|input| input.starts_with(b"P")),
        }
    }

    pub(crate) async fn await_scan(&mut self) -> Result<(), End> {
        let order = self.scan_order();
        // Requests before a Terminate run even if the client is gone.
        let client = (!self.input.has_said_goodbye()).then_some(&mut self.link);
        let Some(bytes) = &mut self.input.bytes else {
            return Ok(());
        };
        let message = LongMessage { bytes, text, order };
        let scanned = self
            .core
            .ctx
            .scanner
            .scan(message, &self.entry, client)
            .await;
        match scanned {
            Ok(scan) => {
                self.input.scan = Some(scan);
                Ok(())
            }
            Err(Interruption::ClientGone) => Err(End::Quiet),
            Err(Interruption::Signal(signal)) => self.on_signal(signal),
        }
    }
}

/// The text of the first message. Empty if the message is malformed, which its handler reports.
fn text(input: &[u8]) -> &[u8] {
    let header = Header::decode(input, LONGEST).ok().flatten();
    match header.map(|header| decode(header, input)) {
        Some(Continue(FrontendMessage::Query(sql))) => sql,
        Some(Continue(FrontendMessage::Parse(parse))) => parse.sql,
        _ => &input[..0],
    }
}
