//! How a worker looks into its sessions between their events, for process lists and gauges.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Weak;

use quorumsql_io::Endpoint;

use crate::stats::inventory::{PreparedHandles, SessionRow, SessionSummary};

/// A logged-in session, as statistics see it.
pub(crate) trait Inspect {
    /// Cheap: it is also asked before each dialogue.
    fn summary(&self) -> SessionSummary;

    /// Fills in what only the protocol knows.
    fn describe(&self, row: &mut SessionRow);

    /// Adds its prepared statements, and those of the connection that it holds.
    fn add_prepared(&self, handles: &mut PreparedHandles);
}

/// The way from a worker's entry to the session itself.
#[derive(Default)]
pub(crate) struct SessionView {
    pub(crate) client: Cell<Endpoint>,
    /// Set after the login.
    pub(crate) session: OnceCell<Weak<RefCell<dyn Inspect>>>,
    /// Set when the session has become a tunnel, which speaks for it from then on.
    pub(crate) tunnel: OnceCell<Weak<RefCell<dyn Inspect>>>,
    /// A dialogue has the session to itself; this is how it was when the last one began.
    pub(crate) before_dialogue: Cell<SessionSummary>,
}

impl SessionView {
    /// `None` = the session is in its login or in a dialogue.
    pub(crate) fn inspect<T>(&self, look: impl FnOnce(&dyn Inspect) -> T) -> Option<T> {
        let shown = self.tunnel.get().or(self.session.get())?;
        Some(look(&*shown.upgrade()?.try_borrow().ok()?))
    }

    pub(crate) fn summary(&self) -> SessionSummary {
        self.inspect(|session| session.summary())
            .unwrap_or(self.before_dialogue.get())
    }
}
