//! Forms a cluster automatically, from a list of seeds and a shared secret.
//!
//! ```text
//! empty node ─► asks every seed ─┬─ one is a member ─► its invitation ─► join, in place of its former self if it had one
//!                                ├─ all are empty, twice ─► the lowest address: init
//!                                └─ else it waits, and says for whom
//! ```
//! A silent seed may hold a cluster, so a majority of empty seeds is not enough: two of three nodes may have lost their
//! disks. A returning node becomes a new member with a new id, and so cannot vote twice in one term.

mod decision;
mod exchange;
mod invitation;

use std::{fs, io, pin::pin, time::Duration};

use futures::future::join_all;
use quorumsql_descriptors::Position;
use tokio::{net::TcpListener, task::JoinSet};

pub(crate) use self::invitation::answer_as_member;
use self::{
    decision::{Step, Survey, decide},
    exchange::{Answer, Invitation, Question, SeedState},
};
use super::{SeedRow, init, join::join_on};
use crate::own_file;
use crate::{
    error::StartError,
    identity::{Layout, new_uuid},
    network::{certificates::write_file, pending_logins::PendingLogins, seeds::Seeds},
    options::RaftOptions,
};

/// The pause between two surveys of the seeds.
const PAUSE: Duration = Duration::from_millis(500);
/// The pause after a failed join. Each attempt costs the cluster a log entry.
const JOIN_PAUSE: Duration = Duration::from_secs(3);
/// The most connections that an empty node serves at once. A further connection closes the oldest.
const CONNECTIONS: usize = 128;

/// The callbacks that [`form`] needs from the process.
pub trait Newcomer: Sync {
    /// The initial rows of a new cluster. Called only on the node that creates the cluster.
    ///
    /// # Errors
    /// An error ends the node's start.
    fn first_rows(&self) -> Result<Vec<SeedRow>, String>;

    /// Reports why the node is waiting, whenever the reason changes.
    fn waits(&self, reason: &str);
}

/// How [`form`] has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Formation {
    /// The data directory already belonged to a member.
    Unchanged,
    /// This node has created the cluster.
    Created,
    /// This node has joined the cluster.
    Joined,
    /// The node was told to stop while waiting.
    Stopped,
}

/// Makes an empty data directory a member of the cluster of `seeds`, however long that takes.
///
/// # Errors
/// The directory is damaged, the peer port cannot be opened, or storage fails.
pub async fn form(
    options: &RaftOptions,
    seeds: &Seeds,
    newcomer: &impl Newcomer,
    stop: impl Future<Output = ()>,
) -> Result<Formation, StartError> {
    let layout = Layout::new(&options.data_dir);
    if layout.identity().exists() {
        settle(&layout).map_err(StartError::storage)?;
        return Ok(Formation::Unchanged);
    }
    // The port stays bound to the end, so that no second process works on the directory.
    let listener = crate::core::listen(&options.peer_listen).await?;
    settle(&layout).map_err(StartError::storage)?;
    init::refuse_formed(options)?;
    let mut stop = pin!(stop);
    let mut pause = Duration::ZERO;
    loop {
        // The node answers no seed while creating or joining, and afterwards has a new instance id.
        let instance = new_uuid().map_err(StartError::storage)?;
        let way_in = tokio::select! {
            () = &mut stop => return Ok(Formation::Stopped),
            never = answer_as_empty(&listener, seeds, &instance) => match never {},
            way_in = find_way_in(options, seeds, &instance, newcomer, pause) => way_in,
        };
        mark(&layout).map_err(StartError::storage)?;
        let outcome = match way_in {
            WayIn::Create => {
                let rows = newcomer.first_rows().map_err(StartError::Options)?;
                init(options, rows).await.map(|_| Formation::Created)
            }
            WayIn::Join(member, Invitation { token, replaces }) => {
                let joined = join_on(Some(&listener), options, &token, &member, replaces).await;
                joined.map(|_| Formation::Joined)
            }
        };
        settle(&layout).map_err(StartError::storage)?;
        match outcome {
            Err(error @ StartError::Join(_)) => tracing::warn!(%error, "this node tries again"),
            outcome => return outcome,
        }
        pause = JOIN_PAUSE;
    }
}

enum WayIn {
    Create,
    /// Join through the member at this address.
    Join(String, Invitation),
}

async fn find_way_in(
    options: &RaftOptions,
    seeds: &Seeds,
    instance: &str,
    newcomer: &impl Newcomer,
    mut pause: Duration,
) -> WayIn {
    let mut before = Survey::new();
    let mut said = String::new();
    loop {
        tokio::time::sleep(pause).await;
        pause = PAUSE;
        let survey = survey(seeds).await;
        let reason = match decide(seeds.own(), instance, &survey, &before) {
            Step::Create => return WayIn::Create,
            Step::Join(members) => match seek_invitation(options, seeds, members).await {
                Ok(way_in) => return way_in,
                Err(reason) => reason,
            },
            Step::Confirm => "all seeds are empty".to_owned(),
            Step::Wait(reason) => reason,
        };
        if reason != said {
            newcomer.waits(&reason);
        }
        (before, said) = (survey, reason);
    }
}

async fn survey(seeds: &Seeds) -> Survey {
    let asked = seeds.addresses().iter().map(async |address| {
        let state = match exchange::ask(seeds, address, &Question::State).await {
            Ok(Answer::State { address: its, .. }) if its != *address => {
                Err(format!("leads to the node that advertises {its}"))
            }
            Ok(Answer::State { state, .. }) => Ok(state),
            Ok(_) => Err("gives an answer that is not understood".to_owned()),
            Err(reason) => Err(reason),
        };
        (address.clone(), state)
    });
    join_all(asked).await.into_iter().collect()
}

/// Asks each member in turn for an invitation. The error lists every member's reason.
async fn seek_invitation(
    options: &RaftOptions,
    seeds: &Seeds,
    members: Vec<String>,
) -> Result<WayIn, String> {
    let question = Question::Invitation {
        name: options.name.clone(),
        address: options.advertise.clone(),
    };
    let mut reasons = Vec::new();
    for member in members {
        let reason = match exchange::ask(seeds, &member, &question).await {
            Ok(Answer::Invited(invitation)) => return Ok(WayIn::Join(member, invitation)),
            Ok(Answer::Refused(reason)) => format!("is a member, but {reason}"),
            Ok(Answer::State { .. }) => "is no member any more".to_owned(),
            Err(reason) => reason,
        };
        reasons.push(format!("{member} {reason}"));
    }
    Err(reasons.join("; "))
}

/// Tells every caller with the secret that this node is empty.
async fn answer_as_empty(listener: &TcpListener, seeds: &Seeds, instance: &str) -> ! {
    let mut tasks = JoinSet::new();
    let pending = PendingLogins::new(CONNECTIONS);
    loop {
        let Ok((socket, peer)) = listener.accept().await else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        while tasks.try_join_next().is_some() {}
        let acceptor = seeds.acceptor();
        let answer = Answer::State {
            address: seeds.own().to_owned(),
            state: SeedState::Empty {
                instance: instance.to_owned(),
                seeds: seeds.addresses().to_vec(),
            },
        };
        let _crowded = pending.admit(Position::of(&socket), |place| {
            tasks.spawn(async move {
                let served = async {
                    let stream = acceptor.accept(socket).await?;
                    exchange::serve(stream, |_| std::future::ready(answer)).await
                };
                // Members still call the previous node at this address, so failures are expected.
                if let Ok(Err(error)) = tokio::time::timeout(exchange::TIMEOUT, served).await {
                    tracing::debug!(%peer, %error, "peer port: no seed");
                }
                drop(place);
            })
        });
    }
}

/// Marks the directory as being formed: until an identity exists, the files belong to no member.
fn mark(layout: &Layout) -> io::Result<()> {
    layout.create()?;
    write_file(&layout.forming(), b"", 0o600)?;
    own_file::open(layout.root())?.sync_all()
}

/// Ends a marked attempt. Without an identity, the node has never voted or acknowledged anything, so the files are
/// removed.
fn settle(layout: &Layout) -> io::Result<()> {
    if !layout.forming().exists() {
        return Ok(());
    }
    if !layout.identity().try_exists()? {
        layout.discard_state()?;
    }
    fs::remove_file(layout.forming())?;
    own_file::open(layout.root())?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_marked_attempt_without_an_identity_is_cleared_away() {
        for (marked, has_identity) in [(true, false), (true, true), (false, false)] {
            let directory = tempfile::tempdir().unwrap();
            let layout = Layout::new(directory.path());
            layout.create().unwrap();
            if marked {
                mark(&layout).unwrap();
            }
            if has_identity {
                fs::write(layout.identity(), "").unwrap();
            }
            fs::write(layout.state(), "").unwrap();
            fs::write(layout.raft().join("log.sqlite"), "").unwrap();
            settle(&layout).unwrap();
            assert_eq!(layout.is_empty(), marked && !has_identity);
            assert_eq!(layout.state().exists(), !marked || has_identity);
            assert!(!layout.forming().exists());
        }
    }
}
