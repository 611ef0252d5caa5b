//! What a session is doing for its client's command.

use quorumsql_config::Server;
use quorumsql_servers::backend::mysql::{Mysql, SessionChanges};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_wire::mysql::upload::UploadScanner;

use super::acquire::pipelining::QueuedRequest;
use super::input::cancel::Kill;
use super::input::packet::CommandPacket;
use super::request::Request;
use super::running::RunningRequest;
use crate::session::parts::Wait;
use crate::worker::announce::Delivery;

/// The state of the client's command.
pub(crate) enum Phase {
    /// No command is in progress.
    Idle,
    /// A server is answering the command.
    Running(Box<RunningRequest>),
    /// The command waits for its answer in a pipeline.
    Queued(Box<QueuedRequest>),
    /// The session is about to run a dialogue.
    Dialogue(Box<Task>),
}

/// Work that takes several waits in a row, and so runs as a dialogue.
pub(crate) enum Task {
    /// Waits for the scan of a long text.
    Scan(CommandPacket),
    /// Prepares this connection, or one of the pool, and sends a request on it.
    Acquire(Request, Option<PooledConnection<Mysql>>),
    /// Retries a read that lost its connection to this server, unless the read was killed there.
    RunUnlessKilled(Request, Server),
    /// Waits for what a request needs before it may ask for a connection.
    Wait(Request, Wait),
    /// Holds an answer back until its server is proven to be the writer.
    Prove(Box<RunningRequest>),
    /// Queries the server for session state that its response did not report.
    QuerySessionState(Box<RunningRequest>, SessionChanges),
    /// Waits until the other nodes know of the request's DDL, and then relays its answer.
    Announce(Box<RunningRequest>, Delivery),
    /// Forwards the client's file for `LOAD DATA LOCAL` to the server.
    Upload(Box<RunningRequest>, UploadScanner),
    /// Asks a server whether the session has a lock, or state that stored code may have left.
    Check(PooledConnection<Mysql>),
    /// Reads the user variables for which the session holds a connection, and releases that.
    GiveWay(PooledConnection<Mysql>),
    /// Clears leftover state from a connection and returns the connection to the pool.
    GiveBack(PooledConnection<Mysql>),
    Kill(Kill),
    ShowProcesses {
        full: bool,
        sequence: u8,
    },
    ChangeUser(CommandPacket),
    ResetSession(u8),
    /// Serves a replication command.
    Replicate(CommandPacket),
    End,
}

impl Phase {
    /// Takes out the running request, if there is one, and leaves the session idle.
    #[inline]
    pub(crate) fn take_running(&mut self) -> Option<Box<RunningRequest>> {
        match std::mem::replace(self, Self::Idle) {
            Self::Running(running) => Some(running),
            other => {
                *self = other;
                None
            }
        }
    }

    /// The request that a server is answering.
    pub(crate) fn request(&self) -> Option<&Request> {
        match self {
            Self::Running(running) => Some(&running.request),
            Self::Queued(queued) => Some(queued.request()),
            Self::Idle | Self::Dialogue(_) => None,
        }
    }

    /// The connection of the running request, or on which the next dialogue finishes one.
    pub(crate) fn connection(&self) -> Option<&PooledConnection<Mysql>> {
        let Self::Dialogue(task) = self else {
            return self.server();
        };
        match &**task {
            Task::QuerySessionState(running, _)
            | Task::Announce(running, _)
            | Task::Upload(running, _)
            | Task::Prove(running) => Some(&running.server),
            Task::Check(server) | Task::GiveWay(server) | Task::GiveBack(server) => Some(server),
            _ => None,
        }
    }

    /// The connection of the running request.
    pub(crate) fn server(&self) -> Option<&PooledConnection<Mysql>> {
        if let Self::Running(running) = self {
            Some(&running.server)
        } else {
            None
        }
    }
}
