//! Tries the addresses in [`crate::network::locations`], and adopts an address at which the member answers.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::join_all;

use super::Core;
use crate::blocking;
use crate::network::{locations::is_name, metadata, processes};

/// The time limit for connecting to an address and getting an answer.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two rounds of trials.
const PAUSE: Duration = Duration::from_millis(250);

/// Runs a round of trials at the start, and whenever a member announces a new address or does not answer.
pub(super) async fn run(core: Arc<Core>) {
    let locations = core.peers.locations();
    loop {
        let membership = core.metrics().membership_config;
        let mut trials = Vec::new();
        for (id, node) in membership.nodes() {
            if is_name(&node.raft_addr) {
                let candidates = locations.candidates(*id, Instant::now()).into_iter();
                trials.extend(
                    candidates.map(|address| try_address(&core, *id, &node.raft_addr, address)),
                );
            }
        }
        if join_all(trials).await.contains(&true) {
            store(&core).await;
        }
        tokio::time::sleep(PAUSE).await;
        locations.changed.notified().await;
    }
}

/// Returns whether the address was adopted. TLS accepts only the member's own key, but a clone has that key too.
async fn try_address(core: &Core, id: u64, advertised: &str, address: SocketAddr) -> bool {
    let sent = Instant::now();
    let (found, present) = tokio::join!(process_at(core, id, address), core.call(id, advertised));
    let processes = core.peers.processes();
    let Some(found) =
        found.filter(|found| processes.may_follow(id, *found, present, Instant::now()))
    else {
        return false;
    };
    processes.note_answer(id, found, sent);
    core.peers.locations().adopt(id, address);
    tracing::info!(peer = id, %address, "peer is called at this address instead of its name");
    true
}

/// The process of member `id` that answers at `address`.
async fn process_at(core: &Core, id: u64, address: SocketAddr) -> Option<u64> {
    let mut client = core.peers.trial(id, address).ok()?;
    let call = client.report_status(core.peers.locations().announce(core.report()));
    match tokio::time::timeout(TRIAL_TIMEOUT, call).await.ok()? {
        Ok(answer) => Some(answer.get_ref().reports.first()?.process),
        // The next report takes this address, and then tells this node why it is refused.
        Err(refusal) => (metadata::is_expelled(&refusal) || metadata::is_second_process(&refusal))
            .then_some(processes::UNKNOWN),
    }
}

/// Writes the voters' addresses for the next start. They are only hints, so the file is not flushed.
async fn store(core: &Core) {
    let voters: Vec<u64> = core.metrics().membership_config.voter_ids().collect();
    let text = core.peers.locations().to_stored(&voters) + "\n";
    let path = core.layout.locations();
    let written = blocking::run(move || std::fs::write(path, text)).await;
    if let Err(error) = written.and_then(|result| result) {
        tracing::warn!(%error, "the addresses of the peers are not stored");
    }
}
