//! Backups and peer certificates of a running node.

use std::fs::File;

use quorumsql_store::command::{Origin, Rejection};
use rustls::pki_types::CertificateDer;

use super::{Consensus, ended};
use crate::{error::StartError, membership::rotation, recovery::backup};

impl Consensus {
    /// A backup of what is applied here, as a file without a name. Blocks its caller, but no write.
    ///
    /// # Errors
    /// Storage fails, or the rows do not have their hashes.
    pub fn backup(&self) -> Result<File, StartError> {
        let core = &self.inner.core;
        backup::unnamed(
            &core.state,
            &core.snapshots.scratch_file().map_err(StartError::storage)?,
        )
    }

    /// The chain that peers are shown now, and the authorities by which they are judged.
    #[must_use]
    pub fn peer_certificates(
        &self,
    ) -> (Vec<CertificateDer<'static>>, Vec<CertificateDer<'static>>) {
        self.inner.core.tls.certificates()
    }

    /// Reads `ca.pem`, `peer-cert.pem` and `peer-key.pem` again.
    ///
    /// # Errors
    /// Peers would refuse them; the former ones stay in use.
    pub fn reload_peer_tls(&self) -> Result<(), StartError> {
        self.inner.core.tls.reload()
    }

    /// Gives this node a new key for its peers, and returns the index from which on the old one is refused.
    ///
    /// # Errors
    /// As [`Self::submit`], or a member does not answer. The node has a key that all accept in any case.
    pub async fn rotate_peer_key(&self, origin: Origin) -> Result<u64, Rejection> {
        let done = self.spawn(|core| async move { rotation::rotate(&core, origin).await });
        done.await.unwrap_or_else(|_| Err(ended()))
    }
}
