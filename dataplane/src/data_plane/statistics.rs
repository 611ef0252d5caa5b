//! The data plane's figures for the `stats_*` tables. Each worker has its own counters, and lists
//! its sessions and pools only on request, so the async functions wait for every worker.

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::time::Duration;

use quorumsql_config::whitelist::Entry;
use quorumsql_config::{HostgroupId, Protocol, ServerAddress};
use quorumsql_io::TICK;
use quorumsql_observe::mirror::{self, MirrorKey, MirrorRow};
use quorumsql_observe::stats::classes::ClassRow;
use quorumsql_observe::stats::client_errors::ClientErrors;
use quorumsql_observe::stats::digests::merge;
use quorumsql_observe::stats::errors::ServerErrors;
use quorumsql_observe::stats::inventory::{
    IdleRow, PreparedHandles, PreparedRow, SessionRow, WorkerGauges,
};
use quorumsql_observe::stats::recent::excerpt;
use quorumsql_observe::stats::{
    CloseKey, CommandRow, ConnectionWaits, DigestRow, ErrorKey, ErrorRow, ErrorSource, LimitRow,
    Peaks, Stats, commands,
};
use quorumsql_policy::firewall::{self, UnlistedRow};

use super::DataPlane;
use crate::logins::HostErrors;
use crate::worker::WorkerContext;
use crate::worker::session::{SessionEntry, Signal};

impl DataPlane {
    /// Statements by digest, summed over the workers; `take` empties them.
    pub async fn digests(&self, protocol: Protocol, take: bool) -> Vec<DigestRow> {
        let list = move |ctx: &Rc<WorkerContext>| {
            let mut digests = ctx.digests(protocol).borrow_mut();
            [(
                if take { digests.take() } else { digests.list() },
                ctx.ticker().now(),
            )]
        };
        merge(&self.gather(list).await)
    }

    /// Makes each worker forget the digests that it has not run for `age`. Returns the number of
    /// distinct digests forgotten.
    pub async fn purge_digests(&self, protocol: Protocol, age: Duration) -> usize {
        let purge = move |ctx: &Rc<WorkerContext>| {
            let until = ctx
                .ticker()
                .now()
                .checked_sub(u64::try_from(age.as_millis() / TICK.as_millis()).ok()?)?;
            Some((ctx.digests(protocol).borrow_mut().take_until(until), until))
        };
        merge(&self.gather(purge).await).len()
    }

    /// The statements that the firewall does not list; `take` empties them.
    pub async fn unlisted(&self, protocol: Protocol, take: bool) -> BTreeMap<Entry, UnlistedRow> {
        let list =
            move |ctx: &Rc<WorkerContext>| ctx.unlisted(protocol).borrow_mut().rows.list(take);
        firewall::merge(self.gather(list).await)
    }

    /// Firewall entries for all statements that this node has let through, with their digest texts.
    pub async fn learned_entries(&self, protocol: Protocol) -> BTreeMap<Entry, String> {
        let digests = self.digests(protocol, false).await;
        let unlisted = self.unlisted(protocol, false).await;
        firewall::learn(self.config().side(protocol), &digests, unlisted)
    }

    /// The results of mirrored statements; `take` empties them.
    pub async fn mirrored(&self, protocol: Protocol, take: bool) -> BTreeMap<MirrorKey, MirrorRow> {
        let list =
            move |ctx: &Rc<WorkerContext>| ctx.mirrored(protocol).borrow_mut().rows.list(take);
        mirror::merge(self.gather(list).await)
    }

    /// The memory that the digests use, in bytes.
    pub async fn digest_bytes(&self, protocol: Protocol) -> u64 {
        self.gather(move |ctx| [ctx.digests(protocol).borrow().bytes as u64])
            .await
            .iter()
            .sum()
    }

    /// Statements by command class.
    #[must_use]
    pub fn commands(&self, protocol: Protocol) -> Vec<CommandRow> {
        commands::sum(
            protocol,
            &self
                .plane
                .shared
                .seats
                .iter()
                .map(|seat| &seat.cells.commands[protocol.index()])
                .collect::<Vec<_>>(),
        )
    }

    /// Errors of servers; `take` empties them.
    #[must_use]
    pub fn errors(&self, protocol: Protocol, take: bool) -> BTreeMap<ErrorKey, ErrorRow> {
        let mut sum = BTreeMap::new();
        for errors in self
            .plane
            .shared
            .seats
            .iter()
            .map(|seat| &seat.cells.errors[protocol.index()])
        {
            let rows = if take {
                std::mem::take(&mut errors.lock().rows)
            } else {
                errors.lock().rows.clone()
            };
            rows.into_iter()
                .for_each(|(key, row)| row.add_to(key, &mut sum));
        }
        sum
    }

    /// The errors that clients have received since the start, and the refused logins.
    #[must_use]
    pub fn client_errors(&self, protocol: Protocol) -> ClientErrors {
        let mut sum = ClientErrors::default();
        for seat in &self.plane.shared.seats {
            sum.add(&seat.cells.client_errors[protocol.index()].lock());
        }
        sum
    }

    /// The counters of sessions and pools: [`Self::stats`] without the rules, which may be many.
    #[must_use]
    pub fn traffic(&self) -> Stats {
        let shared = &self.plane.shared;
        let mut sum = Stats::default();
        for seat in &shared.seats {
            sum.add_worker(&seat.cells);
            sum.workers.push(seat.sessions());
        }
        [sum.pool, sum.former_pool] = shared.rows.all_stats();
        sum
    }

    /// Errors of servers since the start.
    #[must_use]
    pub fn error_totals(&self, protocol: Protocol) -> BTreeMap<ErrorSource, u64> {
        self.sum_errors(protocol, |errors| &errors.totals)
    }

    /// Server connections that could not be opened or were lost, without an error of the server,
    /// since the start.
    #[must_use]
    pub fn failure_totals(&self, protocol: Protocol) -> BTreeMap<ErrorSource, u64> {
        self.sum_errors(protocol, |errors| &errors.failures)
    }

    fn sum_errors(
        &self,
        protocol: Protocol,
        totals: fn(&ServerErrors) -> &BTreeMap<ErrorSource, u64>,
    ) -> BTreeMap<ErrorSource, u64> {
        let mut sum = BTreeMap::new();
        for (source, count) in self
            .plane
            .shared
            .seats
            .iter()
            .flat_map(|seat| totals(&seat.cells.errors[protocol.index()].lock()).clone())
        {
            *sum.entry(source).or_default() += count;
        }
        sum
    }

    /// The number of closed server connections since the start.
    #[must_use]
    pub fn connection_closes(&self, protocol: Protocol) -> BTreeMap<CloseKey, u64> {
        self.plane.shared.rows.ledger(protocol).closes()
    }

    /// The waits for server connections since the start.
    #[must_use]
    pub fn connection_waits(&self, protocol: Protocol) -> BTreeMap<HostgroupId, ConnectionWaits> {
        let mut sums = BTreeMap::<_, ConnectionWaits>::new();
        for seat in &self.plane.shared.seats {
            for (hostgroup, waits) in &*seat.cells.waits[protocol.index()].lock() {
                let sum = sums.entry(*hostgroup).or_default();
                sum.times.add(&waits.times);
                sum.sum_micros += waits.sum_micros;
                sum.failed += waits.failed;
                sum.waiting += waits.waiting;
                sum.abandoned += waits.abandoned;
            }
        }
        sums
    }

    /// The peaks since the last call, so only one task may call this.
    #[must_use]
    pub fn take_peaks(&self, protocol: Protocol) -> Peaks {
        let shared = &self.plane.shared;
        let mut waiting = 0;
        for seat in &shared.seats {
            for waits in seat.cells.waits[protocol.index()].lock().values_mut() {
                waiting += std::mem::replace(&mut waits.recent_max_waiting, waits.waiting);
            }
        }
        // A client that uses several servers in turn would count for each of them.
        let clients = u64::from(shared.limits.take_peak(protocol));
        Peaks {
            clients,
            connections_used: shared.rows.take_peak_used(protocol).min(clients),
            waiting: waiting.min(clients),
        }
    }

    /// The limits of `pgsql_pools` at which clients wait or have ever timed out.
    #[must_use]
    pub fn reached_limits(&self) -> Vec<LimitRow> {
        self.plane.shared.rows.reached_limits()
    }

    /// The addresses with failed logins. With `take`, they are forgotten, and none stays blocked.
    pub fn client_hosts(&self, protocol: Protocol, take: bool) -> Vec<HostErrors> {
        self.plane.shared.logins.hosts[protocol.index()].rows(take)
    }

    /// Client connections by user; a user without any may be absent.
    #[must_use]
    pub fn clients_by_user(&self, protocol: Protocol) -> HashMap<String, u32> {
        self.plane.shared.limits.by_user(protocol)
    }

    /// Each user's recent clients and short-lived server connections.
    #[must_use]
    pub fn turnovers(
        &self,
        protocol: Protocol,
    ) -> HashMap<String, quorumsql_servers::pool::Turnover> {
        self.plane.shared.rows.ledger(protocol).turnovers.all()
    }

    /// Lowers `max_used` of all pools to what is used now.
    pub async fn reset_max_used(&self, protocol: Protocol) {
        self.gather(move |ctx| [ctx.rows.reset_max_used(protocol, ctx.index)])
            .await;
    }

    /// Returns when every worker has answered.
    pub async fn ping_workers(&self) {
        self.gather(|_| [()]).await;
    }

    /// Sums over the sessions, for each worker.
    pub async fn gauges(&self, protocol: Protocol) -> Vec<WorkerGauges> {
        self.gather(move |ctx| [gauges(ctx, protocol)]).await
    }

    /// The counters of each workload class in each hostgroup, with the number of its statements
    /// that servers run now.
    pub async fn classes(&self, protocol: Protocol) -> Vec<(ClassRow, u64)> {
        let running = move |ctx: &Rc<WorkerContext>| {
            let mut running = Vec::new();
            ctx.sessions().each_active(protocol, |entry| {
                let session = entry.view.summary();
                running.extend(session.running.zip(session.hostgroup));
            });
            running
        };
        let counted = self.workload().classes(protocol).into_iter();
        let mut rows: BTreeMap<_, _> = counted
            .map(|it| ((it.class, it.hostgroup), (it, 0)))
            .collect();
        for (class, hostgroup) in self.gather(running).await {
            let new = || {
                (
                    ClassRow {
                        class,
                        hostgroup,
                        ..ClassRow::default()
                    },
                    0,
                )
            };
            rows.entry((class, hostgroup)).or_insert_with(new).1 += 1;
        }
        rows.into_values().collect()
    }

    /// The number of sessions that a switchover waits for: sessions with an open transaction or a
    /// running statement on `server` in `hostgroup`, and sessions about to fetch an insert id from
    /// it. Each worker counts between two events, so no statement keeps a counter for this.
    pub async fn work_on(
        &self,
        protocol: Protocol,
        hostgroup: HostgroupId,
        server: &ServerAddress,
    ) -> usize {
        let Some(row) = self.plane.shared.rows.id_of(protocol, hostgroup, server) else {
            return 0;
        };
        let count = move |ctx: &Rc<WorkerContext>| {
            let mut count = 0;
            ctx.sessions().each_active(protocol, |entry| {
                count += usize::from(entry.holder().row() == row && entry.view.has_work());
            });
            [count]
        };
        self.gather(count).await.into_iter().sum()
    }

    /// All sessions.
    pub async fn sessions(&self, protocol: Protocol) -> Vec<SessionRow> {
        self.gather(move |ctx| {
            ctx.sessions()
                .collect(|entry| (entry.protocol() == protocol).then(|| session(ctx, entry)))
        })
        .await
    }

    /// The sessions that have or await a server connection, are in a transaction, or have just
    /// worked. Of the other sessions, each worker adds the `idle` that have been idle longest.
    pub async fn active_sessions(&self, protocol: Protocol, idle: usize) -> Vec<SessionRow> {
        self.gather(move |ctx| {
            let dormant = ctx.sessions().longest_dormant(protocol, idle);
            let mut rows: Vec<_> = dormant.iter().map(|entry| session(ctx, entry)).collect();
            (ctx.sessions()).each_active(protocol, |entry| rows.push(session(ctx, entry)));
            rows
        })
        .await
    }

    /// The server and the age of each statement that has been on its server for at least `age`.
    pub async fn slow_statements(
        &self,
        protocol: Protocol,
        age: Duration,
    ) -> Vec<(ServerAddress, Duration)> {
        self.gather(move |ctx| {
            let mut slow = Vec::new();
            ctx.sessions().each_active(protocol, |entry| {
                if ctx.ticker().since(entry.activity.borrow().0) >= age {
                    let row = session(ctx, entry);
                    let time = row.statement_time();
                    slow.extend(row.server.map(|server| server.address).zip(time));
                }
            });
            slow
        })
        .await
    }

    /// Signals a session of any user, for an operator. Returns `false` if this node has no such
    /// session.
    pub async fn signal_session(&self, id: u32, signal: Signal) -> bool {
        self.gather(move |ctx| [ctx.sessions().signal(id, signal)])
            .await
            .contains(&true)
    }

    /// The verdicts on the databases in use.
    #[must_use]
    pub fn sharing(&self, protocol: Protocol) -> Vec<quorumsql_servers::sharing::SharingRow> {
        let mut rows = self.plane.shared.databases.rows(protocol);
        let pins = self.pins(protocol);
        rows.iter_mut().for_each(|row| row.note_pins(&pins));
        rows
    }

    /// The catalogs in use that have no current verdict although their server runs.
    #[must_use]
    pub fn unread_catalogs(&self) -> Vec<quorumsql_servers::sharing::UnreadCatalog> {
        self.plane.shared.databases.unread()
    }

    /// The catalogs in use with code that no account may read.
    #[must_use]
    pub fn ungranted_catalogs(&self) -> Vec<quorumsql_servers::sharing::UnreadCatalog> {
        self.plane.shared.databases.ungranted()
    }

    /// The pinned connections that do not count against their pools.
    #[must_use]
    pub fn exempt_connections(&self) -> Vec<quorumsql_servers::pool::ExemptConnections> {
        self.plane.shared.rows.exempt_connections()
    }

    /// The warnings that servers have sent with recent logins.
    pub fn login_warnings(&self) -> Vec<(quorumsql_servers::login_warnings::WarnedLogin, String)> {
        self.plane.shared.dialer.login_warnings.current()
    }

    /// The causes that have pinned sessions.
    #[must_use]
    pub fn pins(&self, protocol: Protocol) -> Vec<quorumsql_servers::pins::PinRow> {
        self.plane.shared.pins.rows(protocol)
    }

    /// All idle server connections.
    pub async fn idle_connections(&self, protocol: Protocol) -> Vec<IdleRow> {
        self.gather(move |ctx| idle_connections(ctx, protocol))
            .await
    }

    /// The statements that clients have prepared. One statement may have several rows, which add
    /// up.
    pub async fn prepared_statements(&self, protocol: Protocol) -> Vec<PreparedRow> {
        self.gather(move |ctx| prepared_statements(ctx, protocol))
            .await
    }

    /// The answers of all workers in one list.
    pub(super) async fn gather<A: IntoIterator + Send + 'static>(
        &self,
        question: impl Fn(&Rc<WorkerContext>) -> A + Clone + Send + 'static,
    ) -> Vec<A::Item> {
        let mut all = Vec::new();
        let mut answers = self.plane.shared.ask(question).await;
        while let Some(answer) = answers.recv().await {
            all.extend(answer);
        }
        all
    }
}

fn gauges(ctx: &WorkerContext, protocol: Protocol) -> WorkerGauges {
    let mut sum = WorkerGauges {
        statements: ctx.sessions().dormant_statements(protocol),
        ..WorkerGauges::default()
    };
    ctx.sessions().each_active(protocol, |entry| {
        let session = entry.view.summary();
        sum.transactions += u64::from(session.in_transaction);
        sum.busy += u64::from(session.hostgroup.is_some());
        sum.waiting += u64::from(session.hostgroup.is_some() && entry.holder().row() == 0);
        sum.pinned += u64::from(session.is_pinned);
        sum.statements += u64::from(session.statements);
    });
    sum
}

pub(super) fn session(ctx: &WorkerContext, entry: &SessionEntry) -> SessionRow {
    let (since, statement) = &*entry.activity.borrow();
    let origin = entry.origin();
    let summary = entry.view.summary();
    let mut row = SessionRow {
        worker: ctx.index,
        id: entry.id(),
        // The session is in its login or in a dialogue, and cannot describe itself.
        command: match origin {
            None => "Connecting client",
            Some(_) if entry.holder().row() == 0 && summary.hostgroup.is_some() => "Connect",
            Some(_) => "Waiting server data",
        },
        origin,
        client: entry.view.client.get(),
        application_name: entry.program.borrow().to_string(),
        age: ctx.ticker().since(entry.opened),
        summary,
        time: ctx.ticker().since(*since),
        transaction_time: (summary.in_transaction)
            .then(|| ctx.ticker().since(entry.transaction_began.get())),
        statement: statement.as_ref().map(|facts| excerpt(&facts.digest_text)),
        ..SessionRow::default()
    };
    entry.view.inspect(|session| session.describe(&mut row));
    row
}

fn idle_connections(ctx: &Rc<WorkerContext>, protocol: Protocol) -> Vec<IdleRow> {
    let mut rows = Vec::new();
    match protocol {
        Protocol::Mysql => ctx.mysql_pool.each_idle(|backend, _, mut row| {
            let settings = &backend.state.settings;
            let [time_zone, sql_mode] = ["time_zone", "sql_mode"]
                .map(|name| Some(settings.variables.get(name)?.trim_matches('\'').to_owned()));
            row.ends.id = Some(backend.state.thread_id);
            rows.push(IdleRow {
                schema: settings.schema.clone(),
                autocommit: settings.autocommit,
                time_zone,
                sql_mode,
                ..row
            });
        }),
        Protocol::Pgsql => ctx.pgsql_pool.each_idle(|backend, _, mut row| {
            row.ends.id = backend.state.key.as_ref().map(|key| key.pid);
            rows.push(IdleRow {
                time_zone: backend.state.reported("TimeZone").map(String::from),
                statements: backend.state.prepared.keys().count(),
                ..row
            });
        }),
    }
    rows
}

fn prepared_statements(ctx: &Rc<WorkerContext>, protocol: Protocol) -> Vec<PreparedRow> {
    let mut handles = PreparedHandles::default();
    ctx.sessions().each(protocol, |entry| {
        entry
            .view
            .inspect(|session| session.add_prepared(&mut handles));
    });
    match protocol {
        Protocol::Mysql => ctx.mysql_pool.each_idle(|backend, key, _| {
            handles.add_server(key.hash(), backend.state.prepared.keys())
        }),
        Protocol::Pgsql => ctx.pgsql_pool.each_idle(|backend, key, _| {
            handles.add_server(key.hash(), backend.state.prepared.keys())
        }),
    }
    handles.rows()
}
