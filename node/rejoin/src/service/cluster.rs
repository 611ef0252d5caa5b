//! Asks the cluster about this host's server.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use quorumsql_ctl::standing::NodeClient;
use quorumsql_proto::admin::{RebuildOrder, RebuildReport, ServerStanding, StandingFilter};
use quorumsql_topology::promotion::ReplicaFault;
use quorumsql_topology::rejoin::{LocalServer, Standing};
use tokio::task::JoinHandle;

use super::config::{Config, Product, read_password};

/// The age at which an answer is renewed even without a new decision, because the answering node
/// may be cut off. Each call adds a line to the node's log.
const RENEWAL: Duration = Duration::from_secs(20);
/// The same while a crashed server awaits a promotion, because a refusal is no decision.
const URGENT_RENEWAL: Duration = Duration::from_secs(2);
/// How long the cluster must have needed a server before the server is started.
const NEED_TIME: Duration = Duration::from_secs(3);

/// How soon the service needs to hear of a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    Routine,
    /// The server has crashed, and the cluster may need it.
    Crashed,
}

impl Urgency {
    pub(super) fn of(server: LocalServer) -> Self {
        match server {
            LocalServer::Down { has_crashed, .. } if has_crashed => Self::Crashed,
            _ => Self::Routine,
        }
    }
}

pub(super) struct Cluster<'a> {
    config: &'a Config,
    /// The index in `nodes` of the node that is asked first.
    first: usize,
    /// The last answer, or why there is none.
    answer: Result<Answer, String>,
}

struct Answer {
    standing: Standing,
    details: ServerStanding,
    received: Instant,
    /// The time of the first of the successive answers with this standing.
    since: Instant,
    /// A task that ends at the next failover decision.
    watcher: JoinHandle<()>,
}

impl Drop for Answer {
    fn drop(&mut self) {
        self.watcher.abort();
    }
}

impl<'a> Cluster<'a> {
    pub(super) fn new(config: &'a Config) -> Self {
        Self {
            config,
            first: 0,
            answer: Err(String::new()),
        }
    }

    pub(super) fn is_outdated(&self, urgency: Urgency) -> bool {
        let is_urgent =
            urgency == Urgency::Crashed && self.standing() == Some(Standing::Replaceable);
        let renewal = if is_urgent { URGENT_RENEWAL } else { RENEWAL };
        self.answer.as_ref().map_or(true, |answer| {
            answer.watcher.is_finished() || answer.received.elapsed() > renewal
        })
    }

    pub(super) fn standing(&self) -> Option<Standing> {
        self.answer.as_ref().ok().map(|answer| answer.standing)
    }

    /// Whether the need for the server may soon pass: one missed answer of a replica refuses a
    /// promotion. A start would make MariaDB keep its waiting commits, and PostgreSQL checkpoint.
    pub(super) fn is_need_new(&self) -> bool {
        (self.answer.as_ref())
            .is_ok_and(|it| it.standing == Standing::Needed && it.received - it.since < NEED_TIME)
    }

    /// The leader's diagnosis. A fault that only a later build knows counts as none.
    pub(super) fn fault(&self) -> Option<ReplicaFault> {
        self.answer.as_ref().ok()?.details.fault.parse().ok()
    }

    /// The timelines through which only promotions without `FORCE` have led, up to the writer's.
    /// `None` unless the service may repair a PostgreSQL server.
    pub(super) fn lossless_timelines(&self) -> Option<RangeInclusive<u32>> {
        let details = &self.answer.as_ref().ok()?.details;
        (details.writer_timeline != 0)
            .then_some(details.oldest_lossless_timeline..=details.writer_timeline)
    }

    /// The writer from which the service may repair the server; otherwise empty.
    pub(super) fn writer(&self) -> &str {
        (self.answer.as_ref()).map_or("", |answer| &answer.details.writer)
    }

    pub(super) fn explanation(&self) -> &str {
        match &self.answer {
            Ok(answer) => &answer.details.explanation,
            Err(_) => "no quorum answers, so nothing is changed",
        }
    }

    /// Why each node gave no answer.
    pub(super) fn errors(&self) -> Option<&String> {
        self.answer.as_ref().err()
    }

    /// Asks the nodes in turn, until a node with a quorum answers.
    pub(super) async fn ask(&mut self) {
        let nodes = &self.config.cluster.nodes;
        let mut errors = Vec::new();
        for at in (self.first..nodes.len()).chain(0..self.first) {
            match self.ask_node(&nodes[at]).await {
                Ok(answer) => {
                    (self.first, self.answer) = (at, Ok(answer));
                    return;
                }
                Err(error) => errors.push(format!("{}: {error:#}", nodes[at])),
            }
        }
        self.answer = Err(errors.join("; "));
    }

    /// The order to rebuild the server, in the last answer.
    pub(super) fn order(&self) -> Option<RebuildOrder> {
        self.answer.as_ref().ok()?.details.rebuilds.first().cloned()
    }

    /// Sends a report about this host's server to the node that has answered last.
    pub(super) async fn report(&self, report: RebuildReport) -> anyhow::Result<()> {
        let mut client = self.connect(&self.config.cluster.nodes[self.first]).await?;
        let protocol = self.protocol().into();
        let server = self.config.server.to_string();
        client
            .report(RebuildReport {
                protocol,
                server,
                ..report
            })
            .await
    }

    fn protocol(&self) -> &'static str {
        match self.config.product {
            Product::Postgres(_) => "pgsql",
            Product::MariaDb(_) | Product::Mysql(_) => "mysql",
        }
    }

    async fn connect(&self, node: &str) -> anyhow::Result<NodeClient> {
        let settings = &self.config.cluster;
        let password = read_password(&settings.password_file)?;
        let account = (settings.user.as_str(), password.as_str());
        NodeClient::connect(node, settings.ca.as_deref(), account).await
    }

    async fn ask_node(&self, node: &str) -> anyhow::Result<Answer> {
        let mut client = self.connect(node).await?;
        let protocol = self.protocol();
        let filter = StandingFilter {
            protocol: protocol.into(),
            server: self.config.server.to_string(),
        };
        let list = client.standings(filter).await?;
        let [details]: [ServerStanding; 1] = (list.servers.try_into().ok())
            .context("the server belongs to several failover domains")?;
        let standing: Standing = details.standing.parse().map_err(anyhow::Error::msg)?;
        let same = (self.answer.as_ref().ok()).filter(|last| last.standing == standing);
        let received = Instant::now();
        Ok(Answer {
            standing,
            details,
            received,
            since: same.map_or(received, |last| last.since),
            watcher: quorumsql_tasks::spawn(client.wait_for_decision(protocol.into(), list.index)),
        })
    }
}
