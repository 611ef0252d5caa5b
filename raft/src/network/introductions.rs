//! Members of whom a node has only heard: when it joined, or from others whom it knows.

use std::collections::BTreeMap;

use parking_lot::RwLock;
use prost::Message;
use quorumsql_proto::peer as pb;

use super::certificates::write_file;
use super::tls::KeyHash;
use crate::identity::Layout;
use crate::own_file;

/// A cluster has at most 127 members; ids are never reused, so that a process may hear of more.
const MOST: usize = 4096;

/// A member as another one told of it.
#[derive(Clone, Debug)]
pub(crate) struct Introduced {
    id: u64,
    address: String,
    /// `None` = no leader has recorded it yet.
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

/// By node id.
#[derive(Default)]
pub(crate) struct Introductions(RwLock<BTreeMap<u64, Introduced>>);

impl Introductions {
    /// What `join` has written; a node that was not introduced to anybody has no such file.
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

    /// For the first start: until a node has its own tables, this is all that it knows.
    pub(crate) fn write(layout: &Layout, members: &pb::Members) -> std::io::Result<()> {
        write_file(&layout.introductions(), &members.encode_to_vec(), 0o600)
    }

    pub(crate) fn add(&self, introduced: impl Iterator<Item = Introduced>) {
        let mut known = self.0.write();
        for member in introduced {
            if known.len() < MOST || known.contains_key(&member.id) {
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
