//! How every member knows that its cluster was restored, and what for. Both facts are part of the
//! member's identity, so they hold before any table is read, and for a backup of any feature level.

use std::io;
use std::ops::Range;

use crate::identity::{Identity, new_uuid};

/// The least distance between the end of the old log and the beginning of the new log.
pub(super) const MIN_INDEX_GAP: u64 = 1 << 32;

/// The digit of a UUID's version.
const VERSION: Range<usize> = 14..15;
/// RFC 9562, section 5.8, leaves version 8 to applications. All other clusters have version 4.
const DRILL_VERSION: &str = "8";

/// What a backup is restored for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// The new cluster replaces the old cluster.
    Recovery,
    /// The new cluster runs beside the old cluster, and changes nothing outside itself.
    Drill,
}

impl Purpose {
    pub(super) fn new_cluster_id(self) -> io::Result<String> {
        let mut id = new_uuid()?;
        if self == Self::Drill {
            id.replace_range(VERSION, DRILL_VERSION);
        }
        Ok(id)
    }
}

impl Identity {
    /// Whether the cluster was made by `restore` or `force-new-cluster`. Node ids are log indexes,
    /// and only those commands take a log that far.
    pub fn is_restored(&self) -> bool {
        self.node_id >= MIN_INDEX_GAP
    }

    /// Whether the cluster was made by `restore --drill`.
    pub fn is_drill(&self) -> bool {
        self.cluster_id.get(VERSION) == Some(DRILL_VERSION)
    }
}
