//! Turns texts into vectors, by an OpenAI-compatible service or by a model in a folder.

mod answer;
mod batch_limit;
mod cache;
mod client;
mod health;
#[cfg(feature = "local-model")]
mod local;
#[cfg(not(feature = "local-model"))]
mod no_local;
mod repeats;
mod service;
#[cfg(test)]
mod tests;
mod window;

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use data_encoding::HEXUPPER;
use parking_lot::Mutex;
use quorumsql_basics::backoff::Backoff;

use self::cache::Cache;
use self::health::Health;
pub(crate) use self::health::watch_endpoints;
#[cfg(feature = "local-model")]
use self::local::Folders;
#[cfg(not(feature = "local-model"))]
use self::no_local::Folders;
use self::service::{Purpose, Service};
pub use self::window::{TokenCounter, Window};
use crate::batch::{Model, Recipe};
use crate::config::{Embedding, Endpoint, Location, RagConfig};
use crate::hash::digest;
use crate::vector::has_direction;

/// The lowest timeout for embedding a query.
const QUERY_TIME: Duration = Duration::from_secs(2);
/// The most texts in a request of [`Embedder::texts`].
const DEFAULT_BATCH_SIZE: usize = 16;
/// OpenAI takes 2,048 inputs and 300,000 tokens in a request. A token has at least one byte.
const MAX_REQUEST: (usize, usize) = (2048, 256 << 10);
/// The bytes of one number in an indented JSON answer, with its whitespace.
const BYTES_OF_NUMBER: usize = 32;
/// A text that no model refuses.
const PROBE: &str = "test";
/// The cause for a vector that has no cosine with others.
const NO_DIRECTION: &str = "it answers with a vector of zeros, NaN or infinite numbers";

/// The prefix of a local model's name. The name is the folder, so the old index can still be
/// searched while an endpoint's new folder fills the next index.
const FOLDER_PREFIX: &str = "file:";
/// The prefix of a model's id if the vectors come from a column of the source's table.
const COLUMN_PREFIX: &str = "column:";
/// The suffix of a model's id if requests ask for its dimension.
const REQUESTED_SUFFIX: &str = "/requested";

/// Why texts could not be embedded. No message contains an API key.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EmbedError {
    /// A failure that may end by itself: an outage, a timeout or a rate limit.
    #[error("the endpoint {endpoint} is not available: {cause}")]
    Unavailable {
        /// The endpoint's id.
        endpoint: String,
        /// The endpoint's answer, or why there was none.
        cause: String,
    },
    /// A failure that an operator must fix: the key, the account, the address or the model.
    #[error("the endpoint {endpoint} cannot be used: {cause}")]
    Unusable {
        /// The endpoint's id.
        endpoint: String,
        /// The endpoint's answer, or what the endpoint lacks.
        cause: String,
    },
    /// The model is not the one that the source describes.
    #[error(
        "the model {model} gives vectors of dimension {given}, but embedding_json.dim is {wanted}"
    )]
    Dimension {
        /// The model's name.
        model: String,
        /// The dimension of the model's vectors.
        given: usize,
        /// The dimension that the source states.
        wanted: usize,
    },
    /// The configuration does not allow the request.
    #[error("{0}")]
    Configuration(String),
}

/// Counts the requests to a model.
#[derive(Debug, Default)]
pub struct Counters {
    /// Requests, failed ones included.
    pub calls: AtomicU64,
    /// Requests that repeated a failed one.
    pub retries: AtomicU64,
}

/// The endpoint, model and time limits with which texts are embedded.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    /// The caller has checked that the texts may be sent to this endpoint.
    pub endpoint: &'a Endpoint,
    /// A model with `dim` 0 accepts any dimension.
    pub model: &'a Model,
    /// The timeout of one request.
    pub timeout: Duration,
    /// The most time that the pauses between retries may take together.
    pub patience: Duration,
    /// Where requests are counted.
    pub counters: &'a Counters,
}

/// One vector for each text; `None` where the model refuses that text.
pub type Vectors = Vec<Option<Vec<f32>>>;

/// The worker's clients of services, its local models, and the vectors of recent queries.
#[derive(Default)]
pub struct Embedder {
    services: Mutex<HashMap<String, Arc<Service>>>,
    folders: Folders,
    queries: Mutex<Cache>,
    health: Health,
}

impl Embedder {
    /// Completes `model` with the settings from the endpoint's row and the model's files.
    ///
    /// # Errors
    /// If the model is in a folder, and cannot be loaded.
    pub async fn describe(
        &self,
        endpoint: &Endpoint,
        model: Model,
    ) -> Result<(Model, Option<Window>), EmbedError> {
        let (model, counter) = match &endpoint.location {
            Location::Url(_) => {
                let recipe = Recipe {
                    max_tokens: endpoint.max_tokens.unwrap_or(0),
                    query_prefix: endpoint.query_prefix.clone().unwrap_or_default(),
                    passage_prefix: endpoint.passage_prefix.clone().unwrap_or_default(),
                    ..Recipe::default()
                };
                // A service truncates texts by itself, so the stated window changes no vector.
                let plain = Recipe {
                    max_tokens: recipe.max_tokens,
                    ..Recipe::default()
                };
                (model.with_recipe(recipe, &plain), None)
            }
            Location::Folder(folder) => {
                let call = Call {
                    endpoint,
                    model: &model,
                    timeout: endpoint.timeout,
                    patience: Duration::ZERO,
                    counters: &Counters::default(),
                };
                let described = self.folders.describe(call, folder).await;
                let (recipe, counter) = described.inspect_err(|_| self.health.doubt(call))?;
                (
                    model.with_recipe(recipe, &Recipe::of_plain_folder()),
                    Some(counter),
                )
            }
        };
        let window = Window::of(&model, counter);
        Ok((model, window))
    }

    /// The vector of a query. The request is tried once, for two seconds or half of a search's
    /// timeout, whichever is longer.
    ///
    /// # Errors
    /// If the endpoint is inactive, fails or refuses the query.
    pub async fn query(
        &self,
        config: &RagConfig,
        model: &Model,
        text: &str,
    ) -> Result<Arc<[f32]>, EmbedError> {
        let endpoint = config.endpoint(&model.endpoint).ok_or_else(|| {
            EmbedError::Configuration(match model.endpoint.as_str() {
                "" => "the source has no endpoint to embed a query: give query_embedding".into(),
                id => format!("the endpoint {id} is not active"),
            })
        })?;
        let key = cache::key(model, text);
        if let Some(vector) = self.queries.lock().get(&key) {
            return Ok(vector);
        }
        let call = Call {
            endpoint,
            model,
            timeout: QUERY_TIME.max(config.limits.timeout / 2),
            patience: Duration::ZERO,
            counters: &Counters::default(),
        };
        let texts = [text.to_owned()];
        self.health.doubt(call);
        let answer = tokio::time::timeout(call.timeout, self.embed(call, &texts, Purpose::Query));
        let answer = answer.await.map_err(|_| call.timed_out())?;
        let vector = answer?.pop().flatten();
        let vector: Arc<[f32]> = vector
            .ok_or_else(|| call.unusable("the model refuses this query"))?
            .into();
        self.health.note_success(call);
        self.queries.lock().insert(key, vector.clone());
        Ok(vector)
    }

    /// The vectors of any number of texts, with a few quick retries.
    ///
    /// # Errors
    /// The error of the first request that fails.
    pub async fn texts(
        &self,
        endpoint: &Endpoint,
        model: &Model,
        mut texts: &[String],
        counters: &Counters,
    ) -> Result<Vectors, EmbedError> {
        let call = Call {
            endpoint,
            model,
            timeout: endpoint.timeout,
            patience: QUERY_TIME,
            counters,
        };
        let mut vectors = Vec::new();
        while !texts.is_empty() {
            let (request, rest) = texts.split_at(request_length(texts, DEFAULT_BATCH_SIZE, model));
            vectors.extend(self.request(call, request).await?);
            texts = rest;
        }
        Ok(vectors)
    }

    /// Embeds `texts` in one request. The caller sizes the request with `request_length`.
    ///
    /// # Errors
    /// Why there are none.
    pub async fn request(&self, call: Call<'_>, texts: &[String]) -> Result<Vectors, EmbedError> {
        let outcome = self.embed(call, texts, Purpose::Ingest).await;
        match &outcome {
            Ok(vectors) if vectors.iter().all(Option::is_none) => {}
            Ok(_) => self.health.note_success(call),
            Err(error) => self.health.note_ingest_failure(call, error),
        }
        outcome
    }

    /// `wanted`, or fewer texts while the service refuses that many. A failed request loses the
    /// vectors of all its parts, so a caller that keeps each result asks for no more.
    pub(crate) fn batch_size(&self, call: Call<'_>, wanted: usize) -> usize {
        let service = self.services.lock().get(&call.endpoint.id).cloned();
        service.map_or(wanted, |service| wanted.min(service.max_texts(call)))
    }

    /// The last error of the endpoint of `model`, if that endpoint fails on this node.
    pub(crate) fn failure(&self, model: &Model) -> Option<String> {
        self.health.failure(model)
    }

    /// Drops the clients of endpoints that `config` no longer has. Begins to load its local models,
    /// because loading takes longer than a query may wait.
    pub fn prepare(&self, config: &RagConfig) {
        let is_current = |service: &Service| config.endpoints.iter().any(|it| service.is_for(it));
        self.services.lock().retain(|_, it| is_current(it));
        let folders = config.endpoints.iter().filter_map(|it| match &it.location {
            Location::Folder(folder) if config.is_enabled => Some(folder.as_path()),
            Location::Folder(_) | Location::Url(_) => None,
        });
        self.folders.prepare(&folders.collect::<Vec<_>>());
    }

    async fn embed(
        &self,
        call: Call<'_>,
        texts: &[String],
        purpose: Purpose,
    ) -> Result<Vectors, EmbedError> {
        let texts = texts.iter().map(|text| call.model.prefixed(text, purpose));
        let texts = &texts.collect::<Vec<_>>();
        let folder = call.model.name.strip_prefix(FOLDER_PREFIX).map(Path::new);
        let vectors = match (folder, &call.endpoint.location) {
            (Some(folder), _) => self.embed_locally(call, folder, texts, purpose).await?,
            (None, Location::Folder(folder)) if call.model.dim == 0 => {
                self.embed_locally(call, folder, texts, purpose).await?
            }
            (None, Location::Folder(_)) => {
                let name = &call.model.name;
                return Err(call.unusable(format!("it no longer has the model {name}")));
            }
            (None, Location::Url(url)) => {
                let service = self.service(call, url)?;
                service.embed(call, texts, purpose).await?
            }
        };
        for vector in &vectors {
            check_dimension(call.model, vector.as_deref())?;
        }
        Ok(vectors)
    }

    /// A text whose vector has no direction counts as refused, unless a harmless text gets such a
    /// vector too.
    async fn embed_locally(
        &self,
        call: Call<'_>,
        folder: &Path,
        texts: &[String],
        purpose: Purpose,
    ) -> Result<Vectors, EmbedError> {
        let is_void =
            |vector: &Option<Vec<f32>>| vector.as_ref().is_some_and(|it| !has_direction(it));
        let vectors = self.folders.embed(call, folder, texts, purpose).await?;
        if vectors.iter().any(is_void) {
            let probe = [PROBE.to_owned()];
            let probed = self.folders.embed(call, folder, &probe, purpose).await?;
            if probed.iter().any(is_void) {
                return Err(call.unusable(NO_DIRECTION));
            }
        }
        let kept = |vector: Option<Vec<f32>>| vector.filter(|it| has_direction(it));
        Ok(vectors.into_iter().map(kept).collect())
    }

    fn service(&self, call: Call<'_>, url: &str) -> Result<Arc<Service>, EmbedError> {
        let id = &call.endpoint.id;
        let known = self.services.lock().get(id).cloned();
        if let Some(service) = known.filter(|service| service.is_for(call.endpoint)) {
            return Ok(service);
        }
        let service = Service::new(call.endpoint, url).map_err(|why| call.unusable(why))?;
        let service = Arc::new(service);
        self.services.lock().insert(id.clone(), service.clone());
        Ok(service)
    }
}

impl Call<'_> {
    fn unavailable(&self, cause: impl Into<String>) -> EmbedError {
        EmbedError::Unavailable {
            endpoint: self.endpoint.id.clone(),
            cause: cause.into(),
        }
    }

    fn unusable(&self, cause: impl Into<String>) -> EmbedError {
        EmbedError::Unusable {
            endpoint: self.endpoint.id.clone(),
            cause: cause.into(),
        }
    }

    fn timed_out(&self) -> EmbedError {
        self.unavailable(format!("no answer within {} ms", self.timeout.as_millis()))
    }
}

impl Model {
    /// The model that `embedding` describes; `None` if that depends on an endpoint that is not
    /// active.
    #[must_use]
    pub fn of(embedding: &Embedding, config: &RagConfig) -> Option<Self> {
        let endpoint = embedding.endpoint.clone().unwrap_or_default();
        let name = match config.endpoint(&endpoint).map(|it| &it.location) {
            Some(Location::Folder(folder)) => format!("{FOLDER_PREFIX}{}", folder.display()),
            None if embedding.column.is_none() => return None,
            Some(Location::Url(_)) | None => embedding.model.clone(),
        };
        let mut id = match &embedding.column {
            Some(column) => format!("{COLUMN_PREFIX}{column}/{}", embedding.dim),
            None if name.is_empty() => format!("{endpoint}/{}", embedding.dim),
            None => format!("{name}/{}", embedding.dim),
        };
        if embedding.send_dimensions {
            id.push_str(REQUESTED_SUFFIX);
        }
        Some(Self {
            id,
            dim: embedding.dim as u32,
            endpoint,
            name,
            recipe: None,
        })
    }

    /// Sets the recipe. Every setting that makes the vectors of chunks differ from those of `plain`
    /// becomes part of the id, so that an index never mixes the two kinds.
    fn with_recipe(mut self, recipe: Recipe, plain: &Recipe) -> Self {
        let window = (recipe.max_tokens != plain.max_tokens).then_some(recipe.max_tokens);
        let is_plain =
            window.is_none() && recipe.pooling == plain.pooling && recipe.passage_prefix.is_empty();
        if !is_plain && !self.is_column() {
            let settings = serde_json::json!([window, recipe.pooling, recipe.passage_prefix]);
            let mark = HEXUPPER.encode(&digest([settings.to_string().as_bytes()])[..8]);
            let end = self.id.trim_end_matches(REQUESTED_SUFFIX).len();
            self.id.insert_str(end, &format!("/{mark}"));
        }
        self.recipe = Some(recipe);
        self
    }

    fn prefixed(&self, text: &str, purpose: Purpose) -> String {
        match (&self.recipe, purpose) {
            (Some(recipe), Purpose::Query) => format!("{}{text}", recipe.query_prefix),
            (Some(recipe), Purpose::Ingest) => format!("{}{text}", recipe.passage_prefix),
            (None, _) => text.into(),
        }
    }

    /// Whether the model's vectors are read from a column of the source's table.
    #[must_use]
    pub(crate) fn is_column(&self) -> bool {
        self.id.starts_with(COLUMN_PREFIX)
    }

    fn requests_dimension(&self) -> bool {
        self.id.ends_with(REQUESTED_SUFFIX)
    }
}

/// The text that is embedded for a chunk.
#[must_use]
pub fn input(title: &str, chunk: &str) -> String {
    if title.is_empty() {
        return chunk.to_owned();
    }
    format!("{title}\n{chunk}")
}

/// How many of the first `texts` fit into one request, given that the answer has a size cap too.
#[must_use]
pub(crate) fn request_length(texts: &[String], batch_size: usize, model: &Model) -> usize {
    let answerable = answer::MAX_BYTES / (BYTES_OF_NUMBER * (model.dim as usize + 8));
    let most = batch_size.min(MAX_REQUEST.0).min(answerable);
    let prefix_bytes = model.prefixed("", Purpose::Ingest).len();
    let mut bytes = 0;
    let fitting = texts.iter().take(most).take_while(|text| {
        bytes += prefix_bytes + text.len();
        bytes <= MAX_REQUEST.1
    });
    fitting.count().max(1).min(texts.len())
}

fn check_dimension(model: &Model, vector: Option<&[f32]>) -> Result<(), EmbedError> {
    let wanted = model.dim as usize;
    match vector.map(<[f32]>::len) {
        Some(given) if wanted != 0 && given != wanted => Err(EmbedError::Dimension {
            model: model.name.clone(),
            given,
            wanted,
        }),
        _ => Ok(()),
    }
}

/// The pause after `failures` failures in a row: half a second, doubled up to 30 s, ± 20 %.
#[must_use]
pub(crate) fn back_off(failures: u32) -> Duration {
    const BACKOFF: Backoff = Backoff {
        first: Duration::from_millis(500),
        longest: Duration::from_secs(30),
    };
    let pause = BACKOFF.nth(failures.saturating_sub(1));
    let share = f64::from(getrandom::u32().unwrap_or(0)) / f64::from(u32::MAX);
    pause.mul_f64(0.8 + 0.4 * share)
}
