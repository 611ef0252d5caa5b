//! Puts renewed TLS files in force, and collects the reasons why others are refused.
//!
//! Each set of files is renewed alone. So a renewed certificate for clients closes no connection
//! to a server, and one damaged file holds back no other.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_host::renewal::Renewable;
use quorumsql_host::telemetry::exporter_tls_fault;
use rustls::pki_types::CertificateDer;

use super::clients::read_all;
use crate::Runtime;

/// The time between two looks at the files.
const INTERVAL: Duration = Duration::from_secs(2);

/// The `tls_ca` files of embedding endpoints, by path. The AI worker renews them itself, and the
/// node reads them only to report a damaged file.
type EndpointFiles = BTreeMap<String, Renewable<()>>;

impl Runtime {
    /// Renews the TLS files for as long as the future is polled.
    pub async fn renew_tls(self: Arc<Self>) {
        let mut endpoints = EndpointFiles::new();
        loop {
            quorumsql_tasks::next_beat(INTERVAL).await;
            let runtime = Arc::clone(&self);
            let round = tokio::task::spawn_blocking(move || {
                runtime.renew_files(&mut endpoints);
                endpoints
            });
            endpoints = round.await.unwrap_or_default();
        }
    }

    fn renew_files(&self, endpoints: &mut EndpointFiles) {
        let own = &self.certificates;
        // The copy shares the files' state. A hanging disk must not hold the lock that a LOAD needs.
        let carried = self.carried.lock().clone();
        own.peer_files.renew(|| own.reload_peers());
        let mut is_renewed = own.files.renew(|| own.read_valid());
        let mut faults = Vec::from_iter(own.files.fault());
        faults.extend(own.peer_files.fault());
        for side in &carried {
            is_renewed |= side.clients.renew(&mut faults);
            is_renewed |= side.servers.renew(&mut faults);
        }
        if is_renewed {
            own.publish(false);
        }
        self.check_endpoints(endpoints, &mut faults);
        faults.extend(exporter_tls_fault());
        faults.sort();
        faults.dedup();
        *own.faults.lock() = faults;
    }

    fn check_endpoints(&self, known: &mut EndpointFiles, faults: &mut Vec<String>) {
        let effective = self.effective();
        let mut former = std::mem::take(known);
        for endpoint in &effective.committed.mcp.rag.endpoints {
            let path = &endpoint.tls_ca;
            if !endpoint.active || path.is_empty() || known.contains_key(path) {
                continue;
            }
            let file = former.remove(path);
            let file = file.unwrap_or_else(|| Renewable::new(vec![path.into()], || ()));
            file.renew(|| read_all::<CertificateDer<'_>>(Path::new(path)).map(drop));
            faults.extend(file.fault());
            known.insert(path.clone(), file);
        }
    }
}
