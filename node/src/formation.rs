//! Finds or creates the cluster before a node with `[cluster] seeds` starts.

use std::path::Path;

use quorumsql_host::admin_password;
use quorumsql_host::config::NodeConfig;
use quorumsql_host::systemd::Notice;
use quorumsql_raft::RaftOptions;
use quorumsql_raft::Seeds;
use quorumsql_raft::membership::{self, Formation, Newcomer, SeedRow};
use quorumsql_store::command::Value;
use quorumsql_store::tables::NEW_CLUSTER_VALUES;

/// The seeds of the bootstrap file, if any. Also reads the files of the cluster secret and of the
/// admin password.
pub(crate) fn seeds(config: &NodeConfig) -> anyhow::Result<Option<Seeds>> {
    let addresses = config.cluster.seed_addresses();
    if addresses.is_empty() {
        return Ok(None);
    }
    admin_password::choose(password_file(config))?;
    let secret = config.cluster.read_secret()?;
    Ok(Some(Seeds::new(addresses, config.advertise(), &secret)?))
}

/// Waits until the node belongs to a cluster. Returns `false` if the node was told to stop first.
pub(crate) async fn await_cluster(
    config: &NodeConfig,
    options: &RaftOptions,
    stop: impl Future<Output = ()>,
) -> anyhow::Result<bool> {
    let Some(seeds) = &options.seeds else {
        return Ok(true);
    };
    let node = EmptyNode(config);
    let formation = membership::form(options, seeds, &node, stop).await?;
    // Store the password, so that `ctl --config` works on every node.
    if formation == Formation::Joined && password_file(config).is_some() {
        node.keep_password()?;
    }
    Ok(formation != Formation::Stopped)
}

/// The rows of a cluster's first entry: the account `admin`, the values of new clusters, and `more`.
pub(crate) fn first_variables(password: &str, more: &[(&str, &str)]) -> Vec<SeedRow> {
    let row = |(name, value): &(&str, &str)| SeedRow {
        table: "global_variables".into(),
        columns: vec!["variable_name".into(), "variable_value".into()],
        values: vec![Value::Text((*name).into()), Value::Text((*value).into())],
    };
    let admin = [("admin-admin_credentials", &*format!("admin:{password}"))];
    let all = admin.iter().chain(&NEW_CLUSTER_VALUES).chain(more);
    all.map(row).collect()
}

pub(crate) fn password_file(config: &NodeConfig) -> Option<&Path> {
    let file = config.cluster.admin_password_file.as_path();
    (!file.as_os_str().is_empty()).then_some(file)
}

struct EmptyNode<'a>(&'a NodeConfig);

impl EmptyNode<'_> {
    fn keep_password(&self) -> anyhow::Result<String> {
        let password = admin_password::choose(password_file(self.0))?;
        admin_password::keep(&self.0.node.data_dir, &password)?;
        tracing::info!(
            "the password of the account admin is kept in {}",
            admin_password::kept_at(&self.0.node.data_dir).display()
        );
        Ok(password)
    }
}

impl Newcomer for EmptyNode<'_> {
    fn first_rows(&self) -> Result<Vec<SeedRow>, String> {
        let password = self.keep_password().map_err(|error| format!("{error:#}"))?;
        Ok(first_variables(&password, &[]))
    }

    fn waits(&self, reason: &str) {
        let text = format!("this node is empty and waits: {reason}");
        tracing::info!("{text}");
        Notice::Status(&text).send();
    }
}
