//! Carries out the steps of a [`Search`]: the waits and the logins.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use quorumsql_config::Server;
use quorumsql_io::driver;
use quorumsql_observe::logs::Phase;
use quorumsql_observe::stats::CloseReason;

use super::offer::{Offer, describe_servers};
use super::search::{Event, Keep, Need, Search, Situation, Step};
use crate::pool::error::Cause;
use crate::pool::limits::permits::Permit;
use crate::pool::limits::slots::Slot;
use crate::pool::limits::wait::Connection;
use crate::pool::logins::line::{Opened, Place};
use crate::pool::{AcquireError, ConnectionRequest, Dialect, Pool};

impl<D: Dialect> Pool<D> {
    /// Runs `search` from `event` on, until it has a connection or retrying is useless. Returns
    /// `None` if the database is paused.
    pub(super) async fn search(
        self: &Rc<Self>,
        request: &ConnectionRequest<'_, D>,
        search: &mut Search,
        mut event: Event<D>,
    ) -> Option<Result<Connection<D>, AcquireError>> {
        // The place in the line for released connections. A request that queues gives it up.
        let mut place = None;
        loop {
            request.enter(Phase::Queue);
            event = match self.decide(request, search, event) {
                Step::Done(connection) => return Some(Ok(connection)),
                Step::Fail(error) => return Some(Err(error)),
                Step::Pause => return None,
                Step::Pick => {
                    let config = self.worker.config();
                    Event::Offered(self.offer::<true>(&config, request, &search.avoided))
                }
                Step::QueueAtLimit(limit, keep) => {
                    place = None;
                    let wait = Box::pin(self.wait_at_limit(&limit, request, &search.avoided));
                    self.queue(wait, &mut search.permits, keep).await
                }
                Step::QueueAtServer(row, server, keep) => {
                    place = None;
                    let wait = pin!(self.wait_for(&row, server, request));
                    self.queue(wait, &mut search.permits, keep).await
                }
                Step::AwaitLogin(row, server) => {
                    request.enter(Phase::Connect);
                    let own = self.join_line(place.take(), &row, &server, request);
                    place
                        .insert(own)
                        .await_background_login(request.key)
                        .await
                        .into()
                }
                // Boxed to keep this future small: most searches only wait.
                Step::LogIn(slot, server, need) => {
                    Box::pin(self.log_in(slot, server, need, &mut place, request)).await
                }
                Step::StandBy(row, server, delay) => {
                    if !delay.is_zero() {
                        driver::sleep(delay).await;
                    }
                    place = place.or_else(|| self.stand_by(&row, &server, request));
                    Event::Woken
                }
                Step::AwaitServer => self.await_server(search, &mut place, request).await,
                Step::AwaitTick => {
                    self.worker.ticker().next_tick().await;
                    Event::Woken
                }
            };
        }
    }

    fn decide(
        &self,
        request: &ConnectionRequest<'_, D>,
        search: &mut Search,
        event: Event<D>,
    ) -> Step<D> {
        let config = self.worker.config();
        let key = request.key;
        let slot = match &event {
            Event::Offered(Offer::Slot(slot, _)) => Some(slot),
            _ => None,
        };
        let situation = Situation {
            key,
            hostgroup: request.hostgroup,
            config: config.side(D::PROTOCOL),
            limits: self.limits(),
            tick: self.worker.ticker().now(),
            is_paused: self.is_paused(key, request.hostgroup),
            has_idle: slot.is_some_and(|slot| self.has_idle(slot)),
            has_background_login: slot.is_some_and(|slot| self.has_background_login(slot, key)),
        };
        search.next(event, &situation)
    }

    /// Awaits `wait`, and gives up the `permits` that the request may not `keep`.
    async fn queue(
        &self,
        mut wait: impl Future<Output = Event<D>> + Unpin,
        permits: &mut Vec<Permit>,
        keep: Keep,
    ) -> Event<D> {
        if keep == Keep::AllBriefly && permits.len() > 1 {
            tokio::select! {
                biased;
                event = &mut wait => return event,
                () = self.worker.ticker().next_tick() => {}
            }
        }
        if keep != Keep::All {
            permits.truncate(1);
        }
        wait.await
    }

    /// Logs in if the server's back-off and the throttle allow it. Unless the request needs a new
    /// connection, it takes a released one that comes first.
    async fn log_in<'p>(
        self: &'p Rc<Self>,
        slot: Slot,
        server: Arc<Server>,
        need: Need,
        place: &mut Option<Place<'p, D>>,
        request: &ConnectionRequest<'_, D>,
    ) -> Event<D> {
        let row = Arc::clone(&slot);
        if !row.health.claim_dial(Instant::now()) {
            return Event::Deferred(row, server, None);
        }
        if !self.claim_throttle(&server) {
            self.worker.stats(D::PROTOCOL).throttled.add(1);
            let cause = Cause::Throttled(server.attributes.connections_per_second);
            return Event::Deferred(row, server, Some(cause));
        }
        request.enter(Phase::Connect);
        let opening = async {
            if need == Need::NewConnection {
                *place = None;
                return Opened::New(self.attempt(slot, &server, request).await);
            }
            let place = self.join_line(place.take(), &row, &server, request);
            self.open_in_turn(slot, &server, place, request).await
        };
        let opened = tokio::select! {
            biased;
            () = self.out_of_service(&row) => Opened::Without(None),
            opened = opening => opened,
        };
        match opened {
            Opened::Without(released) => released.into(),
            Opened::New(Err(error)) => Event::LoginFailed(row, server, error),
            // A `PAUSE` that begins after this check finds the connection in the ledger.
            Opened::New(Ok(opened)) if self.is_paused(request.key, request.hostgroup) => {
                opened.close(CloseReason::Retired);
                Event::Woken
            }
            Opened::New(Ok(opened)) if self.has_unchecked_address(&server) => {
                self.worker.rows.suspect(&row);
                opened.close(CloseReason::Reconfigured);
                Event::Unchecked(server)
            }
            Opened::New(Ok(opened)) => {
                // A login that even a new connection does not fit wants a dedicated one, so no
                // minimum is kept for that login.
                if opened.has_minimum && D::fits(&opened.backend, request.login) {
                    self.note_demand(request);
                }
                Some(opened).into()
            }
        }
    }

    async fn await_server(
        &self,
        search: &mut Search,
        place: &mut Option<Place<'_, D>>,
        request: &ConnectionRequest<'_, D>,
    ) -> Event<D> {
        {
            let candidates = self.worker.candidates();
            let candidates = candidates.of(D::PROTOCOL, request.hostgroup);
            if matches!(search.cause, Cause::Unknown) {
                search.cause = Cause::Text(describe_servers(candidates));
            }
            let is_open = |id| {
                candidates
                    .iter()
                    .any(|it| it.row.id == id && request.may_use(it))
            };
            place.take_if(|place| !is_open(place.row));
            search.refusing.take_if(|(row, ..)| !is_open(row.id));
        }
        let of_any_worker = async {
            let (row, server, fault) = search.refusing.as_ref()?;
            Some(Box::pin(self.wait_for_open(row, server, *fault, request)).await)
        };
        let released = async { place.as_ref()?.released().await };
        tokio::select! {
            biased;
            () = self.worker.placed.notified() => Event::Woken,
            Some(released) = released => Some(released).into(),
            Some(event) = of_any_worker => event,
            () = self.worker.ticker().next_tick() => Event::Woken,
        }
    }
}

impl<D: Dialect> From<Option<Connection<D>>> for Event<D> {
    fn from(connection: Option<Connection<D>>) -> Self {
        connection.map_or(Self::Woken, |found| Self::Offered(Offer::Connection(found)))
    }
}
