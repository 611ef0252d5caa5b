//! Divides a session's time among the things that it waits for.

use quorumsql_io::ticker::micros;

use crate::logs::Times;

/// What a session waits for: the parts of [`Times`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    Queue,
    Connect,
    Server,
    Client,
}

/// Microseconds by [`Phase`] since a stopwatch was started.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading([u64; 4]);

pub(super) struct Stopwatch {
    totals: Reading,
    phase: Phase,
    /// When `phase` began, of [`micros`].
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

    /// A client that does not read stops its server, but not a wait for a connection.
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
