//! The KILL statements that the proxy sends to a server, and other work on a second connection.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::Protocol;
use quorumsql_servers::backend::mysql::call::BrokenBackend;
use quorumsql_servers::backend::mysql::{Backend, Mysql, SameMachine};
use quorumsql_servers::backend::{AckWait, stop_in_background};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_wire::sql::MysqlCommand;
use tokio::sync::oneshot;

use crate::session::parts::{CommitWatch, ServerAccount};
use crate::worker::WorkerContext;
use crate::worker::session::SessionGuard;

/// The most KILL QUERY commands sent for one statement. One may fail, but each needs a connection
/// of its own.
pub(crate) const KILLS: usize = 3;

/// The target of a KILL on a server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KillTarget {
    /// The running statement.
    Statement,
    /// The whole connection, including its statement.
    Connection,
}

impl ServerAccount<Mysql> {
    /// Sends a KILL for `victim` in the background, over a second connection. No KILL ends a commit's
    /// wait for a replica; pass `commit` to be told of such a wait.
    ///
    /// The receiver completes when the server has executed the KILL, and fails if the outcome is
    /// unknown. Until it completes, a late KILL QUERY could hit the connection's next statement.
    pub(crate) fn kill(
        &self,
        ctx: &Rc<WorkerContext>,
        victim: &PooledConnection<Mysql>,
        aim: KillTarget,
        commit: Option<(&CommitWatch, &SessionGuard)>,
    ) -> oneshot::Receiver<()> {
        let thread = victim.state.thread_id;
        let on_waiting = commit.map(|(watch, session)| watch.on_waiting(session.entry()));
        let stats = ctx.stats(Protocol::Mysql);
        let (sql, attempts) = match aim {
            KillTarget::Statement => (
                MysqlCommand::kill_query_sql(thread.into()),
                &stats.killed_queries,
            ),
            KillTarget::Connection => (
                MysqlCommand::kill_connection_sql(thread.into()),
                &stats.killed_connections,
            ),
        };
        attempts.add(1);
        // Applications cancel statements routinely, so that should cost the server no login.
        let may_borrow = aim == KillTarget::Statement;
        self.beside(ctx, victim, may_borrow, sql.clone(), async move |killer| {
            let _ended_or_gone = killer.run(&sql).await?;
            if let Some(on_waiting) = on_waiting
                && killer.ack_wait(thread).await? == AckWait::Own
            {
                on_waiting();
            }
            Ok(())
        })
    }

    /// A function that kills a connection whose discarded reads take too long.
    pub(crate) fn killer(
        &self,
        ctx: &Rc<WorkerContext>,
    ) -> impl FnOnce(&PooledConnection<Mysql>) + use<> {
        let ctx = Rc::clone(ctx);
        let account = self.clone();
        move |victim| drop(account.kill(&ctx, victim, KillTarget::Connection, None))
    }

    /// Asks a server whether its writes stall because a replica does not acknowledge them, unless
    /// another session is already asking.
    pub(crate) fn explain_stall(&self, ctx: &Rc<WorkerContext>, stalled: &PooledConnection<Mysql>) {
        if !stalled.claim_stall_inquiry() {
            return;
        }
        let thread = stalled.state.thread_id;
        let row = Arc::clone(stalled.row());
        drop(self.beside(
            ctx,
            stalled,
            false,
            format!("asking {} why writes stall", row.address()),
            async move |server| {
                if server.ack_wait(thread).await? >= AckWait::Others {
                    row.note_missing_acks();
                } else if server.lacks_disk_space().await? {
                    row.note_full_storage();
                }
                Ok(())
            },
        ));
    }

    /// Asks a server whether a write found `table` full because of the disk. The error is the same
    /// for a table in memory or with `MAX_ROWS`, which is the client's own affair.
    #[cold]
    pub(crate) fn explain_full_table(
        &self,
        ctx: &Rc<WorkerContext>,
        refused: &mut PooledConnection<Mysql>,
        table: &str,
    ) {
        if !refused.claim_table_inquiry() {
            return;
        }
        let table = table.to_owned();
        let row = Arc::clone(refused.row());
        drop(self.beside(
            ctx,
            refused,
            false,
            format!("asking {} why a table is full", row.address()),
            async move |server| {
                if server.fills_disk(&table).await? {
                    row.note_full_table_on_disk();
                }
                Ok(())
            },
        ));
    }

    /// Runs `work` in the background, on a second connection to the machine of `busy`: one of the pool if
    /// it `may_borrow` and the pool has room, or else a new one outside the pool's limits.
    pub(crate) fn beside(
        &self,
        ctx: &Rc<WorkerContext>,
        busy: &PooledConnection<Mysql>,
        may_borrow: bool,
        request: String,
        work: impl AsyncFnOnce(&mut Backend) -> Result<(), BrokenBackend> + 'static,
    ) -> oneshot::Receiver<()> {
        let worker = Rc::clone(ctx);
        let account = self.clone();
        let machine = SameMachine::of(busy.server(), busy);
        let borrowed = may_borrow.then(|| busy.borrow_second());
        stop_in_background(ctx.ticker(), request, async move {
            if let Some(borrowed) = borrowed
                && let Some(mut other) = borrowed.await
            {
                if machine.is_reached_by(&other) {
                    work(&mut other).await.map_err(|error| error.to_string())?;
                    other.end_loan();
                    return Ok(());
                }
                other.end_loan();
            }
            let mut other = machine
                .connect(&worker, &account.key, &account.login)
                .await
                .map_err(|error| error.to_string())?;
            work(&mut other).await.map_err(|error| error.to_string())
        })
    }
}
