//! Which endpoints fail on this node, as real requests show.
//!
//! A failure of ingest counts at once. A query may fail for its own text, so a probe decides then.
//! Probes also find the end of a failure while nothing else is sent.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use quorumsql_proto::ai::EndpointFailures;
use quorumsql_proto::ai::node_client::NodeClient;
use tokio::time::{Instant, sleep};

use super::service::Purpose;
use super::{Call, Counters, EmbedError, PROBE};
use crate::batch::Model;
use crate::config::{Endpoint, RagConfig};
use crate::context::RagContext;

/// The pause between two looks for probes that are due, and for news for the node.
const TICK: Duration = Duration::from_secs(1);
/// The pause before a probe, after the start of a query or after a failed probe.
const PROBE_PAUSE: Duration = Duration::from_secs(3);
/// The pause before a probe after a failure of ingest, which itself tries again sooner.
const PAUSE_AFTER_INGEST: Duration = Duration::from_secs(60);
const PROBE_TIME: Duration = Duration::from_secs(10);

/// The models whose last request has not succeeded, by endpoint and name. The configuration bounds
/// their number.
#[derive(Default)]
pub(super) struct Health(Mutex<BTreeMap<(String, String), Doubt>>);

#[derive(Clone)]
struct Doubt {
    endpoint: Endpoint,
    model: Model,
    /// `None` while the endpoint is not known to fail.
    error: Option<String>,
    probe_at: Instant,
}

fn key(model: &Model) -> (String, String) {
    (model.endpoint.clone(), model.name.clone())
}

impl Doubt {
    fn new(call: Call<'_>, error: Option<String>, pause: Duration) -> Self {
        Self {
            endpoint: call.endpoint.clone(),
            model: call.model.clone(),
            error,
            probe_at: Instant::now() + pause,
        }
    }

    /// Whether a source or the catalog, whose model has no stated dimension, still uses the model.
    fn matters(&self, config: &RagConfig) -> bool {
        let embeddings = config.active().filter_map(|it| it.embedding.as_ref());
        let mut models = embeddings.filter_map(|it| Model::of(it, config));
        config.endpoints.iter().any(|it| **it == self.endpoint)
            && config.is_enabled
            && (self.model.dim == 0 || models.any(|it| key(&it) == key(&self.model)))
    }
}

impl Health {
    /// Plans a probe unless a request succeeds first. A query calls this before it begins, because
    /// its caller may stop waiting.
    pub(super) fn doubt(&self, call: Call<'_>) {
        let new = || Doubt::new(call, None, PROBE_PAUSE);
        self.0.lock().entry(key(call.model)).or_insert_with(new);
    }

    pub(super) fn note_success(&self, call: Call<'_>) {
        self.0.lock().remove(&key(call.model));
    }

    pub(super) fn note_ingest_failure(&self, call: Call<'_>, error: &EmbedError) {
        self.note_failure(call, error, PAUSE_AFTER_INGEST);
    }

    fn note_failure(&self, call: Call<'_>, error: &EmbedError, pause: Duration) {
        match error {
            EmbedError::Unavailable { .. } | EmbedError::Unusable { .. } => {
                let doubt = Doubt::new(call, Some(error.to_string()), pause);
                self.0.lock().insert(key(call.model), doubt);
            }
            // The source is wrong, not the endpoint.
            EmbedError::Dimension { .. } | EmbedError::Configuration(_) => self.note_success(call),
        }
    }

    pub(super) fn failure(&self, model: &Model) -> Option<String> {
        self.0.lock().get(&key(model))?.error.clone()
    }

    fn errors(&self) -> HashMap<String, String> {
        let error = |doubt: &Doubt| Some((doubt.endpoint.id.clone(), doubt.error.clone()?));
        self.0.lock().values().filter_map(error).collect()
    }

    /// Forgets the models that are out of use, and returns those whose probe is due.
    fn due(&self, config: &RagConfig) -> Vec<Doubt> {
        let mut doubts = self.0.lock();
        doubts.retain(|_, doubt| doubt.matters(config));
        let due = doubts.values().filter(|it| it.probe_at <= Instant::now());
        due.cloned().collect()
    }
}

/// Probes the endpoints that are in doubt, and tells the node which fail.
pub(crate) async fn watch_endpoints(rag: Arc<RagContext>) {
    let mut node = NodeClient::new(rag.channel.clone());
    let mut reported = HashMap::new();
    let health = &rag.embedder.health;
    loop {
        sleep(TICK).await;
        let due = health.due(&rag.current());
        join_all(due.iter().map(|doubt| probe(&rag, doubt))).await;
        let errors = health.errors();
        if errors != reported {
            let report = EndpointFailures {
                errors: errors.clone(),
            };
            if node.report_endpoints(report).await.is_ok() {
                reported = errors;
            }
        }
    }
}

async fn probe(rag: &RagContext, doubt: &Doubt) {
    let call = Call {
        endpoint: &doubt.endpoint,
        model: &doubt.model,
        timeout: doubt.endpoint.timeout.min(PROBE_TIME),
        patience: Duration::ZERO,
        counters: &Counters::default(),
    };
    let embedder = &rag.embedder;
    let texts = [PROBE.to_owned()];
    match embedder.embed(call, &texts, Purpose::Query).await {
        Ok(_) => embedder.health.note_success(call),
        Err(error) => embedder.health.note_failure(call, &error, PROBE_PAUSE),
    }
}
