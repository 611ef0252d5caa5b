//! Runs a catalog reader's query on a client's connection. The reader posts the query as an *errand*,
//! and the first worker that has a connection runs it: one of the pool, or one that a session has set
//! aside (`hold`).
//!
//! That spares a PostgreSQL poll its login, and serves all queries while the server is full. Closing a
//! connection to make room would not do: on a server that other programs have filled, they take the
//! place.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_config::Protocol;
use quorumsql_io::{Ticker, driver};
use tokio::sync::oneshot;

use super::accounts::Rows;
use super::database::Database;
use super::reader::Reader;
use super::state::{ReaderPhase, State};
use super::{Catalogs, MAX_ANSWER};
use crate::pool::{Dialect, Lender, Pool, PooledConnection};

/// A query that waits for a connection.
pub(super) struct Errand {
    pub(super) lender: Arc<Lender>,
    sql: String,
    /// The time after which the connection is closed because its server does not answer.
    limit: Duration,
    /// The workers that are looking for a connection in their pools.
    workers: Vec<usize>,
    answer: oneshot::Sender<(Rows, Duration)>,
}

/// Why an errand has no answer.
pub(super) enum Unanswered {
    NoConnection,
    /// The error may be due to the connection's last client, and so proves nothing.
    Failed,
}

/// Has `sql` run within `limit` on a connection of `lender`, if a worker finds one before `given_up`.
/// Returns the rows, and the time that the server has taken.
pub(super) async fn ask(
    Reader { catalogs, database }: &Reader,
    lender: Lender,
    sql: &str,
    limit: Duration,
    given_up: impl Future<Output = ()>,
) -> Result<(Rows, Duration), Unanswered> {
    let (answer, mut answered) = oneshot::channel();
    {
        let state = &mut *database.state.lock();
        state.errand = Some(Errand {
            lender: Arc::new(lender),
            sql: sql.into(),
            limit,
            workers: Vec::new(),
            answer,
        });
        look_in_pool(catalogs, database, state);
    }
    // The statements and connections that wait for a verdict make their workers look too.
    database.attempts.send_replace(());
    tokio::select! {
        biased;
        answer = &mut answered => return answer.or(Err(Unanswered::Failed)),
        () = given_up => {}
    }
    if database.state.lock().errand.take().is_some() {
        return Err(Unanswered::NoConnection);
    }
    answered.await.or(Err(Unanswered::Failed))
}

/// Lets this worker's pool run the database's errand, if there is one.
pub(super) fn look_in_pool(catalogs: &Rc<Catalogs>, database: &Arc<Database>, state: &mut State) {
    let worker = catalogs.worker.index;
    let Some(errand) = (state.errand.as_mut()).filter(|it| !it.workers.contains(&worker)) else {
        return;
    };
    errand.workers.push(worker);
    let lender = Arc::clone(&errand.lender);
    let catalogs = Rc::clone(catalogs);
    let database = Arc::clone(database);
    driver::spawn(async move {
        let ticker = catalogs.worker.ticker();
        match database.key.protocol {
            Protocol::Mysql => run_in(&catalogs.mysql_pool, ticker, &database, &lender).await,
            Protocol::Pgsql => run_in(&catalogs.pgsql_pool, ticker, &database, &lender).await,
        }
    });
}

async fn run_in<D: Dialect>(
    pool: &Rc<Pool<D>>,
    ticker: &Ticker,
    database: &Database,
    lender: &Arc<Lender>,
) {
    let is_same = |errand: &Errand| Arc::ptr_eq(&errand.lender, lender);
    let is_posted = || database.state.lock().errand.as_ref().is_some_and(is_same);
    let gone = async {
        while is_posted() {
            ticker.next_tick().await;
        }
    };
    let Some(mut connection) = pool.borrow(lender, gone).await else {
        return;
    };
    let errand = database.state.lock().errand.take_if(|it| is_same(it));
    if let Some(errand) = errand
        && !errand.run(ticker, &mut connection).await
    {
        return;
    }
    // `DROP DATABASE` has closed the idle connections meanwhile, and waits for this one.
    if database.state.lock().reader != ReaderPhase::Stopping {
        connection.end_loan();
    }
}

impl Errand {
    /// Runs the query, and answers the reader. Returns `false` if the connection must be closed.
    pub(super) async fn run<D: Dialect>(
        self,
        ticker: &Ticker,
        connection: &mut PooledConnection<D>,
    ) -> bool {
        let began = Instant::now();
        let query = Box::pin(D::read_catalog(connection, &self.sql, MAX_ANSWER));
        let Ok(Ok(rows)) = ticker.guard(self.limit, query).await else {
            return false;
        };
        // The reader may have ended.
        let _sent = rows.map(|rows| self.answer.send((rows, began.elapsed())));
        true
    }
}
