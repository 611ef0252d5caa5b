//! The client of one OpenAI-compatible service: its limits, retries, and the search for the text
//! that it refuses.

use std::error::Error;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::CONTENT_TYPE;
use reqwest::{Certificate, Client, Response, Url};
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

use super::answer::{self, Fault};
use super::{Call, EmbedError, Vectors, back_off};
use crate::rag::config::Endpoint;

/// How often a request is sent at most.
const MAX_TRIES: u32 = 6;
const CONNECT_TIME: Duration = Duration::from_secs(5);
/// The largest answer that is no success.
const MAX_ERROR_BYTES: usize = 1 << 20;
/// A text that no model refuses.
const PROBE: &str = "test";
const METADATA_ADDRESS: &str = "it has a link-local address, as the metadata services of clouds do";

/// Whom a request is for. Each has `max_inflight` of its own, so that no query waits for ingest.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Query,
    Ingest,
}

pub(super) struct Service {
    endpoint: Endpoint,
    url: Url,
    key: Option<String>,
    client: Client,
    in_flight: [Semaphore; 2],
    pace: Mutex<Pace>,
}

struct Pace {
    /// When `max_rps` allows the next request.
    next_turn: Instant,
    /// The end of the pause that the service has asked for.
    held_until: Instant,
}

impl Service {
    pub(super) fn new(endpoint: &Endpoint, base_url: &str) -> Result<Self, String> {
        let base_url = base_url.trim_end_matches("/embeddings");
        let url = Url::parse(&format!("{base_url}/embeddings")).map_err(|it| it.to_string())?;
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        if host.parse().is_ok_and(is_metadata_address) {
            return Err(METADATA_ADDRESS.into());
        }
        let now = Instant::now();
        Ok(Self {
            key: endpoint.api_key.clone()?.map(|secret| secret.0),
            client: client(endpoint, &url)?,
            in_flight: [(); 2].map(|()| Semaphore::new(endpoint.max_inflight.max(1))),
            pace: Mutex::new(Pace {
                next_turn: now,
                held_until: now,
            }),
            endpoint: endpoint.clone(),
            url,
        })
    }

    pub(super) fn is_for(&self, endpoint: &Endpoint) -> bool {
        self.endpoint == *endpoint
    }

    /// A refused request is halved until the texts at fault are alone.
    pub(super) async fn embed(
        &self,
        call: Call<'_>,
        texts: &[String],
        purpose: Purpose,
    ) -> Result<Vectors, EmbedError> {
        let mut vectors = vec![None; texts.len()];
        // OpenAI refuses a whole request for an empty text.
        let filled = (0..texts.len()).filter(|at| !texts[*at].trim().is_empty());
        let mut requests: Vec<Vec<usize>> = vec![filled.collect()];
        let mut is_probed = purpose == Purpose::Query;
        while let Some(mut places) = requests.pop().filter(|places| !places.is_empty()) {
            let inputs: Vec<&str> = places.iter().map(|at| texts[*at].as_str()).collect();
            match self.insist(call, &inputs, purpose).await {
                Ok(found) => {
                    for (at, vector) in places.into_iter().zip(found) {
                        vectors[at] = Some(vector);
                    }
                }
                Err(Fault::Input(_)) => {
                    // A wrong model is a 400, too, and must not mark every text as refused.
                    if !std::mem::replace(&mut is_probed, true) {
                        let probe = self.insist(call, &[PROBE], purpose).await;
                        probe.map_err(|fault| error(call, fault))?;
                    }
                    if places.len() > 1 {
                        requests.push(places.split_off(places.len() / 2));
                        requests.push(places);
                    }
                }
                Err(fault) => return Err(error(call, fault)),
            }
        }
        Ok(vectors)
    }

    /// Repeats a request while its faults may pass and the caller's patience lasts.
    async fn insist(
        &self,
        call: Call<'_>,
        inputs: &[&str],
        purpose: Purpose,
    ) -> Result<Vec<Vec<f32>>, Fault> {
        // A short pause that was asked for is part of the ordinary pace.
        if self.held_for() > call.patience.max(Duration::from_secs(1)) {
            return Err(Fault::Passing("it has asked for a pause".into()));
        }
        let (mut patience, mut tries) = (call.patience, 1);
        loop {
            sleep(self.held_for()).await;
            let outcome = self.send(call, inputs, purpose).await;
            let pause = back_off(tries).max(self.held_for());
            let may_pass = matches!(outcome, Err(Fault::Passing(_)));
            if !may_pass || tries == MAX_TRIES || pause > patience {
                return outcome;
            }
            sleep(pause).await;
            patience -= pause;
            tries += 1;
            call.counters.retries.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn held_for(&self) -> Duration {
        self.pace.lock().held_until - Instant::now()
    }

    /// The time at which `max_rps` allows a request. None is given away that is more than `limit`
    /// ahead: its caller would be gone by then.
    fn take_turn(&self, limit: Duration) -> Result<Instant, Fault> {
        let (mut pace, now) = (self.pace.lock(), Instant::now());
        let turn = pace.next_turn.max(now);
        if turn - now > limit {
            return Err(Fault::Passing("max_rps is reached".into()));
        }
        let interval = Duration::from_secs(1).checked_div(self.endpoint.max_rps);
        pace.next_turn = turn + interval.unwrap_or_default();
        Ok(turn)
    }

    async fn send(
        &self,
        call: Call<'_>,
        inputs: &[&str],
        purpose: Purpose,
    ) -> Result<Vec<Vec<f32>>, Fault> {
        let mut body =
            json!({"model": call.model.name, "input": inputs, "encoding_format": "float"});
        if call.model.requests_dimension() {
            body["dimensions"] = call.model.dim.into();
        }
        let mut request = self.client.post(self.url.clone()).timeout(call.timeout);
        if let Some(key) = &self.key {
            request = request.bearer_auth(key);
        }
        let request = request.header(CONTENT_TYPE, "application/json");
        let _slot = self.in_flight[purpose as usize].acquire().await;
        sleep_until(self.take_turn(call.timeout)?).await;
        call.counters.calls.fetch_add(1, Ordering::Relaxed);
        let response = request.body(body.to_string()).send().await;
        let response = response.map_err(|error| lost(call, &error))?;
        if let Some(pause) = answer::hold(response.headers()) {
            let mut pace = self.pace.lock();
            pace.held_until = pace.held_until.max(Instant::now() + pause);
        }
        let status = response.status();
        if !status.is_success() {
            let body = read(call, response, MAX_ERROR_BYTES).await;
            let key = self.key.as_deref();
            return Err(answer::fault(status, &body.unwrap_or_default(), key));
        }
        let body = read(call, response, answer::MAX_BYTES).await?;
        answer::vectors(&body, inputs.len())
    }
}

fn error(call: Call<'_>, fault: Fault) -> EmbedError {
    match fault {
        Fault::Passing(cause) => call.unavailable(cause),
        Fault::Input(cause) | Fault::Lasting(cause) => call.unusable(cause),
    }
}

async fn read(call: Call<'_>, mut response: Response, limit: usize) -> Result<Vec<u8>, Fault> {
    let mut body = Vec::new();
    while let Some(part) = response.chunk().await.map_err(|it| lost(call, &it))? {
        if body.len() + part.len() > limit {
            let megabytes = limit >> 20;
            return Err(Fault::Lasting(format!(
                "its answer is above {megabytes} MiB"
            )));
        }
        body.extend(&part);
    }
    Ok(body)
}

fn lost(call: Call<'_>, error: &reqwest::Error) -> Fault {
    if error.is_builder() {
        return Fault::Lasting("its key has characters that a header cannot have".into());
    }
    if error.is_timeout() && !error.is_connect() {
        return Fault::Passing(format!("no answer within {} ms", call.timeout.as_millis()));
    }
    Fault::Passing(root_cause(error))
}

fn root_cause(error: &(dyn Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

fn client(endpoint: &Endpoint, url: &Url) -> Result<Client, String> {
    // reqwest takes the process's provider. An error says that there is one already.
    let _installed = rustls::crypto::ring::default_provider().install_default();
    let builder = Client::builder()
        .user_agent(concat!("quorumsql/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(CONNECT_TIME)
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy()
        .dns_resolver(Resolver);
    let builder = match &endpoint.tls_ca {
        Some(file) => {
            let pem = std::fs::read(file).map_err(|error| format!("tls_ca: {error}"))?;
            let authorities = Certificate::from_pem_bundle(&pem).ok();
            let authorities = authorities.filter(|all| !all.is_empty());
            builder.tls_certs_only(authorities.ok_or("tls_ca has no certificate in PEM")?)
        }
        // A host without the system's authorities can still use plain HTTP.
        None if url.scheme() == "http" => builder.tls_certs_only([]),
        None => builder,
    };
    builder.build().map_err(|error| root_cause(&error))
}

/// Whether a cloud may offer its machine's credentials at `address`.
pub(super) fn is_metadata_address(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => {
            address.is_unicast_link_local() || address.segments()[..2] == [0xfd00, 0xec2]
        }
    }
}

/// Checks the addresses that are connected to, whatever a name has meant before.
struct Resolver;

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let addresses: Vec<_> = tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
            if addresses.iter().any(|it| is_metadata_address(it.ip())) {
                return Err(METADATA_ADDRESS.into());
            }
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}
