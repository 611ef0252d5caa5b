//! The service for database hosts: its account on the nodes, and the command that installs it.

use std::path::Path;

use quorumsql_config::Protocol;
use quorumsql_documents::Document;
use quorumsql_host::escape::shell_quoted;
use quorumsql_host::own_file;
use quorumsql_topology::promotion::password_file;
pub(crate) use quorumsql_topology::rejoin::AGENT_ACCOUNT as ACCOUNT;

use crate::checks::findings::{Build as _, Check, Finding};
use crate::facts::account::Origin;
use crate::facts::group::{Group, Server};
use crate::facts::own_accounts::EXECUTOR;
use crate::facts::survey::Survey;
use crate::facts::tables::{Tables, text};
use crate::plan::endpoints;

const STATS_ACCOUNTS: &str = "admin-stats_credentials";

/// Adds the service's account with `password`, unless the operator has made that account. Returns
/// whether `password` is the account's.
pub(crate) fn add_account(planned: &mut Document, password: &str) -> bool {
    let accounts = planned.variables.entry(STATS_ACCOUNTS.into()).or_default();
    let mut listed = accounts
        .split(';')
        .filter_map(|account| account.trim().split_once(':'));
    if let Some((_, stored)) = listed.find(|(name, _)| *name == ACCOUNT) {
        return stored == password;
    }
    if !accounts.is_empty() {
        accounts.push(';');
    }
    accounts.push_str(&format!("{ACCOUNT}:{password}"));
    true
}

/// The step that keeps the failover user's password out of a PostgreSQL standby's settings. The
/// agent would write the file only after the handover.
pub(crate) fn password_file_step(group: &Group) -> Vec<String> {
    let executor = group.executor.as_ref();
    let Some(executor) = executor.filter(|_| group.protocol == Protocol::Pgsql) else {
        return Vec::new();
    };
    let password = match executor.origin {
        Origin::Generated => executor.password.as_str(),
        Origin::Given | Origin::Stored => "PASSWORD",
    };
    vec![
        format!(
            "By hand: put this line into the password file {} in the data directory, with the \
             server's user as owner and mode 0600. Without a password file, the failover user's \
             password gets into primary_conninfo and the server's log.",
            password_file::NAME
        ),
        format!("  {}", password_file::line(&executor.name, password)),
    ]
}

/// The last lines of a server's script. `password` is that of [`ACCOUNT`], if setup has made it.
pub(crate) fn steps(command: &str, password: Option<&str>) -> Vec<String> {
    let mut lines = vec![
        "When ctl setup has passed, install the package on this host. Its agent brings the \
         server back after a failover:"
            .into(),
        format!("  {command}"),
    ];
    lines.extend(
        password.map(|password| format!("The password of the account {ACCOUNT} is {password}")),
    );
    lines
}

/// The command for the host of `server`. `authority` is the file of the CA that has signed the
/// nodes' certificates, if that is the cluster's own.
pub(crate) fn command(
    planned: Tables<'_>,
    survey: &Survey,
    server: &Server,
    authority: Option<&Path>,
) -> String {
    let nodes = endpoints::grpc(survey);
    let mut command = format!(
        "sudo quorumsql rejoin-setup --server {server} --nodes {}",
        nodes.addresses.join(",")
    );
    command += &replication_arguments(planned, &survey.groups[0]);
    if nodes.demands_tls {
        command += &match authority.and_then(only_certificate) {
            Some(certificate) => format!(" --ca-base64 {certificate}"),
            None => " --ca FILE".into(),
        };
    }
    command
}

/// The finding for a database host on another machine, if all nodes listen only on loopback.
pub(crate) fn unreachable(survey: &Survey, is_remote: bool) -> Option<Finding> {
    (is_remote && endpoints::grpc(survey).is_only_local).then(|| {
        let message = "no other host can reach the nodes' gRPC or health port, as the agent on a database host must";
        let action = "Set [listen] http or grpc in the nodes' configuration files, restart the nodes \
            one at a time, and run ctl setup again.";
        Finding::warning(Check::Node, message).action(action)
    })
}

/// The arguments with which a PostgreSQL host replicates as the executor does.
fn replication_arguments(planned: Tables<'_>, group: &Group) -> String {
    let mut arguments = String::new();
    if group.protocol != Protocol::Pgsql {
        return arguments;
    }
    if let Some(executor) = group.executor.as_ref().filter(|own| own.name != EXECUTOR) {
        arguments += &format!(" --executor-user={}", shell_quoted(&executor.name));
    }
    let domain = group.managed_row(planned);
    let options = domain.map_or("", |row| text(row, "replication_options"));
    if !options.is_empty() {
        arguments += &format!(" --replication-options={}", shell_quoted(options));
    }
    arguments
}

/// The Base64 text of a PEM file with a single certificate.
fn only_certificate(file: &Path) -> Option<String> {
    let pem = own_file::read_to_string(file).ok()?;
    let (marks, body): (Vec<_>, Vec<_>) = pem.lines().partition(|line| line.starts_with("-----"));
    (marks == ["-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----"]).then(|| body.concat())
}
