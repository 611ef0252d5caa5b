//! Chooses the next action of the service on a database host.

use super::Standing;
use crate::promotion::ReplicaFault;

/// The database server, as its host shows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LocalServer {
    /// The server is starting or stopping, or something else works in its data directory.
    Busy,
    /// The server runs, and the executor can attach it by SQL.
    Attachable,
    /// The server runs, and cannot become a replica by SQL: a PostgreSQL primary, or a MySQL or
    /// MariaDB with commits that wait.
    Primary,
    /// MySQL or MariaDB neither answers nor works. A frozen PostgreSQL shows as what it was.
    Frozen,
    /// The server does not run.
    Down {
        /// The server ended without a shutdown, so nobody has stopped it on purpose.
        has_crashed: bool,
        /// The server's last commits must be discarded before the server starts.
        needs_discard: bool,
        /// The server is a PostgreSQL primary. MySQL and MariaDB start read-only.
        starts_writable: bool,
    },
    /// The server does not run, and its files are half rewound.
    Rewinding,
    /// An operator has put a backup in the server's place, whose recovery has not ended.
    Restored,
}

/// The service's knowledge of its host and of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct HostView {
    /// The server's state, observed before the cluster was asked.
    pub server: LocalServer,
    /// The service has begun to bring the server back, perhaps in an earlier process.
    pub has_begun: bool,
    /// The cluster's answer; `None` if no quorum has answered.
    pub standing: Option<Standing>,
    /// The cluster's diagnosis of a replica that is out of use.
    pub fault: Option<ReplicaFault>,
    /// The fork that a PostgreSQL standby is past. `None` too while the cluster allows no repair.
    pub fork: Option<Fork>,
}

/// A fork between a standby's timeline and the writer's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fork {
    /// Promotions without `FORCE` have made the fork, so no WAL after the fork was acknowledged.
    Lossless,
    /// `FORCE` has made the fork, or the failover history does not go back to the fork.
    Unproven,
}

impl HostView {
    /// The view of a server without a known fault.
    pub const fn new(server: LocalServer, has_begun: bool, standing: Option<Standing>) -> Self {
        Self {
            server,
            has_begun,
            standing,
            fault: None,
            fork: None,
        }
    }

    /// Whether the server runs as the writer, or as a replica that needs no rewind.
    pub fn is_in_use(self) -> bool {
        let runs = matches!(self.server, LocalServer::Attachable | LocalServer::Primary);
        let has_role = matches!(
            self.standing,
            Some(Standing::Replica | Standing::Replaceable | Standing::Needed)
        );
        runs && has_role && self.fork.is_none()
    }

    /// Whether the server is a standby that the service may rewind.
    pub fn may_rewind_standby(self) -> bool {
        let is_allowed = matches!(self.standing, Some(Standing::Replica | Standing::Replaced));
        is_allowed && self.fork == Some(Fork::Lossless)
    }
}

/// A step of the service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HostAction {
    /// Stops PostgreSQL; kills MySQL and MariaDB, whose shutdown could acknowledge waiting commits.
    Stop,
    /// Rewinds PostgreSQL; lets MariaDB's crash recovery drop the commits that waited.
    Discard,
    /// Starts the server.
    Start,
    /// Clears the mark that the service has begun, because the server runs correctly.
    Finish,
}

/// The service's next action, if any. Each action needs a new answer from the cluster.
pub fn next_action(view: HostView) -> Option<HostAction> {
    use LocalServer::{Attachable, Down, Frozen, Primary, Rewinding};
    if view.may_rewind_standby() {
        return next_for_rewind(view);
    }
    match (view.server, view.standing) {
        (Attachable, _) => view.has_begun.then_some(HostAction::Finish),
        (Primary | Frozen, Some(Standing::Replaced)) => Some(HostAction::Stop),
        (Primary, Some(_)) => view.has_begun.then_some(HostAction::Finish),
        (Rewinding, Some(Standing::Replaced)) => view.has_begun.then_some(HostAction::Discard),
        (
            Down {
                has_crashed,
                needs_discard,
                starts_writable,
            },
            Some(standing),
        ) if has_crashed || view.has_begun => match standing {
            Standing::Replaced if needs_discard => Some(HostAction::Discard),
            Standing::Replaced | Standing::Needed => Some(HostAction::Start),
            // A replica that somebody has promoted would be a second primary.
            Standing::Replica => (!starts_writable).then_some(HostAction::Start),
            Standing::Replaceable | Standing::Exempt | Standing::Unproven => None,
        },
        _ => None,
    }
}

/// The next action for a standby that is past a lossless fork. After the rewind, the standby is past
/// no fork, and is started like any replica.
fn next_for_rewind(view: HostView) -> Option<HostAction> {
    match view.server {
        LocalServer::Attachable => Some(HostAction::Stop),
        LocalServer::Down { has_crashed, .. } if has_crashed => Some(HostAction::Discard),
        LocalServer::Down { .. } | LocalServer::Rewinding => {
            view.has_begun.then_some(HostAction::Discard)
        }
        LocalServer::Busy | LocalServer::Frozen | LocalServer::Primary | LocalServer::Restored => {
            None
        }
    }
}

/// Whether the start of a server should wait for the cluster. Only MariaDB's first start after a
/// crash can drop commits, and dropping is allowed only once the server is replaced.
pub fn start_waits(view: HostView, is_mariadb: bool) -> bool {
    let needs_discard = matches!(
        view.server,
        LocalServer::Down {
            needs_discard: true,
            ..
        }
    );
    is_mariadb && needs_discard && matches!(view.standing, None | Some(Standing::Replaceable))
}

#[cfg(test)]
mod tests {
    use super::HostAction::{Discard, Finish, Start, Stop};
    use super::LocalServer::{Attachable, Busy, Frozen, Primary, Restored, Rewinding};
    use super::Standing::{Exempt, Needed, Replaceable, Replaced, Replica, Unproven};
    use super::*;

    const fn down(has_crashed: bool, needs_discard: bool) -> LocalServer {
        LocalServer::Down {
            has_crashed,
            needs_discard,
            starts_writable: needs_discard,
        }
    }

    fn view(server: LocalServer, has_begun: bool, standing: Option<Standing>) -> HostView {
        HostView::new(server, has_begun, standing)
    }

    #[test]
    fn a_standby_is_rewound_only_across_a_lossless_fork_and_with_the_clusters_consent() {
        for (server, has_begun, expected) in [
            (Attachable, false, Some(Stop)),
            (down(false, false), true, Some(Discard)),
            (down(true, false), false, Some(Discard)),
            (Rewinding, true, Some(Discard)),
            (down(false, false), false, None),
            (Busy, true, None),
        ] {
            let action = |standing, fork| {
                next_action(HostView {
                    fault: Some(ReplicaFault::PastFork),
                    fork: Some(fork),
                    ..view(server, has_begun, standing)
                })
            };
            assert_eq!(
                action(Some(Replica), Fork::Lossless),
                expected,
                "{server:?}"
            );
            let refused = [
                action(Some(Replica), Fork::Unproven),
                action(Some(Exempt), Fork::Lossless),
                action(None, Fork::Lossless),
            ];
            let is_harmless = |action: &Option<HostAction>| !matches!(action, Some(Stop | Discard));
            assert!(refused.iter().all(is_harmless), "{server:?}");
        }
    }

    #[test]
    fn a_replaced_server_is_stopped_cleaned_and_started_unless_an_operator_has_stopped_it() {
        for (server, has_begun, expected) in [
            (Primary, false, Some(Stop)),
            (Frozen, false, Some(Stop)),
            (Rewinding, true, Some(Discard)),
            (Rewinding, false, None),
            (Restored, true, None),
            (Busy, true, None),
            (down(false, true), true, Some(Discard)),
            (down(false, false), true, Some(Start)),
            (Attachable, true, Some(Finish)),
            (Attachable, false, None),
            (down(true, true), false, Some(Discard)),
            (down(true, false), false, Some(Start)),
            (down(false, true), false, None),
            (down(false, false), false, None),
        ] {
            let action = next_action(view(server, has_begun, Some(Replaced)));
            assert_eq!(action, expected, "{server:?} {has_begun}");
        }
    }

    #[test]
    fn any_other_answer_only_starts_a_crashed_server_that_is_wanted() {
        let answers = [Replaceable, Needed, Replica, Exempt, Unproven].map(Some);
        for (server, has_begun, wanted) in [
            (down(true, true), false, &[Needed][..]),
            (down(false, true), true, &[Needed]),
            (down(true, false), false, &[Needed, Replica]),
            (down(false, true), false, &[]),
            (down(false, false), false, &[]),
            (Primary, false, &[]),
            (Frozen, false, &[]),
            (Rewinding, true, &[]),
            (Restored, true, &[]),
        ] {
            for standing in answers.into_iter().chain([None]) {
                let view = view(server, has_begun, standing);
                let is_wanted = standing.is_some_and(|it| wanted.contains(&it));
                assert_eq!(next_action(view), is_wanted.then_some(Start), "{view:?}");
            }
        }
    }

    #[test]
    fn only_a_crashed_mariadb_waits_and_not_for_a_cluster_that_needs_it() {
        let crashed = down(true, true);
        for (server, standing, is_mariadb, waits) in [
            (crashed, None, true, true),
            (crashed, Some(Replaceable), true, true),
            (crashed, Some(Needed), true, false),
            (crashed, Some(Replica), true, false),
            (crashed, None, false, false),
            (down(false, false), None, true, false),
        ] {
            let view = view(server, false, standing);
            assert_eq!(start_waits(view, is_mariadb), waits, "{view:?}");
        }
    }
}
