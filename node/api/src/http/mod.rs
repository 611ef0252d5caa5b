//! Health and metrics on port 6070. Answers come from memory. The listener has a separate thread
//! and runtime, so that a busy control plane does not make a healthy node look dead.

mod access;
mod door;
mod exposition;
mod failover;
pub mod metrics;
mod monitor;
pub mod programs;
mod proxysql;

use std::sync::Arc;

use axum::Router;
use axum::extract::{ConnectInfo, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use parking_lot::Mutex;
use quorumsql_dataplane::DataPlane;
use quorumsql_failover::Failover;
use quorumsql_host::lifecycle::{Lifecycle, Stage};
use quorumsql_host::programs::Programs;
use quorumsql_monitor::Monitor;
use quorumsql_raft::{Consensus, LEADER_WAIT, Readiness};
use quorumsql_runtime::Runtime;
use quorumsql_runtime::tls::Certificates;
use quorumsql_stats::Statistics;
use tokio::net::TcpListener;

use self::door::{Door, Peer};
pub use self::failover::DecisionTotals;
use crate::grpc::hosts::HostSender;

/// The sources of the health checks and the metrics.
#[derive(Clone)]
pub struct HealthFacts {
    /// Version of the binary.
    pub build: &'static str,
    /// The stage of the process.
    pub life: Arc<Lifecycle>,
    /// Leader, quorum and log.
    pub consensus: Consensus,
    /// Counters of sessions and pools.
    pub dataplane: DataPlane,
    /// The configuration in force.
    pub runtime: Arc<Runtime>,
    /// Results of probes.
    pub monitor: Monitor,
    /// The figures that have ProxySQL's names.
    pub statistics: Arc<Statistics>,
    /// Locks and route leases.
    pub failover: Failover,
    /// Failover decisions so far.
    pub decisions: Arc<Mutex<DecisionTotals>>,
    /// The certificate for clients that use TLS.
    pub certificates: Arc<Certificates>,
    /// Other machines get metrics without TLS and a login (`listen.allow_insecure`).
    pub open: bool,
    /// Starts the programs of `restapi_routes`.
    pub programs: Programs,
}

/// Serves until the process ends. Clients that speak gRPC go to `hosts`.
pub fn spawn(
    listener: std::net::TcpListener,
    facts: HealthFacts,
    hosts: HostSender,
) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    std::thread::Builder::new()
        .name("http".into())
        .spawn(move || {
            runtime.block_on(async {
                let served = match TcpListener::from_std(listener)
                    .and_then(|listener| Door::open(listener, &facts, hosts))
                {
                    Ok(door) => {
                        axum::serve(
                            door,
                            router(facts).into_make_service_with_connect_info::<Peer>(),
                        )
                        .await
                    }
                    Err(error) => Err(error),
                };
                if let Err(error) = served {
                    tracing::error!(%error, "the http listener ended");
                }
            });
        })?;
    Ok(())
}

fn router(facts: HealthFacts) -> Router {
    Router::new()
        .route("/livez", get(livez))
        .route("/healthz", get(livez))
        .route("/readyz", get(readyz))
        .route("/readyz/writes", get(ready_for_writes))
        .route("/readyz/member", get(ready_as_member))
        .route("/ready", get(readyz))
        .route("/metrics", get(show_metrics))
        .route("/sync/{*uri}", get(programs::run).post(programs::run))
        .with_state(facts)
}

/// Answers 200 whenever the process runs, regardless of quorum, databases and load.
async fn livez() -> &'static str {
    "ok\n"
}

async fn readyz(State(facts): State<HealthFacts>) -> Response {
    let cluster = facts.consensus.status();
    if let Some(why) = cluster.unfit_for_clients {
        return (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response();
    }
    let stopped = cluster
        .consensus_stopped
        .map(|reason| format!("consensus stopped: {reason}"));
    let overridden = (!facts.runtime.effective().overrides.is_empty())
        .then(|| "local overrides are in force".into());
    let degraded = overridden
        .or(stopped)
        .or_else(|| facts.runtime.trouble())
        .or_else(|| fenced(&facts));
    readiness(facts.life.stage(), facts.runtime.unready(), degraded).into_response()
}

/// Readiness for a load balancer that should drop a node which is fenced or refuses `strong` reads.
/// `/readyz` keeps such a node, because without a quorum all nodes are fenced, and reads would stop
/// too.
async fn ready_for_writes(State(facts): State<HealthFacts>) -> Response {
    match fenced(&facts).or_else(|| unproven(&facts)) {
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, why + "\n").into_response(),
        None => readyz(State(facts)).await,
    }
}

/// Readiness for an orchestrator, which stops the next node as soon as this one is ready.
async fn ready_as_member(State(facts): State<HealthFacts>) -> Response {
    let member = facts.consensus.readiness();
    // A node starts fenced, and would refuse the writes of its first clients.
    let awaits_lease = facts.life.uptime_seconds() < LEADER_WAIT.as_secs()
        && facts.failover.renewal().is_none()
        && fenced(&facts).is_some();
    let serving = readyz(State(facts)).await;
    let (code, text) = match member {
        _ if serving.status() != StatusCode::OK => return serving,
        Readiness::Unready(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
        _ if awaits_lease => (
            StatusCode::SERVICE_UNAVAILABLE,
            "this node has no route lease yet\n".into(),
        ),
        Readiness::Degraded(why) => (StatusCode::OK, format!("degraded: {why}\n")),
        Readiness::Counts => return serving,
    };
    (code, text).into_response()
}

fn fenced(facts: &HealthFacts) -> Option<String> {
    failover::remaining_leases(facts)
        .into_iter()
        .find(|(_, left)| left.is_zero())
        .map(|(domain, _)| format!("{domain} is fenced"))
}

fn unproven(facts: &HealthFacts) -> Option<String> {
    let domain = facts.failover.unproven_domains().pop_first()?;
    Some(format!("this node has no proof of the primary of {domain}"))
}

/// Serves the metrics. Unlike the health checks, the metrics need an access check.
async fn show_metrics(
    State(facts): State<HealthFacts>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    headers: HeaderMap,
) -> Response {
    if let Err(refusal) = access::check(&facts, peer, &headers).await {
        return refusal.into_response();
    }
    (
        [(
            header::CONTENT_TYPE,
            "text/plain; version=0.0.4; charset=utf-8",
        )],
        metrics::render(&facts).await,
    )
        .into_response()
}

/// Whether load balancers should send traffic to this node. The answer depends neither on the
/// quorum nor on whether a newer configuration can be applied, because the node keeps serving with
/// its present configuration.
fn readiness(
    stage: Stage,
    unready: Option<String>,
    degraded: Option<String>,
) -> (StatusCode, String) {
    match (stage, unready, degraded) {
        (Stage::Draining | Stage::Stopping, _, _) => {
            (StatusCode::SERVICE_UNAVAILABLE, "draining\n".into())
        }
        (Stage::Paused, _, _) => (StatusCode::SERVICE_UNAVAILABLE, "paused\n".into()),
        (Stage::Starting, reason, _) => {
            let reason = reason
                .map(|reason| format!(": {reason}"))
                .unwrap_or_default();
            (
                StatusCode::SERVICE_UNAVAILABLE,
                format!("starting{reason}\n"),
            )
        }
        (Stage::Serving, _, Some(reason)) => (StatusCode::OK, format!("degraded: {reason}\n")),
        (Stage::Serving, _, None) | (Stage::HandedOver, _, _) => (StatusCode::OK, "ok\n".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readiness_says_why() {
        for (stage, unready, degraded, code, body) in [
            (
                Stage::Starting,
                Some("mysql a:3306 has not been probed"),
                None,
                503,
                "starting: mysql a:3306 has not been probed\n",
            ),
            (Stage::Starting, None, None, 503, "starting\n"),
            (Stage::Serving, None, None, 200, "ok\n"),
            // A server that is added later does not take the node out of service.
            (
                Stage::Serving,
                Some("mysql b:3306 has not been probed"),
                None,
                200,
                "ok\n",
            ),
            (
                Stage::Serving,
                None,
                Some("disk full"),
                200,
                "degraded: disk full\n",
            ),
            (Stage::Draining, None, Some("disk full"), 503, "draining\n"),
        ] {
            let answer = readiness(
                stage,
                unready.map(str::to_owned),
                degraded.map(str::to_owned),
            );
            assert_eq!((answer.0.as_u16(), answer.1.as_str()), (code, body));
        }
    }
}
