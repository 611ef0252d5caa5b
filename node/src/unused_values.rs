//! Warns of values in the bootstrap file that do not have the effect which they suggest. A name or
//! an address that differs from the cluster's record is a problem of `node/stats` instead.

use quorumsql_host::admin_password;
use quorumsql_host::config::NodeConfig;

use crate::formation::password_file;

/// Prints the warnings for a command that does not start the node.
pub(crate) fn print(config: &NodeConfig) {
    for warning in warnings(config) {
        eprintln!("warning: {warning}");
    }
}

/// Logs the warnings from a thread of its own, so that a slow resolver delays no start or stop.
pub(crate) fn log(config: &NodeConfig) -> std::io::Result<()> {
    let config = config.clone();
    let log = move || warnings(&config).for_each(|warning| tracing::warn!("{warning}"));
    std::thread::Builder::new()
        .name("lookup".into())
        .spawn(log)
        .map(drop)
}

fn warnings(config: &NodeConfig) -> impl Iterator<Item = String> {
    [
        extra_names(config),
        first_password(config),
        config.ipv6_advice(),
    ]
    .into_iter()
    .flatten()
}

fn extra_names(config: &NodeConfig) -> Option<String> {
    let is_unused = !config.tls.names().is_empty() && !shows_generated_certificate(config);
    is_unused.then(|| {
        "tls.extra_names has no effect on a certificate of your own: have that certificate issued \
         for these names"
            .into()
    })
}

/// Whether clients are shown the certificate that the node has generated.
pub(crate) fn shows_generated_certificate(config: &NodeConfig) -> bool {
    let own = config.node.data_dir.join("tls/server-cert.pem");
    config.server_certificate().0 == own && !own.is_symlink()
}

fn first_password(config: &NodeConfig) -> Option<String> {
    let given = admin_password::read(password_file(config)?).ok()?;
    let kept_at = admin_password::kept_at(&config.node.data_dir);
    (given != admin_password::read(&kept_at).ok()?).then(|| {
        format!(
            "cluster.admin_password_file differs from {}, but counts only when the cluster is \
             created: to change the password, set admin-admin_credentials and write the password \
             to both files",
            kept_at.display()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_first_password_and_names_for_a_foreign_certificate_are_reported() {
        let directory = tempfile::tempdir().unwrap();
        let mut config = NodeConfig::default();
        config.node.data_dir = directory.path().into();
        config.tls.extra_names = "db.example".into();
        config.cluster.admin_password_file = directory.path().join("given");
        std::fs::write(&config.cluster.admin_password_file, "first\n").unwrap();
        admin_password::keep(directory.path(), "first").unwrap();
        assert_eq!(warnings(&config).count(), 0);

        std::fs::write(&config.cluster.admin_password_file, "second\n").unwrap();
        config.tls.server_cert = directory.path().join("ours.pem");
        assert_eq!(warnings(&config).count(), 2);
    }
}
