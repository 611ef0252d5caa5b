//! The gRPC client behind `ctl` and `token`.
#![forbid(unsafe_code)]

pub mod args;
mod backup;
mod config;
mod connection;
pub mod exit;
mod failover;
mod locks;
mod members;
pub mod output;
mod problems;
pub mod prompt;
mod pxc_handler;
mod rag;
mod servers;
mod setup;
pub mod standing;
mod table;
mod tail;
mod top;
mod upgrade_scripts;

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::Context as _;
use quorumsql_host::escape::one_line;
use quorumsql_proto::admin::cluster_admin_client::ClusterAdminClient;
use quorumsql_proto::admin::create_join_token_request::Role as WireRole;
use quorumsql_proto::admin::traffic_client::TrafficClient;
use quorumsql_proto::admin::{
    CreateJoinTokenRequest, FinalizeUpgradeRequest, StatusRequest, StatusResponse,
};
use quorumsql_tasks::LocalBoxFuture;

use crate::args::{CtlArgs, CtlVerb, GrpcArgs, Role, TokenCreateArgs, UpgradeArgs, UpgradeVerb};
use crate::connection::{Connection, connect_for};
use crate::output::Format;
use crate::table::{Table, columns};

/// The time limit of one call.
const CALL_TIME: Duration = Duration::from_secs(15);

/// The size limit for the digests of all nodes. Each node sends at most 7 MiB.
const MAX_TRAFFIC_BYTES: usize = 256 << 20;

/// Runs a `ctl` command. `build` is the version of this program.
pub fn ctl<'a>(
    args: &'a CtlArgs,
    format: Format,
    build: &'a str,
) -> LocalBoxFuture<'a, anyhow::Result<()>> {
    Box::pin(async move {
        table::follow_terminal();
        let connection = &args.connection;
        match &args.verb {
            CtlVerb::Status { hashes } => problems::print_status(connection, *hashes, format).await,
            CtlVerb::Version => version(connection, format, build).await,
            CtlVerb::Setup(args) => setup::setup(connection, args, format).await,
            CtlVerb::Doctor => setup::doctor(connection, format).await,
            CtlVerb::Top(args) => top::run(connection, args, format).await,
            CtlVerb::Tail(args) => tail::run(connection, args, format).await,
            CtlVerb::Member(verb) => members::run(connection, verb, format).await,
            CtlVerb::Backup(verb) => backup::run(connection, verb, format).await,
            CtlVerb::Upgrade(UpgradeArgs {
                verb: UpgradeVerb::Status,
            }) => format.print(&status(connection).await?, upgrade),
            CtlVerb::Upgrade(UpgradeArgs {
                verb: UpgradeVerb::Finalize,
            }) => {
                let done = cluster_admin(connection)
                    .await?
                    .finalize_upgrade(FinalizeUpgradeRequest {})
                    .await
                    .map_err(refused)?
                    .into_inner();
                failover::warn_of_missing_confirmations(connection).await;
                format.print(&done, |done| {
                    format!(
                        "the cluster has feature level {} since index {}
",
                        done.feature_level, done.index
                    )
                })
            }
            CtlVerb::Failover(failover) => failover::run(connection, failover, format).await,
            CtlVerb::Rag(command) => rag::run(connection, command, format).await,
            CtlVerb::Config(command) => config::run(connection, command, format).await,
        }
    })
}

async fn version(connection: &GrpcArgs, format: Format, build: &str) -> anyhow::Result<()> {
    // Print the version of `ctl` first, so that users see it even if no node answers.
    if format == Format::Text {
        output::write(&format!("ctl: quorumsql {build}\n"))?;
    }
    let status = status(connection).await?;
    let node = status
        .members
        .iter()
        .find(|member| member.node_id == status.node_id)
        .context("the node is no member")?;
    let answer = serde_json::json!({ "ctl": build, "node": node.name, "build": node.build });
    format.print(&answer, |_| {
        line(&format!("{}: quorumsql {}", node.name, node.build))
    })
}

async fn traffic(connection: &GrpcArgs) -> anyhow::Result<TrafficClient<Connection>> {
    Ok(TrafficClient::new(connect(connection).await?).max_decoding_message_size(MAX_TRAFFIC_BYTES))
}

async fn cluster_admin(connection: &GrpcArgs) -> anyhow::Result<ClusterAdminClient<Connection>> {
    connect(connection).await.map(ClusterAdminClient::new)
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn refused(status: tonic::Status) -> anyhow::Error {
    anyhow::Error::msg(exit::explain(&status))
}

/// Formats `text` as exactly one line, even if a user has put line breaks into the text.
fn line(text: &str) -> String {
    format!("{}\n", one_line(text))
}

/// Prints each warning on one line of standard error.
fn warn(warnings: &[String]) {
    for warning in warnings {
        eprintln!("warning: {}", one_line(warning));
    }
}

/// Runs `token create` and returns the token.
pub fn create_token(args: &TokenCreateArgs) -> LocalBoxFuture<'_, anyhow::Result<String>> {
    Box::pin(async move {
        let role = match args.role {
            Role::Voter => WireRole::Voter,
            Role::Learner => WireRole::Learner,
            Role::Satellite => WireRole::Satellite,
        };
        let ttl_seconds = u32::try_from(args.ttl.as_secs()).context("--ttl is too long")?;
        anyhow::ensure!(ttl_seconds > 0, "--ttl must be at least 1s");
        Ok(cluster_admin(&args.connection)
            .await?
            .create_join_token(CreateJoinTokenRequest {
                role: role.into(),
                ttl_seconds,
            })
            .await
            .map_err(refused)?
            .into_inner()
            .token)
    })
}

/// Asks a node for its view of the cluster.
pub async fn status(connection: &GrpcArgs) -> anyhow::Result<StatusResponse> {
    Ok(cluster_admin(connection)
        .await?
        .status(StatusRequest {})
        .await
        .map_err(refused)?
        .into_inner())
}

async fn connect(args: &GrpcArgs) -> anyhow::Result<Connection> {
    connect_for(args, CALL_TIME).await
}

/// Formats the cluster's status as text.
fn table(status: &StatusResponse) -> String {
    let mut text = String::new();
    let mut line = |key: &str, value: &str| {
        writeln!(text, "{key:<10} {}", one_line(value)).expect("writing to a String does not fail")
    };
    line("cluster", &status.cluster_id);
    line(
        "node",
        &format!(
            "{} (id {}, slot {})",
            status.name, status.node_id, status.slot
        ),
    );
    let leader = status
        .members
        .iter()
        .find(|member| member.node_id == status.leader_id && status.leader_id != 0);
    let leader = leader.map_or_else(
        || "none".to_owned(),
        |member| format!("{} (id {})", member.name, member.node_id),
    );
    line("leader", &format!("{leader}, term {}", status.term));
    line(
        "applied",
        &format!(
            "index {}, revision {}",
            status.applied_index, status.revision
        ),
    );
    if let Some(quorum) = &status.quorum {
        line(
            "quorum",
            &format!(
                "{} of {} voters reachable, {} needed",
                quorum.reachable, quorum.voters, quorum.needed
            ),
        );
    }
    for (key, reason) in [
        ("read-only", &status.read_only_reason),
        ("stopped", &status.consensus_stopped),
    ] {
        if !reason.is_empty() {
            line(key, reason);
        }
    }
    let members = status.members.iter().map(|member| {
        let contact = member
            .contact_ms
            .map_or_else(|| "self".to_owned(), |millis| format!("{millis} ms"));
        let cells = [
            member.node_id.to_string(),
            member.slot.to_string(),
            member.name.clone(),
            member.role.clone(),
            if member.voter { "yes" } else { "no" }.to_owned(),
            member.raft_addr.clone(),
            member.applied_index.to_string(),
            member.lag_entries.to_string(),
            contact,
            member.build.clone(),
        ];
        cells.to_vec()
    });
    text.push('\n');
    let members = Table::new(
        &[
            "id", "slot", "name", "role", "voter", "address", "applied", "lag", "contact", "build",
        ],
        members,
    );
    // `ctl upgrade status` shows the builds too.
    text + &members.with_optional_last_column().fitted()
}

/// Formats the revision and hash of each module.
fn hashes(status: &StatusResponse) -> String {
    let modules = status.modules.iter().map(|module| {
        vec![
            module.module.clone(),
            module.revision.to_string(),
            module.hash.clone(),
        ]
    });
    format!("\n{}", columns(&["module", "revision", "hash"], modules))
}

/// Formats each member's build and the next step of the upgrade.
fn upgrade(status: &StatusResponse) -> String {
    let StatusResponse {
        feature_level,
        known_level,
        upgrade_obstacle,
        ..
    } = status;
    let members = status.members.iter().map(|member| {
        vec![
            member.node_id.to_string(),
            member.name.clone(),
            member.role.clone(),
            member.build.clone(),
            member.feature_level.to_string(),
        ]
    });
    let next = match upgrade_obstacle.as_str() {
        _ if known_level == feature_level => "nothing to finalize".to_owned(),
        obstacle if feature_level + 1 < *known_level => format!(
            "it takes no changes until it has raised itself to feature level {}: {}",
            known_level - 1,
            if obstacle.is_empty() {
                "that is under way"
            } else {
                obstacle
            }
        ),
        "" => format!(
            "`quorumsql ctl upgrade finalize` brings feature level {known_level}; until then the previous version can run again"
        ),
        obstacle => format!("feature level {known_level} has to wait: {obstacle}"),
    };
    format!(
        "the cluster has feature level {feature_level}\n{next}\n\n{}",
        columns(&["id", "name", "role", "build", "knows"], members)
    )
}

#[cfg(test)]
mod tests {
    use quorumsql_proto::admin::{Member, Quorum};

    use super::*;

    #[test]
    fn the_status_is_readable() {
        let member = |node_id, name: &str, role: &str, contact_ms| Member {
            node_id,
            slot: 1,
            name: name.into(),
            role: role.into(),
            voter: true,
            contact_ms,
            ..Member::default()
        };
        let status = StatusResponse {
            cluster_id: "c".into(),
            node_id: 1,
            name: "node1".into(),
            leader_id: 9,
            term: 3,
            members: vec![
                member(1, "node1", "follower", None),
                member(9, "node2", "leader", Some(12)),
            ],
            quorum: Some(Quorum {
                voters: 2,
                needed: 2,
                reachable: 2,
            }),
            read_only_reason: "configuration is read-only: no quorum".into(),
            ..StatusResponse::default()
        };
        let text = table(&status);
        for expected in [
            "leader     node2 (id 9), term 3\n",
            "quorum     2 of 2 voters reachable, 2 needed\n",
            "read-only  configuration is",
            "self",
            "12 ms",
        ] {
            assert!(text.contains(expected), "{expected:?} in {text}");
        }
    }
}
