//! Members that this node knows only from other nodes: from the answer to its join, or from asking
//! about an unknown peer.

use std::collections::BTreeMap;

use parking_lot::RwLock;
use prost::Message;
use quorumsql_proto::peer as pb;

use super::certificates::write_file;
use super::tls::KeyHash;
use crate::identity::Layout;
use crate::own_file;

/// The most introductions that are kept. A cluster has at most 127 members, but ids are never
/// reused, so a process may hear of more.
const MAX_INTRODUCTIONS: usize = 4096;

/// A member as described by another node.
#[derive(Clone, Debug)]
pub(crate) struct Introduced {
    id: u64,
    address: String,
    /// The hash of the member's key; `None` = no leader has recorded the key yet.
    pub(crate) key: Option<KeyHash>,
    pub(crate) next_key: Option<KeyHash>,
}

impl Introduced {
    pub(crate) fn from_pb(member: pb::KnownMember) -> Option<Self> {
        let [key, next_key] = KeyHash::pair(&member.key_sha256);
        matches!(member.key_sha256.len(), 0 | 32 | 64).then_some(Self {
            id: member.node_id,
            address: member.raft_addr,
            key,
            next_key,
        })
    }
}

/// The introduced members by node id.
#[derive(Default)]
pub(crate) struct Introductions(RwLock<BTreeMap<u64, Introduced>>);

impl Introductions {
    /// Reads the file that `join` wrote. A node that did not join has no such file.
    pub(crate) fn read(layout: &Layout) -> Self {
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

    /// Stores the members for the node's first start, when the node has no tables yet.
    pub(crate) fn write(layout: &Layout, members: &pb::Members) -> std::io::Result<()> {
        write_file(&layout.introductions(), &members.encode_to_vec(), 0o600)
    }

    pub(crate) fn add(&self, introduced: impl Iterator<Item = Introduced>) {
        let mut known = self.0.write();
        for member in introduced {
            if known.len() < MAX_INTRODUCTIONS || known.contains_key(&member.id) {
                known.insert(member.id, member);
            }
        }
    }

    pub(crate) fn get(&self, id: u64) -> Option<Introduced> {
        self.0.read().get(&id).cloned()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.read().is_empty()
    }

    pub(crate) fn have_keys(&self) -> bool {
        self.0.read().values().any(|member| member.key.is_some())
    }

    pub(crate) fn addresses(&self) -> BTreeMap<u64, String> {
        self.0
            .read()
            .values()
            .map(|member| (member.id, member.address.clone()))
            .collect()
    }
}
