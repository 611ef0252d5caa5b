//! The traffic listeners: per node, seeded by the bootstrap file, afterwards ruled by the node's override rows.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_dataplane::config::Protocol;
use quorumsql_failover::operator::Operator;
use quorumsql_host::config::ListenSection;
use quorumsql_host::lifecycle::{Lifecycle, Stage};
use quorumsql_raft::Consensus;
use quorumsql_raft::command::{Channel, Op, Origin, Outcome, Request, RequestId, random_id};
use quorumsql_runtime::Runtime;

use crate::handover::Sockets;

/// Between two attempts to write the seed rows.
const SEED_INTERVAL: Duration = Duration::from_secs(1);

/// Opens the listeners once there is a configuration, goes to `Serving` once every server of a pair has been probed,
/// and writes the seed rows.
pub(crate) async fn open(bootstrap: ListenSection, node: Operator, life: Arc<Lifecycle>) {
    // A node that has just joined replays the log, with all former users and writers. Its id is the index of its own join.
    let own = node.consensus.identity().node_id;
    let Ok(joined) = node
        .consensus
        .watch()
        .wait_for(|applied| applied.index >= own)
        .await
        .map(|applied| *applied)
    else {
        return;
    };
    let mut changes = node.runtime.watch();
    // The senders live as long as `node`.
    drop(
        changes
            .wait_for(|now| {
                now.committed.index >= joined.runtime_index.max(1)
                    && now.states.index >= joined.failover_index
            })
            .await,
    );
    if life.stage() == Stage::Starting {
        if let Err(error) = listen(&bootstrap, &node, &mut Sockets::default()) {
            tracing::error!(error, "cannot listen for clients; the node stops");
            return life.request_shutdown();
        }
        drop(changes.wait_for(|_| node.runtime.unready().is_none()).await);
        announce(&bootstrap, &node, &life);
    }
    for (name, value) in [
        ("mysql-interfaces", bootstrap.mysql),
        ("pgsql-interfaces", bootstrap.pgsql),
    ] {
        if row(&node.runtime, name).is_none() {
            seed(&node.consensus, name, &value).await;
        }
    }
}

/// Opens the listeners of a node that is ready: after a pause, or in place of an old process.
pub(crate) fn serve(
    bootstrap: &ListenSection,
    node: &Operator,
    life: &Lifecycle,
    sockets: &mut Sockets,
) -> Result<(), String> {
    listen(bootstrap, node, sockets).inspect_err(|_| node.dataplane.stop_listening())?;
    announce(bootstrap, node, life);
    Ok(())
}

fn announce(bootstrap: &ListenSection, node: &Operator, life: &Lifecycle) {
    life.enter(Stage::Serving);
    let [mysql, pgsql] = addresses(bootstrap, node);
    tracing::info!(mysql, pgsql, "in service");
}

fn listen(bootstrap: &ListenSection, node: &Operator, sockets: &mut Sockets) -> Result<(), String> {
    for (protocol, list) in [Protocol::Mysql, Protocol::Pgsql]
        .into_iter()
        .zip(addresses(bootstrap, node))
    {
        for address in list
            .split(';')
            .map(str::trim)
            .filter(|address| !address.is_empty())
        {
            node.dataplane
                .listen_with(protocol, address, sockets.take(address))
                .map_err(|error| format!("{address}: {error}"))?;
        }
    }
    Ok(())
}

/// MySQL's and PostgreSQL's; several are separated by `;`.
fn addresses(bootstrap: &ListenSection, node: &Operator) -> [String; 2] {
    [
        ("mysql-interfaces", &bootstrap.mysql),
        ("pgsql-interfaces", &bootstrap.pgsql),
    ]
    .map(|(name, seed)| row(&node.runtime, name).unwrap_or_else(|| seed.clone()))
}

/// This node's row of `node_overrides`.
pub(crate) fn row(runtime: &Runtime, name: &str) -> Option<String> {
    runtime
        .effective()
        .committed
        .overrides
        .iter()
        .find(|(other, _)| other == name)
        .map(|(_, value)| value.clone())
}

/// Writes this node's row, as soon as there is a leader to write it.
pub(crate) async fn seed(consensus: &Consensus, name: &str, value: &str) {
    let node_id = consensus.identity().node_id;
    let Ok(client) =
        random_id().inspect_err(|error| tracing::error!(error, "{name} is not recorded"))
    else {
        return;
    };
    for seq in 1.. {
        let request = Request {
            id: RequestId { client, seq },
            origin: Origin {
                actor: "bootstrap".into(),
                channel: Channel::Internal,
                node: node_id,
                client_addr: String::new(),
            },
            op: Op::NodeOverride {
                node_id,
                name: name.into(),
                value: Some(value.into()),
            },
            timeout: Duration::from_secs(5),
        };
        match consensus.submit(request).await {
            Outcome::Committed(_) => return,
            Outcome::Rejected(rejection) | Outcome::Unknown(rejection) => {
                tracing::debug!(name, message = rejection.message, "not recorded yet")
            }
        }
        tokio::time::sleep(SEED_INTERVAL).await;
    }
}
