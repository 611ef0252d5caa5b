//! Changes of membership: one new node after the other joins as a voter or learner, stays for a while and is removed.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::ensure;
use quorumsql_basics::random::SeededRandom;
use quorumsql_harness::process::Signal;
use quorumsql_proto::admin::create_join_token_request::Role;
use quorumsql_proto::admin::{RemoveRequest, StatusResponse};
use tokio::time::sleep;

use super::WorkloadContext;
use crate::run::control::{POLL, as_admin, grpc, status};
use crate::run::node::{Node, NodeTemplate};

/// A guest that faults keep out for longer is given up.
const ADMISSION: Duration = Duration::from_secs(45);
const RETRY: Duration = Duration::from_millis(500);

pub(super) async fn run(
    context: Arc<WorkloadContext>,
    template: Arc<NodeTemplate>,
    mut random: SeededRandom,
) {
    let wanted = || context.guests_wanted.load(Relaxed) || context.recorder.history().joins == 0;
    for number in (1_u64..).take_while(|_| wanted()) {
        context
            .recorder
            .failure(visit(&context, &template, &format!("guest{number}"), &mut random).await);
        linger(&context, &mut random).await;
    }
}

async fn visit(
    context: &WorkloadContext,
    template: &NodeTemplate,
    name: &str,
    random: &mut SeededRandom,
) -> anyhow::Result<()> {
    let WorkloadContext {
        layout, recorder, ..
    } = context;
    let mut guest = template.create(layout.guest(), name)?;
    let peer = 1 + random.below(layout.nodes);
    let role = [Role::Voter, Role::Voter, Role::Learner][random.below(3)];
    let admission = admit(context, &mut guest, peer, role).await;
    match &admission {
        Ok(()) => {
            recorder.event(format!(
                "{name} has joined as node {} ({role:?})",
                layout.guest()
            ));
            recorder.history().joins += 1;
            linger(context, random).await;
        }
        Err(error) => recorder.event(format!("{name} could not join: {error}")),
    }
    // A join that failed may have added the member, too.
    while !remove_guests(context).await {
        sleep(RETRY).await;
    }
    if admission.is_ok() {
        recorder.event(format!("{name} is removed"));
    }
    guest.end(Signal::KILL)
}

async fn admit(
    context: &WorkloadContext,
    guest: &mut Node,
    peer: usize,
    role: Role,
) -> anyhow::Result<()> {
    guest.join(&context.layout, peer, role).await?;
    guest.start();
    let end = Instant::now() + ADMISSION;
    let has_role = |own: StatusResponse| {
        own.members
            .iter()
            .any(|member| member.node_id == own.node_id && member.voter == (role == Role::Voter))
    };
    while !status(&guest.host).await.is_ok_and(has_role) {
        ensure!(
            Instant::now() < end,
            "it has not caught up within {} s",
            ADMISSION.as_secs()
        );
        sleep(RETRY).await;
    }
    Ok(())
}

/// Asks each node to remove the guests that it knows. True when none knows any: until then a guest's vote may be needed.
async fn remove_guests(context: &WorkloadContext) -> bool {
    let mut gone = true;
    for node in 1..=context.layout.nodes {
        let host = context.layout.host(node);
        let answer = status(&host).await;
        gone &= answer.is_ok();
        for member in answer.unwrap_or_default().members {
            if member.name.starts_with("guest") {
                gone = false;
                let _tried_again = grpc(&host)
                    .remove(as_admin(RemoveRequest {
                        node_id: member.node_id,
                        ..Default::default()
                    }))
                    .await;
            }
        }
    }
    gone
}

/// Waits for 2 to 12 s, or until the run ends.
async fn linger(context: &WorkloadContext, random: &mut SeededRandom) {
    let end = Instant::now() + Duration::from_secs(2 + random.below(11) as u64);
    while Instant::now() < end && context.guests_wanted.load(Relaxed) {
        sleep(POLL).await;
    }
}
