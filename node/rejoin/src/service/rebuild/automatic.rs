//! Asks the cluster for an order when a server cannot be rewound or lacks the writer's log, on a host
//! that has opted in.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::ensure;
use quorumsql_proto::admin::RebuildOrder;
use quorumsql_topology::promotion::ReplicaFault;
use quorumsql_topology::promotion::rebuild::Event;
use quorumsql_topology::rejoin::{HostAction, HostView, LocalServer, Standing, next_action};

use crate::service::host::Host;
use crate::service::{RetryTimer, Service, set_status};

/// The attempts at one action after which a rejoin counts as impossible.
const MAX_ATTEMPTS: u32 = 3;
/// The time that a running former primary has to become a replica. GTIDs prove that MySQL and
/// MariaDB cannot, but only time shows it of PostgreSQL.
const MYSQL_PATIENCE: Duration = Duration::from_secs(3);
const PGSQL_PATIENCE: Duration = Duration::from_secs(60);
/// The time for which the cluster must keep finding that a standby lacks WAL. Its archive may only
/// be down for a moment.
const ARCHIVE_PATIENCE: Duration = Duration::from_secs(20);
const DAY_MS: u64 = 86_400_000;

/// The file with the times of the last day's automatic rebuilds.
const TIMES: &str = "automatic-rebuilds.json";

/// The signs that a server cannot come back with its own data.
#[derive(Default)]
pub(crate) struct Automatic {
    /// The rejoin's last action, and how often it was tried.
    tried: Option<(HostAction, u32)>,
    running_since: Option<Instant>,
    backoff: RetryTimer,
}

impl Automatic {
    pub(crate) fn count(&mut self, action: HostAction) {
        if action != HostAction::Finish {
            let before = self.tried.filter(|(last, _)| *last == action);
            self.tried = Some((
                action,
                before.map_or(1, |(_, count)| count.saturating_add(1)),
            ));
        }
    }

    fn event(&mut self, view: HostView, patience: Duration, now: Instant) -> Option<Event> {
        let is_replaced = view.standing == Some(Standing::Replaced);
        let lacks_log =
            view.standing == Some(Standing::Replica) && view.fault == Some(ReplicaFault::LacksLog);
        if !is_replaced && !lacks_log && !view.may_rewind_standby() {
            *self = Self::default();
            return None;
        }
        if view.server == LocalServer::Attachable && !view.may_rewind_standby() {
            return (now >= *self.running_since.get_or_insert(now) + patience)
                .then_some(Event::Stranded);
        }
        self.running_since = None;
        let (action, count) = self.tried?;
        (count >= MAX_ATTEMPTS && next_action(view) == Some(action)).then_some(Event::CannotRejoin)
    }
}

/// Forgets the `times` that are a day old, and tells whether another rebuild is allowed.
fn is_allowed(times: &mut Vec<u64>, now_ms: u64, per_day: u8) -> bool {
    times.retain(|time| now_ms.abs_diff(*time) < DAY_MS);
    times.len() < usize::from(per_day)
}

impl Service<'_> {
    /// Asks for an order if one is due, and returns whether there is one now.
    pub(in crate::service) async fn rebuild_if_hopeless(
        &mut self,
        host: &Host<'_>,
        view: HostView,
    ) -> bool {
        let patience = match view.fault {
            _ if !self.is_postgres() => MYSQL_PATIENCE,
            Some(ReplicaFault::LacksLog) => ARCHIVE_PATIENCE,
            _ => PGSQL_PATIENCE,
        };
        let now = Instant::now();
        let is_due = self.config.rebuild.automatic_per_day > 0
            && self.cluster.order().is_none()
            && !self.cluster.writer().is_empty()
            && !self.automatic.backoff.is_waiting(now);
        let Some(event) = self.automatic.event(view, patience, now).filter(|_| is_due) else {
            return false;
        };
        if let Err(error) = self.request(host, event).await {
            self.automatic.backoff.count(Instant::now());
            let text = format!("no automatic rebuild: {error:#}");
            tracing::warn!("{text}");
            set_status(&text);
            return false;
        }
        self.automatic = Automatic::default();
        true
    }

    async fn request(&mut self, host: &Host<'_>, event: Event) -> anyhow::Result<()> {
        let now_ms = u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?;
        let mut times: Vec<u64> = self.state.read(TIMES)?;
        let per_day = self.config.rebuild.automatic_per_day;
        ensure!(
            is_allowed(&mut times, now_ms, per_day),
            "automatic_per_day = {per_day} is used up"
        );
        host.require_own_address()?;
        let _lock = self.state.lock()?;
        // The rebuild counts unless a quorum says that it has not begun.
        self.state.write(TIMES, &[&times[..], &[now_ms]].concat())?;
        let order = RebuildOrder {
            id: now_ms,
            is_automatic: true,
            source: self.cluster.writer().into(),
            ..RebuildOrder::default()
        };
        let outcome = self.begin(host, &order, event).await;
        if self.cluster.standing().is_some() && self.cluster.order().is_none() {
            self.state.write(TIMES, &times)?;
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_all_faults_of_a_running_replica_only_a_missing_log_asks() {
        for (fault, standing, expected) in [
            (
                ReplicaFault::LacksLog,
                Standing::Replica,
                Some(Event::Stranded),
            ),
            (ReplicaFault::LacksLog, Standing::Exempt, None),
            (ReplicaFault::PastFork, Standing::Replica, None),
            (ReplicaFault::CannotConnect, Standing::Replica, None),
        ] {
            let view = HostView {
                fault: Some(fault),
                ..HostView::new(LocalServer::Attachable, false, Some(standing))
            };
            let mut signs = Automatic::default();
            let now = Instant::now();
            assert_eq!(signs.event(view, ARCHIVE_PATIENCE, now), None);
            let event = signs.event(view, ARCHIVE_PATIENCE, now + ARCHIVE_PATIENCE);
            assert_eq!(event, expected, "{fault}");
        }
    }

    #[test]
    fn only_a_replaced_server_that_keeps_failing_asks_and_only_so_often() {
        let mut signs = Automatic::default();
        let now = Instant::now();
        let view = |server, standing| HostView::new(server, true, Some(standing));
        let rewinding = view(LocalServer::Rewinding, Standing::Replaced);
        for _ in 0..MAX_ATTEMPTS {
            assert_eq!(signs.event(rewinding, MYSQL_PATIENCE, now), None);
            signs.count(HostAction::Discard);
        }
        for (server, standing, seconds, expected) in [
            (
                LocalServer::Rewinding,
                Standing::Replaced,
                0,
                Some(Event::CannotRejoin),
            ),
            (LocalServer::Restored, Standing::Replaced, 0, None),
            (LocalServer::Attachable, Standing::Replaced, 0, None),
            (
                LocalServer::Attachable,
                Standing::Replaced,
                3,
                Some(Event::Stranded),
            ),
            (LocalServer::Attachable, Standing::Exempt, 9, None),
            (LocalServer::Attachable, Standing::Unproven, 20, None),
            (LocalServer::Rewinding, Standing::Replaced, 20, None),
        ] {
            let at = now + Duration::from_secs(seconds);
            assert_eq!(
                signs.event(view(server, standing), MYSQL_PATIENCE, at),
                expected
            );
        }
        let mut times = vec![0, 5];
        assert!(!is_allowed(&mut times, DAY_MS - 1, 2) && is_allowed(&mut times, DAY_MS, 2));
    }
}
