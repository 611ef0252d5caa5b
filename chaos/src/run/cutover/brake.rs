//! Keeps a cutover in one step from outside, with an open transaction that the step waits for.

use anyhow::ensure;
use clap::ValueEnum;
use quorumsql_harness::client::Client;
use quorumsql_harness::wait::{Polling, try_eventually};

use super::{Primaries, superuser, values};
use crate::site::{Host, PATIENCE, admin};

const OFTEN: Polling = Polling::every_ms(50, PATIENCE);

/// Blocks `ALTER DATABASE`. A row's lock would take a transaction id, and so block new slots too.
const LOCK_DATABASES: &str = "LOCK pg_database IN SHARE MODE";
/// Blocks `setval`.
const LOCK_SEQUENCE: &str = "ALTER SEQUENCE ledger_number_seq CACHE 1";
/// Blocks the creation of a logical slot.
const TAKE_ID: &str = "SELECT pg_current_xact_id()";

const IS_UNSUBSCRIBED: &str = "SELECT NOT bool_or(subenabled) FROM pg_subscription";
const IS_BLOCKING: &str = "SELECT EXISTS (SELECT FROM pg_locks JOIN pg_stat_activity USING (pid) \
    WHERE NOT granted AND usename = 'executor' AND pg_backend_pid() = ANY (pg_blocking_pids(pid)))";

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Step {
    Drain,
    Fence,
    CatchUp,
    /// The forward subscriptions are disabled, and the reverse slots are being created.
    Turn,
    /// The end of `turn`: the log names the target, which is still closed.
    Open,
    /// After `FAILOVER ABORT` in `turn`.
    Undo,
}

impl Step {
    /// The value of the column `step`.
    fn shown(self) -> &'static str {
        match self {
            Self::Drain => "drain",
            Self::Fence => "fence",
            Self::CatchUp => "catch_up",
            Self::Turn | Self::Open => "turn",
            Self::Undo => "undo",
        }
    }
}

/// Lets the cutover go on when dropped.
pub(super) struct Brake {
    step: Step,
    node: Host,
    primaries: Primaries,
    session: Client,
}

impl Brake {
    /// Will stop the next cutover in `drain`. `node` is used for all that is sent to the cluster.
    pub(super) async fn new(node: Host, primaries: Primaries) -> anyhow::Result<Self> {
        let session = block(Step::Drain, node, primaries).await?;
        Ok(Self {
            step: Step::Drain,
            node,
            primaries,
            session,
        })
    }

    /// Lets the cutover go as far as `step`, and returns when it waits there.
    pub(super) async fn stop_in(mut self, step: Step) -> anyhow::Result<Self> {
        self.wait_until_reached().await?;
        if matches!(step, Step::Open | Step::Undo) {
            self.move_to(Step::Turn).await?;
        }
        if step != Step::Drain {
            self.move_to(step).await?;
        }
        Ok(self)
    }

    async fn move_to(&mut self, step: Step) -> anyhow::Result<()> {
        let node = self.node;
        let next = block(step, self.node, self.primaries).await?;
        if step == Step::Undo {
            // The answer may come only after the step.
            tokio::spawn(admin(node, "FAILOVER ABORT HOSTGROUP 10"));
            wait_until_shown(step, node).await?;
        }
        (self.step, self.session) = (step, next);
        self.wait_until_reached().await
    }

    async fn wait_until_reached(&mut self) -> anyhow::Result<()> {
        wait_until_shown(self.step, self.node).await?;
        let is_reached = match self.step {
            Step::Drain => return Ok(()),
            Step::Turn => IS_UNSUBSCRIBED,
            _ => IS_BLOCKING,
        };
        try_eventually("a blocked executor", OFTEN, async || {
            let session = &mut self.session;
            session.query("SELECT pg_stat_clear_snapshot()").await?;
            ensure!(values(session, is_reached).await? == "t");
            Ok(())
        })
        .await
    }
}

/// Opens the transaction that `step` waits for.
async fn block(step: Step, node: Host, primaries: Primaries) -> anyhow::Result<Client> {
    let Primaries { source, target } = primaries;
    let (mut session, sql) = match step {
        Step::Drain => {
            let login = Client::pgsql((node.0, 6133), ("demo", "demo"), "demo");
            (login.await?, "SELECT nextval('ledger_number_seq')")
        }
        Step::Fence | Step::Undo => (superuser(source, "postgres").await?, LOCK_DATABASES),
        Step::CatchUp => (superuser(target, "demo").await?, LOCK_SEQUENCE),
        Step::Turn => (superuser(target, "postgres").await?, TAKE_ID),
        Step::Open => (superuser(target, "postgres").await?, LOCK_DATABASES),
    };
    session.query("BEGIN").await?;
    session.query(sql).await?;
    Ok(session)
}

async fn wait_until_shown(step: Step, node: Host) -> anyhow::Result<()> {
    try_eventually(step.shown(), OFTEN, async || {
        let rows = admin(node, "SELECT step FROM failover_state").await?;
        let is_shown = rows.iter().any(|row| row.text("step") == step.shown());
        ensure!(is_shown, "{rows:?}");
        Ok(())
    })
    .await
}
