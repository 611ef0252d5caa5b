//! The task of one server: wait until a check is due, probe, hand the result to the board.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorumsql_runtime::Target;
use quorumsql_tasks::restart_on_panic;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::Instrument as _;

use super::board::{Board, FollowUp};
use super::check::{Cause, Check, CheckAnswer, Failure, ProbeResult, Sign};
use super::machine::Sighting;
use super::phase::{self, Phase};

/// The main check uses a new connection once in this many rounds, because a wedged server may still
/// serve old connections.
const FRESH_EVERY: u32 = 10;
/// The pause between two requested probes, which limits the probes that clients' errors cause.
const REQUEST_PAUSE: Duration = Duration::from_millis(50);
/// Pause between a probe and its recheck.
const RECHECK_PAUSE: Duration = Duration::from_millis(5);
/// Pause between probes while a domain's next writable server is searched for.
const SEARCH_PAUSE: Duration = Duration::from_millis(100);
/// The pause after a server has refused the default account. Each refusal is a line in its log.
const NO_ACCOUNT_PAUSE: Duration = Duration::from_secs(3600);

/// How long a server that is probed only on request keeps its connection.
const IDLE_TIME: Duration = Duration::from_secs(5);

/// Runs checks on one server.
pub(super) trait Probe {
    /// Runs a check. The caller stops waiting at `deadline`.
    fn ask(
        &mut self,
        check: Check,
        cause: Cause,
        deadline: Instant,
    ) -> impl Future<Output = Result<CheckAnswer, Failure>>;

    /// Makes the next check use a new connection.
    fn close(&mut self);

    /// Notes that the check has timed out. Returns whether it was still waiting for the resolver,
    /// which says nothing about the server.
    fn blames_resolver(&mut self) -> bool {
        false
    }

    /// Whether the server has refused the default account, and can do without checks.
    fn lacks_account(&self) -> bool {
        false
    }

    /// The machine's identity and state, according to the checks so far.
    fn sighting(&self) -> Sighting {
        Sighting::default()
    }
}

/// A scheduled probe.
#[derive(Clone, Copy)]
struct ProbeTurn {
    check: Check,
    cause: Cause,
    due: Instant,
}

/// When the checks of a server are due.
struct Agenda {
    target: Arc<Target>,
    slot: u32,
    /// The next regular probe of each check, the main check first.
    scheduled: Vec<ProbeTurn>,
    /// An extra probe of the main check, as a recheck or in the search for a writer.
    follow_up: Option<ProbeTurn>,
    requested: Option<ProbeTurn>,
    next_request: Instant,
}

/// The input of a server's task.
#[derive(Clone)]
pub(super) struct Rounds {
    pub(super) target: Arc<Target>,
    pub(super) requests: Arc<Notify>,
    pub(super) board: Arc<Board>,
    pub(super) phase: Arc<Phase>,
    /// The delay before the first probe.
    pub(super) wait: Duration,
}

/// Probes one server until the task is aborted. After a panic the checks go on with a new probe,
/// because only a check ends a shun.
pub(super) async fn run<P: Probe>(rounds: Rounds, new_probe: impl Fn() -> P) {
    if rounds.target.is_on_request {
        restart_on_panic(|| answer_requests(rounds.clone(), new_probe())).await;
    } else {
        restart_on_panic(|| run_checks(rounds.clone(), new_probe())).await;
    }
}

/// Runs the role check only when it is requested, and keeps no idle connection.
async fn answer_requests(rounds: Rounds, mut probe: impl Probe) {
    let target = &rounds.target;
    let check = Check::main(target);
    loop {
        if timeout(IDLE_TIME, rounds.requests.notified())
            .await
            .is_err()
        {
            probe.close();
            rounds.requests.notified().await;
        }
        let deadline = Instant::now() + check.schedule(target).timeout;
        let answer = timeout_at(deadline, probe.ask(check, Cause::Request, deadline)).await;
        let answer = answer.unwrap_or_else(|_| Err(Failure::new(Sign::Silent, "timeout")));
        (rounds.board).record_testimony(target, probe.sighting(), answer.err());
        sleep(REQUEST_PAUSE).await;
    }
}

async fn run_checks(
    Rounds {
        target,
        requests,
        board,
        phase,
        wait,
    }: Rounds,
    mut probe: impl Probe,
) {
    let mut agenda = Agenda::new(Arc::clone(&target), Instant::now() + wait);
    // Servers do not all reconnect in the same round.
    let mut rounds = phase::slot((&target.server, FRESH_EVERY));
    loop {
        let free_since = Instant::now();
        let turn @ ProbeTurn { check, cause, due } = agenda.next(free_since);
        if due > free_since && timeout_at(due, requests.notified()).await.is_ok() {
            agenda.request(Instant::now());
            continue;
        }
        let is_round = check == Check::main(&target) && cause == Cause::Schedule;
        rounds = (rounds + u32::from(is_round)) % FRESH_EVERY;
        if check == Check::Connect || is_round && rounds == 0 {
            probe.close();
        }
        board.probe_started.notify_one();
        let started = Instant::now();
        let time = SystemTime::now();
        let deadline = agenda.deadline(check, started);
        let asked = probe
            .ask(check, cause, deadline)
            .instrument(tracing::debug_span!("monitor.probe", check = check.name()));
        let answer = timeout_at(deadline, asked).await;
        let answer = answer.unwrap_or_else(|_| {
            let text = format!("timeout after {} ms", (deadline - started).as_millis());
            Err(if probe.blames_resolver() {
                Failure::new(Sign::Local, &format!("{text} in the lookup of its name"))
            } else {
                Failure::new(Sign::Silent, &text)
            })
        });
        let ended = Instant::now();
        let delay = (started - due.max(free_since)).max(ended - deadline);
        let result = ProbeResult {
            check,
            cause,
            started,
            time,
            took: ended - started,
            delay,
            answer,
            sighting: probe.sighting(),
        };
        let follow_up = board.record(&target, result);
        if probe.lacks_account() {
            let (protocol, server) = &target.server;
            tracing::info!(
                ?protocol,
                %server,
                "the server refuses the monitor's default account, so it gets no health checks; \
                 to have them, create an account and set *-monitor_password"
            );
            board.forget(&target);
            sleep(NO_ACCOUNT_PAUSE).await;
            agenda = Agenda::new(Arc::clone(&target), Instant::now());
            continue;
        }
        if follow_up.reconnect {
            probe.close();
        }
        agenda.advance(turn, follow_up, &phase, ended);
    }
}

impl Agenda {
    /// Creates an agenda on which all checks are due at once.
    fn new(target: Arc<Target>, now: Instant) -> Self {
        let scheduled = Check::all(&target)
            .map(|check| ProbeTurn {
                check,
                cause: Cause::Schedule,
                due: now,
            })
            .collect();
        // The servers of a domain are probed together, so that their facts are of one moment.
        let slot = target
            .domains
            .first()
            .map_or_else(|| phase::slot(&target.server), phase::slot);
        Self {
            target,
            slot,
            scheduled,
            follow_up: None,
            requested: None,
            next_request: now,
        }
    }

    fn main(&self) -> ProbeTurn {
        self.requested
            .into_iter()
            .chain(self.follow_up)
            .fold(self.scheduled[0], ProbeTurn::earlier)
    }

    /// The next probe. The main check precedes all other due checks, and so does a recheck that is
    /// almost due.
    fn next(&self, now: Instant) -> ProbeTurn {
        let main = self.main();
        if main.due <= now || main.cause == Cause::Recheck {
            main
        } else {
            self.scheduled[1..]
                .iter()
                .copied()
                .fold(main, ProbeTurn::earlier)
        }
    }

    /// The deadline of a probe. Another check may delay the main check by at most the main check's
    /// own timeout.
    fn deadline(&self, check: Check, now: Instant) -> Instant {
        let main = self.main();
        (now + check.schedule(&self.target).timeout)
            .min(main.due.max(now) + main.check.schedule(&self.target).timeout)
    }

    fn request(&mut self, now: Instant) {
        self.requested.get_or_insert(ProbeTurn {
            cause: Cause::Request,
            due: now.max(self.next_request),
            ..self.scheduled[0]
        });
    }

    fn advance(&mut self, done: ProbeTurn, follow_up: FollowUp, phase: &Phase, now: Instant) {
        for turn in self
            .scheduled
            .iter_mut()
            .filter(|turn| turn.check == done.check && done.cause == Cause::Schedule)
        {
            turn.due = phase.next(turn.check.schedule(&self.target), self.slot, now);
        }
        if done.cause == Cause::Request {
            (self.requested, self.next_request) = (None, now + REQUEST_PAUSE);
        }
        let check = self.scheduled[0].check;
        if follow_up.recheck {
            self.follow_up = Some(ProbeTurn {
                check,
                cause: Cause::Recheck,
                due: now + RECHECK_PAUSE,
            });
        } else if done.check == check {
            self.follow_up = follow_up.search.then_some(ProbeTurn {
                check,
                cause: Cause::Search,
                due: now + SEARCH_PAUSE,
            });
        }
    }
}

impl ProbeTurn {
    fn earlier(self, other: Self) -> Self {
        if other.due < self.due { other } else { self }
    }
}
