//! Asks other members about peers that this node's tables do not list yet.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use quorumsql_proto::peer as pb;

use crate::core::Core;

/// The time that the asked members have to answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// The most members that are asked at once.
const MAX_ASKED: usize = 16;
/// The pause between two rounds, so that unknown callers cannot make this node ask more often.
const PAUSE: Duration = Duration::from_millis(250);

/// Asks the known members whenever this node meets an unknown node. A voter that was offline may
/// meet a leader that joined meanwhile.
pub(crate) async fn inquire(core: Arc<Core>) {
    loop {
        core.roster.strangers.notified().await;
        // The entry that added the unknown node may have been applied here meanwhile.
        if let Err(e) = core.refresh_roster() {
            tracing::warn!(error = %e, "cluster_nodes cannot be read");
        }
        let asked = core
            .roster
            .known_addresses()
            .into_iter()
            .take(MAX_ASKED)
            .map(|(id, address)| {
                let client = core.peers.internal(id, &address);
                async move {
                    let mut client = client.ok()?;
                    tokio::time::timeout(ASK_TIMEOUT, client.read_members(pb::MembersRequest {}))
                        .await
                        .ok()
                }
            });
        let answers = join_all(asked).await.into_iter().flatten().flatten();
        core.roster
            .introduced(answers.map(tonic::Response::into_inner));
        tokio::time::sleep(PAUSE).await;
    }
}
