//! Backups, certificates and the disk of a running node.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorumsql_store::command::{Origin, Rejection};
use quorumsql_tasks::BoxFuture;
use rustls::pki_types::CertificateDer;

use super::{Consensus, ended};
use crate::{
    blocking,
    error::StartError,
    full_disk,
    identity::Layout,
    membership::{client_names, clients, rotation},
    network::certificates::PeerFiles,
    recovery::backup,
};

/// The pause between two probes of a full disk.
const ROOM_PROBE_PAUSE: Duration = Duration::from_secs(2);
/// The room must last, because a restart ends sessions. An operator who makes room and then restarts
/// the node also comes first this way.
const PROBES_WITH_ROOM: u32 = 6;

impl Consensus {
    /// Reports that the node has started, and that no older process can take its place any more. A
    /// cluster of an outdated feature level raises itself only when all members have done so.
    pub fn mark_started(&self) {
        self.inner.core.has_started.store(true, Ordering::Relaxed);
    }

    /// Waits until consensus has stopped on a full disk, and that disk has room again. A new
    /// process can then go on with the same files. After any other stop, this records that the stop
    /// is for good, and waits for ever.
    pub fn room_regained(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let core = &self.inner.core;
            let is_full = || {
                let directory = core.layout.root().to_owned();
                blocking::run(move || full_disk::is_full(&directory))
            };
            let mut stopped = core.stopped.subscribe();
            // `core` keeps the sender alive.
            let _has_stopped = stopped.wait_for(Option::is_some).await.is_ok();
            if core.expelled.load(Ordering::Relaxed) || !is_full().await.unwrap_or(false) {
                core.stopped_for_good.store(true, Ordering::Relaxed);
                return std::future::pending().await;
            }
            let mut with_room = 0;
            while with_room < PROBES_WITH_ROOM {
                tokio::time::sleep(ROOM_PROBE_PAUSE).await;
                let has_room = is_full().await.is_ok_and(|is_full| !is_full);
                with_room = if has_room { with_room + 1 } else { 0 };
            }
        })
    }

    /// Writes a backup of the applied state to an unlinked file. Blocks the caller, but no writes.
    ///
    /// # Errors
    /// Storage fails, or the rows do not match the stored hashes.
    pub fn backup(&self) -> Result<File, StartError> {
        let core = &self.inner.core;
        backup::unnamed(
            &core.state,
            &core.layout,
            &core.snapshots.scratch_file().map_err(StartError::storage)?,
        )
    }

    /// Tells the cluster this node's `extra_names`, and adds the names of all members to `server-cert.pem`. Returns
    /// whether that file is now the successor of `shown`. A file that already waits for a reload keeps waiting.
    ///
    /// # Errors
    /// As for [`crate::membership::add_certificate_names`].
    pub fn share_certificate_names(
        &self,
        extra_names: Vec<String>,
        shown: CertificateDer<'static>,
    ) -> BoxFuture<'_, Result<bool, StartError>> {
        Box::pin(async move {
            let asked = self
                .spawn(|core| async move { client_names::of_cluster(&core, &extra_names).await });
            let names = asked.await.unwrap_or_default();
            let listed = client_names::of_certificate(&shown);
            if names.iter().all(|name| listed.contains(name)) {
                return Ok(false);
            }
            let core = &self.inner.core;
            let replaced = clients::add_names(&core.layout, &core.identity, names).await?;
            Ok(replaced == Some(shown))
        })
    }

    /// The certificate chain that this node presents to peers, and the authorities that this node trusts.
    #[must_use]
    pub fn peer_certificates(
        &self,
    ) -> (Vec<CertificateDer<'static>>, Vec<CertificateDer<'static>>) {
        self.inner.core.tls.certificates()
    }

    /// The files that [`Self::reload_peer_tls`] reads.
    #[must_use]
    pub fn peer_tls_files(data_dir: &Path) -> Vec<PathBuf> {
        PeerFiles::paths(&Layout::new(data_dir))
    }

    /// Reads `ca.pem`, `peer-cert.pem` and `peer-key.pem` again.
    ///
    /// # Errors
    /// Peers would refuse the new files. The previous certificate stays in use.
    pub fn reload_peer_tls(&self) -> Result<(), StartError> {
        self.inner.core.tls.reload()
    }

    /// Gives this node a new peer key, and returns the index from which the old key is refused.
    ///
    /// # Errors
    /// As for [`Self::submit`], or a member does not answer. Even then, the node keeps a key that all members accept.
    pub fn rotate_peer_key(&self, origin: Origin) -> BoxFuture<'_, Result<u64, Rejection>> {
        Box::pin(async move {
            let done = self.spawn(|core| async move { rotation::rotate(&core, origin).await });
            done.await.unwrap_or_else(|_| Err(ended()))
        })
    }
}
