//! Simulated servers that replicate, confirm commits, crash and are cut off, and that carry out the
//! executor's operations as real ones do.

use std::collections::{BTreeMap, BTreeSet};

use quorumsql_types::ServerAddress;

use crate::Position;
use crate::promotion::{Backlog, Blocker, Hold, Inspection, Operation, Source, Waiting};

/// A commit: the server that made it, and a number that no other has.
pub(super) type Commit = (usize, u64);

#[derive(Clone, Debug)]
pub(super) struct Server {
    pub(super) is_up: bool,
    /// The number of the server's starts.
    pub(super) run: u64,
    pub(super) is_writable: bool,
    pub(super) timeline: u32,
    /// The length of the log at which each earlier timeline was left.
    pub(super) forks: BTreeMap<u32, u64>,
    /// The number of commits at the start of `log` that the server can no longer send.
    pub(super) removed: usize,
    /// The SQL thread has stopped with an error.
    pub(super) has_apply_error: bool,
    pub(super) log: Vec<Commit>,
    /// The commits in `log` and `relay` whose rows the server has skipped.
    pub(super) skipped: BTreeSet<Commit>,
    /// The last errant transaction of each server. As in MySQL, errant transactions are separate
    /// from the history in `log`, and reach the replicas of a server that has them.
    pub(super) errants: BTreeMap<usize, u64>,
    /// Received and not applied.
    pub(super) relay: Vec<Commit>,
    pub(super) source: Option<usize>,
    pub(super) is_running: bool,
    pub(super) is_connected: bool,
    /// The semi-sync flag, or the executor's name for a standby.
    flag: bool,
    /// The flag as it was when the connection began.
    confirms: bool,
    pub(super) waiting: Waiting,
    was_required: bool,
    has_truncated: bool,
    /// The waiting commits at the end of `log`, each with its position.
    pending: Vec<(usize, Commit)>,
    /// The longest prefix of `log` that a replica has confirmed.
    pub(super) confirmed: usize,
    /// The server reports being revoked, whether or not it still receives.
    pretends: bool,
    pub(super) slots: super::simulated_slots::ServerSlots,
    /// Keeps the server from applying.
    pub(super) hold: Option<Hold>,
    /// A standby's WAL receiver outlasts `Revoke` until replay goes on.
    lingers: bool,
    /// The disk has no room for the server's own commits.
    pub(super) is_full: bool,
    /// No commit ends, and the server shows a pending flush.
    pub(super) is_hung: bool,
    /// The progress of the pending flush, if the server shows it.
    pub(super) flushes: Option<u64>,
    /// No commit ends, and the server shows no reason.
    pub(super) is_stalled: bool,
    /// The writes of one node wait for a lock, while those of the others commit.
    pub(super) is_locked: bool,
    /// Keeps MySQL from becoming read-only.
    pub(super) long_statements: Vec<crate::promotion::LongStatement>,
    pub(super) exposure: Option<crate::promotion::Exposure>,
    pub(super) replay_wait: Option<crate::promotion::ReplayWait>,
    pub(super) fitness: crate::promotion::Fitness,
    /// No source admits the executor's account from this server.
    pub(super) is_refused: bool,
    /// The server replicates with the executor's account.
    pub(super) is_taken_over: bool,
    /// The server accepts every operation, and nothing changes.
    pub(super) is_deaf: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Servers {
    pub(super) is_pgsql: bool,
    pub(super) all: Vec<Server>,
    /// Servers that reach no other.
    pub(super) isolated: BTreeSet<usize>,
    pub(super) acknowledged: BTreeSet<Commit>,
    /// A deliberate bug: `Revoke` does nothing.
    pub(super) skips_revoke: bool,
    pub(super) slots: super::simulated_slots::Domain,
    pub(super) copy: Option<super::copies::RunningCopy>,
    commits: u64,
}

pub(super) fn address(at: usize) -> ServerAddress {
    ServerAddress {
        host: "db".into(),
        port: at as u16,
    }
}

pub(super) fn index(server: &ServerAddress) -> usize {
    server.port.into()
}

impl Servers {
    /// Server 0 is the primary, and the others replicate from it asynchronously.
    pub(super) fn new(is_pgsql: bool, count: usize) -> Self {
        let server = |at| Server {
            is_up: true,
            run: 0,
            is_writable: at == 0,
            timeline: 1,
            forks: BTreeMap::new(),
            removed: 0,
            has_apply_error: false,
            log: Vec::new(),
            skipped: BTreeSet::new(),
            errants: BTreeMap::new(),
            relay: Vec::new(),
            source: (at > 0).then_some(0),
            is_running: at > 0,
            is_connected: false,
            flag: false,
            confirms: false,
            waiting: Waiting::Off,
            was_required: false,
            has_truncated: false,
            pending: Vec::new(),
            confirmed: 0,
            pretends: false,
            slots: Default::default(),
            hold: None,
            lingers: false,
            is_full: false,
            is_hung: false,
            flushes: Some(0),
            is_stalled: false,
            is_locked: false,
            long_statements: Vec::new(),
            exposure: None,
            replay_wait: None,
            fitness: Default::default(),
            is_refused: false,
            is_taken_over: false,
            is_deaf: false,
        };
        let (isolated, acknowledged) = Default::default();
        Self {
            is_pgsql,
            all: (0..count).map(server).collect(),
            isolated,
            acknowledged,
            skips_revoke: false,
            slots: Default::default(),
            copy: None,
            commits: 0,
        }
    }

    /// A client's commit, also one that bypasses the nodes.
    pub(super) fn write(&mut self, at: usize) {
        let server = &mut self.all[at];
        let is_stuck = server.is_full || server.is_hung || server.is_stalled;
        if server.is_up && server.is_writable && !is_stuck {
            self.commits += 1;
            server.log.push((at, self.commits));
            server.pending.push((server.log.len(), (at, self.commits)));
            self.confirm_by_copy(at);
            self.acknowledge(at);
        }
    }

    /// An administrator logs a transaction on a replica of MySQL.
    pub(super) fn write_errant(&mut self, at: usize) {
        let server = &mut self.all[at];
        if server.is_up && !server.is_writable && !self.is_pgsql {
            self.commits += 1;
            server.errants.insert(at, self.commits);
        }
    }

    /// An administrator gives a server the errant transactions of all others.
    pub(super) fn adopt_errants(&mut self, at: usize) {
        (0..self.all.len()).for_each(|from| self.copy_errants(from, at));
    }

    fn copy_errants(&mut self, from: usize, to: usize) {
        for (origin, number) in self.all[from].errants.clone() {
            let last = self.all[to].errants.entry(origin).or_default();
            *last = number.max(*last);
        }
    }

    /// Extends `position` by a server's errant transactions, with a separate replication domain for
    /// each origin.
    fn with_errants(&self, at: usize, position: Position) -> Position {
        let Position::GtidList(text) = position else {
            return position;
        };
        let errants = self.all[at].errants.iter();
        let errants = errants.map(|(origin, number)| format!("{}-{origin}-{number}", origin + 1));
        let gtids: Vec<_> = [text].into_iter().chain(errants).collect();
        Position::GtidList(gtids.join(",").trim_start_matches(',').into())
    }

    pub(super) fn acknowledge(&mut self, at: usize) {
        let server = &mut self.all[at];
        let limit = if server.waiting == Waiting::Off {
            usize::MAX
        } else {
            server.confirmed
        };
        let done = server.pending.extract_if(.., |(place, _)| *place <= limit);
        self.acknowledged.extend(done.map(|(_, commit)| commit));
    }

    pub(super) fn received(&self, at: usize) -> Vec<Commit> {
        [&self.all[at].log[..], &self.all[at].relay].concat()
    }

    /// The replica connects, or fetches and confirms the next commit.
    pub(super) fn receive(&mut self, at: usize) {
        if !self.move_slots(at) {
            return;
        }
        let replica = &self.all[at];
        let have = self.received(at);
        let Some(from) = replica
            .source
            .filter(|_| replica.is_up && replica.is_running)
        else {
            return;
        };
        if replica.lingers && !replica.is_connected {
            return;
        }
        if self.isolated.contains(&at) || self.isolated.contains(&from) {
            return;
        }
        if replica.is_refused && replica.is_taken_over
            || !self.all[from].is_up
            || have.len() < self.all[from].removed
            || !self.all[from].log.starts_with(&have)
        {
            self.all[at].is_connected = false;
            return;
        }
        self.copy_errants(from, at);
        self.all[at].timeline = self.all[from].timeline;
        self.all[at].forks = self.all[from].forks.clone();
        let next = self.all[from].log.get(have.len()).copied();
        let replica = &mut self.all[at];
        if !replica.is_connected {
            (replica.is_connected, replica.confirms) = (true, replica.flag);
            return;
        }
        replica.relay.extend(next);
        if let Some(own) = next.filter(|(origin, _)| *origin == at && !self.is_pgsql) {
            replica.skipped.remove(&own);
            replica.skipped.extend((!replica.flag).then_some(own));
        }
        // A standby reports its position; a semi-synchronous replica confirms what it fetches.
        if self.can_confirm(at, from) && (next.is_some() || self.is_pgsql) {
            self.all[from].confirmed = self.all[from].confirmed.max(self.received(at).len());
            self.acknowledge(from);
        }
    }

    pub(super) fn can_confirm(&self, at: usize, of: usize) -> bool {
        let replica = &self.all[at];
        let is_named =
            matches!(&self.all[of].waiting, Waiting::For(names) if names.contains(&address(at)));
        replica.source == Some(of)
            && replica.is_connected
            && replica.confirms
            && (is_named || !self.is_pgsql)
    }

    pub(super) fn apply(&mut self, at: usize) {
        let server = &mut self.all[at];
        if !server.is_up || server.hold.is_some() || server.has_apply_error {
            return;
        }
        if !server.relay.is_empty() {
            server.log.push(server.relay.remove(0));
        }
        if std::mem::take(&mut server.lingers) {
            (server.source, server.is_running, server.is_connected) = (None, false, false);
        }
    }

    /// A new session blocks a replica. Returns the session's id.
    pub(super) fn block(&mut self, at: usize, may_end: bool) -> u64 {
        self.commits += 1;
        let id = self.commits;
        let server = &mut self.all[at];
        let session = Blocker {
            id,
            account: "report@host".into(),
            rank: id as usize,
            may_end,
        };
        match &mut server.hold {
            Some(Hold::Blocked(sessions)) => sessions.push(session),
            None if !server.is_writable => server.hold = Some(Hold::Blocked(vec![session])),
            _ => {}
        }
        id
    }

    pub(super) fn crash(&mut self, at: usize) {
        for (other, server) in self.all.iter_mut().enumerate() {
            server.is_connected &= other != at && server.source != Some(at);
        }
        self.all[at].is_up = false;
    }

    /// An orderly shutdown, in which MySQL and MariaDB acknowledge the commits that wait.
    pub(super) fn shut_down(&mut self, at: usize) {
        let waiting = self.all[at].pending.iter().filter(|_| !self.is_pgsql);
        self.acknowledged.extend(waiting.map(|(_, commit)| *commit));
        self.crash(at);
    }

    /// Starts a server. With `truncates`, MariaDB drops the waiting commits and one acknowledged
    /// commit. The option stays until the server is attached, because a start without the option
    /// would hide the loss.
    pub(super) fn start(&mut self, at: usize, truncates: bool) {
        let server = &mut self.all[at];
        if std::mem::replace(&mut server.is_up, true) {
            return;
        }
        server.run += 1;
        server.hold = None;
        let waited = std::mem::take(&mut server.pending).len();
        if !self.is_pgsql {
            if truncates && server.is_writable {
                server
                    .log
                    .truncate(server.log.len().saturating_sub(waited + 1));
            }
            server.relay.clear();
            (server.is_writable, server.flag, server.was_required) = (false, false, false);
            (server.waiting, server.confirmed) = (Waiting::Off, 0);
            server.has_truncated |= truncates;
            server.is_running = server.source.is_some();
        }
    }

    /// An operator rewinds or rebuilds a server as a replica.
    pub(super) fn rebuild(&mut self, at: usize, source: usize) {
        self.crash(at);
        let fresh = Self::new(self.is_pgsql, 2).all.remove(1);
        self.all[at] = Server {
            run: self.all[at].run + 1,
            source: Some(source),
            timeline: self.all[source].timeline,
            forks: self.all[source].forks.clone(),
            log: self.all[source].log.clone(),
            errants: self.all[source].errants.clone(),
            ..fresh
        };
    }

    fn position(&self, commits: &[Commit]) -> Position {
        match commits.last() {
            _ if self.is_pgsql => Position::Lsn(commits.len() as u64),
            Some((origin, _)) => Position::GtidList(format!("0-{origin}-{}", commits.len())),
            None => Position::GtidList(String::new()),
        }
    }

    /// The error that a MySQL replica shows for its connection to `source`.
    fn io_error(&self, at: usize, source: usize) -> Option<&'static str> {
        let replica = &self.all[at];
        if self.is_pgsql || replica.is_connected {
            None
        } else if replica.is_refused && replica.is_taken_over {
            Some("This was attempt 2/10. Message: Access denied")
        } else {
            let lacks_log = self.received(at).len() < self.all[source].removed;
            lacks_log.then_some("Got fatal error 1236: the source purged required binary logs")
        }
    }

    pub(super) fn inspect(&self, at: usize) -> Inspection {
        let server = &self.all[at];
        let last: BTreeMap<_, _> = (server.log.iter().zip(1..))
            .filter(|(commit, _)| !server.skipped.contains(commit))
            .map(|((origin, _), place)| (origin, place))
            .collect();
        let last: Vec<_> = last
            .iter()
            .map(|(origin, place)| format!("0-{origin}-{place}"))
            .collect();
        // Only a standby that replays starts a new WAL receiver.
        let is_cut_off = !server.is_running || server.lingers && !server.is_connected;
        let has_restarted = !server.is_writable && (self.is_pgsql || !server.was_required);
        Inspection {
            is_writable: server.is_writable,
            has_restarted,
            may_lack_commits: has_restarted && (self.is_pgsql || server.has_truncated),
            applied: self.with_errants(at, self.position(&server.log)),
            history: if self.is_pgsql {
                self.position(&server.log)
            } else {
                self.with_errants(at, Position::GtidList(last.join(",")))
            },
            received: self.with_errants(at, self.position(&self.received(at))),
            origin: (!self.is_pgsql).then_some(at as u64),
            uuid: None,
            errant: None,
            replay_wait: server.replay_wait.clone(),
            fails_write_probe: server.is_full,
            backlog: if server.relay.is_empty() && !server.lingers {
                Backlog::Applied
            } else if server.has_apply_error {
                Backlog::Stuck("Duplicate entry".into())
            } else {
                Backlog::Applying
            },
            hold: server.hold.clone(),
            source: server.source.map(|source| Source {
                address: address(source),
                is_running: server.is_running && !server.has_apply_error,
                is_receiving: server.is_connected,
                error: self.io_error(at, source).map(String::from),
            }),
            is_revoked: !server.is_writable && (is_cut_off || server.pretends),
            confirms: server.confirms,
            remembers: server.flag || self.is_pgsql,
            waiting: server.waiting.clone(),
            confirmers: (0..self.all.len())
                .filter(|other| self.can_confirm(*other, at))
                .count()
                + usize::from(self.copy_confirms(at)),
            commits_wait: !server.pending.is_empty(),
            confirmations: server.confirmed as u64,
            has_recent_commit: server.is_locked && !self.is_pgsql,
            pending_flushes: Vec::from_iter(server.is_hung.then_some(
                crate::promotion::PendingFlush {
                    log: if self.is_pgsql {
                        crate::promotion::Log::Wal
                    } else {
                        crate::promotion::Log::Binary
                    },
                    progress: server.flushes,
                },
            )),
            long_statements: server.long_statements.clone(),
            wal: self.is_pgsql.then(|| self.inspect_wal(at)),
            slots: self.inspect_slots(at),
            lacks: Vec::new(),
            exposure: self.all[at].exposure,
            fitness: self.all[at].fitness.clone(),
        }
    }

    /// Begins a barrier, and returns the length of the log that must be confirmed.
    pub(super) fn begin_barrier(&mut self, at: usize) -> usize {
        if !self.is_pgsql {
            self.write(at);
        }
        self.all[at].log.len() + usize::from(self.all[at].is_full && !self.is_pgsql)
    }

    /// Whether the barrier is passed. MySQL and MariaDB do not say who has confirmed.
    pub(super) fn has_passed(
        &self,
        at: usize,
        length: usize,
        ackers: &BTreeSet<ServerAddress>,
    ) -> bool {
        let has_it =
            |acker: usize| self.can_confirm(acker, at) && self.received(acker).len() >= length;
        if self.is_pgsql {
            ackers.iter().map(index).any(has_it)
        } else {
            self.all[at].confirmed >= length
        }
    }

    /// Carries out an operation that does not wait.
    pub(super) fn run(&mut self, at: usize, operation: &Operation) -> Result<(), String> {
        let is_pgsql = self.is_pgsql;
        let applied = self.inspect(at).applied;
        let server = &mut self.all[at];
        match operation {
            _ if server.is_deaf => {}
            Operation::TakeOver(_) if server.is_refused => return Err("access denied".into()),
            Operation::TakeOver(source) => {
                server.exposure = server.exposure.map(|_| crate::promotion::Exposure::InLog);
                server.slots.is_used &= server.source == Some(index(source));
                let source = source.clone();
                let confirms = false;
                let within = None;
                self.run(
                    at,
                    &Operation::Attach {
                        source,
                        confirms,
                        within,
                    },
                )?;
                self.receive(at);
            }
            Operation::StopWrites if is_pgsql => {}
            Operation::StopWrites
                if server.is_hung || server.is_stalled || !server.long_statements.is_empty() =>
            {
                return Err("lock wait timeout exceeded".into());
            }
            Operation::StopWrites if server.pending.is_empty() => server.is_writable = false,
            Operation::StopWrites => return Err("a commit waits".into()),
            Operation::Revoke if self.skips_revoke => server.pretends = true,
            Operation::Revoke if is_pgsql && server.hold.is_some() => server.lingers = true,
            Operation::EndSessions(ids) => {
                if let Some(Hold::Blocked(sessions)) = &mut server.hold {
                    sessions.retain(|session| !session.may_end || !ids.contains(&session.id));
                }
                (server.hold).take_if(|hold| *hold == Hold::Blocked(Vec::new()));
            }
            Operation::Attach { .. } | Operation::Promote(_) if server.hold.is_some() => {
                return Err("its replay is held".into());
            }
            Operation::Revoke => {
                (server.is_running, server.is_connected) = (false, false);
                server.source = server.source.filter(|_| !is_pgsql);
            }
            Operation::Require(ackers) => {
                server.was_required = true;
                server.waiting = match ackers {
                    None => Waiting::Off,
                    Some(ackers) if is_pgsql => Waiting::For(ackers.clone()),
                    Some(_) => Waiting::ForAny,
                };
                self.acknowledge(at);
            }
            Operation::Promote(ackers) => {
                let relay = std::mem::take(&mut server.relay);
                server.log.extend(relay.into_iter().filter(|_| is_pgsql));
                if !server.is_writable {
                    let fork = server.log.len() as u64;
                    server.forks.insert(server.timeline, fork);
                    server.timeline += 1;
                }
                (
                    server.source,
                    server.is_running,
                    server.is_connected,
                    server.flag,
                ) = (None, false, false, false);
                (server.is_writable, server.pretends, server.confirmed) = (true, false, 0);
                // As when MySQL rolls back a partial transaction.
                for acker in ackers.iter().flatten() {
                    self.copy_errants(acker.port.into(), at);
                }
                self.run(at, &Operation::Require(ackers.clone()))?;
            }
            Operation::Attach { .. } if server.is_writable => return Err("it is a primary".into()),
            Operation::Attach {
                within: Some(history),
                ..
            } if !is_pgsql && !history.includes(&applied) => {
                return Err("it is ahead".into());
            }
            Operation::Attach {
                source, confirms, ..
            } => {
                server.relay.retain(|_| is_pgsql);
                server.is_taken_over = true;
                (server.has_truncated, server.lingers) = (false, false);
                (server.source, server.is_running, server.is_connected) =
                    (Some(index(source)), true, false);
                (server.flag, server.pretends) = (*confirms || is_pgsql, false);
                server.waiting = if is_pgsql {
                    Waiting::For(BTreeSet::new())
                } else {
                    Waiting::Off
                };
            }
            // The test itself mends the cause of an error.
            Operation::StartApplier => {}
            Operation::Dismiss => (server.flag, server.is_connected) = (false, false),
            Operation::Disconnect => {
                for replica in self.all.iter_mut().filter(|other| other.source == Some(at)) {
                    replica.is_connected = false;
                }
            }
            Operation::DisconnectOthers(kept) => {
                for (other, standby) in self.all.iter_mut().enumerate() {
                    if standby.lingers && !kept.contains(&address(other)) {
                        (standby.is_running, standby.is_connected) = (false, false);
                    }
                }
            }
            Operation::Slots(change) => return self.change_slots(at, change),
            Operation::Await(_) | Operation::Barrier(_) => unreachable!("{operation} waits"),
        }
        Ok(())
    }
}
