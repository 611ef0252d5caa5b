//! A session through a node, and its twin on a direct connection. Each step runs on both.

use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tokio::time::timeout;

use super::connection::{Answer, CLOSED, Connection, Form, Login, Transaction};
use super::features::Feature;
use super::lab::LIMIT;
use super::round::{CLIENTS, Round, database_of};
use super::servers::{DIRECT_SUFFIX, OWNERS};
use super::steps::{Action, FAILING, Script, Step};

/// The errors of a session whose server is lost, from docs/operate/failover.md#what-clients-see.
const LOST: [&str; 8] = [
    "1213", "1290", "2013", "40001", "08006", "08007", "57P01", CLOSED,
];
/// Ends an error of docs/reference/errors.md that no server has.
const CANNOT_PREPARE_AGAIN: &str = "a parameter which SET LOCAL has set";
/// Errors that promise that nothing was committed.
const ROLLED_BACK: [&str; 3] = ["1213", "1290", "40001"];
/// A node gives up a connection whose server takes so long for a cancel or for the node's own
/// statement, as it may on a busy machine.
const NODES_PATIENCE: Duration = Duration::from_secs(1);

struct Session<'a> {
    round: &'a Round,
    login: Login,
    proxied: Connection,
    direct: Connection,
    /// [`Round::switchover_edges`] before the login.
    switchover_edges: usize,
    previous_step_at: Instant,
    /// A MySQL timeout has closed the server connection, and the session may not have heard of it yet.
    has_timed_out: bool,
    /// A login without a server guesses the settings, until a server answers the session.
    has_reached_server: bool,
    /// Without autocommit, MySQL begins a transaction at the first access to a table. A statement
    /// that the node has ended may not have got so far, but the twin's [`FAILING`] has.
    may_begin_later: bool,
}

/// The reason why a session ends early.
enum End {
    RolledBack,
    /// The writes since the session was last outside a transaction may be committed or not.
    InDoubt,
}

/// Runs one session after another until the round is over.
pub(super) async fn run_client(round: Arc<Round>, client: usize) {
    for owner in (client..OWNERS).step_by(CLIENTS) {
        if round.is_over.load(SeqCst) {
            break;
        }
        if let Err(fault) = run_session(&round, owner).await {
            round.doubt(owner, 0);
            round.fault(owner, &format!("{fault:#}"));
        }
        round.record(owner, |record| record.has_ended = true);
    }
}

async fn run_session(round: &Round, owner: usize) -> Result<()> {
    let mut random = round.random(owner);
    let mut script = Script {
        protocol: round.protocol,
        is_plain: random.once_in(3),
        random,
        has_firewall: round.has(Feature::Firewall),
        has_timeouts: round.has(Feature::Timeouts),
        number: 0,
    };
    let login = Login {
        protocol: round.protocol,
        address: round.nodes[script.random.below(round.nodes.len())].clone(),
        user: script.random.of(&["ann", "ann", "ann", "bob"]),
        database: database_of(owner).into(),
        owner,
    };
    round.log(owner, format!("{login:?}"));
    let mut session = Session::open(round, login).await?;
    let mut settled = 0;
    for _ in 0..10 + script.random.below(60) {
        if round.is_over.load(SeqCst) {
            break;
        }
        if session.direct.transaction == Transaction::None {
            settled = script.number;
            session.may_begin_later = false;
        }
        let step = script.next(session.direct.transaction);
        if session.may_begin_later && step.sets_next_transaction() {
            continue;
        }
        round.log(
            owner,
            format!("{:?} {:?} {:?}", step.action, step.form, step.statements),
        );
        let flow = timeout(LIMIT, session.take(&step))
            .await
            .context("no answer")??;
        round.finished_steps.fetch_add(1, SeqCst);
        if let ControlFlow::Break(end) = flow {
            if matches!(end, End::InDoubt) {
                round.doubt(owner, settled);
            }
            return Ok(());
        }
    }
    if script.random.once_in(2) {
        session.proxied.quit().await;
    }
    session.direct.quit().await;
    Ok(())
}

fn has_any(answer: &Answer, codes: &[&str]) -> bool {
    answer
        .errors
        .iter()
        .any(|code| codes.contains(&code.as_str()))
}

impl<'a> Session<'a> {
    async fn open(round: &'a Round, login: Login) -> Result<Self> {
        let direct = Login {
            address: round.direct.clone(),
            database: format!("{}{DIRECT_SUFFIX}", login.database),
            ..login
        };
        let _open = round.ports.read().await;
        Ok(Self {
            round,
            switchover_edges: round.switchover_edges.load(SeqCst),
            previous_step_at: Instant::now(),
            has_timed_out: false,
            has_reached_server: false,
            may_begin_later: false,
            proxied: Connection::open(&login).await.context("login")?,
            direct: Connection::open(&direct).await.context("direct login")?,
            login,
        })
    }

    async fn take(&mut self, step: &Step) -> Result<ControlFlow<End>> {
        let previous_step_at = std::mem::replace(&mut self.previous_step_at, Instant::now());
        let Some(seen) = self.send(step).await? else {
            return Ok(ControlFlow::Break(End::InDoubt));
        };
        if !seen.errors.is_empty() {
            self.round.log(
                self.login.owner,
                format!("  {:?} {:?}", seen.errors, seen.lines.last()),
            );
        }
        let is_single = step.statements.len() == 1;
        let is_slow = previous_step_at.elapsed() >= NODES_PATIENCE;
        let expects_loss = self.has_met_switchover() || self.has_timed_out;
        if has_any(&seen, &LOST) && (expects_loss || is_slow) {
            let is_certain = is_single && has_any(&seen, &ROLLED_BACK);
            return Ok(ControlFlow::Break(if is_certain {
                End::RolledBack
            } else {
                End::InDoubt
            }));
        }
        if seen
            .lines
            .iter()
            .any(|line| line.ends_with(CANNOT_PREPARE_AGAIN))
        {
            return Ok(ControlFlow::Break(End::InDoubt));
        }
        let is_report = step.statements.iter().any(|sql| sql.contains("AS report"));
        let is_limited = seen
            .lines
            .iter()
            .any(|line| line.starts_with("Workload class 'analytic'"));
        let protocol = self.round.protocol;
        self.has_timed_out &= !seen.errors.is_empty();
        self.has_timed_out |= has_any(&seen, &["1907"]);
        match step.action {
            _ if is_report && is_limited && self.round.has(Feature::Limits) => {
                if !is_single {
                    return Ok(ControlFlow::Break(End::InDoubt));
                }
                self.expect_error(&seen, protocol.pick("9030", "57014"))
                    .await?;
            }
            Action::TimeOut if !is_single => {
                ensure!(seen.errors == [protocol.pick("1907", "57014")], "{seen:?}");
                // On a busy machine, the time may be over before BEGIN has run.
                self.proxied.run(Form::Text, &["ROLLBACK".into()]).await;
            }
            Action::TimeOut => {
                self.expect_error(&seen, protocol.pick("1907", "57014"))
                    .await?
            }
            Action::Block => {
                self.expect_error(&seen, protocol.pick("1148", "42501"))
                    .await?
            }
            Action::Cancel | Action::CancelLate if !seen.errors.is_empty() => {
                self.expect_error(&seen, protocol.pick("1317", "57014"))
                    .await?;
            }
            // An interrupted SLEEP() may return 1 without an error. No other client may get that row.
            Action::CancelLate if step.statements[0].contains("SLEEP") => {}
            _ => self.compare(step, &seen).await?,
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Runs a step through the node. A client that vanishes gets no answer.
    async fn send(&mut self, step: &Step) -> Result<Option<Answer>> {
        if step.action == Action::Reset {
            return Ok(Some(self.proxied.reset().await));
        }
        let key = self.proxied.key.clone();
        let mut patience = Duration::from_millis(step.patience);
        let mut answer = pin!(self.proxied.run(step.form, &step.statements));
        match step.action {
            Action::Vanish => {
                let _unread = timeout(patience, answer).await;
                Ok(None)
            }
            // A cancel that overtakes the statement has no effect, and so is repeated.
            Action::Cancel | Action::CancelLate => loop {
                if let Ok(answer) = timeout(patience, &mut answer).await {
                    return Ok(Some(answer));
                }
                let _open = self.round.ports.read().await;
                Connection::cancel(&self.login, &key)
                    .await
                    .context("cancel")?;
                patience += Duration::from_millis(50);
            },
            _ => Ok(Some(answer.await)),
        }
    }

    async fn compare(&mut self, step: &Step, seen: &Answer) -> Result<()> {
        let mut right = match step.action {
            Action::Reset => self.direct.reset().await,
            _ => self.direct.run(step.form, &step.statements).await,
        };
        let has_written = |line: &String| line.contains("INSERT 0 1") || line.contains("UPDATE 1");
        self.has_reached_server |= seen.lines.iter().any(has_written);
        if !self.has_reached_server {
            right.settings.clone_from(&seen.settings);
        }
        ensure!(
            *seen == right,
            "the answers differ\n  node   {seen:?}\n  direct {right:?}"
        );
        Ok(())
    }

    /// An error that only the node causes must leave the session as any error of a server does.
    async fn expect_error(&mut self, seen: &Answer, code: &str) -> Result<()> {
        self.may_begin_later = true;
        let right = self
            .direct
            .run(Form::Text, &[FAILING.into()])
            .await
            .transaction;
        ensure!(
            seen.errors == [code] && seen.transaction == right,
            "expected error {code} and transaction {right:?}\n  node   {seen:?}"
        );
        Ok(())
    }

    fn has_met_switchover(&self) -> bool {
        let edges = self.round.switchover_edges.load(SeqCst);
        edges != self.switchover_edges || edges % 2 == 1
    }
}
