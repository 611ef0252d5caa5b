//! The workloads that run against the cluster during all faults. Workloads only record;
//! `invariants` checks.

mod admin;
mod features;
mod loads;
mod membership;
mod observer;
mod slowdown;
mod traffic;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::Context as _;
use quorumsql_basics::random::SeededRandom;
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::slowdown::Slowdown;
use super::control::PATIENCE;
use super::features::Access;
use super::links::{AddressLayout, PROTOCOLS};
use super::node::NodeTemplate;
use super::recorder::Recorder;

pub(super) struct Workloads {
    context: Arc<WorkloadContext>,
    random: SeededRandom,
    clients: JoinSet<()>,
    guests: JoinSet<()>,
}

/// The state that the tasks share.
struct WorkloadContext {
    layout: AddressLayout,
    recorder: Arc<Recorder>,
    pause: Duration,
    running: AtomicBool,
    guests_wanted: AtomicBool,
    saturated: AtomicBool,
    slowdown: Slowdown,
}

impl Workloads {
    /// Starts all but the changes of membership.
    pub(super) fn start(
        layout: &AddressLayout,
        recorder: Arc<Recorder>,
        seed: u64,
        pause: Duration,
    ) -> Self {
        let running = true.into();
        let guests_wanted = true.into();
        let saturated = false.into();
        let context = Arc::new(WorkloadContext {
            layout: layout.clone(),
            recorder,
            pause,
            running,
            guests_wanted,
            saturated,
            slowdown: Slowdown::default(),
        });
        let mut clients = JoinSet::new();
        let mut seeds = SeededRandom(seed);
        let mut random = || SeededRandom(seeds.draw());
        for node in 1..=layout.nodes {
            for protocol in PROTOCOLS {
                clients.spawn(traffic::run(context.clone(), node, protocol, random()));
            }
            clients.spawn(admin::run(context.clone(), node, random()));
            clients.spawn(observer::tables(context.clone(), node));
        }
        for node in 1..=layout.guest() {
            clients.spawn(observer::status(context.clone(), node));
        }
        clients.spawn(loads::run(context.clone(), random()));
        Self {
            context,
            random: random(),
            clients,
            guests: JoinSet::new(),
        }
    }

    pub(super) fn start_features(&mut self, access: &Arc<Access>) {
        let Self {
            context, clients, ..
        } = self;
        for node in 1..=context.layout.nodes {
            for protocol in PROTOCOLS {
                clients.spawn(features::sessions(
                    context.clone(),
                    access.clone(),
                    node,
                    protocol,
                ));
            }
            clients.spawn(features::calls(context.clone(), access.clone(), node));
        }
    }

    pub(super) fn start_guests(&mut self, template: Arc<NodeTemplate>) {
        self.guests.spawn(membership::run(
            self.context.clone(),
            template,
            self.random.clone(),
        ));
    }

    /// Returns when at least one guest has been a member, and the last one is removed.
    pub(super) async fn stop_guests(&mut self) -> anyhow::Result<()> {
        self.context.guests_wanted.store(false, Relaxed);
        finish(&mut self.guests)
            .await
            .context("a change of membership does not end")
    }

    /// Returns when every statement has been answered.
    pub(super) async fn stop(&mut self) -> anyhow::Result<()> {
        let guests = self.stop_guests().await;
        self.context.running.store(false, Relaxed);
        finish(&mut self.clients)
            .await
            .context("a statement gets no answer")
            .and(guests)
    }

    /// Uses up all CPU until [`Self::relax`]: the clients of the traffic ports do not pause, and two threads for each core spin.
    pub(super) fn saturate(&self) {
        self.context.saturated.store(true, Relaxed);
        for _ in 0..2 * std::thread::available_parallelism().map_or(1, usize::from) {
            let context = self.context.clone();
            std::thread::spawn(move || {
                while context.saturated.load(Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
    }

    pub(super) fn relax(&self) {
        self.context.saturated.store(false, Relaxed);
    }
}

async fn finish(tasks: &mut JoinSet<()>) -> anyhow::Result<()> {
    timeout(PATIENCE, std::mem::take(tasks).join_all()).await?;
    Ok(())
}

impl WorkloadContext {
    fn running(&self) -> bool {
        self.running.load(Relaxed)
    }

    /// Of random length, so that the clients' operations overlap in ever new ways.
    async fn pause(&self, random: &mut SeededRandom) {
        self.slowdown
            .sleep(self.pause * random.below(200) as u32 / 100)
            .await;
    }
}
