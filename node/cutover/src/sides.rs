//! The sessions in which the executor carries out a cutover, with their deadlines.
//!
//! As in a promotion, a session connects, confirms the lock, and ends the cutover's other sessions
//! on its server. No statement of a former leader, or of work that was given up, can take effect
//! after the inspection that follows.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{join_all, try_join};
use quorumsql_config::{Protocol, ServerAddress};
use quorumsql_replication::{
    Connection, DomainLock, ExecutorError, Failures, RETRIES, check_unclaimed, within,
};
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_topology::cutover::{Cause, Cutover, Failure, Inspection, Inspections, Operation};

use crate::checks::EqualSchemas;
use crate::side::{Access, Side};
use crate::wait::{LAST_ANSWER, Wait};
use crate::{checks, fence, mark, replication, sequences};

const STARTED: &str = "extract(epoch FROM pg_postmaster_start_time()) AS started";

const STATE: &str = "system_identifier, NOT pg_is_in_recovery() AS is_primary, \
    CASE WHEN pg_is_in_recovery() \
    THEN coalesce((SELECT received_tli FROM pg_stat_wal_receiver WHERE status = 'streaming'), 0) \
    ELSE ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int END AS timeline \
    FROM pg_control_system()";

/// A database with the limit -2 is half dropped.
const LIMITS: &str = "SELECT datname, datconnlimit FROM pg_database WHERE datconnlimit >= -1";

/// The sessions for the operations of `quorumsql_topology::cutover`.
pub struct Sides<'a> {
    lock: &'a dyn DomainLock,
    equal_schemas: &'a EqualSchemas,
    connector: &'a ProbeConnector,
    /// The sessions that are not in use. A session is taken out for each use, so that dropping the
    /// work closes the session.
    idle: RefCell<BTreeMap<ServerAddress, Session>>,
    failures: Failures,
    /// The LSN of [`Operation::NotePosition`] in this round.
    noted: Cell<Option<u64>>,
}

struct Session {
    side: Side,
    /// The inspection on which the round's operations rest.
    seen: Inspection,
}

impl<'a> Sides<'a> {
    /// Opens no session yet.
    pub fn new(
        lock: &'a dyn DomainLock,
        equal_schemas: &'a EqualSchemas,
        connector: &'a ProbeConnector,
    ) -> Self {
        let (idle, failures, noted) = Default::default();
        Self {
            lock,
            equal_schemas,
            connector,
            idle,
            failures,
            noted,
        }
    }

    /// Inspects `servers`, and closes the sessions that no later stage needs.
    pub async fn inspect(
        &self,
        record: Option<&Cutover>,
        servers: &BTreeSet<ServerAddress>,
        timeout: Duration,
    ) -> Inspections {
        self.noted.set(None);
        if !record.is_some_and(Cutover::is_undecided) {
            self.idle.borrow_mut().retain(|server, session| {
                session.side.databases.clear();
                servers.contains(server)
            });
        }
        let Some(record) = record else {
            self.failures.clear();
            return Inspections::new();
        };
        self.failures.forget_expired();
        let retry = if record.holds_clients() {
            RETRIES.0
        } else {
            RETRIES.1
        };
        let inspect = async |server: &ServerAddress| {
            let inspection = within(timeout, self.inspect_one(record, server));
            let result = self.failures.attempt(server, retry, inspection).await;
            (server.clone(), result)
        };
        Inspections::from_iter(join_all(servers.iter().map(&inspect)).await)
    }

    async fn inspect_one(
        &self,
        record: &Cutover,
        server: &ServerAddress,
    ) -> Result<Inspection, ExecutorError> {
        let session = if let Ok(Session { mut side, .. }) = self.take(server)
            && let Ok(seen) = inspection(side.main()).await
        {
            Session { side, seen }
        } else {
            self.connect(record, server).await?
        };
        let seen = session.seen.clone();
        self.keep(session);
        Ok(seen)
    }

    async fn connect(
        &self,
        record: &Cutover,
        server: &ServerAddress,
    ) -> Result<Session, ExecutorError> {
        let login = self.lock.login(server)?;
        let mut side = Side::connect(self.connector, login, Access::Change).await?;
        self.lock.confirm().await?;
        check_unclaimed(self.lock, Protocol::Pgsql, side.main()).await?;
        let others = format!(
            "FROM pg_stat_activity WHERE usename = session_user AND pid <> pg_backend_pid() \
             AND application_name = '{}'",
            Access::Change.application_name()
        );
        side.server.shut_out(&others).await?;
        let seen = inspection(side.main()).await?;
        let mut session = Session { side, seen };
        let is_primary = [&record.source.server, &record.target.server].contains(&server);
        // Early logins shorten the clients' wait. The operation that needs them reports a failure.
        if is_primary
            && record.is_undecided()
            && self.enter(&mut session, &names(record)).await.is_err()
        {
            session.side.databases.clear();
        }
        Ok(session)
    }

    /// Gives `session` connections to exactly these databases of the inspected server.
    async fn enter(&self, session: &mut Session, names: &[String]) -> Result<(), ExecutorError> {
        let Session { side, seen } = session;
        side.databases.retain(|name, _| names.contains(name));
        if side.databases.len() == names.len() {
            return Ok(());
        }
        side.enter(names).await?;
        let sql = format!("SELECT {STARTED}");
        let rows = side.in_each(async |_, it| it.row(&sql).await).await?;
        if rows.values().any(|row| row.text("started") != seen.started) {
            return Err(ExecutorError::precondition(
                "it has restarted, or its name leads to several servers",
            ));
        }
        // A successor may have ended this node's sessions before the new ones began.
        self.lock.confirm().await
    }

    /// Runs an operation on the sessions that brought the round's inspections. `users` lists the
    /// names of the clients' accounts.
    pub async fn run(
        &self,
        record: &Cutover,
        server: &ServerAddress,
        operation: &Operation,
        users: &dyn Fn() -> Vec<String>,
        timeout: Duration,
    ) -> Result<(), Failure> {
        let work = self.operate(record, server, operation, users, timeout);
        let result = within(timeout + LAST_ANSWER, work).await;
        result.map_err(|error| match error {
            ExecutorError::Finding(failure) => failure,
            ExecutorError::Superuser(_) => Failure::new(Cause::Superuser, error.to_string()),
            _ if error.is_disconnection() => Failure::new(Cause::Down, error.to_string()),
            _ => Failure::new(operation.cause(), error.to_string()),
        })
    }

    async fn operate(
        &self,
        record: &Cutover,
        server: &ServerAddress,
        operation: &Operation,
        users: &dyn Fn() -> Vec<String>,
        timeout: Duration,
    ) -> Result<(), ExecutorError> {
        let names = &names(record);
        let wait = &Wait::up_to(timeout);
        match operation {
            Operation::Close => {
                let limits = names.iter().map(|name| (name, 0));
                self.on(server, async |it| {
                    fence::set_limits(it.side.main(), limits).await
                })
                .await
            }
            Operation::Open => self.on(server, async |it| it.open(record).await).await,
            Operation::EndClients => {
                self.on(server, async |it| {
                    fence::end_clients(it.side.main(), names, timeout).await
                })
                .await
            }
            Operation::NotePosition => {
                let lsn = self.on(server, async |it| mark::flush(it.side.main()).await);
                self.noted.set(Some(lsn.await?));
                Ok(())
            }
            Operation::AwaitPosition => {
                let unknown = || ExecutorError::precondition("the primary's position is unknown");
                let lsn = self.noted.get().ok_or_else(unknown)?;
                self.on(server, async |it| {
                    mark::await_replay(it.side.main(), lsn, wait).await
                })
                .await
            }
            Operation::Mark => {
                self.on_both(record, async |source, target| {
                    mark::mark(source.main(), target.main(), names, timeout).await
                })
                .await
            }
            Operation::Check => {
                self.on_both(record, async |source, target| {
                    check(
                        source,
                        target,
                        record,
                        &users(),
                        self.equal_schemas,
                        timeout,
                    )
                    .await
                })
                .await
            }
            Operation::CopySequences => self.on_both(record, sequences::copy).await,
            Operation::Unsubscribe => {
                self.on_both(record, async |source, target| {
                    replication::unsubscribe(source, target, wait).await
                })
                .await
            }
            Operation::CreateSlots(slots) => {
                self.on_both(record, async |source, target| {
                    replication::create_slots(source, target, slots, wait).await
                })
                .await
            }
            Operation::DropSlots(slots) => {
                self.on(server, async |it| {
                    replication::drop_slots(it.side.main(), slots, wait).await
                })
                .await
            }
            Operation::Subscribe => {
                self.on(server, async |it| self.subscribe(it, names).await)
                    .await
            }
            Operation::Physical(_) => Err(ExecutorError::precondition(
                "physical replication has sessions of its own",
            )),
        }
    }

    async fn subscribe(
        &self,
        session: &mut Session,
        names: &[String],
    ) -> Result<(), ExecutorError> {
        let mut due = replication::subscriptions(session.side.main()).await?;
        // A subscription without a slot is one that the operator is about to drop.
        due.retain(|it| names.contains(&it.database) && !it.is_enabled && !it.slot.is_empty());
        let due = Vec::from_iter(due.into_iter().map(|it| it.database));
        self.enter(session, &due).await?;
        replication::subscribe(&mut session.side).await
    }

    async fn on<T>(
        &self,
        server: &ServerAddress,
        work: impl AsyncFnOnce(&mut Session) -> Result<T, ExecutorError>,
    ) -> Result<T, ExecutorError> {
        let mut session = self.take(server)?;
        let value = work(&mut session).await?;
        self.keep(session);
        Ok(value)
    }

    /// Runs `work` on the source and the target, which have entered all databases.
    async fn on_both(
        &self,
        record: &Cutover,
        work: impl AsyncFnOnce(&mut Side, &mut Side) -> Result<(), ExecutorError>,
    ) -> Result<(), ExecutorError> {
        let mut source = self.take(&record.source.server)?;
        let mut target = self.take(&record.target.server)?;
        let names = &names(record);
        try_join(
            self.enter(&mut source, names),
            self.enter(&mut target, names),
        )
        .await?;
        work(&mut source.side, &mut target.side).await?;
        self.keep(source);
        self.keep(target);
        Ok(())
    }

    fn take(&self, server: &ServerAddress) -> Result<Session, ExecutorError> {
        let ended = || ExecutorError::Precondition(format!("the connection to {server} has ended"));
        self.idle.borrow_mut().remove(server).ok_or_else(ended)
    }

    fn keep(&self, session: Session) {
        let server = session.side.address().clone();
        self.idle.borrow_mut().insert(server, session);
    }
}

impl Session {
    /// Changes only the limits that differ, because the lock or the missing grant that has kept a
    /// database from closing would stop the undo too.
    async fn open(&mut self, record: &Cutover) -> Result<(), ExecutorError> {
        let logged = record.databases.iter().map(|(name, it)| (name, it.limit));
        let present = &self.seen.limits;
        let due = logged.filter(|(name, limit)| present.get(*name).is_some_and(|it| it != limit));
        fence::set_limits(self.side.main(), due).await
    }
}

fn names(record: &Cutover) -> Vec<String> {
    record.databases.keys().cloned().collect()
}

async fn inspection(server: &mut Connection) -> Result<Inspection, ExecutorError> {
    let state = server.row(&format!("SELECT {STARTED}, {STATE}")).await?;
    let mut limits = BTreeMap::new();
    for row in server.rows(LIMITS).await? {
        limits.insert(row.required("datname")?.into(), row.number("datconnlimit")?);
    }
    Ok(Inspection {
        identity: state.required("system_identifier")?.into(),
        is_primary: state.is_on("is_primary"),
        started: state.required("started")?.into(),
        timeline: state.number("timeline")?,
        limits,
    })
}

async fn check(
    source: &mut Side,
    target: &mut Side,
    record: &Cutover,
    users: &[String],
    equal: &EqualSchemas,
    timeout: Duration,
) -> Result<(), ExecutorError> {
    let findings = checks::recheck(source, target, &record.accepted, users, equal, timeout).await?;
    findings.first().map_or(Ok(()), |finding| {
        Err(Failure::new(finding.cause, finding.to_string()).into())
    })
}
