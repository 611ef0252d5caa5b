//! Members of whom a node has only heard: when it joined, or from others whom it knows.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use parking_lot::RwLock;
use prost::Message;
use quorumsql_proto::peer as pb;
use tonic::Code;

use crate::own_file;
use crate::{
    core::Core,
    identity::Layout,
    network::{certificates::write_file, tls::KeyHash},
};

/// All who are asked about a stranger together get so long to answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// Members who are asked at once.
const ASKED: usize = 16;
/// Strangers cannot make a node ask more often.
const PAUSE: Duration = Duration::from_millis(250);
/// A cluster has at most 127 members; ids are never reused, so that a process may hear of more.
const MOST: usize = 4096;

/// A member as another one told of it.
#[derive(Clone, Debug)]
pub(super) struct Introduced {
    id: u64,
    address: String,
    /// `None` = no leader has recorded it yet.
    pub(super) key: Option<KeyHash>,
    pub(super) next_key: Option<KeyHash>,
}

impl Introduced {
    pub(super) fn from_pb(member: pb::KnownMember) -> Option<Self> {
        let [key, next_key] = KeyHash::pair(&member.key_sha256);
        matches!(member.key_sha256.len(), 0 | 32 | 64).then_some(Self {
            id: member.node_id,
            address: member.raft_addr,
            key,
            next_key,
        })
    }
}

/// By node id.
#[derive(Default)]
pub(super) struct Introductions(RwLock<BTreeMap<u64, Introduced>>);

impl Introductions {
    /// What `join` has written; a node that was not introduced to anybody has no such file.
    pub(super) fn read(layout: &Layout) -> Self {
        let told = own_file::read(layout.introductions()).unwrap_or_default();
        let told = pb::Members::decode(&told[..]).inspect_err(
            |e| tracing::warn!(error = %e, "{} is damaged", layout.introductions().display()),
        );
        let introductions = Self::default();
        introductions.add(
            told.unwrap_or_default()
                .members
                .into_iter()
                .filter_map(Introduced::from_pb),
        );
        introductions
    }

    /// For the first start: until a node has its own tables, this is all that it knows.
    pub(super) fn write(layout: &Layout, members: &pb::Members) -> std::io::Result<()> {
        write_file(&layout.introductions(), &members.encode_to_vec(), 0o600)
    }

    pub(super) fn add(&self, introduced: impl Iterator<Item = Introduced>) {
        let mut known = self.0.write();
        for member in introduced {
            if known.len() < MOST || known.contains_key(&member.id) {
                known.insert(member.id, member);
            }
        }
    }

    pub(super) fn get(&self, id: u64) -> Option<Introduced> {
        self.0.read().get(&id).cloned()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.read().is_empty()
    }

    pub(super) fn have_keys(&self) -> bool {
        self.0.read().values().any(|member| member.key.is_some())
    }

    pub(super) fn addresses(&self) -> BTreeMap<u64, String> {
        self.0
            .read()
            .values()
            .map(|member| (member.id, member.address.clone()))
            .collect()
    }
}

/// Asks the members that this node knows whenever it has met a stranger: a voter that slept may find a leader of whom it has never
/// heard.
pub(crate) async fn inquire(core: Arc<Core>) {
    loop {
        core.roster.strangers.notified().await;
        // It may have been applied here meanwhile.
        if let Err(e) = core.roster.refresh(&core) {
            tracing::warn!(error = %e, "cluster_nodes cannot be read");
        }
        let asked = core
            .roster
            .acquaintances()
            .into_iter()
            .take(ASKED)
            .map(|(id, address)| {
                let client = core.peers.internal(id, &address);
                async move {
                    let mut client = client.ok()?;
                    tokio::time::timeout(ASK_TIMEOUT, client.read_members(pb::MembersRequest {}))
                        .await
                        .ok()
                }
            });
        let (answers, refusals): (Vec<_>, Vec<_>) = join_all(asked)
            .await
            .into_iter()
            .flatten()
            .partition(Result::is_ok);
        let earlier_builds = refusals
            .iter()
            .flat_map(|refusal| refusal.as_ref().err())
            .any(|status| status.code() == Code::Unimplemented);
        core.roster.introduced(
            answers
                .into_iter()
                .flatten()
                .map(tonic::Response::into_inner),
            earlier_builds,
        );
        tokio::time::sleep(PAUSE).await;
    }
}
