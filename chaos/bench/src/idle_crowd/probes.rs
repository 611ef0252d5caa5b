//! Asks every node, all the time, what a load balancer and an operator would ask.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use quorumsql_harness::cluster::binary;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::retry;
use crate::admin_port::AdminPort;

#[derive(Clone, Copy)]
pub(super) enum Probe {
    Readiness,
    Metrics,
    Commit,
    Ctl,
    Console,
}

impl Probe {
    pub(super) const ALL: [Self; 5] = [
        Self::Readiness,
        Self::Metrics,
        Self::Commit,
        Self::Ctl,
        Self::Console,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Readiness => "`/readyz`",
            Self::Metrics => "`/metrics`",
            Self::Commit => "Raft commit",
            Self::Ctl => "`ctl status`",
            Self::Console => "Console",
        }
    }

    /// The pause between two questions to a node that has `patience` for an answer.
    fn pause(self, patience: Duration) -> Duration {
        match self {
            Self::Readiness => patience / 20,
            Self::Commit => patience / 5,
            Self::Metrics | Self::Ctl | Self::Console => patience * 2 / 5,
        }
    }

    async fn ask(self, admin: &AdminPort) -> anyhow::Result<()> {
        static COMMITS: AtomicU64 = AtomicU64::new(0);
        let host = &admin.host;
        match self {
            Self::Readiness => get(host, 6070, "/readyz").await,
            Self::Metrics => get(host, 6070, "/metrics").await,
            Self::Commit => {
                let sql = format!(
                    "REPLACE INTO mysql_query_rules (rule_id, comment) VALUES (1000, '{}')",
                    COMMITS.fetch_add(1, SeqCst)
                );
                admin.ask::<mysql_async::Row>(&sql).await.map(drop)
            }
            Self::Ctl => {
                let ended = Command::new(binary())
                    .args(["ctl", "--endpoint", &format!("{host}:6034"), "status"])
                    .kill_on_drop(true)
                    .output()
                    .await?;
                let error = String::from_utf8_lossy(&ended.stderr);
                ensure!(ended.status.success(), "{}: {error}", ended.status);
                Ok(())
            }
            Self::Console => {
                get(host, 6080, "/api/v1/overview").await?;
                get(host, 6080, "/api/v1/stats/sessions").await
            }
        }
    }
}

async fn get(host: &str, port: u16, path: &str) -> anyhow::Result<()> {
    let mut socket = TcpStream::connect((host, port)).await?;
    let request = format!(
        "GET {path} HTTP/1.0\r\nHost: localhost\r\nAuthorization: Basic YWRtaW46YWRtaW4=\r\n\r\n"
    );
    socket.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    socket.read_to_end(&mut answer).await?;
    let status = answer.get(9..12).context("no answer")?;
    ensure!(status == b"200", "{path}: {}", status.escape_ascii());
    Ok(())
}

/// How the nodes have answered in a stretch of time.
#[derive(Default)]
pub(super) struct Answers {
    /// By [`Probe`]: the longest time until a good answer, with all attempts.
    pub(super) longest: [Duration; Probe::ALL.len()],
    /// The questions that found no good answer in time.
    pub(super) missing: Vec<String>,
}

/// The probes end when this is dropped.
pub(super) struct Probes {
    targets: Vec<Arc<Target>>,
    answers: Arc<Mutex<Answers>>,
    _tasks: JoinSet<()>,
}

struct Target {
    admin: AdminPort,
    patience: Duration,
    /// Counts the node's departures and returns. The count is odd during a restart.
    epoch: AtomicU64,
    answers: Arc<Mutex<Answers>>,
}

impl Target {
    async fn probe(self: Arc<Self>, probe: Probe) {
        let epoch = self.epoch.load(SeqCst);
        let began = Instant::now();
        if epoch % 2 == 1 {
            return;
        }
        let outcome = retry(self.patience, || probe.ask(&self.admin)).await;
        if self.epoch.load(SeqCst) == epoch {
            let answers = &mut *self.answers.lock();
            let longest = &mut answers.longest[probe as usize];
            *longest = began.elapsed().max(*longest);
            let describe = |error| format!("{} of {}: {error:#}", probe.name(), self.admin.host);
            answers.missing.extend(outcome.err().map(describe));
        }
    }
}

impl Probes {
    /// `patience` is the time that a node has for a good answer.
    pub(super) fn start(hosts: impl Iterator<Item = String>, patience: Duration) -> Self {
        let answers = Arc::<Mutex<Answers>>::default();
        let target = |host| {
            Arc::new(Target {
                admin: AdminPort::new(host),
                patience,
                epoch: AtomicU64::new(0),
                answers: Arc::clone(&answers),
            })
        };
        let targets: Vec<_> = hosts.map(target).collect();
        let mut tasks = JoinSet::new();
        for (target, probe) in pairs(&targets) {
            tasks.spawn(async move {
                loop {
                    sleep(probe.pause(patience)).await;
                    Arc::clone(&target).probe(probe).await;
                }
            });
        }
        Self {
            targets,
            answers,
            _tasks: tasks,
        }
    }

    /// Excuses a node that is about to restart.
    pub(super) fn excuse(&self, node: usize) {
        self.targets[node - 1].epoch.fetch_add(1, SeqCst);
    }

    /// Waits until an excused node is ready and has all its ports open, and ends the excuse.
    pub(super) async fn await_return(&self, node: usize, limit: Duration) -> anyhow::Result<()> {
        let target = &self.targets[node - 1];
        for probe in Probe::ALL {
            retry(limit, || probe.ask(&target.admin)).await?;
        }
        target.epoch.fetch_add(1, SeqCst);
        Ok(())
    }

    /// Asks every node everything once more, and returns the answers since the last call.
    pub(super) async fn take(&self) -> Answers {
        let round: JoinSet<_> = pairs(&self.targets)
            .map(|(target, probe)| target.probe(probe))
            .collect();
        round.join_all().await;
        std::mem::take(&mut *self.answers.lock())
    }
}

fn pairs(targets: &[Arc<Target>]) -> impl Iterator<Item = (Arc<Target>, Probe)> {
    (targets.iter()).flat_map(|target| Probe::ALL.map(|probe| (Arc::clone(target), probe)))
}
