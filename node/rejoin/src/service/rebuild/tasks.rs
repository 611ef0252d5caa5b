//! The tasks of a rebuild. Each ends by recording the next phase, or by telling the cluster.

use anyhow::{anyhow, bail, ensure};
use quorumsql_proto::admin::RebuildOrder;
use quorumsql_topology::promotion::rebuild::{Event, KEEPS_OLD_DATA, slot_name};
use quorumsql_topology::rejoin::{LocalServer, Standing};

use super::journal::{Journal, Phase};
use super::start::Watch;
use crate::rebuild::Step;
use crate::rebuild::places::{Place, Plan};
use crate::service::host::{self, Host};
use crate::service::{RetryTimer, Service, mysql, orphans, pgsql};

/// Each copy is a burden for the writer.
const MAX_FAILED_COPIES: u32 = 8;

/// Why the old data is likely to be wanted, so that only an operator may order the rebuild.
fn doubt(order: &RebuildOrder, plan: &Plan) -> Option<String> {
    let of_cluster = Some(order.reason_to_keep.clone()).filter(|it| !it.is_empty());
    plan.doubt.clone().or(of_cluster)
}

/// Why the old data must not be deleted.
fn reason_to_keep(order: &RebuildOrder, plan: &Plan) -> Option<String> {
    let of_former_primary = (plan.may_have_writes)
        .then(|| "it was the primary, and may have taken writes since the failover".into());
    (doubt(order, plan).or(of_former_primary)).filter(|_| !order.discard)
}

impl Service<'_> {
    pub(super) async fn begin(
        &mut self,
        host: &Host<'_>,
        order: &RebuildOrder,
        event: Event,
    ) -> anyhow::Result<()> {
        let mut journal = Journal {
            id: order.id,
            source: order.source.clone(),
            is_requested: order.is_automatic,
            ..Journal::default()
        };
        journal.plan = self.survey(host, &journal).await?;
        self.check(order, &journal.plan)?;
        self.work(host, Step::Trial, &journal).await?;
        self.look_for_writes(host).await?;
        journal.enter(Phase::Stopping, &self.state)?;
        self.announce(order.id, event).await
    }

    /// Asks a running MySQL or MariaDB for commits of its own. Fails if the server is not the one
    /// that the order names.
    async fn look_for_writes(&mut self, host: &Host<'_>) -> anyhow::Result<()> {
        let runs = !self.is_postgres() && !host.processes()?.is_empty();
        if runs && self.observe(host).await?.server == LocalServer::Attachable {
            self.note_writes().await?;
        }
        Ok(())
    }

    /// Checks, before the old data is touched, that it and the copy can both be where they must.
    fn check(&self, order: &RebuildOrder, plan: &Plan) -> anyhow::Result<()> {
        if order.discard {
            return plan.require_room(Place::bytes);
        }
        let reason = reason_to_keep(order, plan);
        let advice = self.advice_to_discard();
        if let Some(reason) = doubt(order, plan).filter(|_| order.is_automatic) {
            bail!(
                "the old data may be wanted: {reason}. To do: run FAILOVER REBUILD '{}', which keeps it",
                self.config.server
            );
        }
        // pg_rewind or the host's command could delete what stays within the server's directories.
        let is_exposed =
            reason.is_some() && (self.is_postgres() || self.config.rebuild.command.is_some());
        if let Some(place) = plan
            .places
            .iter()
            .find(|it| it.keeps_within() && it.has_data())
            && (is_exposed || self.needs_empty_places())
        {
            let reason = reason.unwrap_or("the host's command needs an empty directory".into());
            bail!(
                "the old data cannot be moved out of the mount point {}, and {reason}. To do: save it elsewhere, and {advice}",
                place.path.display()
            );
        }
        self.require_room(plan)
    }

    fn require_room(&self, plan: &Plan) -> anyhow::Result<()> {
        plan.require_room(|_| 0).map_err(|error| {
            anyhow!(
                "{error:#}. To do: make room, or {}",
                self.advice_to_discard()
            )
        })
    }

    fn advice_to_discard(&self) -> String {
        format!(
            "give the old data up with FAILOVER REBUILD '{}' DISCARD",
            self.config.server
        )
    }

    /// PostgreSQL's tools refuse a directory with any entry.
    fn needs_empty_places(&self) -> bool {
        self.is_postgres() && self.config.rebuild.command.is_some()
    }

    pub(super) async fn stop_for_rebuild(
        &mut self,
        host: &Host<'_>,
        order: &RebuildOrder,
        journal: &mut Journal,
    ) -> anyhow::Result<()> {
        // The cluster has judged a former writer at the order, and a downtime may have passed since.
        let is_replaced = self.cluster.standing() == Some(Standing::Replaced);
        if is_replaced {
            self.look_for_writes(host).await?;
        }
        // A failover has changed the source since the trial.
        if journal.source != order.source {
            journal.source.clone_from(&order.source);
            self.work(host, Step::Trial, journal).await?;
        }
        if !host.processes()?.is_empty() {
            self.check(order, &journal.plan)?;
            self.tell("stopping the server".into(), false).await;
        }
        self.halt(host, journal).await?;
        // The files may have changed until now.
        journal.plan = self.survey(host, journal).await?;
        if is_replaced && self.has_written()? {
            journal.plan.doubt = Some("it has errant transactions from after the failover".into());
        }
        self.check(order, &journal.plan)?;
        journal.plan.require_not_in_use()?;
        if self.state.has_begun() {
            self.state.finish()?;
        }
        journal.enter(Phase::SettingAside, &self.state)
    }

    /// Makes sure that no server runs. A reboot may have started one in the middle of the rebuild.
    async fn halt(&mut self, host: &Host<'_>, journal: &Journal) -> anyhow::Result<()> {
        if !host.processes()?.is_empty() {
            self.work(host, Step::EndPrograms, journal).await?;
        }
        if self.is_postgres() {
            if !host.processes()?.into_iter().all(orphans::is_orphan) {
                pgsql::stop(host)?;
            }
            orphans::end(host)?;
        } else if !host.processes()?.is_empty() {
            mysql::kill(host)?;
        }
        self.config
            .stop_unit
            .as_deref()
            .map_or(Ok(()), host::run_command)?;
        ensure!(host.processes()?.is_empty(), "the server has started again");
        Ok(())
    }

    pub(super) async fn set_aside(
        &mut self,
        host: &Host<'_>,
        journal: &mut Journal,
    ) -> anyhow::Result<()> {
        self.halt(host, journal).await?;
        for place in journal
            .plan
            .places
            .iter()
            .filter(|it| !it.keeps_within() && it.has_data())
        {
            host.create_directory(&place.aside)?;
        }
        if let Err(error) = self.work(host, Step::SetAside, journal).await {
            self.work(host, Step::PutBack, journal).await?;
            journal.enter(Phase::Stopping, &self.state)?;
            return Err(error);
        }
        if let Some(paths) = journal.old_data() {
            tracing::info!("rebuild: the old data is set aside in {paths}");
        }
        journal.enter(Phase::Copying, &self.state)
    }

    pub(super) async fn make_room(
        &mut self,
        host: &Host<'_>,
        journal: &mut Journal,
    ) -> anyhow::Result<()> {
        self.tell("discarding the old data".into(), false).await;
        self.work(host, Step::Discard, journal).await?;
        journal.enter(Phase::Copying, &self.state)
    }

    pub(super) async fn copy(
        &mut self,
        host: &Host<'_>,
        order: &RebuildOrder,
        journal: &mut Journal,
    ) -> anyhow::Result<()> {
        ensure!(
            self.attempts.failed_copies < MAX_FAILED_COPIES,
            "{MAX_FAILED_COPIES} copies have failed; repeat the order when the cause is fixed. The last: {}",
            self.attempts.last_failure
        );
        journal.plan.require_not_moved_back()?;
        self.halt(host, journal).await?;
        if journal.phase != Phase::Copying {
            return journal.enter(Phase::Copying, &self.state);
        }
        self.work(host, Step::Wipe, journal).await?;
        let room = self.require_room(&journal.plan);
        let is_in_the_way = self.needs_empty_places()
            && journal
                .plan
                .places
                .iter()
                .any(|it| it.keeps_within() && it.has_old_data());
        let needs_room = room.is_err() || is_in_the_way || self.attempts.has_filled_disk;
        if order.discard && needs_room && journal.old_data().is_some() {
            return journal.enter(Phase::Discarding, &self.state);
        }
        room?;
        journal.source.clone_from(&order.source);
        self.tell(format!("copying from {}", order.source), false)
            .await;
        if let Err(error) = self.work(host, Step::Copy, journal).await {
            self.attempts.count_failed_copy(&error);
            self.attempts.has_filled_disk = journal.plan.is_full();
            self.halt(host, journal).await?;
            self.work(host, Step::Wipe, journal).await?;
            ensure!(
                !self.attempts.has_filled_disk,
                "no room: the copy has filled the disk ({error:#}). To do: make room, or {}",
                self.advice_to_discard()
            );
            return Err(error);
        }
        self.attempts.backoff = RetryTimer::default();
        self.attempts.watch = Watch::default();
        journal.enter(Phase::Copied, &self.state)
    }

    pub(super) async fn finish(
        &mut self,
        host: &Host<'_>,
        order: &RebuildOrder,
        journal: &mut Journal,
    ) -> anyhow::Result<()> {
        self.drop_slot(host, journal).await;
        journal.plan.doubt = reason_to_keep(order, &journal.plan);
        if journal.plan.doubt.is_none() {
            self.tell("the new copy streams; deleting the old data".into(), false)
                .await;
            self.work(host, Step::Discard, journal).await?;
        }
        self.work(host, Step::Tidy, journal).await?;
        journal.enter(Phase::Keeping, &self.state)
    }

    pub(super) async fn keep(&mut self, journal: &mut Journal) -> anyhow::Result<()> {
        let Some((paths, reason)) = journal.old_data().zip(journal.plan.doubt.as_ref()) else {
            return self.end(journal);
        };
        let progress = format!(
            "{KEEPS_OLD_DATA} in {paths}, because {reason}. To do: delete it when it is no longer wanted, or end this reminder with FAILOVER RELEASE '{}'",
            self.config.server
        );
        self.tell(progress, false).await;
        Ok(())
    }

    /// Without an order, whatever is in the server's directories may be an operator's work, and stays.
    pub(super) async fn withdraw(
        &mut self,
        host: &Host<'_>,
        journal: &mut Journal,
    ) -> anyhow::Result<()> {
        if journal.phase == Phase::Discarding {
            return self.make_room(host, journal).await;
        }
        if journal.phase.is_incomplete() {
            self.work(host, Step::EndPrograms, journal).await?;
            let has_copy =
                journal.phase == Phase::Copying && journal.plan.places.iter().any(Place::has_data);
            if !has_copy && host.processes()?.is_empty() {
                journal.enter(Phase::PuttingBack, &self.state)?;
                self.work(host, Step::PutBack, journal).await?;
                tracing::warn!("the order is withdrawn; the server's files are put back");
            }
        }
        if let Some(paths) = journal.old_data() {
            tracing::warn!("the order is withdrawn; the old data stays in {paths}");
        }
        self.drop_slot(host, journal).await;
        self.end(journal)
    }

    /// Drops the copy's slot on a PostgreSQL source. The executor does so too, but only while the
    /// domain is managed.
    async fn drop_slot(&mut self, host: &Host<'_>, journal: &Journal) {
        if self.is_postgres()
            && let Err(error) = self.work(host, Step::DropSlot, journal).await
        {
            tracing::warn!(
                "rebuild: the slot {} on {} is left to the cluster: {error:#}",
                slot_name(journal.id),
                journal.source
            );
        }
    }

    fn end(&self, journal: &mut Journal) -> anyhow::Result<()> {
        journal
            .plan
            .places
            .iter()
            .for_each(Place::remove_empty_aside);
        journal.enter(Phase::Ended, &self.state)
    }
}
