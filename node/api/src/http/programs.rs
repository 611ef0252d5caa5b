//! `/sync/URI`: runs the program of a row of `restapi_routes`, and answers as ProxySQL does.

use std::collections::BTreeMap;
use std::process::Output;

use axum::body::Bytes;
use axum::extract::{ConnectInfo, Path, Request, State};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quorumsql_host::config::is_loopback;
use quorumsql_host::programs::{Programs, RunError};
use quorumsql_runtime::ProgramRoute;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use super::HealthFacts;
use super::door::Peer;
use crate::grpc::credentials::is_listed;
use crate::host_header::is_address_or_localhost;

/// Limits the number of programs that run at once.
static RUNNING: Semaphore = Semaphore::const_new(16);
/// The largest body, which equals the port's limit for a whole request.
const MAX_BODY_BYTES: usize = 16 * 1024;

/// A request that has failed.
struct Failure {
    status: StatusCode,
    body: Value,
}

impl Failure {
    /// A failure that the request caused.
    fn of_input(status: StatusCode, error: &str) -> Self {
        let body = json!({ "type": "in", "error": error });
        Self { status, body }
    }

    /// A failure that the program caused.
    fn of_program(status: StatusCode, error: &str) -> Self {
        let body = json!({ "type": "out", "error": error });
        Self { status, body }
    }
}

/// Warns of the routes whose programs this node could not start.
pub fn warnings(routes: &[ProgramRoute], programs: &Programs) -> Vec<String> {
    let warning = |route: &ProgramRoute| {
        let why = programs.resolve(&route.program).err()?;
        let id = route.id;
        let program = route.program.display();
        Some(format!(
            "restapi_routes ({id}): {program} will not be started on this node: {why}"
        ))
    };
    routes.iter().filter_map(warning).collect()
}

pub(super) async fn run(
    State(facts): State<HealthFacts>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Path(uri): Path<String>,
    request: Request,
) -> Response {
    let (status, body) = match answer(&facts, &peer, &uri, request).await {
        Ok(output) => (StatusCode::OK, output),
        Err(Failure { status, body }) => (status, body.to_string().into_bytes()),
    };
    let headers = [
        (header::CONTENT_TYPE, "application/json"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // Close the connection: its limits may have been lifted, and then nothing would end it when
        // idle.
        (header::CONNECTION, "close"),
    ];
    (status, headers, body).into_response()
}

async fn answer(
    facts: &HealthFacts,
    peer: &Peer,
    uri: &str,
    request: Request,
) -> Result<Vec<u8>, Failure> {
    let route = {
        let committed = &facts.runtime.effective().committed;
        let variable = |name| committed.variables.get(name).unwrap_or_default();
        if !matches!(variable("admin-restapi_enabled"), "true" | "1") {
            let why = "routes are off: see admin-restapi_enabled";
            return Err(Failure::of_input(StatusCode::NOT_FOUND, why));
        }
        let accounts = variable("admin-admin_credentials");
        if let Some(why) = refusal(facts, peer, request.headers(), accounts) {
            return Err(Failure::of_input(StatusCode::FORBIDDEN, why));
        }
        find(&committed.routes, request.method(), uri)?.clone()
    };
    if facts.consensus.identity().is_drill() {
        return Err(Failure::of_input(
            StatusCode::FORBIDDEN,
            "this cluster is a drill, which runs no program",
        ));
    }
    let argument = argument(request).await?;
    let _running = RUNNING.try_acquire().map_err(|_| {
        Failure::of_input(
            StatusCode::TOO_MANY_REQUESTS,
            "too many programs are running",
        )
    })?;
    // The route's timeout replaces the port's limits.
    peer.lifter.lift();
    let arguments = [argument];
    let outcome = facts
        .programs
        .run(&route.program, &arguments, route.timeout);
    judge(outcome.await).inspect_err(|failure| {
        tracing::warn!(id = route.id, program = ?route.program, reason = %failure.body["error"], "REST route did not succeed");
    })
}

/// Why a client may not call routes. Local clients need no account, as in ProxySQL, but a page in a
/// local browser must not count as such a client.
fn refusal(
    facts: &HealthFacts,
    peer: &Peer,
    headers: &HeaderMap,
    accounts: &str,
) -> Option<&'static str> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let is_of_page = text("sec-fetch-site").is_some_and(|site| site != "none");
    if is_of_page || headers.contains_key(header::ORIGIN) {
        return Some("web pages may not call routes");
    }
    let has_account = |given| peer.is_tls && is_listed(accounts, given, peer.address);
    if facts.open || text("authorization").is_some_and(has_account) {
        None
    } else if !is_loopback(peer.address.ip()) {
        Some("other machines call routes by https, with an admin account")
    } else if !text("host").is_some_and(is_address_or_localhost) {
        Some("without an account, the header Host must be an IP address or localhost")
    } else {
        None
    }
}

fn find<'a>(
    routes: &'a [ProgramRoute],
    method: &Method,
    uri: &str,
) -> Result<&'a ProgramRoute, Failure> {
    let mut matching = routes
        .iter()
        .filter(|route| route.method == method.as_str() && route.uri == uri);
    let why = match (matching.next(), matching.next()) {
        (Some(route), None) => return Ok(route),
        (None, _) => "restapi_routes has no active route for this method and URI",
        (Some(_), Some(_)) => "restapi_routes has several active routes for this method and URI",
    };
    Err(Failure::of_input(StatusCode::BAD_REQUEST, why))
}

/// The program's only argument: the query of a GET as a JSON object, or the body of a POST.
async fn argument(request: Request) -> Result<String, Failure> {
    if request.method() == Method::GET {
        let query = request.uri().query().unwrap_or_default().as_bytes();
        let values: BTreeMap<_, _> = form_urlencoded::parse(query).collect();
        return Ok(json!(values).to_string());
    }
    let body = axum::body::to_bytes(request.into_body(), MAX_BODY_BYTES).await;
    let text = body
        .ok()
        .and_then(|body: Bytes| String::from_utf8(body.into()).ok());
    text.filter(|text| is_json(text.as_bytes()))
        .ok_or_else(|| Failure::of_input(StatusCode::BAD_REQUEST, "the body is not JSON"))
}

fn judge(outcome: Result<Output, RunError>) -> Result<Vec<u8>, Failure> {
    let failed = StatusCode::FAILED_DEPENDENCY;
    let output = outcome.map_err(|error| {
        let status = match error {
            RunError::Start(_) => StatusCode::INTERNAL_SERVER_ERROR,
            RunError::TooSlow(_) | RunError::TooMuchOutput => failed,
        };
        Failure::of_program(status, &error.to_string())
    })?;
    let why = match (output.status.success(), is_json(&output.stdout)) {
        (true, true) => return Ok(output.stdout),
        (true, false) => "the program's output is not JSON".into(),
        (false, _) => format!("the program has failed with {}", output.status),
    };
    let mut failure = Failure::of_program(failed, &why);
    failure.body["error_code"] = output.status.code().unwrap_or(-1).to_string().into();
    failure.body["script_stdout"] = String::from_utf8_lossy(&output.stdout).into();
    failure.body["script_stderr"] = String::from_utf8_lossy(&output.stderr).into();
    Err(failure)
}

fn is_json(bytes: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(bytes).is_ok()
}
