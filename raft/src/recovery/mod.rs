//! Disaster recovery: backups, and new clusters that are created from a backup.
//!
//! ```text
//! running node ── ctl backup create ──► backup ── restore ──► new cluster of one
//! stopped survivor: state.db + log ───► backup ──────────────► the same, in its own directory (force-new-cluster)
//! ```
//! The new cluster has a new id and a new authority for members, so that no member of the old cluster gets past the
//! TLS handshake. What clients trust is in the backup, and stays.
//! The new log begins far beyond the end of the old log, so that fencing tokens and node ids, which are log indexes,
//! only grow.

pub(crate) mod backup;
mod purpose;
mod restore;
mod survivor;

pub use backup::{BackupManifest, verify};
pub use purpose::Purpose;
pub use restore::{NewCluster, restore};
pub use survivor::{SurvivorReport, force_new_cluster, inspect};
