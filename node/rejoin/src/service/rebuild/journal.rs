//! The host's durable record of its last rebuild, and the task that follows from it.

use quorumsql_proto::admin::RebuildOrder;
use quorumsql_topology::promotion::rebuild::Stage;
use serde::{Deserialize, Serialize};

use crate::rebuild::places::Plan;
use crate::service::state::State;

const FILE: &str = "rebuild.json";

/// The work that has begun. Each phase is recorded before its work, which can be repeated.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// The data is untouched.
    Stopping,
    SettingAside,
    /// The old data makes room for the copy.
    Discarding,
    Copying,
    Copied,
    /// The cluster knows of the copy.
    Started,
    /// The copy is in use, and the old data awaits an operator.
    Keeping,
    PuttingBack,
    #[default]
    Ended,
}

impl Phase {
    /// Whether the data directory may hold only part of a server.
    pub(crate) fn is_incomplete(self) -> bool {
        matches!(
            self,
            Self::SettingAside | Self::Discarding | Self::Copying | Self::PuttingBack
        )
    }

    /// Whether the data directory has a copy that has not been in use yet.
    pub(crate) fn is_new(self) -> bool {
        matches!(self, Self::Copied | Self::Started)
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Journal {
    /// The id of the order.
    pub(super) id: u64,
    pub(crate) phase: Phase,
    pub(super) plan: Plan,
    /// The writer that is copied.
    pub(super) source: String,
    /// The host has asked for the order itself.
    #[serde(default)]
    pub(super) is_requested: bool,
}

/// The service's next piece of work for a rebuild.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Task {
    /// Makes the checks, and asks the cluster to take the server out of use.
    Begin,
    /// Waits for the cluster.
    Wait,
    Stop,
    SetAside,
    Discard,
    Copy,
    /// Tells the cluster of the copy.
    Announce,
    Start,
    /// Deletes the old data, unless it may be wanted.
    Finish,
    /// Reminds of the old data until it is gone.
    Keep,
    /// Puts the old data back, if nothing has taken its place.
    Withdraw,
    /// Tells the cluster that the host does no more for the order.
    End,
}

impl Journal {
    pub(in crate::service) fn load(state: &State) -> anyhow::Result<Self> {
        state.read(FILE)
    }

    pub(super) fn enter(&mut self, phase: Phase, state: &State) -> anyhow::Result<()> {
        self.phase = phase;
        state.write(FILE, &*self)
    }

    /// The directories that have old data, as a list for the operator.
    pub(super) fn old_data(&self) -> Option<String> {
        let places = self.plan.places.iter().filter(|it| it.has_old_data());
        let names: Vec<_> = places.map(|it| it.aside.to_string_lossy()).collect();
        (!names.is_empty()).then(|| names.join(", "))
    }

    /// The next task, given a quorum's answer.
    pub(super) fn task(&self, order: Option<&RebuildOrder>) -> Option<Task> {
        // Any host can ask for an automatic order in this host's name, and with any id.
        let is_data_untouched = matches!(self.phase, Phase::Stopping | Phase::Ended);
        let is_unasked = order.is_some_and(|order| order.is_automatic) && !self.is_requested;
        let is_own =
            order.is_some_and(|order| order.id == self.id) && !(is_unasked && is_data_untouched);
        if !is_own && self.phase != Phase::Ended {
            return Some(Task::Withdraw);
        }
        let order = order?;
        let Ok(stage) = order.stage.parse::<Stage>() else {
            return Some(Task::Wait);
        };
        Some(match (stage, self.phase) {
            (Stage::Ordered, _) if order.source.is_empty() => Task::Wait,
            (Stage::Ordered, Phase::Ended) if !is_own && !order.is_automatic => Task::Begin,
            (Stage::Ordered, Phase::Stopping) => Task::Begin,
            (_, Phase::Ended) => Task::End,
            (Stage::Copy, Phase::Copied) => Task::Announce,
            (Stage::Copy, _) if !order.waits_for.is_empty() => Task::Wait,
            (Stage::Copy, Phase::Stopping) => Task::Stop,
            (Stage::Copy, Phase::SettingAside) => Task::SetAside,
            (Stage::Copy, Phase::Discarding) => Task::Discard,
            (Stage::Copy, Phase::Copying | Phase::Started) => Task::Copy,
            (Stage::Start, Phase::Copied | Phase::Started) => Task::Start,
            (Stage::Streams, Phase::Copied | Phase::Started) => Task::Finish,
            (Stage::Streams, Phase::Keeping) => Task::Keep,
            _ => Task::Withdraw,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_automatic_order_stops_the_server_only_if_the_host_has_asked_for_it() {
        for (phase, is_requested, id, stage, expected) in [
            (Phase::Stopping, true, 1, "copy", Task::Stop),
            (Phase::Stopping, true, 2, "copy", Task::Withdraw),
            // An operator has withdrawn the order with this id a moment ago.
            (Phase::Stopping, false, 1, "copy", Task::Withdraw),
            (Phase::Ended, true, 1, "copy", Task::End),
            (Phase::Ended, true, 2, "copy", Task::End),
            (Phase::Ended, true, 2, "ordered", Task::End),
        ] {
            let journal = Journal {
                id: 1,
                phase,
                is_requested,
                ..Journal::default()
            };
            let order = RebuildOrder {
                id,
                stage: stage.into(),
                is_automatic: true,
                source: "a:1".into(),
                ..RebuildOrder::default()
            };
            assert_eq!(
                journal.task(Some(&order)),
                Some(expected),
                "{phase:?} {order:?}"
            );
        }
    }

    #[test]
    fn after_any_interruption_only_the_same_order_without_an_obstacle_changes_data() {
        use Phase::{
            Copied, Copying, Discarding, Ended, Keeping, PuttingBack, SettingAside, Started,
            Stopping,
        };
        for phase in [
            Stopping,
            SettingAside,
            Discarding,
            Copying,
            Copied,
            Started,
            Keeping,
            PuttingBack,
            Ended,
        ] {
            let journal = Journal {
                id: 1,
                phase,
                ..Journal::default()
            };
            assert_eq!(
                journal.task(None),
                (phase != Ended).then_some(Task::Withdraw)
            );
            for stage in ["ordered", "copy", "start", "streams", "later"] {
                for (id, waits_for) in [(1, ""), (1, "a writer"), (2, "")] {
                    let order = RebuildOrder {
                        id,
                        stage: stage.into(),
                        source: "a:1".into(),
                        waits_for: waits_for.into(),
                        ..RebuildOrder::default()
                    };
                    let is_right = match journal.task(Some(&order)).unwrap() {
                        Task::Stop | Task::SetAside | Task::Discard => {
                            (id, stage, waits_for) == (1, "copy", "")
                        }
                        Task::Copy => {
                            (id, stage, waits_for) == (1, "copy", "")
                                && [Copying, Started].contains(&phase)
                        }
                        Task::Finish => (id, stage) == (1, "streams") && phase.is_new(),
                        Task::Announce | Task::Start => id == 1 && phase.is_new(),
                        Task::Begin => {
                            stage == "ordered" && [(1, Stopping), (2, Ended)].contains(&(id, phase))
                        }
                        Task::End => phase == Ended,
                        Task::Wait | Task::Keep | Task::Withdraw => true,
                    };
                    assert!(is_right, "{phase:?} {order:?}");
                }
            }
        }
    }
}
