//! Simulated clients. Each client writes through any node, retries with the same request id, and records the answers.

use std::time::Duration;

use quorumsql_basics::random::SeededRandom;
use quorumsql_store::command::{
    Channel, Committed, EditConflicts, Layer, LayerCopy, Op, Origin, Outcome, Request, RequestId,
};
use tokio::time::Instant;

use super::{
    checker::NO_ROW,
    cluster::{Cluster, NODES, ms},
    node::{ATTEMPT, unknown},
};
use crate::core::submit::{BACKOFF, RequestHistory};

/// How a client chooses request ids.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ids {
    /// Each request has one id, the same for all attempts.
    Right,
    /// The mutant: a new id for each attempt.
    EachAttempt,
    /// The mutant: one id for all requests.
    Reused,
}

pub(crate) struct Client {
    number: u64,
    written: u64,
    seq: u64,
    dice: SeededRandom,
    pub(crate) ids: Ids,
    /// The mutant: treats every refusal as final, even after an attempt with an unknown outcome.
    pub(crate) forgetful: bool,
    /// The node for all attempts after the first; `None` = chosen as for the first attempt.
    pub(crate) then: Option<u64>,
}

impl Client {
    pub(crate) fn new(seed: u64, number: u64) -> Self {
        Self {
            number,
            written: 0,
            seq: 0,
            dice: SeededRandom::stream(seed, &[CLIENT, number]),
            ids: Ids::Right,
            forgetful: false,
            then: None,
        }
    }

    /// Inserts one row through the node `door`, or else a random node, and records the outcome in the journal.
    pub(crate) async fn insert(
        &mut self,
        cluster: &Cluster,
        door: Option<u64>,
        patience: Duration,
    ) -> Outcome {
        self.insert_computed(cluster, "1", door, patience).await
    }

    async fn insert_computed(
        &mut self,
        cluster: &Cluster,
        one: &str,
        door: Option<u64>,
        patience: Duration,
    ) -> Outcome {
        self.written += 1;
        let name = format!("c{}-{}", self.number, self.written);
        let text =
            format!("INSERT INTO mysql_query_rules (active, comment) VALUES ({one}, '{name}')");
        let op = Op::Sql {
            masked: text.clone(),
            text,
            params: Vec::new(),
        };
        self.write(cluster, &name, op, door, patience).await
    }

    /// Loads the query rules to RUNTIME.
    pub(crate) async fn load(&mut self, cluster: &Cluster, patience: Duration) -> Outcome {
        self.written += 1;
        let name = format!("{NO_ROW} c{}-{}", self.number, self.written);
        let copy = LayerCopy {
            modules: vec!["MYSQL QUERY RULES".into()],
            from: Layer::Memory,
            to: Layer::Runtime,
            only: None,
            if_revision: None,
            dry_run: false,
            force: true,
            comment: name.clone(),
            seen: vec![None],
            conflicts: EditConflicts::Off,
        };
        self.write(cluster, &name, Op::LayerCopy(copy), None, patience)
            .await
    }

    /// Random writes until `end`.
    pub(crate) async fn run(mut self, cluster: &Cluster, end: Instant) {
        while Instant::now() < end {
            if self.dice.percent(5) {
                self.load(cluster, ms(4000)).await;
            } else if self.dice.percent(15) {
                // `long()` outlasts the writer lock's turn, so the statement runs on a copy.
                self.insert_computed(cluster, "long()", None, ms(4000))
                    .await;
            } else {
                self.insert(cluster, None, ms(4000)).await;
            }
            tokio::time::sleep(ms(20 + self.dice.below_u64(200))).await;
        }
    }

    async fn write(
        &mut self,
        cluster: &Cluster,
        name: &str,
        op: Op,
        door: Option<u64>,
        patience: Duration,
    ) -> Outcome {
        self.seq += 1;
        let outcome = self.until_decided(cluster, op, door, patience).await;
        match &outcome {
            Outcome::Committed(Committed { index, .. }) => {
                cluster.journal.acknowledged(name, *index)
            }
            Outcome::Rejected(rejection) => cluster.journal.refused(name, &rejection.message),
            Outcome::Unknown(_) => cluster.journal.unknown(name),
        }
        outcome
    }

    async fn until_decided(
        &mut self,
        cluster: &Cluster,
        op: Op,
        door: Option<u64>,
        patience: Duration,
    ) -> Outcome {
        let deadline = Instant::now() + patience;
        let mut back_off = BACKOFF.first;
        let mut known = RequestHistory::default();
        let mut attempts = 0;
        loop {
            attempts += 1;
            let door = self.then.filter(|_| attempts > 1).or(door);
            let node =
                door.unwrap_or_else(|| NODES.start + self.dice.below_u64(NODES.count() as u64));
            let seq = match self.ids {
                Ids::Right => self.seq,
                Ids::EachAttempt => self.seq * 1000 + attempts,
                Ids::Reused => 1,
            };
            let mut client = [0; 16];
            client[..8].copy_from_slice(&self.number.to_be_bytes());
            let origin = Origin {
                actor: format!("client{}", self.number),
                channel: Channel::Mysql,
                node,
                client_addr: String::new(),
            };
            let request = Request {
                id: RequestId { client, seq },
                origin,
                op: op.clone(),
                timeout: ATTEMPT,
            };
            if self.forgetful {
                known = RequestHistory::default();
            }
            if let Some(answer) = ask(cluster, node, request).await
                && let Some(decided) = known.decide(answer)
            {
                return decided;
            }
            if Instant::now() + back_off >= deadline {
                let refused = quorumsql_store::command::Rejection::read_only(
                    "configuration is read-only: no leader",
                );
                return if known.maybe_done {
                    unknown()
                } else {
                    Outcome::Rejected(refused)
                };
            }
            tokio::time::sleep(back_off).await;
            back_off = BACKOFF.after(back_off);
        }
    }
}

/// Makes one attempt at one node. If the node dies meanwhile, the outcome is unknown.
async fn ask(cluster: &Cluster, id: u64, request: Request) -> Option<Outcome> {
    let node = cluster.network.node(id)?;
    let serving = node.clone();
    node.host
        .spawn(async move { serving.execute(request).await })
        .await
        .unwrap_or_else(|_| Some(unknown()))
}

const CLIENT: u64 = 3;
