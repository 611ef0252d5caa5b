//! A request that a server is answering.

use quorumsql_io::Chunk;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::consistency::EarlyRead;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_wire::mysql::ResponseScanner;

use super::request::Request;
use super::send::residue::Mark;
use crate::session::parts::CommitWatch;

/// A sent request, with its connection and the progress of its answer.
pub(crate) struct RunningRequest {
    pub(crate) server: PooledConnection<Mysql>,
    pub(crate) request: Request,
    pub(crate) scanner: ResponseScanner,
    /// Bytes from the server that are not scanned yet, or that the scanner can only process
    /// together with later bytes.
    pub(crate) rest: Option<Chunk>,
    pub(crate) mark: Mark,
    stage: Stage,
}

enum Stage {
    /// The read was sent early, and nothing of its answer may be read yet.
    Unconfirmed(EarlyRead),
    Relaying,
    /// A request that may commit is being cancelled by a KILL QUERY.
    Cancelled(CommitWatch),
    /// A request that may commit is being cancelled at its time limit.
    Overdue(CommitWatch),
}

impl RunningRequest {
    /// A request of whose answer nothing has arrived.
    #[inline]
    pub(crate) fn new(
        server: PooledConnection<Mysql>,
        request: Request,
        scanner: ResponseScanner,
        mark: Mark,
    ) -> Self {
        Self {
            server,
            request,
            scanner,
            rest: None,
            mark,
            stage: Stage::Relaying,
        }
    }

    /// Takes apart a request whose answer will not be completed.
    #[inline]
    pub(crate) fn into_parts(self) -> (PooledConnection<Mysql>, Request, ResponseScanner) {
        (self.server, self.request, self.scanner)
    }

    /// Whether the client has received nothing of the answer, not even a part of a packet.
    pub(crate) fn is_untold(&self) -> bool {
        self.scanner.last_sequence().is_none() && self.scanner.at_packet_boundary()
    }

    /// Keeps the answer from being read until `early` is confirmed.
    pub(crate) fn await_confirmation(&mut self, early: EarlyRead) {
        debug_assert!(matches!(self.stage, Stage::Relaying) && self.rest.is_none());
        self.stage = Stage::Unconfirmed(early);
    }

    pub(crate) fn is_unconfirmed(&self) -> bool {
        matches!(self.stage, Stage::Unconfirmed(_))
    }

    /// Takes out the early read, which the caller must confirm before it relays the answer.
    pub(crate) fn take_unconfirmed(&mut self) -> Option<EarlyRead> {
        match std::mem::replace(&mut self.stage, Stage::Relaying) {
            Stage::Unconfirmed(early) => Some(early),
            stage => {
                self.stage = stage;
                None
            }
        }
    }

    /// Notes that a request which may commit is being cancelled.
    pub(crate) fn watch_commit(&mut self) {
        debug_assert!(!self.is_unconfirmed(), "an early read commits nothing");
        if self.commit_watch().is_none() {
            self.stage = Stage::Cancelled(CommitWatch::default());
        }
    }

    /// Like [`Self::watch_commit`], at the request's time limit.
    pub(crate) fn mark_overdue(&mut self) {
        self.stage = Stage::Overdue(match std::mem::replace(&mut self.stage, Stage::Relaying) {
            Stage::Cancelled(watch) | Stage::Overdue(watch) => watch,
            Stage::Unconfirmed(_) | Stage::Relaying => CommitWatch::default(),
        });
    }

    pub(crate) fn commit_watch(&self) -> Option<&CommitWatch> {
        match &self.stage {
            Stage::Cancelled(watch) | Stage::Overdue(watch) => Some(watch),
            Stage::Unconfirmed(_) | Stage::Relaying => None,
        }
    }

    pub(crate) fn is_overdue(&self) -> bool {
        matches!(self.stage, Stage::Overdue(_))
    }
}
