//! A Query or Parse with a long text waits for the worker's [scanner](crate::worker::scanner). It
//! stays the first message of the input, and is then read again.

use std::ops::ControlFlow::{self, Break, Continue};

use quorumsql_io::Link;
use quorumsql_policy::pipeline::long::{LongScan, ScanMode, ScanOrder};
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::pgsql::frontend::FrontendMessage;

use super::ClientInput;
use super::messages::{LONGEST, MessageStep, decode};
use crate::worker::WorkerContext;
use crate::worker::scanner::LongMessage;
use crate::worker::session::{Interruption, SessionGuard};

impl ClientInput {
    #[inline]
    pub(crate) fn scan(&self) -> Option<&LongScan> {
        self.scan.as_deref()
    }

    /// Continues if a long message needs no scan, or has it. A Query that `is_planned` already needs
    /// none.
    #[cold]
    pub(crate) fn require_scan(
        &mut self,
        mode: ScanMode,
        is_planned: bool,
        header: Header,
        input: &[u8],
    ) -> ControlFlow<MessageStep> {
        // A read may have moved the input, and put a later text where the scanned one was.
        self.scan
            .take_if(|scan| scan.facts_of(first_text(input), mode).is_none());
        let needs_scan = header.tag == b'P' || header.tag == b'Q' && !is_planned;
        if !needs_scan || self.scan.is_some() {
            return Continue(());
        }
        if input.len() < header.size() {
            return Break(MessageStep::More(header.size()));
        }
        self.awaits_scan = true;
        Break(MessageStep::Dialogue)
    }

    /// Whether this dialogue is the wait for the scan.
    pub(crate) fn take_scan_wait(&mut self) -> bool {
        std::mem::take(&mut self.awaits_scan)
    }

    /// Whether the session keeps the long text, as it does for a Parse.
    pub(crate) fn keeps_text(&self) -> bool {
        self.bytes().starts_with(b"P")
    }

    pub(crate) async fn await_scan(
        &mut self,
        ctx: &WorkerContext,
        entry: &SessionGuard,
        link: &mut Link,
        order: ScanOrder,
    ) -> Result<(), Interruption> {
        // Requests before a Terminate run even if the client is gone.
        let client = (!self.has_said_goodbye()).then_some(link);
        if let Some(bytes) = &mut self.bytes {
            let message = LongMessage {
                bytes,
                text: first_text,
                order,
            };
            self.scan = Some(ctx.scanner.scan(message, entry, client).await?);
        }
        Ok(())
    }
}

/// The text of the first message. Empty if the message is malformed, which its handler reports.
fn first_text(input: &[u8]) -> &[u8] {
    let header = Header::decode(input, LONGEST).ok().flatten();
    match header.map(|header| decode(header, input)) {
        Some(Continue(FrontendMessage::Query(sql))) => sql,
        Some(Continue(FrontendMessage::Parse(parse))) => parse.sql,
        _ => &input[..0],
    }
}
