//! Gives the data plane the shared secrets that make all nodes look alike to a client that logs in.

use anyhow::{Context as _, ensure};
use quorumsql_dataplane::DataPlane;
use quorumsql_host::config::NodeConfig;
use quorumsql_host::user_file;
use quorumsql_raft::{Consensus, MYSQL_RSA_KEY};
use quorumsql_runtime::tls::Certificates;
use quorumsql_wire::mysql::server_auth::ServerKey;

pub(crate) fn set_secrets(
    config: &NodeConfig,
    consensus: &Consensus,
    certificates: &Certificates,
    dataplane: &DataPlane,
) -> anyhow::Result<()> {
    match consensus.login_secret() {
        Some(secret) => dataplane.share_login_secret(&secret),
        None => {
            tracing::info!(
                "this learner has joined through an earlier version: it shows unknown users other salts than the voters do, until it joins anew or is promoted"
            );
            dataplane.hide_users_with(certificates.secret()?);
        }
    }
    if let Some(pem) = read_rsa_key(config)? {
        ensure!(dataplane.use_rsa_key(&pem), "another RSA key is in use");
    }
    Ok(())
}

/// The operator's RSA key as PEM, if there is one.
pub(crate) fn read_rsa_key(config: &NodeConfig) -> anyhow::Result<Option<String>> {
    let path = config.node.data_dir.join(MYSQL_RSA_KEY);
    if !path.exists() {
        return Ok(None);
    }
    let pem = user_file::read_pem(&path).with_context(|| path.display().to_string())?;
    ensure!(
        ServerKey::from_pem(&pem).is_some(),
        "{}: expected an RSA private key of 2048 to 4096 bits, as PEM without a passphrase",
        path.display()
    );
    Ok(Some(pem))
}
