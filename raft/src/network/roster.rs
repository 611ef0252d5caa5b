//! Caches `cluster_nodes`: which nodes may call this node, their keys, and which members are to be
//! added, replaced or removed.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::{Mutex, RwLock};
use quorumsql_proto::peer as pb;
use tokio::sync::Notify;
use tonic::Status;

use super::introductions::{Introduced, Introductions};
use super::metadata;
use super::tls::KeyHash;
use crate::{
    identity::Layout,
    type_config::{Member, StoredMembership},
};

/// A row of `cluster_nodes`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct MemberRow {
    pub(crate) member: Member,
    pub(crate) slot: u8,
    /// Whether the member should be a voter. A new member gets the vote after catching up.
    pub(crate) voter: bool,
    pub(crate) satellite: bool,
    pub(crate) incarnation: String,
    /// The hash of the member's key. `None` = an earlier build wrote the row, and no leader has
    /// recorded the key since.
    pub(crate) key: Option<KeyHash>,
    /// A second key that is accepted during a rotation.
    pub(crate) next_key: Option<KeyHash>,
    /// The member that this member replaces.
    pub(crate) replaces: Option<u64>,
    /// Index of the entry that removed the member.
    pub(crate) removed: Option<u64>,
    /// The member is removed and has also left the applied membership, so its calls are refused.
    pub(crate) gone: bool,
}

impl MemberRow {
    pub(crate) fn is_member(&self) -> bool {
        self.removed.is_none()
    }
}

/// The members by node id, including removed ones.
pub(crate) type Rows = Arc<BTreeMap<u64, MemberRow>>;

/// Why a peer is not accepted as the node that it claims to be.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Unrecognised {
    #[error("node {0} is not known here")]
    Stranger(u64),
    #[error(
        "the key is not that of node {0}; if it has a new one, it has to join again with --replace {0}"
    )]
    OtherKey(u64),
}

/// How a node's identity can be verified.
enum Credential {
    /// By the recorded key, or by the next key during a rotation.
    Key(KeyHash, Option<KeyHash>),
    /// By the signature of the members' authority, because no key is recorded.
    Certificate,
    Stranger,
}

/// The rows of the last refresh, and the members that other nodes have introduced.
pub(crate) struct Roster {
    own: u64,
    /// The applied index at which the rows were read, and the rows.
    rows: RwLock<(u64, Rows)>,
    introductions: Introductions,
    /// Keys of the nodes that were reached at the addresses of members.
    reached: Mutex<BTreeMap<u64, KeyHash>>,
    /// Notified when an unknown node calls or answers.
    pub(crate) strangers: Notify,
}

impl Roster {
    /// Loads the members that this node knows at startup, before any contact with a peer.
    pub(crate) fn open(
        state: &rusqlite::Connection,
        layout: &Layout,
        own: u64,
        membership: &StoredMembership,
    ) -> rusqlite::Result<Self> {
        let members: Vec<u64> = membership.nodes().map(|(id, _)| *id).collect();
        let rows = read(state, &members)?;
        Ok(Self::new(own, rows, Introductions::read(layout)))
    }

    fn new(own: u64, rows: BTreeMap<u64, MemberRow>, introductions: Introductions) -> Self {
        Self {
            own,
            rows: RwLock::new((0, Arc::new(rows))),
            introductions,
            reached: Mutex::default(),
            strangers: Notify::new(),
        }
    }

    pub(crate) fn rows(&self) -> Rows {
        self.rows.read().1.clone()
    }

    /// Returns the rows at the index `applied`. Calls `read` unless the cached rows are of that
    /// index.
    pub(crate) fn refresh(
        &self,
        applied: u64,
        read: impl FnOnce() -> rusqlite::Result<BTreeMap<u64, MemberRow>>,
    ) -> rusqlite::Result<Rows> {
        {
            let known = self.rows.read();
            if known.0 == applied && applied != 0 {
                return Ok(known.1.clone());
            }
        }
        let rows = Arc::new(read()?);
        let mut known = self.rows.write();
        // Another thread may have read newer rows meanwhile.
        if known.0 <= applied {
            *known = (applied, rows);
        }
        Ok(known.1.clone())
    }

    /// Checks that the holder of `key` is node `id`. `certified` tells whether the members'
    /// authority has signed a certificate for that id.
    ///
    /// # Errors
    /// The key is wrong, or the node is unknown. For an unknown node the other members are asked,
    /// so a later call may succeed.
    pub(crate) fn recognise(
        &self,
        id: u64,
        key: KeyHash,
        certified: impl FnOnce() -> bool,
    ) -> Result<(), Unrecognised> {
        match self.credential(id) {
            Credential::Key(known, next) if known == key || next == Some(key) => Ok(()),
            Credential::Certificate if certified() => Ok(()),
            Credential::Key(..) | Credential::Certificate => Err(Unrecognised::OtherKey(id)),
            Credential::Stranger => {
                self.strangers.notify_one();
                Err(Unrecognised::Stranger(id))
            }
        }
    }

    fn credential(&self, id: u64) -> Credential {
        let rows = self.rows();
        let known = rows
            .get(&id)
            .filter(|_| self.is_current(&rows))
            .map(|row| (row.key, row.next_key));
        match known.or_else(|| {
            self.introductions
                .get(id)
                .map(|introduced| (introduced.key, introduced.next_key))
        }) {
            Some((Some(key), next)) => Credential::Key(key, next),
            Some((None, _)) => Credential::Certificate,
            // The oldest tables have no keys, so their members are known by their certificates.
            None if rows.values().all(|row| row.key.is_none())
                && !self.introductions.have_keys() =>
            {
                Credential::Certificate
            }
            None => Credential::Stranger,
        }
    }

    /// Whether the rows are newer than the introductions, which is so once this node has applied
    /// the entry that added the node.
    fn is_current(&self, rows: &Rows) -> bool {
        rows.contains_key(&self.own) || self.introductions.is_empty()
    }

    /// Records the key of the node that answered at the address of node `id`.
    pub(crate) fn reached(&self, id: u64, key: KeyHash) {
        self.reached.lock().insert(id, key);
    }

    /// Finds a member whose row has no key although this node has seen the key. `own` is this
    /// node's key.
    pub(crate) fn unrecorded(&self, rows: &Rows, own: KeyHash) -> Option<(u64, KeyHash)> {
        let reached = self.reached.lock();
        let key = |id: &u64| {
            if *id == self.own {
                Some(own)
            } else {
                reached.get(id).copied()
            }
        };
        rows.iter()
            .filter(|(_, row)| row.is_member() && row.key.is_none())
            .find_map(|(id, _)| Some((*id, key(id)?)))
    }

    /// The members, in the form that is sent to other nodes as introductions.
    pub(crate) fn members(&self) -> pb::Members {
        let rows = self.rows();
        let members = rows
            .iter()
            .filter(|(_, row)| row.is_member())
            .map(|(id, row)| pb::KnownMember {
                node_id: *id,
                raft_addr: row.member.raft_addr.clone(),
                key_sha256: row
                    .key
                    .iter()
                    .chain(&row.next_key)
                    .flat_map(|key| key.0)
                    .collect(),
            });
        pb::Members {
            members: members.collect(),
        }
    }

    /// The addresses, by id, of the members that can be asked about an unknown node. Leaves out a
    /// member whose removal is applied here, even if introduced earlier.
    pub(crate) fn known_addresses(&self) -> BTreeMap<u64, String> {
        let rows = self.rows();
        let mut known = self.introductions.addresses();
        if self.is_current(&rows) {
            known.retain(|id, _| !rows.contains_key(id));
            known.extend(
                rows.iter()
                    .filter(|(_, row)| row.is_member())
                    .map(|(id, row)| (*id, row.member.raft_addr.clone())),
            );
        }
        known.remove(&self.own);
        known
    }

    /// Records the members that other nodes have listed.
    pub(crate) fn introduced(&self, answers: impl IntoIterator<Item = pb::Members>) {
        self.introductions.add(
            answers
                .into_iter()
                .flat_map(|answer| answer.members)
                .filter_map(Introduced::from_pb),
        );
    }

    /// Checks that the recognised node `id` may still call this node.
    ///
    /// # Errors
    /// PERMISSION_DENIED with `quorumsql-expelled`, for a node that was removed or has another data
    /// directory.
    pub(crate) fn admits(
        &self,
        cluster_id: &str,
        id: u64,
        incarnation: Option<&str>,
    ) -> Result<(), Status> {
        let rows = self.rows();
        let Some(row) = rows.get(&id) else {
            return Ok(());
        };
        match row.removed {
            Some(_) if row.gone => Err(metadata::expelled(
                removed_text(cluster_id, id, row),
                metadata::REMOVED,
            )),
            _ if incarnation != Some(row.incarnation.as_str()) => Err(metadata::expelled(
                incarnation_text(cluster_id, id, &row.incarnation),
                metadata::OTHER_INCARNATION,
            )),
            _ => Ok(()),
        }
    }
}

/// The message that a removed node receives, and prints at every later start.
pub(crate) fn removed_text(cluster_id: &str, id: u64, row: &MemberRow) -> String {
    let index = row.removed.unwrap_or_default();
    if row.satellite {
        return format!(
            "node {id} was removed from cluster {cluster_id} at index {index}, as satellites are that stay away for \
             admin-satellite_timeout_sec: run quorumsql join again, with this data directory"
        );
    }
    format!(
        "node {id} was removed from cluster {cluster_id} at index {index}: this data directory cannot come back; \
         set it aside and enter with an empty one: quorumsql join, with a token of quorumsql token create"
    )
}

/// The message for a node that has a member's identity but another data directory.
pub(crate) fn incarnation_text(cluster_id: &str, id: u64, incarnation: &str) -> String {
    let remedy = replacement(id);
    format!(
        "node {id} of cluster {cluster_id} is known with incarnation {incarnation}, not with that of this data directory: {remedy}"
    )
}

/// The message of a node that has lost its log, including the record of its votes.
pub(crate) fn lost_log_text(cluster_id: &str, id: u64) -> String {
    let remedy = replacement(id);
    format!(
        "node {id} of cluster {cluster_id} has lost its raft log, or its end, and cannot go on without it: {remedy}; \
         a cluster's only voter is helped by quorumsql raft-rebuild"
    )
}

fn replacement(id: u64) -> String {
    format!(
        "set the data directory aside and take the node's place with an empty one: \
         quorumsql join --replace {id}, with a token of quorumsql token create"
    )
}

/// Reads `cluster_nodes`. `members` are the ids in the applied Raft membership.
pub(crate) fn read(
    connection: &rusqlite::Connection,
    members: &[u64],
) -> rusqlite::Result<BTreeMap<u64, MemberRow>> {
    let sql = "SELECT node_id, raft_addr, name, slot, role, incarnation, replaces, removed_index, cert_sha256 FROM cluster_nodes";
    let mut statement = connection.prepare_cached(sql)?;
    let rows = statement.query_map([], |row| {
        let unsigned = |value: i64| value.unsigned_abs();
        let id = row.get::<_, i64>(0)?.unsigned_abs();
        let removed = row.get::<_, Option<i64>>(7)?.map(unsigned);
        let [key, next_key] = KeyHash::pair(&row.get::<_, Vec<u8>>(8)?);
        let found = MemberRow {
            member: Member {
                raft_addr: row.get(1)?,
                name: row.get(2)?,
            },
            slot: row.get(3)?,
            voter: row.get::<_, String>(4)? == "voter",
            satellite: row.get::<_, String>(4)? == "satellite",
            incarnation: row.get(5)?,
            key,
            next_key,
            replaces: row.get::<_, Option<i64>>(6)?.map(unsigned),
            removed,
            gone: removed.is_some() && !members.contains(&id),
        };
        Ok((id, found))
    })?;
    rows.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(incarnation: &str, removed: Option<u64>, gone: bool) -> MemberRow {
        let member = Member {
            raft_addr: "h:1".into(),
            name: "n".into(),
        };
        MemberRow {
            member,
            slot: 1,
            voter: true,
            satellite: false,
            incarnation: incarnation.into(),
            key: None,
            next_key: None,
            replaces: None,
            removed,
            gone,
        }
    }

    fn roster(own: u64, rows: impl IntoIterator<Item = (u64, Option<u8>)>) -> Roster {
        let rows = rows.into_iter().map(|(id, key)| {
            (
                id,
                MemberRow {
                    key: key.map(key_of),
                    ..row("a", None, false)
                },
            )
        });
        Roster::new(own, rows.collect(), Introductions::default())
    }

    fn key_of(byte: u8) -> KeyHash {
        KeyHash([byte; 32])
    }

    fn told(members: impl IntoIterator<Item = (u64, u8)>) -> Vec<pb::Members> {
        let member = |(node_id, key)| pb::KnownMember {
            node_id,
            raft_addr: "h:2".into(),
            key_sha256: vec![key; 32].into(),
        };
        vec![pb::Members {
            members: members.into_iter().map(member).collect(),
        }]
    }

    #[test]
    fn the_removed_and_the_replaced_disks_are_not_listened_to() {
        let rows = BTreeMap::from([
            (1, row("a", None, false)),
            (2, row("b", Some(7), true)),
            (3, row("c", Some(8), false)),
        ]);
        let roster = Roster::new(1, rows, Introductions::default());
        let other_disk = "node 1 of cluster c1 is known with incarnation a, not with that of this data directory: \
                          set the data directory aside and take the node's place with an empty one: \
                          quorumsql join --replace 1, with a token of quorumsql token create";
        for (id, incarnation, expected) in [
            (9, Some("x"), None),
            (1, Some("a"), None),
            (1, Some("b"), Some(other_disk)),
            (1, None, Some(other_disk)),
            (
                2,
                Some("b"),
                Some(
                    "node 2 was removed from cluster c1 at index 7: this data directory cannot come back; \
                     set it aside and enter with an empty one: quorumsql join, with a token of quorumsql token create",
                ),
            ),
            // Node 3 is removed, but the change of membership is still under way and may need its
            // vote.
            (3, Some("c"), None),
        ] {
            let refusal = roster.admits("c1", id, incarnation).err();
            assert_eq!(
                refusal.as_ref().map(Status::message),
                expected,
                "{id} {incarnation:?}"
            );
            assert!(refusal.is_none_or(|status| metadata::is_expelled(&status)));
        }
    }

    #[test]
    fn the_authority_counts_only_for_members_without_a_key() {
        let new = roster(1, [(1, Some(1)), (2, Some(2))]);
        let upgraded = roster(1, [(1, Some(1)), (2, None)]);
        let old = roster(1, [(1, None)]);
        for (roster, id, key, certified, expected) in [
            (&new, 2, 2, false, Ok(())),
            (&new, 2, 9, true, Err(Unrecognised::OtherKey(2))),
            (&new, 3, 9, true, Err(Unrecognised::Stranger(3))),
            (&upgraded, 2, 9, true, Ok(())),
            (&upgraded, 2, 9, false, Err(Unrecognised::OtherKey(2))),
            (&upgraded, 3, 9, true, Err(Unrecognised::Stranger(3))),
            (&old, 3, 9, true, Ok(())),
            (&old, 3, 9, false, Err(Unrecognised::OtherKey(3))),
        ] {
            assert_eq!(
                roster.recognise(id, key_of(key), || certified),
                expected,
                "{id} {key} {certified}"
            );
        }
    }

    #[test]
    fn members_vouch_for_those_whom_the_tables_do_not_have() {
        let slept = roster(1, [(1, Some(1)), (2, Some(2))]);
        slept.introduced(told([(2, 9), (3, 3)]));
        assert_eq!(slept.recognise(3, key_of(3), || true), Ok(()));
        assert_eq!(
            slept.recognise(3, key_of(9), || true),
            Err(Unrecognised::OtherKey(3))
        );
        assert_eq!(
            slept.recognise(2, key_of(9), || true),
            Err(Unrecognised::OtherKey(2)),
            "its own tables count first"
        );

        // Node 2 was removed before node 7 joined. Node 7 is still applying the beginning of the
        // log.
        let fresh = roster(7, [(1, None), (2, Some(2))]);
        fresh.introduced(told([(1, 1)]));
        assert_eq!(fresh.recognise(1, key_of(1), || true), Ok(()));
        for (id, key) in [(1, 9), (2, 2), (8, 8)] {
            assert!(fresh.recognise(id, key_of(key), || true).is_err(), "{id}");
        }
    }

    #[test]
    fn only_members_are_asked_about_strangers() {
        let asked = |roster: &Roster| roster.known_addresses().into_keys().collect::<Vec<_>>();
        let rows = BTreeMap::from([
            (1, row("a", None, false)),
            (2, row("b", Some(7), true)),
            (3, row("c", None, false)),
        ]);
        let current = Roster::new(1, rows.clone(), Introductions::default());
        current.introduced(told([(1, 1), (2, 2), (4, 4)]));
        assert_eq!(
            asked(&current),
            [3, 4],
            "2 was introduced before it was removed"
        );
        let fresh = Roster::new(7, rows, Introductions::default());
        fresh.introduced(told([(1, 1)]));
        assert_eq!(
            asked(&fresh),
            [1],
            "its tables are of a time when others were members"
        );
    }

    #[test]
    fn keys_are_recorded_as_their_nodes_are_reached() {
        let roster = roster(1, [(1, None), (2, None), (3, Some(3))]);
        let rows = roster.rows();
        assert_eq!(roster.unrecorded(&rows, key_of(1)), Some((1, key_of(1))));
        let rows = Arc::new(
            rows.iter()
                .filter(|(id, _)| **id != 1)
                .map(|(id, row)| (*id, row.clone()))
                .collect(),
        );
        assert_eq!(roster.unrecorded(&rows, key_of(1)), None);
        roster.reached(2, key_of(2));
        roster.reached(3, key_of(9));
        assert_eq!(roster.unrecorded(&rows, key_of(1)), Some((2, key_of(2))));
    }
}
