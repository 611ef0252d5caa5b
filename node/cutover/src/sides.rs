//! The sessions in which the executor carries out a cutover, with their deadlines.
//! [`FencedSessions`] opens them, as for a promotion.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{join_all, try_join};
use quorumsql_config::ServerAddress;
use quorumsql_replication::{
    Age, Connection, DomainLock, ExecutorError, FencedSessions, Login, Patience, Refusal, within,
};
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_topology::cutover::{Cause, Cutover, Failure, Inspection, Inspections, Operation};
use quorumsql_topology::pgsql_status;
use quorumsql_topology::status::pgsql::State;

use crate::checks::EqualSchemas;
use crate::side::{Access, Side};
use crate::wait::{LAST_ANSWER, Wait};
use crate::{checks, fence, mark, replication, sequences};

const STARTED: &str = concat!("SELECT ", pgsql_status!(started));

const STATE: &str = concat!(
    "SELECT in_recovery, ",
    pgsql_status!(started, system_identifier, wal_file, receiver),
    pgsql_status!(from),
    pgsql_status!(join_receiver)
);

/// A database with the limit -2 is half dropped.
const LIMITS: &str = "SELECT datname, datconnlimit FROM pg_database WHERE datconnlimit >= -1";

/// The sessions for the operations of `quorumsql_topology::cutover`.
pub struct Sides<'a> {
    sessions: FencedSessions<'a, Session>,
    equal_schemas: &'a EqualSchemas,
    connector: &'a ProbeConnector,
    /// The LSN of [`Operation::NotePosition`] in this round.
    noted: Cell<Option<u64>>,
}

/// The connections to one server, and the facts of the last inspection that operations rest on.
struct Session {
    side: Side,
    /// [`Inspection::started`].
    started: String,
    /// [`Inspection::limits`].
    limits: BTreeMap<String, i32>,
}

impl<'a> Sides<'a> {
    /// Opens no session yet.
    pub fn new(
        lock: &'a dyn DomainLock,
        equal_schemas: &'a EqualSchemas,
        connector: &'a ProbeConnector,
    ) -> Self {
        Self {
            sessions: FencedSessions::new(lock),
            equal_schemas,
            connector,
            noted: Cell::new(None),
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
            self.sessions.retain(|server, session| {
                session.side.databases.clear();
                servers.contains(server)
            });
        }
        let Some(record) = record else {
            self.sessions.forget_failures();
            return Inspections::new();
        };
        self.sessions.begin_round();
        let patience = Patience {
            limit: timeout,
            is_urgent: record.holds_clients(),
        };
        let inspect = async |server: &ServerAddress| {
            let inspection = self.sessions.inspect(
                server,
                patience,
                async |login| self.connect(login).await,
                async |session, age| self.inspect_one(record, session, age).await,
            );
            (server.clone(), inspection.await)
        };
        Inspections::from_iter(join_all(servers.iter().map(&inspect)).await)
    }

    async fn connect(&self, login: Login) -> Result<Session, ExecutorError> {
        Ok(Session {
            side: Side::connect(self.connector, login, Access::Change).await?,
            started: String::new(),
            limits: BTreeMap::new(),
        })
    }

    async fn inspect_one(
        &self,
        record: &Cutover,
        session: &mut Session,
        age: Age,
    ) -> Result<Inspection, ExecutorError> {
        let seen = inspection(session.side.main()).await?;
        session.started.clone_from(&seen.started);
        session.limits.clone_from(&seen.limits);
        // Early logins shorten the clients' wait. The operation that needs them reports a failure.
        let is_primary =
            [&record.source.server, &record.target.server].contains(&session.side.address());
        let enters_early = age == Age::New && is_primary && record.is_undecided();
        if enters_early && self.enter(session, &names(record)).await.is_err() {
            session.side.databases.clear();
        }
        Ok(seen)
    }

    /// Gives `session` connections to exactly these databases of the inspected server.
    async fn enter(&self, session: &mut Session, names: &[String]) -> Result<(), ExecutorError> {
        let Session { side, started, .. } = session;
        side.databases.retain(|name, _| names.contains(name));
        if side.databases.len() == names.len() {
            return Ok(());
        }
        side.enter(names).await?;
        let rows = side
            .in_each(async |_, connection| connection.row(STARTED).await)
            .await?;
        if rows.values().any(|row| row.text("started") != *started) {
            return Err(ExecutorError::Restarted);
        }
        // A successor may have ended this node's sessions before the new ones began.
        self.sessions.lock().confirm().await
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
        let sessions = &self.sessions;
        match operation {
            Operation::Close => {
                let limits = names.iter().map(|name| (name, 0));
                sessions
                    .with(server, async |session| {
                        fence::set_limits(session.side.main(), limits).await
                    })
                    .await
            }
            Operation::Open => {
                sessions
                    .with(server, async |session| session.open(record).await)
                    .await
            }
            Operation::EndClients => {
                sessions
                    .with(server, async |session| {
                        fence::end_clients(session.side.main(), names, timeout).await
                    })
                    .await
            }
            Operation::NotePosition => {
                let lsn = sessions.with(server, async |session| {
                    mark::flush(session.side.main()).await
                });
                self.noted.set(Some(lsn.await?));
                Ok(())
            }
            Operation::AwaitPosition => {
                let lsn = self.noted.get().ok_or(Refusal::NoPosition)?;
                sessions
                    .with(server, async |session| {
                        mark::await_replay(session.side.main(), lsn, wait).await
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
                sessions
                    .with(server, async |session| {
                        replication::drop_slots(session.side.main(), slots, wait).await
                    })
                    .await
            }
            Operation::Subscribe => {
                sessions
                    .with(server, async |session| self.subscribe(session, names).await)
                    .await
            }
            Operation::Physical(_) => unreachable!("physical replication has sessions of its own"),
        }
    }

    async fn subscribe(
        &self,
        session: &mut Session,
        names: &[String],
    ) -> Result<(), ExecutorError> {
        let mut due = replication::subscriptions(session.side.main()).await?;
        // A subscription without a slot is one that the operator is about to drop.
        due.retain(|subscription| {
            names.contains(&subscription.database)
                && !subscription.is_enabled
                && !subscription.slot.is_empty()
        });
        let due = Vec::from_iter(due.into_iter().map(|subscription| subscription.database));
        self.enter(session, &due).await?;
        replication::subscribe(&mut session.side).await
    }

    /// Runs `work` on the source and the target, which have entered all databases.
    async fn on_both(
        &self,
        record: &Cutover,
        work: impl AsyncFnOnce(&mut Side, &mut Side) -> Result<(), ExecutorError>,
    ) -> Result<(), ExecutorError> {
        let names = &names(record);
        let on_source = async |source: &mut Session| {
            let on_target = async |target: &mut Session| {
                try_join(self.enter(source, names), self.enter(target, names)).await?;
                work(&mut source.side, &mut target.side).await
            };
            self.sessions.with(&record.target.server, on_target).await
        };
        self.sessions.with(&record.source.server, on_source).await
    }
}

impl quorumsql_replication::Session for Session {
    fn connection(&mut self) -> &mut Connection {
        self.side.main()
    }

    async fn end_other_sessions(&mut self) -> Result<(), ExecutorError> {
        let others = format!(
            "FROM pg_stat_activity WHERE usename = session_user AND pid <> pg_backend_pid() \
            AND application_name = '{}'",
            Access::Change.application_name()
        );
        self.side.server.shut_out(&others).await
    }
}

impl Session {
    /// Changes only the limits that differ, because the lock or the missing grant that has kept a
    /// database from closing would stop the undo too.
    async fn open(&mut self, record: &Cutover) -> Result<(), ExecutorError> {
        let logged = record
            .databases
            .iter()
            .map(|(name, database)| (name, database.limit));
        let present = &self.limits;
        let due = logged.filter(|(name, limit)| present.get(*name).is_some_and(|now| now != limit));
        fence::set_limits(self.side.main(), due).await
    }
}

fn names(record: &Cutover) -> Vec<String> {
    record.databases.keys().cloned().collect()
}

async fn inspection(server: &mut Connection) -> Result<Inspection, ExecutorError> {
    let row = server.row(STATE).await?;
    let state = State(&row);
    let is_primary = state.in_recovery() == Some(false);
    // A receiver that does not stream still shows the timeline of its last stream.
    let timeline = (state.timeline()).filter(|_| is_primary || state.is_streaming());
    let mut limits = BTreeMap::new();
    for row in server.rows(LIMITS).await? {
        limits.insert(row.required("datname")?.into(), row.number("datconnlimit")?);
    }
    Ok(Inspection {
        identity: row.required("system_identifier")?.into(),
        is_primary,
        started: row.required("started")?.into(),
        timeline: timeline.unwrap_or(0),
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
