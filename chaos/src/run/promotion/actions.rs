//! The actions of the scenario. Each begins in a whole domain.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use quorumsql_basics::random::SeededRandom;

use super::Scenario;
use super::faults::Round;
use super::repairs::Standby;
use crate::site::{Host, servers_besides, set_archive_delays};

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Action {
    /// The writer's host dies while the rehearsal says `ready`.
    Crash,
    /// Replication stalls for 2 s, and then the writer's host dies.
    StalledCrash,
    /// The leader is cut off with the writer.
    Split,
    /// The writer and a replica crash, and only their services can start them.
    DoubleCrash,
    /// The writer's host dies and returns while the archive is down.
    ArchiveOutage,
    /// One to three random faults.
    Faults,
    /// A load that outruns wal_keep_size and the archive.
    BulkLoad,
    /// A planned switchover.
    Switchover,
    /// A switchover without the old writer's service.
    RejoinByHand,
    /// A replica restarts in a downtime.
    RestartReplica,
    /// The writer restarts in a downtime.
    RestartWriter,
    /// A replica is replaced by a clone of the writer.
    Clone,
    /// A running copy of a replica confirms commits.
    Copy,
    /// A replica is restored from the first backup.
    RestoreReplica,
    /// The domain is restored to a point in time.
    RestoreDomain,
    /// The executor gets a new password.
    Password,
    /// A replica is pointed at the other replica.
    Cascade,
    /// Synchronous replication is turned off on the writer.
    Asynchronous,
    /// A replica gets a setting that is unsafe for a writer.
    DriftSetting,
    /// A replica would refuse the others as followers.
    DriftFollowers,
    /// A replica refuses the application's user.
    DriftUser,
    /// A replica's replay is paused or delayed.
    DriftReplay,
    /// A forgotten slot or an errant transaction stays on a replica.
    DriftLeftover,
    /// A replica with wanted data is rebuilt, and its service is killed during the copy.
    Rebuild,
    /// An empty server is built; PostgreSQL by pgBackRest.
    RebuildEmpty,
    /// A host without data, service and row is added as the manual says.
    RebuildNewHost,
    /// All replicas lose their data, and are rebuilt.
    RebuildAll,
    /// A replica is rebuilt on a disk without room for two copies.
    RebuildFull,
    /// The disk fills up during the copy.
    RebuildFilling,
    /// The order is withdrawn during the copy.
    RebuildWithdrawn,
    /// The writer's host dies during the copy.
    RebuildFailover,
    /// The writer crashes, cannot rejoin, and is rebuilt without an operator.
    RebuildItself,
    /// The writer refuses a replica's login.
    BrokenConnection,
    /// A replica stops at a duplicate key, or its replay is paused.
    BrokenApplier,
    /// The writer removes WAL or binary logs that a stopped replica needs.
    BrokenLog,
    /// Like broken-log, on a host that rebuilds its server without an operator.
    BrokenLogItself,
    /// A replica has the last commits of a dead writer, and the new writer lacks them.
    BrokenFork,
    /// Like broken-fork, with a standby that has crashed. Only for PostgreSQL.
    BrokenForkCrashed,
    /// A replica has taken writes.
    BrokenWritable,
    /// A replica is replaced by a server of another cluster.
    BrokenIdentity,
}

/// Some are listed repeatedly, to be drawn more often.
const FAULTS: [Action; 9] = [
    Action::Crash,
    Action::Crash,
    Action::StalledCrash,
    Action::Split,
    Action::DoubleCrash,
    Action::ArchiveOutage,
    Action::Faults,
    Action::Faults,
    Action::Faults,
];

impl Action {
    /// A procedure and a fault for each round. The first round is always the same, and no procedure
    /// is drawn twice before all were drawn.
    pub(super) fn draw(seed: u64, rounds: usize) -> Vec<Self> {
        let mut dice = SeededRandom(seed);
        let mut procedures = Self::value_variants().to_vec();
        procedures.retain(|action| !FAULTS.contains(action));
        // Rebuilds change the layout of their hosts, and are played only by name.
        // So are broken replicas, which may end in a rebuild.
        for kind in ["rebuild", "broken"] {
            procedures.retain(|action| !action.to_string().starts_with(kind));
        }
        dice.shuffle(&mut procedures);
        let drawn = procedures
            .into_iter()
            .cycle()
            .map(|procedure| [procedure, dice.of(&FAULTS)]);
        let all = [[Self::BulkLoad, Self::StalledCrash]]
            .into_iter()
            .chain(drawn);
        all.take(rounds).flatten().collect()
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

impl Scenario {
    pub(super) async fn perform(&mut self, action: Action, writer: Host) -> anyhow::Result<()> {
        let mut replicas = servers_besides(writer);
        self.dice.shuffle(&mut replicas);
        let replica = replicas[0];
        let other = replicas[1];
        match action {
            Action::Crash => self.crash_when_ready(writer).await,
            Action::StalledCrash => self.play_round(Round::stalled_crash(), writer).await,
            Action::Split => self.play_round(Round::split(), writer).await,
            Action::DoubleCrash => self.crash_both(writer, replica).await,
            Action::ArchiveOutage => self.crash_without_archive(writer).await,
            Action::Faults => {
                let round = Round::random(&mut self.dice);
                self.play_round(round, writer).await
            }
            Action::BulkLoad => {
                set_archive_delays(Duration::from_secs(2), Duration::ZERO)?;
                writer.call(&["bulk_load"]).await
            }
            Action::Switchover => self.switch_over(replica).await,
            Action::RejoinByHand => self.rejoin_by_hand(writer, replica).await,
            Action::RestartReplica => self.maintain(replica, &["restart"]).await,
            Action::RestartWriter => self.restart_writer(writer).await,
            Action::Clone => self.maintain(replica, &["clone", writer.0]).await,
            Action::Copy => self.run_copy(replica, writer).await,
            Action::RestoreReplica => self.maintain(replica, &["restore_replica", writer.0]).await,
            Action::RestoreDomain => self.restore_domain(writer).await,
            Action::Rebuild => self.rebuild_wanted(replica, writer).await,
            Action::RebuildEmpty => self.rebuild_empty(replica).await,
            Action::RebuildNewHost => self.add_new_host(replica).await,
            Action::RebuildAll => self.rebuild_all(&replicas).await,
            Action::RebuildFilling => self.fill_disk_during_rebuild(replica, writer).await,
            Action::RebuildFull => self.rebuild_without_room(replica).await,
            Action::RebuildWithdrawn => self.withdraw_rebuild(replica, writer).await,
            Action::RebuildFailover => self.crash_during_rebuild(replica, writer).await,
            Action::RebuildItself => self.crash_beyond_rejoin(writer).await,
            Action::BrokenConnection => self.break_connection(replica, writer).await,
            Action::BrokenApplier => self.break_applier(replica, writer).await,
            Action::BrokenLog => self.break_log(replica, writer).await,
            Action::BrokenLogItself => self.break_log_and_wait(replica, writer).await,
            Action::BrokenFork => {
                let hosts = [writer, replica, other];
                self.break_by_fork(hosts, Standby::Running).await
            }
            Action::BrokenForkCrashed => {
                let hosts = [writer, replica, other];
                self.break_by_fork(hosts, Standby::Crashed).await
            }
            Action::BrokenWritable => self.break_by_writes(replica, writer).await,
            Action::BrokenIdentity => self.break_identity(replica).await,
            Action::Password => self.change_password(writer).await,
            Action::Cascade => replica.call(&["redirect", other.0]).await,
            Action::Asynchronous => writer.call(&["end_synchronous_commits"]).await,
            Action::DriftSetting => self.drift(replica, "drift_setting").await,
            Action::DriftFollowers => self.drift(replica, "drift_followers").await,
            Action::DriftUser => self.drift(replica, "drift_user").await,
            Action::DriftReplay => self.drift(replica, "drift_replay").await,
            Action::DriftLeftover => self.drift(replica, "drift_leftover").await,
        }
    }
}
