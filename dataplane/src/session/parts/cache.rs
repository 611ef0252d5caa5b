//! The query cache: a request gets a stored result, waits for an equal request, or records its own.
//!
//! Each protocol decides which of its requests and answers may be shared, and gives the parts of
//! the key that only it knows.

use std::future::Future;
use std::hash::Hash;
use std::sync::Arc;

use quorumsql_config::ProtocolConfig;
use quorumsql_policy::cache::{
    CacheKey, CachePolicy, CacheStep, CachedRead, CachedResult, Timeout, TimeoutKind,
};
use quorumsql_servers::pool::{Dialect, KeyParts, PooledConnection};

use super::reader::Route;
use super::rules::Attempts;
use super::scope::Scope;

/// A request's use of the query cache; the default is none. `T` is what the protocol needs to
/// answer a hit.
#[derive(Debug)]
pub(crate) struct Cache<T = ()>(Option<Box<(CachedRead, T)>>);

/// The outcome of a cache lookup.
#[derive(Debug)]
pub(crate) enum CacheLookup {
    /// The request must run on a server.
    Miss,
    Hit(Arc<CachedResult>),
    /// An equal request is running: await [`Cache::wait`], and look again.
    Wait,
    /// The wait for an equal request has exceeded this time limit.
    TimedOut(TimeoutKind),
}

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> Cache<T> {
    /// Lets a request use the cache. The key always has the hostgroup, the client's user and the
    /// `account` on the servers; `request` is everything else that can change the result.
    /// `timeout` is the limit that the session has set on the server.
    pub(crate) fn new(
        scope: Scope<'_>,
        policy: CachePolicy,
        account: &KeyParts,
        request: impl Hash,
        timeout: Option<Timeout>,
        for_hit: T,
    ) -> Self {
        let users = (&scope.origin.user, &account.user, account.credential);
        let key = CacheKey::of((policy.hostgroup, users, request));
        let read = CachedRead::new(scope.protocol, key, policy, timeout);
        Self(Some(Box::new((read, for_hit))))
    }

    #[inline]
    pub(crate) fn is_used(&self) -> bool {
        self.0.is_some()
    }

    /// Ends the use of the cache. Equal requests stop waiting for this one.
    #[inline]
    pub(crate) fn leave(&mut self) {
        self.0 = None;
    }

    pub(crate) fn for_hit(&self) -> Option<&T> {
        self.0.as_deref().map(|(_, for_hit)| for_hit)
    }

    /// Looks up the request's result. If stored code `may_have_effects`, the request stops using
    /// the cache instead. Time spent waiting counts against the time limit in `attempts`.
    pub(crate) fn look_up(
        &mut self,
        scope: Scope<'_>,
        side: &ProtocolConfig,
        route: &Route,
        attempts: &mut Attempts,
        may_have_effects: bool,
    ) -> CacheLookup {
        self.0.take_if(|_| may_have_effects);
        let limit = attempts.time_limit(side, route.hostgroup());
        let results = &scope.ctx.shared().caches[scope.protocol.index()];
        match self
            .read_mut()
            .map(|read| read.step(results, scope.stats(), limit))
        {
            None | Some(CacheStep::Run) => CacheLookup::Miss,
            Some(CacheStep::RunFor(millis)) => {
                attempts.set_timeout(Some(millis));
                CacheLookup::Miss
            }
            Some(CacheStep::Hit(result)) => CacheLookup::Hit(result),
            Some(CacheStep::Wait) => CacheLookup::Wait,
            Some(CacheStep::TimedOut(kind)) => CacheLookup::TimedOut(kind),
        }
    }

    /// The wait for an equal request, if the last lookup has found one running.
    pub(crate) fn wait(&self, scope: Scope<'_>) -> Option<impl Future<Output = ()> + use<T>> {
        self.read()?.wait(scope.ctx.ticker())
    }

    /// Notes the server to which the request is sent.
    #[inline]
    pub(crate) fn on_sent<D: Dialect>(
        &mut self,
        scope: Scope<'_>,
        side: &ProtocolConfig,
        server: &PooledConnection<D>,
    ) {
        if let Some(read) = self.read_mut() {
            read.on_sent(&scope.ctx.readers, side, server.row(), server.machine());
        }
    }

    /// Whether other sessions may be waiting for the answer, so a slow client must not delay it.
    #[inline]
    pub(crate) fn is_recording(&self) -> bool {
        self.read().is_some_and(CachedRead::is_recording)
    }

    /// Records the next bytes that the client is sent.
    #[inline]
    pub(crate) fn record(&mut self, scope: Scope<'_>, bytes: &[u8]) {
        if let Some(read) = self.read_mut() {
            read.record(scope.stats(), bytes);
        }
    }

    /// Stores the complete response if `check` accepts it. `check` returns the number of rows if
    /// other sessions may receive the response, and otherwise `None`.
    pub(crate) fn store(
        &mut self,
        scope: Scope<'_>,
        check: impl FnOnce(&mut [u8], &CachePolicy) -> Option<u64>,
    ) {
        if let Some(read) = self.read_mut() {
            read.finish(scope.stats(), check);
        }
    }

    /// Keeps the answer of a cancelled request out of the cache, even if it looks complete.
    pub(crate) fn abandon(&mut self) {
        if let Some(read) = self.read_mut() {
            read.abandon();
        }
    }

    /// Tells equal requests that the server has ended this one at a time limit.
    pub(crate) fn on_server_timeout(&mut self, kind: TimeoutKind) {
        if let Some(read) = self.read_mut() {
            read.on_server_timeout(kind);
        }
    }

    /// Which time limit the session's timer is enforcing: the node's or a server setting's.
    pub(crate) fn timeout_kind(&self) -> TimeoutKind {
        (self.read()).map_or(TimeoutKind::Node, CachedRead::timeout_kind)
    }

    #[inline]
    fn read(&self) -> Option<&CachedRead> {
        self.0.as_deref().map(|(read, _)| read)
    }

    #[inline]
    fn read_mut(&mut self) -> Option<&mut CachedRead> {
        self.0.as_deref_mut().map(|(read, _)| read)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::session::parts::scope::testing::{Fixture, WRITER};

    fn request(fixture: &Fixture, server_user: &str) -> Cache {
        let policy = CachePolicy {
            hostgroup: WRITER,
            ttl: Duration::from_secs(600),
            max_wait: Duration::from_secs(600),
            wrote: 0,
            write_hostgroup: None,
            since: 0,
            settings: Default::default(),
        };
        let account = KeyParts {
            user: server_user.into(),
            ..KeyParts::default()
        };
        Cache::new(fixture.scope(), policy, &account, "SELECT 1", None, ())
    }

    fn look_up(fixture: &Fixture, cache: &mut Cache, may_have_effects: bool) -> CacheLookup {
        let scope = fixture.scope();
        let side = &fixture.side;
        let route = Route::to(WRITER);
        let attempts = &mut Attempts::default();
        cache.look_up(scope, side, &route, attempts, may_have_effects)
    }

    #[test]
    fn an_equal_request_waits_and_then_gets_the_recorded_answer() {
        let fixture = Fixture::new();
        let [mut first, mut second] = ["app"; 2].map(|user| request(&fixture, user));
        let found = [&mut first, &mut second].map(|cache| look_up(&fixture, cache, false));
        assert!(matches!(found, [CacheLookup::Miss, CacheLookup::Wait]));
        first.record(fixture.scope(), b"rows");
        first.store(fixture.scope(), |_, _| Some(1));
        let found = look_up(&fixture, &mut second, false);
        assert!(matches!(found, CacheLookup::Hit(result) if *result.bytes == *b"rows"));
    }

    #[test]
    fn no_result_goes_to_another_account_or_to_a_request_with_effects() {
        let fixture = Fixture::new();
        let mut first = request(&fixture, "app");
        look_up(&fixture, &mut first, false);
        first.store(fixture.scope(), |_, _| Some(1));
        for (user, may_have_effects, is_hit) in [
            ("app", false, true),
            ("other", false, false),
            ("app", true, false),
        ] {
            let mut cache = request(&fixture, user);
            let found = look_up(&fixture, &mut cache, may_have_effects);
            assert_eq!(matches!(found, CacheLookup::Hit(_)), is_hit, "{user}");
            assert_eq!(cache.is_used(), !may_have_effects);
        }
    }
}
