//! Decides who may read `/metrics`. The metrics name servers, users and tenants, so other machines
//! need TLS and an account, as for the `stats` tables.

use std::time::{Duration, Instant};

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use quorumsql_host::config::is_loopback;

use super::HealthFacts;
use super::door::Peer;
use crate::grpc::credentials::is_listed;

/// The least time between two log lines about refused logins.
const TELL_AGAIN: Duration = Duration::from_secs(10);
/// The delay of a refusal, which slows down password guessing.
const REFUSAL_DELAY: Duration = Duration::from_millis(100);

/// Why a client gets no metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Refusal {
    PlainText,
    NoAccount,
}

/// Checks a client's access. Admin accounts are not accepted, so that admin passwords are neither
/// guessed on this port nor stored in scrapers.
pub(super) async fn check(
    facts: &HealthFacts,
    peer: Peer,
    headers: &HeaderMap,
) -> Result<(), Refusal> {
    if facts.open || is_loopback(peer.address.ip()) {
        return Ok(());
    }
    if !peer.is_tls {
        return Err(Refusal::PlainText);
    }
    let given = headers.get(header::AUTHORIZATION);
    let given = given.and_then(|value| value.to_str().ok());
    let given = given.ok_or(Refusal::NoAccount)?;
    let effective = facts.runtime.effective();
    let accounts = effective.committed.variables.get("admin-stats_credentials");
    if is_listed(accounts.unwrap_or_default(), given, peer.address) {
        return Ok(());
    }
    log_refusal(peer);
    tokio::time::sleep(REFUSAL_DELAY).await;
    Err(Refusal::NoAccount)
}

fn log_refusal(peer: Peer) {
    static TOLD: Mutex<Option<Instant>> = Mutex::new(None);
    let mut told = TOLD.lock();
    if told.is_none_or(|told| told.elapsed() >= TELL_AGAIN) {
        *told = Some(Instant::now());
        tracing::warn!(client = %peer.address, "login for /metrics refused");
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        match self {
            Self::PlainText => (
                StatusCode::FORBIDDEN,
                "other machines get metrics by https, with an account of admin-stats_credentials\n",
            )
                .into_response(),
            Self::NoAccount => (
                StatusCode::UNAUTHORIZED,
                [(header::WWW_AUTHENTICATE, "Basic realm=\"quorumsql\"")],
                "metrics need an account of admin-stats_credentials, other than `stats`\n",
            )
                .into_response(),
        }
    }
}
