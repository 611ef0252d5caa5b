//! Embeds chunks: in their own batch if the model is fast enough, or else in later batches.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use super::chunks::CHARS_OF_TOKEN;
use super::layout::Description;
use super::task::{Schedule, Task};
use super::{IngestError, Progress, State};
use crate::batch::{Hash, Model};
use crate::config::Source;
use crate::embed::{self, Call, Counters, EmbedError, Embedder, Vectors};
use crate::store::Unembedded;

/// How long new requests are started for one batch. This bounds the work that a crash wastes, and
/// how long words wait for vectors.
const BATCH_TIME: Duration = Duration::from_secs(3);
/// The most bytes of one model's vectors in a batch, and of the texts that are in memory for them.
const BATCH_VECTOR_BYTES: usize = 4 << 20;
const BATCH_TEXT_BYTES: usize = 16 << 20;
/// How long retries may pause in all. An automatic pass gives up sooner, because changed rows are
/// waiting.
const PATIENCE: Duration = Duration::from_secs(5);
const MANUAL_PATIENCE: Duration = Duration::from_secs(150);
/// How long the model that is being replaced gets no requests after a failure.
const FORMER_MODEL_PAUSE: Duration = Duration::from_secs(60);
/// The most hashes in one lookup.
const LOOKUP_HASHES: usize = 256;
/// This many refused texts are tried again after each pause.
const RETRY_TEXTS: usize = 8;
const RETRY_PAUSE: Duration = Duration::from_secs(600);

/// The state of embedding that a task keeps between passes.
#[derive(Default)]
pub(super) struct Embedding {
    /// The timer for filling in the vectors that the store lacks.
    pub(super) schedule: Schedule,
    /// Whether the index has taken over the layout of the configuration.
    pub(super) is_adopted: bool,
    pub(super) description: Description,
    retry: Retry,
    /// The hash of the last text that filling has handled.
    after: Option<Hash>,
    /// Whether filling has added vectors that the sink may not know of.
    has_filled: bool,
    /// When the model that is being replaced has last failed.
    former_failed_at: Option<Instant>,
    /// Vectors that the model has returned and no batch has committed. They are kept across a
    /// failure of the feed, so that they are not paid for twice.
    uncommitted: HashMap<(String, Hash), Vec<f32>>,
}

/// A round of retries of the refused texts. The service may have been fixed, or may have failed for
/// a good text by chance.
#[derive(Default)]
struct Retry {
    planned_at: Option<Instant>,
    is_due: bool,
    /// Whether the round continues even if the model refuses again.
    is_full: bool,
    /// The last text that was tried.
    after: Option<Hash>,
}

impl Embedding {
    pub(super) fn restart_from_commit(&mut self) {
        (self.is_adopted, self.after, self.schedule.due) = (false, None, None);
        self.retry = Retry::default();
    }

    pub(super) fn forget_uncommitted(&mut self) {
        self.uncommitted = HashMap::new();
    }

    /// Plans to retry refused texts: a few at intervals, or all in a full run.
    pub(super) fn plan_retry(&mut self, is_full: bool) {
        let last = *self.retry.planned_at.get_or_insert_with(Instant::now);
        if is_full {
            (self.retry.is_full, self.retry.after) = (true, None);
        }
        if is_full || last.elapsed() >= RETRY_PAUSE {
            (self.retry.is_due, self.retry.planned_at) = (true, Some(Instant::now()));
            self.request_fill();
        }
    }

    pub(super) fn request_fill(&mut self) {
        self.schedule.due.get_or_insert_with(Instant::now);
    }
}

/// Texts, each with its hash.
#[derive(Default)]
struct Texts {
    hashes: Vec<Hash>,
    inputs: Vec<String>,
}

fn texts_and_keys(page: Vec<Unembedded>) -> (Texts, Vec<String>) {
    let mut texts = Texts::default();
    let mut keys = Vec::new();
    for chunk in page {
        texts.inputs.push(embed::input(&chunk.title, &chunk.text));
        texts.hashes.push(chunk.text_hash);
        keys.push(chunk.key);
    }
    (texts, keys)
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
    /// Embeds the new texts of the staged documents, as far as the time of a batch allows.
    pub(super) async fn embed_staged(&mut self) -> Result<(), IngestError> {
        let has_documents = self.index.staged_documents().next().is_some();
        let wanted = self.embedding.description.model.clone();
        let Some(wanted) = wanted.filter(|model| has_documents && !model.is_column()) else {
            return Ok(());
        };
        if self.index.is_dry {
            let (texts, _) = self.lacking(&wanted, usize::MAX, true).await?;
            self.estimate(&wanted, &texts.inputs);
            return Ok(());
        }
        if self.manual_run.is_some_and(|run| run.no_embed) {
            self.embedding.request_fill();
            return Ok(());
        }
        if self.embedding.schedule.failures > 0 || self.embedding.description.failure.is_some() {
            self.embedding.request_fill();
        } else {
            let most = texts_of_batch(&self.definition.source, &wanted);
            let (texts, is_all) = self.lacking(&wanted, most, true).await?;
            match self
                .embed(&wanted, &texts, self.batch_size(), self.patience())
                .await
            {
                Ok(count) if is_all && count == texts.inputs.len() => {}
                Ok(_) => self.embedding.request_fill(),
                Err(error) => self.embedding.schedule.fail(&error),
            }
        }
        self.embed_for_former(&wanted).await
    }

    /// Embeds the staged documents with the former model too. Searches use that model until the
    /// switch, and should find new rows. This matters most while `wanted` fails, and the switch is
    /// far off.
    async fn embed_for_former(&mut self, wanted: &Model) -> Result<(), IngestError> {
        let failed_at = self.embedding.former_failed_at;
        let is_resting = failed_at.is_some_and(|at| at.elapsed() < FORMER_MODEL_PAUSE);
        let former = self.index.layout.active.clone();
        let Some(former) = former.filter(|it| it.id != wanted.id && !is_resting) else {
            return Ok(());
        };
        let most = texts_of_batch(&self.definition.source, &former);
        let (texts, _) = self.lacking(&former, most, false).await?;
        let outcome = self
            .embed(&former, &texts, self.batch_size(), Duration::ZERO)
            .await;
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
        let id = model.id.clone();
        let count = hashes.len();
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
        if self.embedding.description.failure.is_some() && self.manual_run.is_none() {
            self.description().await.failure.map_or(Ok(()), Err)?;
            // The model can be read now, and its settings may change the layout and the chunks.
            self.embedding.schedule.succeed(None);
            self.restart_from_commit();
            return Ok(());
        }
        let model = self.wanted_model()?.filter(|_| self.embedding.is_adopted);
        let Some(model) = model else {
            self.embedding.schedule.succeed(None);
            return Ok(());
        };
        let after = self.embedding.after.clone();
        let (texts, keys) = self.unembedded(&model, after.clone()).await?;
        if texts.inputs.is_empty() && after.is_none() && self.embedding.retry.is_due {
            return self.retry_refused(&model).await;
        }
        if texts.inputs.is_empty() {
            // Start from the beginning once more: texts with a lower hash may have been added
            // meanwhile.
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
        let outcome = self
            .embed(&model, &texts, self.batch_size(), self.patience())
            .await;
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

    /// Sends a page of the refused texts again. After any success, the next page follows.
    async fn retry_refused(&mut self, model: &Model) -> Result<(), IngestError> {
        let id = model.id.clone();
        let after = self.embedding.retry.after.clone();
        let page = self
            .index
            .read(move |it| it.refused(&id, after.as_deref(), RETRY_TEXTS));
        let (texts, _) = texts_and_keys(page.await?);
        let before = self.reporter.progress().embedded;
        let mut count = 0;
        if !texts.inputs.is_empty() {
            // One text a request, so that the timeouts of texts on which the service hangs do not
            // add up.
            count = self.embed(model, &texts, 1, self.patience()).await?;
            self.commit().await?;
        }
        let has_succeeded = self.reporter.progress().embedded > before;
        let has_more = count < texts.inputs.len() || count == RETRY_TEXTS;
        let retry = &mut self.embedding.retry;
        retry.after = texts.hashes[..count].last().filter(|_| has_more).cloned();
        retry.is_full &= has_more;
        retry.is_due = retry.is_full || has_succeeded;
        self.embedding.has_filled |= has_succeeded;
        self.embedding.schedule.succeed(Some(Duration::ZERO));
        Ok(())
    }

    /// Why the next model must not replace the active one, whose vectors would be dropped.
    async fn switch_refusal(&mut self) -> Result<Option<String>, IngestError> {
        let Some(Model { id, name, .. }) = self.index.layout.next.clone() else {
            return Ok(None);
        };
        let counts = self
            .index
            .read(move |it| Ok((it.refused_count(&id)?, it.coverage())));
        let (refused, (embedded, chunks)) = counts.await?;
        let accepted = chunks.saturating_sub(refused);
        Ok((accepted < refused && accepted < embedded).then(|| {
            format!(
                "the new model {name} has refused {refused} of {chunks} chunks, so searches keep \
                 the old one: fix it and run `quorumsql ctl rag ingest --full`, or point back"
            )
        }))
    }

    async fn end_fill(&mut self) -> Result<(), IngestError> {
        if let Some(refusal) = self.switch_refusal().await? {
            if self.manual_run.is_some() {
                return Err(EmbedError::Configuration(refusal).into());
            }
            // Nothing is due until the refused texts are tried again.
            self.embedding.schedule.error = refusal;
            return Ok(());
        }
        if let Some(next) = self.index.layout.next.take() {
            let source = self.definition.source.name.clone();
            let model = next.name.clone();
            self.index.layout.active = Some(next);
            self.commit().await?;
            tracing::info!(source, model, "searches use another model now");
            self.embedding.has_filled = true;
        }
        // Several documents may share a text, and the sink was told the key of only one.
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
        let id = model.id.clone();
        let most = texts_of_batch(&self.definition.source, model);
        let page = self
            .index
            .read(move |it| it.unembedded(&id, after.as_deref(), most));
        Ok(texts_and_keys(page.await?))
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
        let is_wanted = !self.manual_run.is_some_and(|run| run.no_embed);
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
        match (self.manual_run, self.embedding.schedule.failures) {
            (Some(_), _) => MANUAL_PATIENCE,
            (None, 0) => PATIENCE,
            (None, _) => Duration::ZERO,
        }
    }

    /// Stages the vectors of the first texts of `texts`, and returns how many texts that covers. A
    /// request that has begun is always awaited, so that its texts are not sent again.
    async fn embed(
        &mut self,
        model: &Model,
        texts: &Texts,
        batch_size: usize,
        patience: Duration,
    ) -> Result<usize, EmbedError> {
        let rag = self.rag.clone();
        let definition = self.definition.clone();
        let config = rag.current();
        let source = &definition.source;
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
        let open = self.stage_uncommitted(model, texts);
        let deadline = Instant::now() + BATCH_TIME;
        let mut begun = 0;
        let mut failure = None;
        let mut requests = FuturesUnordered::new();
        loop {
            // Half of the endpoint's requests are left to other sources.
            while requests.len() < endpoint.max_inflight.div_ceil(2).max(1)
                && begun < open.inputs.len()
                && failure.is_none()
                && (begun == 0 || Instant::now() < deadline)
            {
                let rest = &open.inputs[begun..];
                let batch_size = rag.embedder.batch_size(call, batch_size);
                let inputs = &rest[..embed::request_length(rest, batch_size, model)];
                requests.push(request(&rag.embedder, call, begun, inputs));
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

    /// Stages the uncommitted vectors that the task still has, and returns the other texts.
    fn stage_uncommitted(&mut self, model: &Model, texts: &Texts) -> Texts {
        let mut open = Texts::default();
        for (hash, input) in texts.hashes.iter().zip(&texts.inputs) {
            if let Some(values) = self
                .embedding
                .uncommitted
                .get(&(model.id.clone(), hash.clone()))
            {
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
        let count = vectors.len();
        let embedded = vectors.iter().flatten().count();
        self.reporter.count(|all| {
            all.embedded += embedded as u64;
            all.refused += (count - embedded) as u64;
            all.tokens_est += tokens(&texts.inputs[start..start + count]);
        });
        for (hash, vector) in texts.hashes[start..].iter().zip(vectors) {
            let name = (model.id.clone(), hash.clone());
            let values = vector.unwrap_or_default();
            self.embedding.uncommitted.insert(name, values.clone());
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
