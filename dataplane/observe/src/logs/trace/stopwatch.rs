//! Splits a session's time into the phases queue, connect, server and client.

use quorumsql_io::ticker::micros;

use crate::logs::Times;

/// The phase that a session's time is charged to. Each phase is a field of [`Times`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// In the proxy, mostly waiting for a connection.
    Queue,
    /// Opening a connection and applying the session's state to it.
    Connect,
    /// Waiting for the server's response.
    Server,
    /// Waiting for the client to read the response.
    Client,
}

/// The microseconds spent in each [`Phase`] since the stopwatch started.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading([u64; 4]);

pub(super) struct Stopwatch {
    totals: Reading,
    phase: Phase,
    /// The time, from [`micros`], up to which `totals` is complete.
    since: u64,
}

impl Stopwatch {
    pub(super) fn start() -> Self {
        Self {
            totals: Reading::default(),
            phase: Phase::Queue,
            since: micros(),
        }
    }

    pub(super) fn read(&mut self) -> Reading {
        let now = micros();
        self.totals.0[self.phase as usize] += now.saturating_sub(self.since);
        self.since = now;
        self.totals
    }

    pub(super) fn enter(&mut self, phase: Phase) {
        if phase != self.phase {
            self.read();
            self.phase = phase;
        }
    }

    /// Switches between the server and client phases. A slow client stalls the server's response,
    /// but does not prolong a wait for a connection.
    pub(super) fn note_client(&mut self, is_slow: bool) {
        match self.phase {
            Phase::Server if is_slow => self.enter(Phase::Client),
            Phase::Client if !is_slow => self.enter(Phase::Server),
            _ => {}
        }
    }
}

impl Reading {
    pub(super) fn total(self) -> u64 {
        self.0.iter().sum()
    }

    pub(super) fn since(self, earlier: Self) -> Times {
        let part = |phase: Phase| self.0[phase as usize] - earlier.0[phase as usize];
        Times {
            queue: part(Phase::Queue),
            connect: part(Phase::Connect),
            server: part(Phase::Server),
            client: part(Phase::Client),
        }
    }
}
