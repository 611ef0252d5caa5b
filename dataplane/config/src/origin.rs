//! The origin of a statement: the session attributes that query rules and digest statistics
//! distinguish.

use std::cell::RefCell;
use std::sync::Arc;

/// ProxySQL's name for the schema of a MySQL session that has none.
pub const NO_SCHEMA: &str = "information_schema";

/// The values of `schemaname` with which a rule or a whitelist entry applies to a session in
/// `schema`. Rows that were made on ProxySQL have [`NO_SCHEMA`] for a session without a schema.
pub(crate) fn schema_names(schema: &str) -> impl Iterator<Item = &str> {
    std::iter::once(schema).chain(schema.is_empty().then_some(NO_SCHEMA))
}

/// A session's user, schema, client address and listener. A worker interns origins, so sessions
/// with equal values share one `Arc` and can be compared by pointer.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Origin {
    /// The session's user name.
    pub user: Box<str>,
    /// The user was looked up on a server and logged in through the wildcard row `*`. No other
    /// session gets that row's rights: neither a session whose user is deleted later, nor the
    /// session of an MCP target.
    pub is_looked_up: bool,
    /// The current schema; for PostgreSQL, the database.
    pub schema: Box<str>,
    /// The client's address, without the port.
    pub client_addr: Box<str>,
    /// The proxy address that the client connected to.
    pub proxy_addr: Box<str>,
    /// The proxy port that the client connected to; 0 for a Unix socket.
    pub proxy_port: u16,
}

/// A one-entry cache for a value that depends on the origin. A repeated lookup for the same origin
/// compares pointers instead of strings.
#[derive(Debug)]
pub struct OriginCache<T>(RefCell<Option<(Arc<Origin>, T)>>);

impl<T> Default for OriginCache<T> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

impl<T> OriginCache<T> {
    pub(crate) fn holding(origin: Arc<Origin>, value: T) -> Self {
        Self(RefCell::new(Some((origin, value))))
    }

    /// Calls `work` with the value for `origin`.
    ///
    /// The cached value is reused if `is_valid` accepts it, and either it was cached for the same
    /// `Arc` or `fits_origin` accepts it. Otherwise `find` computes a new value.
    pub fn with<R>(
        &self,
        origin: &Arc<Origin>,
        is_valid: impl Fn(&T) -> bool,
        fits_origin: impl FnOnce(&T) -> bool,
        find: impl FnOnce() -> T,
        work: impl FnOnce(&T) -> R,
    ) -> R {
        let last = &mut *self.0.borrow_mut();
        if let Some((cached_for, found)) = last
            && Arc::ptr_eq(cached_for, origin)
            && is_valid(found)
        {
            return work(found);
        }
        let known = last
            .take()
            .map(|(_, found)| found)
            .filter(|found| is_valid(found) && fits_origin(found));
        work(
            &last
                .insert((Arc::clone(origin), known.unwrap_or_else(find)))
                .1,
        )
    }

    /// Calls `work` with the value that [`Self::with`] has used last, if there is one.
    pub fn with_last(&self, work: impl FnOnce(&T)) {
        if let Some((_, last)) = &*self.0.borrow() {
            work(last);
        }
    }

    /// Empties the cache.
    pub fn clear(&mut self) {
        self.0.take();
    }
}
