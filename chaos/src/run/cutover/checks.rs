//! The invariants of the scenario.

use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use quorumsql_harness::ledger::{self, Write};
use quorumsql_harness::wait::try_eventually;
use tokio::time::sleep;

use super::trial::Answer;
use super::{Primaries, Scenario, side_of, superuser, values};
use crate::site::{CONNECTION_LIMIT, Host, NEW_SERVERS, NODES, POLLING, SPARE};

const WATCH_PAUSE: Duration = Duration::from_millis(25);

/// The only alert that may stay: these slots do not fail over.
const SLOT_WARNING: &str = "would lose the logical slot cutover_";

const IS_OPEN: &str = "SELECT bool_or(datconnlimit <> 0) AND NOT pg_is_in_recovery() \
    FROM pg_database WHERE datname IN ('demo', 'second')";
const LIMIT_AND_SUBSCRIPTION: &str = "SELECT DISTINCT datconnlimit, subenabled \
    FROM pg_subscription JOIN pg_database d ON d.oid = subdbid";
const LOGICAL_SLOTS: &str = "SELECT count(database) FROM pg_replication_slots";
const REPEATED_NUMBERS: &str = "SELECT count(*) - count(DISTINCT number) FROM ledger";

/// Returns only if the source is open after the target was.
pub(super) async fn watch_limits(primaries: Primaries) -> anyhow::Error {
    let mut has_opened = false;
    // A killed server ends the sessions.
    while wait_both_open(primaries, &mut has_opened).await.is_err() {
        sleep(WATCH_PAUSE * 10).await;
    }
    anyhow!(
        "{} is open after {} was",
        primaries.source,
        primaries.target
    )
}

async fn wait_both_open(primaries: Primaries, has_opened: &mut bool) -> anyhow::Result<()> {
    let mut target = superuser(primaries.target, "postgres").await?;
    while !*has_opened {
        sleep(WATCH_PAUSE).await;
        *has_opened = values(&mut target, IS_OPEN).await? == "t";
    }
    let mut source = superuser(primaries.source, "postgres").await?;
    while values(&mut source, IS_OPEN).await? != "t" {
        sleep(WATCH_PAUSE).await;
    }
    Ok(())
}

/// An error means that the domain has not moved, unless it says that the outcome is unknown.
pub(super) fn check_answer(answer: &Answer, has_moved: bool) -> anyhow::Result<()> {
    let Err(error) = answer else {
        println!("the command has succeeded");
        ensure!(has_moved, "the source serves after a success");
        return Ok(());
    };
    let text = error.root_cause().to_string();
    println!("the command has failed: {text}");
    let is_unknown = text.contains("(1105)");
    ensure!(
        is_unknown || !has_moved,
        "the target serves after a failure"
    );
    Ok(())
}

impl Scenario {
    /// The source serves and is protected, and the target is closed and follows.
    pub(super) async fn check_healed(&self, primaries: Primaries) -> anyhow::Result<()> {
        let Primaries { source, target } = primaries;
        self.wait_for_writes(None).await?;
        try_eventually("a whole domain with a follower", POLLING, async || {
            for server in side_of(source) {
                let open = format!("{CONNECTION_LIMIT},f");
                require(server, LIMIT_AND_SUBSCRIPTION, &open).await?;
            }
            for server in side_of(target) {
                require(server, LIMIT_AND_SUBSCRIPTION, "0,t").await?;
            }
            require(target, LOGICAL_SLOTS, "0").await?;
            self.require_status(primaries).await
        })
        .await?;
        let writes = self.ledger.writes();
        require_rows(source, &writes).await?;
        let follows = async || require_rows(target, &writes).await;
        try_eventually("the follower", POLLING, follows).await
    }

    async fn require_status(&self, primaries: Primaries) -> anyhow::Result<()> {
        let writer = self.site.writer().await?;
        let status = self.site.status().await?;
        ensure!(writer == primaries.source, "the primary is {writer}");
        let is_listed =
            |server: &Host| *server == writer || status.text("ackers").contains(server.0);
        let mut alerts = status.text("alerts").split_terminator("; ");
        let is_whole = side_of(writer).iter().all(is_listed)
            && status.text("follower") == self.site.address(primaries.target)
            && status.text("rehearsal") != "refused"
            && status.text("protected") == "1"
            && alerts.all(|alert| alert.contains(SLOT_WARNING));
        ensure!(is_whole, "{status:?}");
        Ok(())
    }

    /// Waits for a new write through each node but `victim`.
    pub(super) async fn wait_for_writes(&self, victim: Option<Host>) -> anyhow::Result<()> {
        let since = Instant::now();
        try_eventually("writes to resume", POLLING, async || {
            for (node, client) in clients_besides(victim) {
                let has_written = self.ledger.has_written(client, since);
                ensure!(has_written, "none through {node}");
            }
            Ok(())
        })
        .await
    }

    /// The clients of all nodes but `victim` have noticed only a pause.
    pub(super) fn check_no_errors(
        &self,
        since: Instant,
        victim: Option<Host>,
    ) -> anyhow::Result<()> {
        let mut failed = self.ledger.writes();
        failed.retain(|write| write.sent > since && !write.is_acknowledged);
        for (node, client) in clients_besides(victim) {
            let count = failed.iter().filter(|write| write.client == client).count();
            ensure!(count == 0, "{count} writes through {node} have failed");
        }
        Ok(())
    }

    /// After a failover, the cluster must report the follower and refuse it, until it is made anew.
    pub(super) async fn replace_lost_slots(&self, primaries: Primaries) -> anyhow::Result<()> {
        let Primaries { source, target } = primaries;
        let address = self.site.address(target);
        try_eventually("the alert and a refusal", POLLING, async || {
            let status = self.site.status().await?;
            ensure!(
                status.text("alerts").contains("follower_broken"),
                "{status:?}"
            );
            require(target, LIMIT_AND_SUBSCRIPTION, "0,t").await?;
            let sql = format!("FAILOVER PREPARE HOSTGROUP 10 TO '{address}'");
            let findings = self.site.cluster.ask(&sql).await?;
            let mut refusals = findings.iter().filter(|row| row.text("level") == "refuse");
            let names_slot = refusals.any(|row| row.text("problem").contains("cutover_demo"));
            ensure!(names_slot, "{findings:?}");
            Ok(())
        })
        .await?;
        println!("the follower is reported as broken, and an operator copies the rows again");
        target.call(&["follow_anew", source.0]).await
    }

    /// The new side's first backup and its archive have every acknowledged write.
    pub(super) async fn check_restore(&self, primaries: Primaries) -> anyhow::Result<()> {
        let Primaries { source, target } = primaries;
        let writes = self.ledger.writes();
        let primary = if NEW_SERVERS.contains(&source) {
            source
        } else {
            target
        };
        let has_rows = async || require_rows(primary, &writes).await;
        try_eventually("the new side", POLLING, has_rows).await?;
        primary.call(&["flush_archive"]).await?;
        // A restored subscription would take changes from the follower's slot.
        let unsubscribed = "--max_logical_replication_workers=0";
        SPARE.call(&["restore", unsubscribed]).await?;
        let outcome = require_rows(SPARE, &writes).await;
        outcome.context("the restore is incomplete")
    }
}

/// The nodes, each with the number of its client.
fn clients_besides(victim: Option<Host>) -> impl Iterator<Item = (Host, usize)> {
    let all = NODES.into_iter().zip(1..);
    all.filter(move |(node, _)| Some(*node) != victim)
}

async fn require(server: Host, sql: &str, expected: &str) -> anyhow::Result<()> {
    let session = superuser(server, "postgres").await;
    let found = values(&mut session.context(server)?, sql).await?;
    ensure!(found == expected, "{server} answers {found} to {sql}");
    Ok(())
}

/// `server` has every acknowledged write, each with a number of its own.
async fn require_rows(server: Host, writes: &[Write]) -> anyhow::Result<()> {
    let rows = server.query(ledger::SELECT).await?;
    if let lost @ [first, ..] = &ledger::missing(writes, &rows)[..] {
        let count = lost.len();
        bail!("{server} lacks {count} acknowledged writes, first {first:?}");
    }
    let repeated = server.query(REPEATED_NUMBERS).await?;
    ensure!(repeated == "0", "{repeated} numbers were drawn twice");
    Ok(())
}
