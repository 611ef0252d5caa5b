//! Cancels a statement on a PostgreSQL server, and checks whether a commit waits for a standby.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use quorumsql_config::tls::ServerTls;
use quorumsql_config::{Protocol, ServerAddress};
use quorumsql_descriptors::Share;
use quorumsql_wire::pgsql::startup;
use tokio::sync::oneshot;

use super::login::{encrypt, log_in};
use super::{BackendError, Credentials, PgBackend, Pgsql};
use crate::backend::{AckWait, LoginTarget, stop_in_background};
use crate::pool::{Dialect as _, PooledConnection, WorkerResources};

/// The address and key that a cancel request for one connection needs.
#[derive(Clone, Debug)]
pub struct CancelKey {
    /// The server's address.
    pub address: ServerAddress,
    /// The IP address that the connection has reached. The host name may have moved since.
    pub(crate) ip: Option<IpAddr>,
    pub(crate) tls: ServerTls,
    /// The id of the connection's backend process.
    pub pid: u32,
    pub(crate) secret: Box<[u8]>,
    /// At the connection's login, the server was a primary with synchronous standbys, or did not
    /// say, or was a standby, whose connections outlast its promotion.
    pub is_synchronous: bool,
}

/// Completes when the server has processed the cancel request, or when the attempt is given up.
pub type CancelRequest = oneshot::Receiver<()>;

/// Sends a cancel request in the background over a separate connection, unless `is_wanted` resolves
/// to `false`. The server's only response is to close that connection.
pub fn send_cancel(
    worker: &WorkerResources,
    key: CancelKey,
    is_wanted: impl Future<Output = bool> + 'static,
) -> CancelRequest {
    let dialer = Arc::clone(&worker.dialer);
    let chunks = worker.chunks().clone();
    stop_in_background(
        worker.ticker(),
        format!("a cancel request to {}", key.address),
        async move {
            if !is_wanted.await {
                return Ok(());
            }
            let mut link = dialer.names[Protocol::Pgsql.index()]
                .connect(&key.address, key.ip, Share::Brief, &chunks)
                .await?;
            encrypt(&mut link, &key.address, &key.tls).await?;
            let mut request = Vec::with_capacity(16);
            startup::cancel_request(&mut request, key.pid, &key.secret);
            link.send_bytes(&request).await?;
            // Until the server closes, its signal may not have reached the backend process yet.
            while !link.recv().await?.is_empty() {}
            Ok::<_, BackendError>(())
        },
    )
}

/// Asks whether commits of the backend's user, and the commit of process `pid` in particular, are
/// waiting for a synchronous standby. `None` if the server rejects the question.
async fn ask(backend: &mut PgBackend, pid: u32) -> Result<Option<AckWait>, BackendError> {
    const MAX_ANSWER: usize = 64 * 1024;
    let sql = format!(
        "SELECT pg_catalog.max((pid = {pid})::int) FROM pg_catalog.pg_stat_activity WHERE wait_event = 'SyncRep' \
         HAVING pg_catalog.current_setting('synchronous_standby_names') <> ''"
    );
    let rows = backend.select_catalog(&sql, MAX_ANSWER).await?;
    Ok(rows.map(|rows| match rows.concat().pop() {
        None => AckWait::Never,
        Some(is_own) => AckWait::of_waiters((!is_own.is_empty()).then_some(is_own.as_bytes())),
    }))
}

/// Like [`ack_wait`], but over a second connection of the pool, which spares the server a login.
/// Yields `None` if the pool has none to the machine of `busy`, or the query fails there.
pub fn ack_wait_in_pool(
    busy: &PooledConnection<Pgsql>,
) -> impl Future<Output = Option<AckWait>> + use<> {
    let second = busy.borrow_second();
    let machine = busy.machine();
    let pid = Pgsql::id_on_server(busy);
    async move {
        let mut second = second.await?;
        // A process id is valid on one machine, and a balancer may hide several behind one address.
        let wait = match pid.filter(|_| machine.is_some() && second.machine() == machine) {
            Some(pid) => ask(&mut second, pid).await.ok()?,
            None => None,
        };
        second.end_loan();
        wait
    }
}

/// Asks over a new connection whether commits of this user, and the commit of the connection with
/// `key` in particular, are waiting for a synchronous standby.
pub async fn ack_wait(
    worker: &WorkerResources,
    key: &CancelKey,
    credentials: Credentials<'_>,
) -> Result<AckWait, BackendError> {
    let target = LoginTarget {
        address: &key.address,
        ip: key.ip,
        tls: &key.tls,
        dialer: &worker.dialer,
        share: Share::Brief,
        chunks: worker.chunks(),
    };
    let link = log_in(target, credentials).await?.link;
    let wait = ask(&mut PgBackend::new(link, Default::default()), key.pid).await?;
    wait.ok_or_else(|| io::Error::other("the server rejects the question").into())
}
