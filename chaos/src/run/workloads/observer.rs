//! Samples what each node says about leaders, revisions, hashes and locks.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mysql_async::prelude::Queryable as _;
use quorumsql_harness::admin;
use quorumsql_proto::admin::{StatusRequest, StatusResponse};

use super::WorkloadContext;
use crate::run::control::grpc;
use crate::run::history::{Role, StatusSample};
use crate::run::recorder::Recorder;

const STATUS_INTERVAL: Duration = Duration::from_millis(250);
const TABLES_INTERVAL: Duration = Duration::from_secs(1);
/// Has a row for each member that the node reaches.
const HASHES: &str = "SELECT applied_index, node_id, group_concat(printf('%s %s %s', revision, log_index, hash) ORDER BY module, layer) \
    FROM stats_cluster_config GROUP BY node_id";
const LOCKS: &str = "SELECT token, holder FROM failover_locks WHERE state = 'held'";

pub(super) async fn status(context: Arc<WorkloadContext>, node: usize) {
    let mut client = grpc(&context.layout.host(node));
    while context.running() {
        let asked = Instant::now();
        if let Ok(answer) = client.status(StatusRequest::default()).await {
            context.slowdown.observe(asked.elapsed());
            record(&context.recorder, node, answer.get_ref());
        }
        context.slowdown.sleep(STATUS_INTERVAL).await;
    }
}

fn record(recorder: &Recorder, node: usize, status: &StatusResponse) {
    let StatusResponse {
        term,
        leader_id,
        node_id,
        revision,
        ..
    } = *status;
    let member = |id| status.members.iter().find(|member| member.node_id == id);
    let role = match leader_id {
        _ if leader_id == 0 || !status.consensus_stopped.is_empty() => Role::Leaderless,
        _ if leader_id == node_id => Role::Leader,
        _ => Role::Follower,
    };
    let mut history = recorder.history();
    history.statuses.push(StatusSample {
        at: recorder.now(),
        node,
        term,
        role,
    });
    history
        .revisions
        .entry(format!("the status of {}", status.name))
        .or_default()
        .push(revision);
    if let Some(own) = member(node_id) {
        history.build.clone_from(&own.build);
    }
    let is_new = leader_id != 0 && history.leaders.insert((term, leader_id));
    drop(history);
    if is_new && let Some(leader) = member(leader_id) {
        recorder.event(format!("{} leads in term {term}", leader.name));
    }
}

pub(super) async fn tables(context: Arc<WorkloadContext>, node: usize) {
    while context.running() && sample_tables(&context, node).await.is_err() {
        context.slowdown.sleep(TABLES_INTERVAL).await;
    }
}

/// Until the run ends or the connection fails.
async fn sample_tables(context: &WorkloadContext, node: usize) -> anyhow::Result<()> {
    let mut conn = admin::connect(&context.layout.host(node)).await?;
    while context.running() {
        for (index, id, hashes) in conn.query::<(u64, u64, String), _>(HASHES).await? {
            context.recorder.history().prefixes.insert((
                index,
                id,
                BuildHasherDefault::<DefaultHasher>::new().hash_one(hashes),
            ));
        }
        let locks: Vec<(u64, u64)> = conn.query(LOCKS).await?;
        context.recorder.history().locks.extend(locks);
        context.slowdown.sleep(TABLES_INTERVAL).await;
    }
    Ok(())
}
