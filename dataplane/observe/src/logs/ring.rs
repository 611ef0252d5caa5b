//! The in-memory buffer of the most recent query events, which `DUMP EVENTSLOG` reads.

use std::collections::VecDeque;

use super::QueryEvent;

/// The memory limit of one buffer of events, regardless of the number that its variable allows.
pub const MAX_EVENT_BYTES: usize = 64 << 20;

/// A bounded queue of query events, oldest first.
#[derive(Debug, Default)]
pub struct EventRing {
    events: VecDeque<QueryEvent>,
    bytes: usize,
    overwritten: u64,
}

impl EventRing {
    /// Adds events, and drops the oldest beyond `size` events or [`MAX_EVENT_BYTES`].
    pub(crate) fn extend(&mut self, events: impl IntoIterator<Item = QueryEvent>, size: usize) {
        for event in events {
            self.bytes += event.bytes();
            self.events.push_back(event);
            self.trim(size);
        }
    }

    pub(super) fn trim(&mut self, size: usize) {
        while (self.events.len() > size || self.bytes > MAX_EVENT_BYTES)
            && let Some(oldest) = self.events.pop_front()
        {
            self.bytes -= oldest.bytes();
            self.overwritten += 1;
        }
        if size == 0 {
            self.events = VecDeque::new();
        }
    }

    /// Removes and returns all events.
    pub fn take(&mut self) -> Vec<QueryEvent> {
        self.bytes = 0;
        std::mem::take(&mut self.events).into()
    }

    pub(super) fn len(&self) -> usize {
        self.events.len()
    }

    pub(super) fn overwritten(&self) -> u64 {
        self.overwritten
    }
}
