//! Opens connections to one machine, and decides when to take another.
//!
//! No connection is kept between two statements, so a source holds no place in a pool while it
//! embeds or waits. A connection that has reached another machine is replaced.

use std::time::Duration;

use parking_lot::Mutex;
use quorumsql_ai_sql::connection::Connection;
use quorumsql_ai_tool::{ErrorCode, ToolError};
use quorumsql_proto::ai::Target;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout};

use super::question::Question;
use super::{Machine, Role};

/// The longest time of a connection's statements.
const STATEMENT_TIME: Duration = Duration::from_secs(120);
/// A machine counts as gone after this many connections for each other machine that has answered.
const TRIES_FOR_EACH: usize = 16;
/// The longest search for a machine.
const SEARCH_TIME: Duration = Duration::from_secs(30);
/// The most connections of a survey.
const SURVEY_TRIES: usize = 8;
/// The most connections that a search holds, and that a survey holds.
const HELD_BY_SEARCH: usize = 8;
const HELD_BY_SURVEY: usize = 4;
/// The held connections may be all that a pool has. So the next one is awaited only this many times
/// as long as the last one took, or for [`MIN_HOLDING_TIME`].
const HOLDING_FACTOR: u32 = 4;
const MIN_HOLDING_TIME: Duration = Duration::from_millis(250);
/// The shortest pause between two surveys, which look for a machine with newer data.
const SURVEY_PAUSE: Duration = Duration::from_secs(5);
/// How long the machine may take to reach the state that a survey has found on another.
const CATCH_UP_TIME: Duration = Duration::from_secs(5);
const CATCH_UP_PAUSE: Duration = Duration::from_millis(250);
/// A replica that lacks indexed data, and applies nothing for this long, is read as it is.
const STANDSTILL_TIME: Duration = Duration::from_secs(60);

/// Permits for the connections that all sources together hold.
static HELD: Semaphore = Semaphore::const_new(32);

/// Why there is no connection to read from.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Sql(#[from] ToolError),
    #[error("the server that was being read no longer answers; the next pass takes another")]
    Gone,
    #[error("the servers that answer are behind the index; indexing waits until one has caught up")]
    Behind,
}

/// Which machine [`Reader::choose`] may take.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Choice {
    /// The same machine, unless it is gone.
    Same,
    /// Also another machine, if the same one stays behind it.
    Fresh,
    /// Even a replica that lags behind the index.
    Any,
}

/// A source's connections to its target.
pub(crate) struct Reader {
    target: Target,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The chosen machine, as the last connection has found it.
    machine: Option<Machine>,
    question: Question,
    has_met_others: bool,
    surveyed_at: Option<Instant>,
    /// The progress of the replica that is waited for, and since when it has had that.
    awaited: Option<(Option<u64>, Instant)>,
}

/// The end of a search for a machine.
enum Search {
    Found(Box<Connection>, Machine),
    /// The machine is gone. Of those that have answered, this one has the newest data.
    Other(Machine),
}

/// Connections to unwanted machines. A pool offers its newest idle connection again and again, so
/// behind a load balancer only holding that one leads to another machine.
#[derive(Default)]
struct Held {
    /// The newest first.
    connections: Vec<(Connection, SemaphorePermit<'static>)>,
    /// How long the last attempt to connect took.
    last_try: Duration,
}

impl Held {
    fn add(&mut self, connection: Connection, most: usize) {
        self.connections.truncate(most - 1);
        if let Ok(permit) = HELD.try_acquire() {
            self.connections.insert(0, (connection, permit));
        }
    }
}

impl Reader {
    pub(crate) fn new(target: Target) -> Self {
        Self {
            target,
            state: Mutex::default(),
        }
    }

    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    /// The chosen machine.
    pub(crate) fn machine(&self) -> Option<Machine> {
        self.state.lock().machine.clone()
    }

    /// The chosen machine's `server_id`; 0 without one.
    pub(crate) fn server_id(&self) -> u32 {
        self.machine().map_or(0, |machine| machine.server_id)
    }

    pub(crate) fn is_survey_due(&self) -> bool {
        let surveyed_at = self.state.lock().surveyed_at;
        surveyed_at.is_none_or(|at| at.elapsed() >= SURVEY_PAUSE)
    }

    /// A connection to the chosen machine.
    pub(crate) async fn open(&self) -> Result<Connection, ReadError> {
        let wanted = self.machine().ok_or(ReadError::Gone)?;
        let Search::Found(connection, machine) = self.search(&wanted).await? else {
            return Err(ReadError::Gone);
        };
        self.state.lock().machine = Some(machine);
        Ok(*connection)
    }

    /// Chooses the machine for the connections that follow. `former` is the machine that the index
    /// was read from.
    pub(crate) async fn choose(
        &self,
        former: Option<&Machine>,
        choice: Choice,
    ) -> Result<Machine, ReadError> {
        let (mut machine, patience) = match self.machine().or_else(|| former.cloned()) {
            None => (self.connect().await?.1, Duration::ZERO),
            Some(wanted) => match self.search(&wanted).await? {
                Search::Found(_, same) => (same, CATCH_UP_TIME),
                Search::Other(other) => (other, Duration::ZERO),
            },
        };
        if self.is_survey_due() {
            let may_lag = machine.role != Role::Primary || self.state.lock().has_met_others;
            if may_lag && choice != Choice::Same {
                machine = self.survey(machine, patience).await?;
            }
            self.state.lock().surveyed_at = Some(Instant::now());
        }
        let mut state = self.state.lock();
        if choice != Choice::Any && former.is_some_and(|former| machine.lags_behind(former)) {
            let progress = machine.progress();
            state.awaited.take_if(|(known, _)| *known != progress);
            let (_, since) = state.awaited.get_or_insert((progress, Instant::now()));
            if since.elapsed() < STANDSTILL_TIME {
                return Err(ReadError::Behind);
            }
        }
        (state.machine, state.awaited) = (Some(machine.clone()), None);
        Ok(machine)
    }

    /// Returns `own`, or a machine whose present state `own` does not reach within `patience`.
    async fn survey(&self, mut own: Machine, patience: Duration) -> Result<Machine, ToolError> {
        let Some(rival) = self.other_than(&own).await else {
            return Ok(own);
        };
        let (deadline, mut pause) = (Instant::now() + patience, Duration::ZERO);
        while own.is_overtaken_by(&rival) {
            if Instant::now() >= deadline {
                return Ok(rival);
            }
            sleep(std::mem::replace(&mut pause, CATCH_UP_PAUSE)).await;
            match self.search(&own).await? {
                Search::Found(_, later) => own = later,
                Search::Other(_) => return Ok(rival),
            }
        }
        Ok(own)
    }

    /// The first machine other than `own` that answers.
    async fn other_than(&self, own: &Machine) -> Option<Machine> {
        let mut held = Held::default();
        for _ in 0..SURVEY_TRIES {
            let (connection, machine) = self.connect_beside(&mut held).await.ok().flatten()?;
            if machine.id() != own.id() {
                return Some(machine);
            }
            held.add(connection, HELD_BY_SURVEY);
        }
        None
    }

    async fn search(&self, wanted: &Machine) -> Result<Search, ToolError> {
        let (began, mut held) = (Instant::now(), Held::default());
        let (connection, mut best) = self.connect().await?;
        if best.id() == wanted.id() {
            return Ok(Search::Found(Box::new(connection), best));
        }
        self.state.lock().has_met_others = true;
        held.last_try = began.elapsed();
        held.add(connection, HELD_BY_SEARCH);
        let (mut met, mut tries) = (vec![best.id()], 1);
        while tries < TRIES_FOR_EACH * met.len() && began.elapsed() < SEARCH_TIME {
            let Some((connection, machine)) = self.connect_beside(&mut held).await? else {
                continue;
            };
            if machine.id() == wanted.id() {
                return Ok(Search::Found(Box::new(connection), machine));
            }
            if !met.contains(&machine.id()) {
                met.push(machine.id());
            }
            if best.is_overtaken_by(&machine) {
                best = machine;
            }
            held.add(connection, HELD_BY_SEARCH);
            tries += 1;
        }
        Ok(Search::Other(best))
    }

    /// A further connection. Returns `None`, and releases the `held` ones, if those may be why there
    /// is no other.
    async fn connect_beside(
        &self,
        held: &mut Held,
    ) -> Result<Option<(Connection, Machine)>, ToolError> {
        let began = Instant::now();
        let opened = if held.connections.is_empty() {
            Some(self.connect().await?)
        } else {
            let limit = MIN_HOLDING_TIME.max(held.last_try * HOLDING_FACTOR);
            let opened = timeout(limit, self.connect()).await;
            opened.ok().and_then(Result::ok)
        };
        held.last_try = began.elapsed();
        if opened.is_none() {
            held.connections.clear();
        }
        Ok(opened)
    }

    /// A connection to whichever machine the data plane picks.
    async fn connect(&self) -> Result<(Connection, Machine), ToolError> {
        let question = self.state.lock().question;
        let mut connection = Connection::open(&self.target, None, STATEMENT_TIME).await?;
        match question.ask(&mut connection).await {
            Ok(machine) => return Ok((connection, machine)),
            Err(error) if error.code == ErrorCode::BackendError && !error.retryable => {}
            Err(error) => return Err(error),
        }
        // On PostgreSQL, the error has ended the transaction.
        drop(connection);
        let mut connection = Connection::open(&self.target, None, STATEMENT_TIME).await?;
        let machine = Question::Identity.ask(&mut connection).await?;
        self.state.lock().question = Question::Identity;
        Ok((connection, machine))
    }
}
