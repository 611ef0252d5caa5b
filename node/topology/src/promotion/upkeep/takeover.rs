//! Gives the executor's settings to replicas that work with their own: one replica at a time, and
//! only if it then streams. The other rules leave such a replica alone until that has succeeded.

use std::collections::BTreeSet;
use std::time::Duration;

use quorumsql_types::ServerAddress;

use super::{Upkeep, keeps_up};
use crate::promotion::memory::Topic;
use crate::promotion::{
    Exposure, FileTrial, Inspection, Memory, Operation, ReplayWait, Situation, Work, bystanders,
    slots,
};

/// How long a replica may be without a connection, and still count as working.
const TIME_TO_RECONNECT: Duration = Duration::from_secs(2);

/// The replicas whose replication works, and is not known to work with the executor's settings.
pub(super) fn untried<'a>(
    situation: &Situation<'a>,
    memory: &mut Memory,
    writer: &ServerAddress,
    own: &Inspection,
) -> BTreeSet<&'a ServerAddress> {
    let promotion = situation.promotion();
    let is_pgsql = situation.is_pgsql();
    let is_untried = |(server, replica): &(&ServerAddress, &Inspection)| {
        let Some(link) = replica.source.as_ref().filter(|_| !replica.is_writable) else {
            return false;
        };
        let is_acker = promotion.ackers.contains(*server);
        // A promotion waits for no trial, and a relay log may hold the only copy of a commit.
        if promotion.step.is_some() || is_acker && !is_pgsql || replica.gap(own).is_some() {
            return false;
        }
        let is_left_behind = link.address == **server || situation.is_former_writer(&link.address);
        let is_attached = memory.repeats.is_attached(server);
        if memory.repeats.is_put_back(server) {
            true
        } else if !link.is_running || is_left_behind {
            false
        } else if link.is_receiving {
            link.address != *writer || !replica.confirms && (is_pgsql || !is_attached)
        } else {
            !is_acker
                && !is_attached
                && memory.note(server, Topic::Reconnecting, situation.now) < TIME_TO_RECONNECT
        }
    };
    situation
        .answers()
        .filter(is_untried)
        .map(|(server, _)| server)
        .collect()
}

impl Upkeep<'_> {
    /// Takes over the next replica.
    pub(super) fn take_over(&self) -> Option<Work> {
        let mut due = (self.untried.iter())
            .filter(|server| self.wants(server))
            .map(|server| ((*server).clone(), Operation::TakeOver(self.writer.clone())));
        Some(Work {
            afterwards: vec![due.find(|one| !self.memory.is_cooling_down(one))?],
            ..Work::default()
        })
    }

    /// Takes over a standby again that has the password in its settings, so that it tries a password
    /// file. A trial that fails interrupts replication for longer, so a mere guess needs another
    /// replica that confirms meanwhile.
    pub(super) fn try_password_file(&self) -> Option<Work> {
        let situation = self.situation;
        if !situation.is_automatic() || self.well().count() < self.promotion.ackers.len() {
            return None;
        }
        let is_due = |(server, standby): &(&ServerAddress, &Inspection)| {
            let is_delayed = standby.replay_wait == Some(ReplayWait::Delay);
            let is_affordable = match standby.exposure {
                // A delayed standby connects anew only later, and then asks for WAL from its replay
                // position. If the writer has removed that WAL, the standby first replays all that it
                // has, and only its slot keeps the WAL that is written meanwhile.
                Some(Exposure::InSetting(Some(FileTrial::Expected))) => {
                    !is_delayed || slots::outlasts_replay(self.own, server, standby)
                }
                Some(Exposure::InSetting(Some(FileTrial::Guessed))) => {
                    !is_delayed && self.well().any(|(other, _)| other != *server)
                }
                _ => false,
            };
            let is_current = standby.hold.is_none() && keeps_up(standby, self.writer, self.memory);
            is_affordable
                && is_current
                && standby.receives_from(self.writer)
                && situation.exemption(server).is_none()
        };
        let (server, _) = situation.answers().find(is_due)?;
        Some(Work {
            afterwards: vec![(server.clone(), Operation::TakeOver(self.writer.clone()))],
            ..Work::default()
        })
    }

    /// Whether an untried replica should confirm commits, or has the wrong source.
    fn wants(&self, server: &ServerAddress) -> bool {
        let situation = self.situation;
        situation.answer(server).is_some_and(|replica| {
            let is_due = if replica.receives_from(self.writer) {
                situation.objection(server).is_none() && keeps_up(replica, self.writer, self.memory)
            } else {
                let receives = replica
                    .source
                    .as_ref()
                    .is_some_and(|link| link.is_receiving);
                situation.exemption(server).is_none()
                    && (receives || self.memory.repeats.is_put_back(server))
            };
            is_due
                && replica.hold.is_none()
                && !bystanders::is_replaying(situation, server, replica)
                && replica.can_follow(self.own)
        })
    }

    /// Whether a replica can be made to confirm now. Otherwise it would enter and leave the
    /// synchronous replicas in a loop.
    pub(super) fn may_enlist(&self, server: &ServerAddress, replica: &Inspection) -> bool {
        let is_paused = |attach| self.memory.repeats.is_paused(server, &attach);
        !self.untried.contains(server) && !self.enlistment(replica).is_some_and(is_paused)
    }
}
