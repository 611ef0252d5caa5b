//! The way back from a disaster: backups, and new clusters made of them.
//!
//! ```text
//! running node ── ctl backup create ──► backup ── restore ──► new cluster of one
//! stopped survivor: state.db + log ───► backup ──────────────► the same, in its own directory (force-new-cluster)
//! ```
//! The new cluster has another id and another authority, so that no member of the old one gets past the TLS handshake. Its log begins
//! far beyond the old one's end, so that fencing tokens and node ids, which are log indexes, only grow.

pub(crate) mod backup;
mod restore;
mod survivor;

pub use backup::{BackupManifest, verify};
pub use restore::{NewCluster, restore};
pub use survivor::{SurvivorReport, force_new_cluster, inspect};
