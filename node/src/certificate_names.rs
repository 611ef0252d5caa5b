//! Keeps the `[tls] extra_names` of all members in the generated certificate, if clients are shown
//! that certificate.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_host::config::NodeConfig;
use quorumsql_raft::{Consensus, membership};
use quorumsql_runtime::tls::Certificates;

use crate::unused_values::shows_generated_certificate;
use crate::wiring::raft_options;

/// The pause between two exchanges of names with the leader.
const PAUSE: Duration = Duration::from_secs(2);

/// Adds this node's names before its first client arrives.
pub(crate) async fn add_own(config: &NodeConfig) {
    let names = config.tls.names();
    if names.is_empty() || !shows_generated_certificate(config) {
        return;
    }
    match membership::add_certificate_names(&raft_options(config), &names).await {
        Ok(false) => {}
        Ok(true) => log_added(),
        Err(error) => log_missing(&error.to_string()),
    }
}

/// Exchanges names with the other members for as long as the node runs.
pub(crate) async fn share(
    config: NodeConfig,
    consensus: Consensus,
    certificates: Arc<Certificates>,
) {
    if !shows_generated_certificate(&config) {
        return;
    }
    let mut logged = None;
    loop {
        let outcome = exchange(&config, &consensus, &certificates).await;
        let fault = outcome.err().map(|error| format!("{error:#}"));
        if let Some(fault) = fault.filter(|fault| logged.as_ref() != Some(fault)) {
            log_missing(&fault);
            logged = Some(fault);
        }
        quorumsql_tasks::next_beat(PAUSE).await;
    }
}

async fn exchange(
    config: &NodeConfig,
    consensus: &Consensus,
    certificates: &Certificates,
) -> anyhow::Result<()> {
    let Some(shown) = certificates.current().identity.chain.first().cloned() else {
        return Ok(());
    };
    let names = config.tls.names().into_iter().map(String::from).collect();
    if consensus.share_certificate_names(names, shown).await? {
        certificates.reload_shown()?;
        log_added();
    }
    Ok(())
}

fn log_added() {
    tracing::info!("the certificate that clients are shown has got further names");
}

fn log_missing(reason: &str) {
    tracing::error!(
        "the certificate that clients are shown lacks names of [tls] extra_names: {reason}"
    );
}
