//! The client of one OpenAI-compatible service: rate limits, retries, and finding the text for
//! which a request fails.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use quorumsql_host::renewal::{Renewable, system_authorities};
use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, Response, Url};
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

use super::answer::{self, Fault};
use super::batch_limit::BatchLimit;
use super::repeats::Repeats;
use super::{Call, EmbedError, NO_DIRECTION, PROBE, Vectors, back_off, client};
use crate::config::Endpoint;
use crate::vector::has_direction;

/// How often a request is sent at most.
const MAX_TRIES: u32 = 6;
/// How often a text must fail alone, for an unclear reason, before it counts as refused.
const FAILURES_ALONE: u32 = 3;
/// The longest probe: about as long as a default chunk.
const MAX_PROBE_WORDS: usize = 1000;
/// A text that no model takes for another.
const CONTROL: &str = "Seven quiet ferries carry a second opinion north.";
/// The largest error answer.
const MAX_ERROR_BYTES: usize = 1 << 20;

/// The purpose of a request. Each purpose has its own `max_inflight` slots, so that no query waits
/// for ingest.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Query,
    Ingest,
}

pub(super) struct Service {
    endpoint: Endpoint,
    url: Url,
    key: Option<String>,
    client: Renewable<Client>,
    in_flight: [Semaphore; 2],
    pace: Mutex<Pace>,
    repeats: Mutex<Repeats>,
    /// By the name of the model, because a gateway passes each model to another service.
    batch_limits: Mutex<HashMap<String, BatchLimit>>,
}

struct Pace {
    /// When `max_rps` allows the next request.
    next_turn: Instant,
    /// The end of the pause that the service has asked for.
    held_until: Instant,
    /// The error that has come with the pause, if any.
    cause: Option<String>,
}

impl Service {
    pub(super) fn new(endpoint: &Endpoint, base_url: &str) -> Result<Self, String> {
        let url = client::address(base_url)?;
        let now = Instant::now();
        let authorities = endpoint.tls_ca.clone().or_else(system_authorities);
        Ok(Self {
            key: endpoint.api_key.clone()?.map(|secret| secret.0),
            client: Renewable::load(Vec::from_iter(authorities), || {
                client::build(endpoint, &url)
            })?,
            in_flight: [(); 2].map(|()| Semaphore::new(endpoint.max_inflight.max(1))),
            pace: Mutex::new(Pace {
                next_turn: now,
                held_until: now,
                cause: None,
            }),
            repeats: Mutex::default(),
            batch_limits: Mutex::default(),
            endpoint: endpoint.clone(),
            url,
        })
    }

    pub(super) fn is_for(&self, endpoint: &Endpoint) -> bool {
        self.endpoint == *endpoint
    }

    /// Embeds `texts`. A failed request is halved until each text at fault is alone. A text counts
    /// as refused only if the service embeds a harmless text both before and after that search.
    pub(super) async fn embed(
        &self,
        mut call: Call<'_>,
        texts: &[String],
        purpose: Purpose,
    ) -> Result<Vectors, EmbedError> {
        let mut vectors = vec![None; texts.len()];
        // OpenAI refuses a whole request for an empty text.
        let filled = (0..texts.len()).filter(|at| !texts[*at].trim().is_empty());
        let mut requests: Vec<(Vec<usize>, u32)> = vec![(filled.collect(), 1)];
        let mut is_probed = false;
        let mut halved: Vec<(Vec<usize>, Fault)> = Vec::new();
        while let Some((mut places, tries)) =
            requests.pop().filter(|(places, _)| !places.is_empty())
        {
            let max_texts = self.max_texts(call);
            if places.len() > max_texts {
                requests.push((places.split_off(max_texts), 1));
            }
            let inputs: Vec<&str> = places.iter().map(|at| texts[*at].as_str()).collect();
            let began = Instant::now();
            let fault = match self
                .send_with_retries(call, &inputs, purpose, Fault::is_outage)
                .await
            {
                Ok(found) => {
                    for (at, vector) in places.into_iter().zip(found) {
                        vectors[at] = Some(vector);
                    }
                    self.batch_limit(call).note_success(inputs.len());
                    // If every text of a failed request has its vector, no text was at fault.
                    let is_embedded =
                        |places: &[usize]| places.iter().all(|at| vectors[*at].is_some());
                    while let Some((places, fault)) =
                        halved.pop_if(|(places, _)| is_embedded(places))
                    {
                        self.lower_limit(call, &fault, |limit, now| {
                            limit.note_split(places.len(), &fault, now);
                        });
                    }
                    continue;
                }
                Err(fault) if purpose == Purpose::Ingest && fault.may_be_caused_by_text() => fault,
                Err(_) if places.len() > self.max_texts(call) => {
                    call.patience = call.patience.saturating_sub(began.elapsed());
                    requests.push((places, 1));
                    continue;
                }
                Err(fault) => return Err(error(call, fault)),
            };
            let is_certain = !fault.is_retryable() || tries == FAILURES_ALONE;
            let is_blamed = places.len() == 1 && is_certain;
            if is_blamed || !is_probed {
                self.probe(call, &fault, inputs[0]).await?;
                is_probed = true;
            }
            if is_blamed {
                let endpoint = &self.endpoint.id;
                tracing::warn!(endpoint, "a text is set aside: {}", fault.cause());
                continue;
            }
            call.counters
                .retries
                .fetch_add(fault.is_retryable().into(), Ordering::Relaxed);
            if places.len() == 1 {
                requests.push((places, tries + 1));
            } else {
                halved.push((places.clone(), fault));
                requests.push((places.split_off(places.len() / 2), 1));
                requests.push((places, 1));
            }
        }
        Ok(vectors)
    }

    /// The most texts that the next request should have.
    pub(super) fn max_texts(&self, call: Call<'_>) -> usize {
        self.batch_limit(call).max_texts(Instant::now())
    }

    /// Lets `note` change the limit, and logs the service's reason if requests get smaller.
    fn lower_limit(
        &self,
        call: Call<'_>,
        fault: &Fault,
        note: impl FnOnce(&mut BatchLimit, Instant),
    ) {
        let now = Instant::now();
        let mut limit = self.batch_limit(call);
        let before = limit.max_texts(now);
        note(&mut limit, now);
        let texts = limit.max_texts(now);
        if texts < before {
            let endpoint = &self.endpoint.id;
            tracing::warn!(
                endpoint,
                "requests are reduced to {texts} texts: {}",
                fault.cause()
            );
        }
    }

    fn batch_limit(&self, call: Call<'_>) -> MappedMutexGuard<'_, BatchLimit> {
        MutexGuard::map(self.batch_limits.lock(), |limits| {
            limits.entry(call.model.name.clone()).or_default()
        })
    }

    /// Checks that the service embeds a harmless text, after it has failed for `suspect`.
    async fn probe(&self, call: Call<'_>, fault: &Fault, suspect: &str) -> Result<(), EmbedError> {
        // An overloaded service still answers a short text in time.
        let words = match fault {
            Fault::Timeout(_) => (suspect.len() / PROBE.len()).clamp(1, MAX_PROBE_WORDS),
            _ => 1,
        };
        let text = vec![PROBE; words].join(" ");
        let outcome = self
            .send_with_retries(call, &[&text], Purpose::Ingest, Fault::is_retryable)
            .await;
        outcome.map(drop).map_err(|fault| error(call, fault))
    }

    /// Sends a request, and repeats it while `is_repeated` accepts its fault and `call.patience`
    /// lasts.
    async fn send_with_retries(
        &self,
        call: Call<'_>,
        inputs: &[&str],
        purpose: Purpose,
        is_repeated: fn(&Fault) -> bool,
    ) -> Result<Vec<Vec<f32>>, Fault> {
        // A short pause that the service has asked for is waited out; a long one fails the request.
        if self.held_for() > call.patience.max(Duration::from_secs(1)) {
            return Err(Fault::Transient(match &self.pace.lock().cause {
                Some(cause) => format!("{cause}; it has asked for a pause"),
                None => "it has asked for a pause".into(),
            }));
        }
        let mut patience = call.patience;
        let mut tries = 1;
        loop {
            sleep(self.held_for()).await;
            let outcome = self.send_and_check(call, inputs, purpose).await;
            let pause = back_off(tries).max(self.held_for());
            let is_retryable = outcome.as_ref().is_err_and(is_repeated);
            let is_too_large = inputs.len() > self.max_texts(call);
            if !is_retryable || is_too_large || tries == MAX_TRIES || pause > patience {
                return outcome;
            }
            sleep(pause).await;
            patience -= pause;
            tries += 1;
            call.counters.retries.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Sends a request, and refuses vectors that say nothing about their texts.
    async fn send_and_check(
        &self,
        call: Call<'_>,
        inputs: &[&str],
        purpose: Purpose,
    ) -> Result<Vec<Vec<f32>>, Fault> {
        let vectors = self.send(call, inputs, purpose).await?;
        if !vectors.iter().all(|vector| has_direction(vector)) {
            return Err(Fault::Unclear(NO_DIRECTION.into()));
        }
        let repeated = self.repeats.lock().find(inputs, &vectors);
        // Texts also share a vector if they differ only in case, or beyond the model's window.
        if let Some(at) = repeated
            && self.send(call, &[CONTROL], purpose).await?.first() == vectors.get(at)
        {
            self.repeats.lock().note(CONTROL, &vectors[at]);
            let cause = "it answers different texts with the same vector";
            return Err(Fault::Transient(cause.into()));
        }
        Ok(vectors)
    }

    /// Obeys the `pause` that an answer asks for.
    fn hold(&self, pause: Option<Duration>, fault: Option<&Fault>) {
        let mut pace = self.pace.lock();
        let end = pause.map(|pause| Instant::now() + pause);
        if let Some(end) = end.filter(|end| *end > pace.held_until) {
            pace.held_until = end;
            pace.cause = fault.map(|fault| fault.cause().into());
        }
    }

    fn held_for(&self) -> Duration {
        self.pace.lock().held_until - Instant::now()
    }

    /// Reserves the next moment at which `max_rps` allows a request. Fails if that moment is more
    /// than `limit` ahead, because the caller would have gone by then.
    fn take_turn(&self, limit: Duration) -> Result<Instant, Fault> {
        let mut pace = self.pace.lock();
        let now = Instant::now();
        let turn = pace.next_turn.max(now);
        if turn - now > limit {
            return Err(Fault::Transient("max_rps is reached".into()));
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
        // Some services refuse optional keys, even `encoding_format` with its default value.
        let mut body = json!({"model": call.model.name, "input": inputs});
        if call.model.requests_dimension() {
            body["dimensions"] = call.model.dim.into();
        }
        self.client
            .renew(|| client::build(&self.endpoint, &self.url));
        let request = self
            .client
            .get()
            .post(self.url.clone())
            .timeout(call.timeout);
        let request = request.header(CONTENT_TYPE, "application/json");
        let _slot = self.in_flight[purpose as usize].acquire().await;
        sleep_until(self.take_turn(call.timeout)?).await;
        call.counters.calls.fetch_add(1, Ordering::Relaxed);
        let sent = Instant::now();
        let response = request.body(body.to_string()).send().await;
        let response = response.map_err(|error| lost(call, &error))?;
        let pause = answer::hold(response.headers(), SystemTime::now());
        let status = response.status();
        if !status.is_success() {
            let body = read(call, response, MAX_ERROR_BYTES).await;
            let fault = answer::fault(status, &body.unwrap_or_default(), self.key.as_deref());
            self.hold(pause, Some(&fault));
            self.lower_limit(call, &fault, |limit, now| {
                limit.note_refusal(inputs.len(), sent, now);
            });
            return Err(fault);
        }
        self.hold(pause, None);
        let body = read(call, response, answer::MAX_BYTES).await?;
        answer::vectors(&body, inputs.len())
    }
}

fn error(call: Call<'_>, fault: Fault) -> EmbedError {
    match fault.is_retryable() {
        true => call.unavailable(fault.cause()),
        false => call.unusable(fault.cause()),
    }
}

async fn read(call: Call<'_>, mut response: Response, limit: usize) -> Result<Vec<u8>, Fault> {
    let mut body = Vec::new();
    while let Some(part) = response.chunk().await.map_err(|it| lost(call, &it))? {
        if body.len() + part.len() > limit {
            let megabytes = limit >> 20;
            return Err(Fault::Input(format!("its answer is above {megabytes} MiB")));
        }
        body.extend(&part);
    }
    Ok(body)
}

fn lost(call: Call<'_>, error: &reqwest::Error) -> Fault {
    let cause = client::root_cause(error);
    match (error.is_connect(), &call.endpoint.proxy) {
        (true, Ok(Some(_))) => Fault::Transient(format!("through http_proxy: {cause}")),
        (true, _) => Fault::Transient(cause),
        _ if error.is_timeout() => {
            Fault::Timeout(format!("no answer within {} ms", call.timeout.as_millis()))
        }
        _ => Fault::Unclear(cause),
    }
}
