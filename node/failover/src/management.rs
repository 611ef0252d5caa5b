//! The leader's record of whether this cluster manages a domain, and the commands that depend on it.
//!
//! Each change is a decision, and the next leader reads the newest from the history. A cluster that
//! was never restored and has never met another needs no such decision.

use std::time::{Duration, Instant};

use quorumsql_raft::Consensus;
use quorumsql_topology::DomainId;
use quorumsql_topology::decide::{Alert, AlertKind};
use quorumsql_topology::management::{Management, Watch};
use quorumsql_topology::promotion::Promotion;
use rusqlite::{OptionalExtension as _, params};

use crate::command::{Action, CommandError};

/// How long a takeover keeps its claim against another cluster's. The claim of a dead cluster
/// lapses sooner.
const INSIST_TIME: Duration = Duration::from_secs(15);

/// A backup brings along the decisions of the former cluster, which do not count.
const NEWEST: &str = "SELECT action FROM main.failover_decisions \
    WHERE action IN ('manage', 'yield', 'take_over') AND protocol = ?1 AND writer_hostgroup = ?2 \
    AND result = 'committed' AND evidence ->> 'cluster' = ?3 ORDER BY seq DESC LIMIT 1";

/// Only an executor lists synchronous replicas.
const HAS_LISTED: &str = "SELECT EXISTS (SELECT 1 FROM main.failover_decisions \
    WHERE action = 'add_acker' AND protocol = ?1 AND writer_hostgroup = ?2)";

/// Who manages a domain, as far as the leader knows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Status {
    pub(crate) management: Management,
    pub(crate) alert: Option<Alert>,
    /// Set from a `FAILOVER TAKE OVER` until no other cluster claims a server.
    pub(crate) insists_until: Option<Instant>,
    /// See [`Watch::is_newcomer`].
    pub(crate) is_newcomer: bool,
}

impl Status {
    /// The status before any look at the servers.
    pub(crate) fn new(id: DomainId, management: Management) -> Self {
        let now = Instant::now();
        Self {
            management,
            alert: Watch::new(management, now).alert(id, now),
            insists_until: None,
            is_newcomer: false,
        }
    }

    /// The status after a change to `management` is committed.
    pub(crate) fn committed(id: DomainId, management: Management) -> Self {
        let is_takeover = management == Management::TakenOver;
        Self {
            insists_until: is_takeover.then(|| Instant::now() + INSIST_TIME),
            ..Self::new(id, management)
        }
    }

    pub(crate) fn is_taking_over(&self) -> bool {
        self.insists_until.is_some_and(|end| Instant::now() < end)
    }
}

/// The action in the history for a change to `management`.
pub(crate) fn action(management: Management) -> &'static str {
    match management {
        Management::Watching | Management::Yielded => "yield",
        Management::Managing => "manage",
        Management::TakenOver => "take_over",
    }
}

/// The status with which a leader begins; `None` if the history cannot be read.
pub(crate) async fn recorded(
    consensus: Consensus,
    id: DomainId,
    promotion: &Promotion,
) -> Option<Status> {
    // A restore and a yield both clear these, and only an executor sets them.
    let has_executed = promotion.protected || promotion.step.is_some();

    let is_restored = consensus.identity().is_restored();
    if has_executed && !is_restored {
        return Some(Status::new(id, Management::Managing));
    }
    let reading = quorumsql_tasks::spawn_blocking(move || {
        let reader = consensus.reader()?;
        let protocol = id.protocol_name();
        let key = params![protocol, id.writer.0, consensus.identity().cluster_id];
        let newest = reader.query_row(NEWEST, key, |row| row.get::<_, String>(0));
        let key = params![protocol, id.writer.0];
        let has_listed: bool = reader.query_row(HAS_LISTED, key, |row| row.get(0))?;
        newest.optional().map(|newest| (newest, has_listed))
    });
    let (newest, has_listed) = reading
        .await
        .ok()?
        .inspect_err(|error| tracing::warn!(%error, "the failover history is unreadable"))
        .ok()?;
    let management = match newest.as_deref() {
        Some("take_over") => Management::TakenOver,
        _ if has_executed => Management::Managing,
        Some("yield") => Management::Yielded,
        None if is_restored => Management::Watching,
        _ => Management::Managing,
    };
    Some(Status {
        is_newcomer: !is_restored && newest.is_none() && !has_listed,
        ..Status::new(id, management)
    })
}

/// The refusal of anything that a drill would change outside itself.
pub(crate) fn refusal_in_drill() -> CommandError {
    CommandError::Refused {
        reason: "drill".into(),
        text: "this cluster is a drill, which changes no server; for a real recovery, restore the \
               backup again without --drill"
            .into(),
    }
}

/// Whether an alert says that this cluster leaves the domain's servers alone.
pub(crate) fn is_passive(alert: &str) -> bool {
    matches!(
        alert.parse(),
        Ok(AlertKind::Watching | AlertKind::NotManaging)
    )
}

/// Whether `action` is work for the executor or for a host's service, in a managed domain.
pub(crate) fn changes_servers(action: &Action) -> bool {
    matches!(
        action,
        Action::Switchover { .. }
            | Action::Promote { .. }
            | Action::Cutover { .. }
            | Action::Rebuild { .. }
    )
}
