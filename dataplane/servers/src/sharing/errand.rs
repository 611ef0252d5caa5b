//! Runs a catalog reader's queries on the clients' connections while the server has no room for the
//! reader's login.
//!
//! Closing a connection to make room would not do: on a server that other programs have filled, they
//! take the place. So the reader posts each query as an *errand*, and the first worker that has a
//! connection runs it. That connection is in the pool, or a session has set it aside (`hold`).

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_io::{Ticker, driver};
use tokio::sync::oneshot;

use super::accounts::Rows;
use super::database::Database;
use super::state::{ReaderPhase, State};
use super::{Catalogs, MAX_ANSWER};
use crate::pool::{Dialect, Lender, Pool, PooledConnection};

/// How long the reader waits for a worker that has a connection.
const PICKUP_LIMIT: Duration = Duration::from_secs(1);
/// The time after which the connection is closed because its server does not answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// A query that waits for a connection.
pub(super) struct Errand {
    lender: Arc<Lender>,
    sql: String,
    /// The workers that are looking for a connection in their pools.
    workers: Vec<usize>,
    answer: oneshot::Sender<Rows>,
}

/// Has `sql` run on a connection of `lender`. Returns `None` if no worker has one, or if the query
/// fails: the error may be due to the connection's last client, and so proves nothing.
pub(super) async fn ask(
    catalogs: &Rc<Catalogs>,
    database: &Arc<Database>,
    lender: Lender,
    sql: &str,
) -> Option<Rows> {
    let (answer, mut answered) = oneshot::channel();
    {
        let state = &mut *database.state.lock();
        state.errand = Some(Errand {
            lender: Arc::new(lender),
            sql: sql.into(),
            workers: Vec::new(),
            answer,
        });
        look_in_pool(catalogs, database, state);
    }
    // The statements and connections that wait for a verdict make their workers look too.
    database.attempts.send_replace(());
    let ticker = catalogs.worker.ticker();
    if let Ok(rows) = ticker.guard(PICKUP_LIMIT, &mut answered).await {
        return rows.ok();
    }
    database.state.lock().errand = None;
    answered.await.ok()
}

/// Lets this worker's pool run the database's errand, if there is one.
pub(super) fn look_in_pool(catalogs: &Rc<Catalogs>, database: &Arc<Database>, state: &mut State) {
    let worker = catalogs.worker.index;
    let Some(errand) = (state.errand.as_mut()).filter(|it| !it.workers.contains(&worker)) else {
        return;
    };
    errand.workers.push(worker);
    let lender = Arc::clone(&errand.lender);
    let (catalogs, database) = (Rc::clone(catalogs), Arc::clone(database));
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
    pub(super) fn suits<D: Dialect>(&self, connection: &PooledConnection<D>) -> bool {
        connection.is_of(&self.lender)
    }

    /// Runs the query, and answers the reader. Returns `false` if the connection must be closed.
    pub(super) async fn run<D: Dialect>(
        self,
        ticker: &Ticker,
        connection: &mut PooledConnection<D>,
    ) -> bool {
        let query = Box::pin(D::read_catalog(connection, &self.sql, MAX_ANSWER));
        let Ok(Ok(rows)) = ticker.guard(ANSWER_LIMIT, query).await else {
            return false;
        };
        // The reader may have ended.
        let _sent = rows.map(|rows| self.answer.send(rows));
        true
    }
}
