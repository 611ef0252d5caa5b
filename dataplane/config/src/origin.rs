//! Where a statement comes from: by what rules and digests tell sessions apart.

use std::cell::RefCell;
use std::sync::Arc;

/// Who asks, by which way. Sessions of a worker that agree in everything share one: its address tells two apart, and it is kept once.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Origin {
    /// Name of the session's user.
    pub user: Box<str>,
    /// It has logged in by the row `*`. No other session gets that row's rights: neither one whose
    /// user is deleted later, nor one of an MCP target.
    pub is_looked_up: bool,
    /// Current schema; PostgreSQL: database.
    pub schema: Box<str>,
    /// Address of the client, without port.
    pub client_addr: Box<str>,
    /// Address of ours to which the client connected.
    pub proxy_addr: Box<str>,
    /// Port of ours to which the client connected; 0 for a Unix socket.
    pub proxy_port: u16,
}

/// What was found last, and for whom: found again at a glance for the same origin.
#[derive(Debug)]
pub struct OriginCache<T>(RefCell<Option<(Arc<Origin>, T)>>);

impl<T> Default for OriginCache<T> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<T> OriginCache<T> {
    /// Works with what was found, if it `holds` and is that of `origin`: of the same one, or of another by `is_of`. Else with what `find` finds.
    pub fn with<R>(
        &self,
        origin: &Arc<Origin>,
        holds: impl Fn(&T) -> bool,
        is_of: impl FnOnce(&T) -> bool,
        find: impl FnOnce() -> T,
        work: impl FnOnce(&T) -> R,
    ) -> R {
        let last = &mut *self.0.borrow_mut();
        if let Some((whose, found)) = last
            && Arc::ptr_eq(whose, origin)
            && holds(found)
        {
            return work(found);
        }
        let known = last
            .take()
            .map(|(_, found)| found)
            .filter(|found| holds(found) && is_of(found));
        work(
            &last
                .insert((Arc::clone(origin), known.unwrap_or_else(find)))
                .1,
        )
    }

    /// Forgets it.
    pub fn clear(&mut self) {
        self.0.take();
    }
}
