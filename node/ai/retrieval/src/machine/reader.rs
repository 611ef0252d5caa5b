//! Opens connections to one machine, and decides when to take another.
//!
//! No connection is kept between two statements, so a source holds no place in a pool while it
//! embeds or waits. A connection that has reached another machine is replaced.

use std::time::Duration;

use parking_lot::Mutex;
use quorumsql_ai_sql::connection::Connection;
use quorumsql_ai_tool::{ErrorCode, ToolError};
use quorumsql_proto::ai::Target;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::question::Question;
use super::{Machine, Role};

/// The longest time of a connection's statements.
const STATEMENT_TIME: Duration = Duration::from_secs(120);
/// A machine counts as gone after this many connections for each other machine that has answered.
const TRIES_FOR_EACH: usize = 16;
/// The longest search for a machine.
const SEARCH_TIME: Duration = Duration::from_secs(10);
/// The most connections that a search or survey holds. A pool offers its newest idle connection
/// again and again, so behind a load balancer only holding that one leads to another machine.
const MAX_HELD: usize = 8;
/// The longest wait for a connection while others are held, which may be all that the pool has.
const HOLDING_TIME: Duration = Duration::from_secs(1);
/// The shortest pause between two surveys, which look for a machine with newer data.
const SURVEY_PAUSE: Duration = Duration::from_secs(5);
/// How long the machine may take to reach the state that a survey has found on another.
const CATCH_UP_TIME: Duration = Duration::from_secs(5);
const CATCH_UP_PAUSE: Duration = Duration::from_millis(250);
/// A replica that lacks indexed data, and applies nothing for this long, is read as it is.
const STANDSTILL_TIME: Duration = Duration::from_secs(60);

/// One search or survey runs at a time, so that many sources do not fill a pool.
static SEARCHES: Semaphore = Semaphore::const_new(1);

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
        let (turn, mut held, mut best) = (SEARCHES.acquire().await, Vec::new(), own.clone());
        while held.len() < MAX_HELD
            && let Ok(Ok((connection, machine))) = timeout(HOLDING_TIME, self.connect()).await
        {
            held.push(connection);
            if machine.id() != own.id() && best.is_overtaken_by(&machine) {
                best = machine;
            }
        }
        drop((held, turn));
        let (deadline, mut pause) = (Instant::now() + patience, Duration::ZERO);
        while own.is_overtaken_by(&best) {
            if Instant::now() >= deadline {
                return Ok(best);
            }
            sleep(std::mem::replace(&mut pause, CATCH_UP_PAUSE)).await;
            match self.search(&own).await? {
                Search::Found(_, later) => own = later,
                Search::Other(_) => return Ok(best),
            }
        }
        Ok(own)
    }

    async fn search(&self, wanted: &Machine) -> Result<Search, ToolError> {
        let (connection, mut best) = self.connect().await?;
        if best.id() == wanted.id() {
            return Ok(Search::Found(Box::new(connection), best));
        }
        drop(connection);
        self.state.lock().has_met_others = true;
        let _turn = SEARCHES.acquire().await;
        let deadline = Instant::now() + SEARCH_TIME;
        let (mut met, mut held, mut tries) = (vec![best.id()], Vec::new(), 1);
        while tries < TRIES_FOR_EACH * met.len() && Instant::now() < deadline {
            let (connection, machine) = if held.is_empty() {
                self.connect().await?
            } else if let Ok(Ok(opened)) = timeout(HOLDING_TIME, self.connect()).await {
                opened
            } else {
                held.clear();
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
            held.insert(0, connection);
            held.truncate(MAX_HELD);
            tries += 1;
        }
        Ok(Search::Other(best))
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
