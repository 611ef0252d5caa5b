//! Gets the vectors of chunks: with their batch if the model is quick, or else afterwards.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use super::chunks::CHARS_OF_TOKEN;
use super::task::{Schedule, Task};
use super::{IngestError, Progress, State};
use crate::rag::batch::{Hash, Layout, Model};
use crate::rag::config::Source;
use crate::rag::embed::{self, Call, Counters, EmbedError, Embedder, Vectors};

/// How long requests are begun for one batch. It bounds what a kill wastes, and how long words
/// wait for vectors.
const BATCH_TIME: Duration = Duration::from_secs(3);
/// The vectors of one model in a batch, and the texts that are in memory for them.
const BATCH_VECTOR_BYTES: usize = 4 << 20;
const BATCH_TEXT_BYTES: usize = 16 << 20;
/// How long retries may pause in all. Without a caller, changed rows are waiting meanwhile.
const PATIENCE: Duration = Duration::from_secs(5);
const PATIENCE_BY_HAND: Duration = Duration::from_secs(150);
/// How long the model that is being replaced is left alone after a failure.
const FORMER_REST: Duration = Duration::from_secs(60);
/// Hashes that are looked up at once.
const LOOKUP_HASHES: usize = 256;

/// What a task remembers of its work with the model.
#[derive(Default)]
pub(super) struct Embedding {
    /// Of filling in the vectors that the store lacks.
    pub(super) schedule: Schedule,
    /// Whether the layout is that of the configuration.
    is_adopted: bool,
    /// The last text that the filling has passed.
    after: Option<Hash>,
    /// Whether the filling has added vectors of which the sink may not know.
    has_filled: bool,
    /// When the model that is being replaced has last failed.
    former_failed_at: Option<Instant>,
    /// Vectors that are paid for and not committed. They outlive a failure of the feed.
    spare: HashMap<(String, Hash), Vec<f32>>,
}

impl Embedding {
    pub(super) fn start_over(&mut self) {
        (self.is_adopted, self.after, self.schedule.due) = (false, None, None);
    }

    pub(super) fn forget_spare(&mut self) {
        self.spare = HashMap::new();
    }

    fn ask_for_fill(&mut self) {
        self.schedule.due.get_or_insert_with(Instant::now);
    }
}

/// Texts, each with its hash.
#[derive(Default)]
struct Texts {
    hashes: Vec<Hash>,
    inputs: Vec<String>,
}

/// The active and the next model of an index that is to have `wanted`. A model that has vectors
/// stays active until its successor has all of its own.
pub(super) fn plan_models(
    active: Option<Model>,
    wanted: Option<Model>,
    has_vectors: bool,
) -> (Option<Model>, Option<Model>) {
    match (active, wanted) {
        (Some(active), Some(wanted))
            if has_vectors
                && active.id != wanted.id
                && !active.is_column()
                && !wanted.is_column() =>
        {
            (Some(active), Some(wanted))
        }
        (_, wanted) => (wanted, None),
    }
}

/// How many texts of `source` one batch embeds at most.
fn texts_of_batch(source: &Source, model: &Model) -> usize {
    let chunking = &source.chunking;
    let text_bytes = match chunking.enabled {
        true => chunking.chunk_size * CHARS_OF_TOKEN,
        false => BATCH_TEXT_BYTES / 64,
    };
    let vector_bytes = 4 * model.dim as usize + model.id.len() + 32;
    (BATCH_VECTOR_BYTES / vector_bytes)
        .min(BATCH_TEXT_BYTES / text_bytes)
        .max(1)
}

fn tokens(texts: &[String]) -> u64 {
    let tokens = texts.iter().map(|it| it.len().div_ceil(CHARS_OF_TOKEN));
    tokens.sum::<usize>() as u64
}

impl Task {
    /// Gives the index the layout of the configuration. The table has been found by now, so a
    /// misspelt name does not cost the index.
    pub(super) async fn adopt_layout(&mut self) -> Result<(), IngestError> {
        if self.embedding.is_adopted {
            return Ok(());
        }
        let (definition, stored) = (self.definition.clone(), self.index.layout.clone());
        let (source, origin) = (&definition.source, definition.origin());
        let is_moved = (&stored.target_id, &stored.origin) != (&source.target_id, &origin);
        let (active, next) = match (&source.embedding, &definition.model) {
            // Its endpoint is not active, which is no reason to drop vectors.
            (Some(_), None) => (stored.active, stored.next),
            (_, wanted) => {
                let has_vectors =
                    !is_moved && self.index.read(|it| it.counts()).await?.embedded > 0;
                plan_models(stored.active, wanted.clone(), has_vectors)
            }
        };
        self.index.layout = Layout {
            target_id: source.target_id.clone(),
            tokenizer: source.chunking.tokenizer.clone(),
            origin,
            active,
            next,
        };
        if is_moved {
            // The batch empties the store. Rows are compared with it only after that.
            self.index.cursor = Default::default();
            if !stored.target_id.is_empty() {
                self.commit().await?;
            }
        }
        self.embedding.is_adopted = true;
        self.embedding.ask_for_fill();
        Ok(())
    }

    /// The model of the configuration, if chunks are sent to it.
    fn wanted_model(&self) -> Result<Option<Model>, EmbedError> {
        match (&self.definition.source.embedding, &self.definition.model) {
            (Some(embedding), None) => {
                let id = embedding.endpoint.as_deref().unwrap_or_default();
                Err(EmbedError::Configuration(format!(
                    "the endpoint {id} is not active"
                )))
            }
            (_, model) => Ok(model.clone().filter(|model| !model.is_column())),
        }
    }

    /// Embeds the new texts of the staged documents, as far as the time of a batch allows.
    pub(super) async fn embed_staged(&mut self) -> Result<(), IngestError> {
        let has_documents = self.index.staged_documents().next().is_some();
        let (true, Ok(Some(wanted))) = (has_documents, self.wanted_model()) else {
            return Ok(());
        };
        if self.index.is_dry {
            let (texts, _) = self.lacking(&wanted, usize::MAX, true).await?;
            self.estimate(&wanted, &texts.inputs);
            return Ok(());
        }
        if self.by_hand.is_some_and(|run| run.no_embed) {
            self.embedding.ask_for_fill();
            return Ok(());
        }
        if self.embedding.schedule.failures > 0 {
            self.embedding.ask_for_fill();
        } else {
            let most = texts_of_batch(&self.definition.source, &wanted);
            let (texts, is_all) = self.lacking(&wanted, most, true).await?;
            match self.embed(&wanted, &texts, self.patience()).await {
                Ok(count) if is_all && count == texts.inputs.len() => {}
                Ok(_) => self.embedding.ask_for_fill(),
                Err(error) => self.embedding.schedule.fail(&error),
            }
        }
        self.embed_for_former(&wanted).await
    }

    /// Searches use the former model until the switch, and should find new rows, too. That matters
    /// most while `wanted` fails, and the switch is far.
    async fn embed_for_former(&mut self, wanted: &Model) -> Result<(), IngestError> {
        let failed_at = self.embedding.former_failed_at;
        let is_resting = failed_at.is_some_and(|at| at.elapsed() < FORMER_REST);
        let former = self.index.layout.active.clone();
        let Some(former) = former.filter(|it| it.id != wanted.id && !is_resting) else {
            return Ok(());
        };
        let most = texts_of_batch(&self.definition.source, &former);
        let (texts, _) = self.lacking(&former, most, false).await?;
        let outcome = self.embed(&former, &texts, Duration::ZERO).await;
        self.embedding.former_failed_at = outcome.is_err().then(Instant::now);
        Ok(())
    }

    /// The first `most` staged texts that have no vector of `model`, and whether these are all.
    async fn lacking(
        &mut self,
        model: &Model,
        most: usize,
        counts_reuse: bool,
    ) -> Result<(Texts, bool), IngestError> {
        let chunks = self.index.staged_documents().flat_map(|it| &it.chunks);
        let hashes: Vec<Hash> = chunks.map(|chunk| chunk.text_hash.clone()).collect();
        let (id, count) = (model.id.clone(), hashes.len());
        let lacking = self.index.read(move |store| {
            let mut lacking = HashSet::new();
            for hashes in hashes.chunks(LOOKUP_HASHES) {
                let known = store.vectors(&id, hashes)?;
                lacking.extend(hashes.iter().filter(|it| !known.contains_key(*it)).cloned());
            }
            Ok(lacking)
        });
        let mut lacking: HashSet<Hash> = lacking.await?;
        if counts_reuse {
            self.reporter
                .count(|all| all.reused += (count - lacking.len()) as u64);
        }
        let mut texts = Texts::default();
        for document in self.index.staged_documents() {
            for chunk in &document.chunks {
                if texts.inputs.len() < most && lacking.remove(&chunk.text_hash) {
                    texts.hashes.push(chunk.text_hash.clone());
                    texts
                        .inputs
                        .push(embed::input(&document.title, document.text(chunk)));
                }
            }
        }
        Ok((texts, lacking.is_empty()))
    }

    /// Commits one batch of the vectors that the store lacks. When it lacks none, the next model
    /// becomes the active one.
    pub(super) async fn fill(&mut self) -> Result<(), IngestError> {
        let model = self.wanted_model()?.filter(|_| self.embedding.is_adopted);
        let Some(model) = model else {
            self.embedding.schedule.succeed(None);
            return Ok(());
        };
        let after = self.embedding.after.clone();
        let (texts, keys) = self.unembedded(&model, after.clone()).await?;
        if texts.inputs.is_empty() {
            // Texts may have been added behind it meanwhile.
            self.embedding.after = None;
            self.embedding
                .schedule
                .succeed(after.as_ref().map(|_| Duration::ZERO));
            return if after.is_none() {
                self.end_fill().await
            } else {
                Ok(())
            };
        }
        self.reporter.enter(State::Embedding);
        let outcome = self.embed(&model, &texts, self.patience()).await;
        self.embedding.has_filled = true;
        let count = outcome?;
        self.embedding.schedule.succeed(Some(Duration::ZERO));
        self.commit().await?;
        self.embedding.after = texts.hashes[..count].last().cloned();
        if let (Some(sink), None) = (&self.sink, &self.index.layout.next) {
            sink.add(keys.into_iter().take(count).collect());
        }
        Ok(())
    }

    async fn end_fill(&mut self) -> Result<(), IngestError> {
        if let Some(next) = self.index.layout.next.take() {
            let (source, model) = (self.definition.source.name.clone(), next.name.clone());
            self.index.layout.active = Some(next);
            self.commit().await?;
            tracing::info!(source, model, "searches use another model now");
            self.embedding.has_filled = true;
        }
        // Several documents may share a text, and only one was named to the sink.
        if self.index.cursor.pass.is_none() && std::mem::take(&mut self.embedding.has_filled) {
            self.sink.as_ref().inspect(|sink| sink.compare_all());
        }
        Ok(())
    }

    /// A page of the stored texts without a vector of `model`, and a key for each.
    async fn unembedded(
        &mut self,
        model: &Model,
        after: Option<Hash>,
    ) -> Result<(Texts, Vec<String>), IngestError> {
        let (id, most) = (
            model.id.clone(),
            texts_of_batch(&self.definition.source, model),
        );
        let page = self
            .index
            .read(move |it| it.unembedded(&id, after.as_deref(), most));
        let (mut texts, mut keys) = (Texts::default(), Vec::new());
        for chunk in page.await? {
            texts.inputs.push(embed::input(&chunk.title, &chunk.text));
            texts.hashes.push(chunk.text_hash);
            keys.push(chunk.key);
        }
        Ok((texts, keys))
    }

    /// Counts for a dry run what [`Self::fill`] would send.
    pub(super) async fn estimate_fill(&mut self) -> Result<(), IngestError> {
        let (Some(model), mut after) = (self.wanted_model()?, None) else {
            return Ok(());
        };
        loop {
            let (mut texts, _) = self.unembedded(&model, after).await?;
            self.estimate(&model, &texts.inputs);
            after = texts.hashes.pop();
            if after.is_none() {
                return Ok(());
            }
        }
    }

    fn estimate(&self, model: &Model, mut inputs: &[String]) {
        let is_wanted = !self.by_hand.is_some_and(|run| run.no_embed);
        while is_wanted && !inputs.is_empty() {
            let (request, rest) =
                inputs.split_at(embed::request_length(inputs, self.batch_size(), model));
            self.reporter.count(|all| {
                all.embedding_calls += 1;
                all.embedded += request.len() as u64;
                all.tokens_est += tokens(request);
            });
            inputs = rest;
        }
    }

    fn batch_size(&self) -> usize {
        let embedding = self.definition.source.embedding.as_ref();
        embedding.map_or(1, |embedding| embedding.batch_size)
    }

    fn patience(&self) -> Duration {
        match (self.by_hand, self.embedding.schedule.failures) {
            (Some(_), _) => PATIENCE_BY_HAND,
            (None, 0) => PATIENCE,
            (None, _) => Duration::ZERO,
        }
    }

    /// Stages the vectors of the first of `texts`, and returns how many these are. A request that
    /// has begun is always awaited, so that its texts are not sent again.
    async fn embed(
        &mut self,
        model: &Model,
        texts: &Texts,
        patience: Duration,
    ) -> Result<usize, EmbedError> {
        let (worker, definition) = (self.worker.clone(), self.definition.clone());
        let (config, source) = (worker.rag.current(), &definition.source);
        let endpoint = config.endpoint_for(&model.endpoint, &source.target_id);
        let endpoint = endpoint.map_err(EmbedError::Configuration)?;
        let own_timeout = source.embedding.as_ref().and_then(|it| it.timeout);
        let call = Call {
            endpoint,
            model,
            timeout: own_timeout.unwrap_or(endpoint.timeout),
            patience,
            counters: &Counters::default(),
        };
        let open = self.stage_spare(model, texts);
        let deadline = Instant::now() + BATCH_TIME;
        let (mut begun, mut failure, mut requests) = (0, None, FuturesUnordered::new());
        loop {
            // Half of the endpoint's requests are left to other sources.
            while requests.len() < endpoint.max_inflight.div_ceil(2).max(1)
                && begun < open.inputs.len()
                && failure.is_none()
                && (begun == 0 || Instant::now() < deadline)
            {
                let rest = &open.inputs[begun..];
                let inputs = &rest[..embed::request_length(rest, self.batch_size(), model)];
                requests.push(request(&worker.rag.embedder, call, begun, inputs));
                begun += inputs.len();
            }
            let Some((start, outcome)) = requests.next().await else {
                break;
            };
            match outcome {
                Ok(vectors) => self.stage_answer(model, &open, start, vectors),
                Err(error) => failure = Some(error),
            }
            self.reporter.count(|all| count_calls(all, call.counters));
        }
        let first_left = open.hashes.get(begun);
        let count = first_left.and_then(|left| texts.hashes.iter().position(|it| it == left));
        failure.map_or(Ok(count.unwrap_or(texts.hashes.len())), Err)
    }

    /// Stages the vectors that are at hand, and returns the other texts.
    fn stage_spare(&mut self, model: &Model, texts: &Texts) -> Texts {
        let mut open = Texts::default();
        for (hash, input) in texts.hashes.iter().zip(&texts.inputs) {
            if let Some(values) = self.embedding.spare.get(&(model.id.clone(), hash.clone())) {
                self.index
                    .stage_vector(&model.id, hash.clone(), values.clone());
            } else {
                open.hashes.push(hash.clone());
                open.inputs.push(input.clone());
            }
        }
        open
    }

    fn stage_answer(&mut self, model: &Model, texts: &Texts, start: usize, vectors: Vectors) {
        let (count, embedded) = (vectors.len(), vectors.iter().flatten().count());
        self.reporter.count(|all| {
            all.embedded += embedded as u64;
            all.refused += (count - embedded) as u64;
            all.tokens_est += tokens(&texts.inputs[start..start + count]);
        });
        for (hash, vector) in texts.hashes[start..].iter().zip(vectors) {
            let (name, values) = ((model.id.clone(), hash.clone()), vector.unwrap_or_default());
            self.embedding.spare.insert(name, values.clone());
            self.index.stage_vector(&model.id, hash.clone(), values);
        }
    }
}

async fn request(
    embedder: &Embedder,
    call: Call<'_>,
    start: usize,
    inputs: &[String],
) -> (usize, Result<Vectors, EmbedError>) {
    (start, embedder.request(call, inputs).await)
}

fn count_calls(progress: &mut Progress, counters: &Counters) {
    progress.embedding_calls += counters.calls.swap(0, Ordering::Relaxed);
    progress.retries += counters.retries.swap(0, Ordering::Relaxed);
}
