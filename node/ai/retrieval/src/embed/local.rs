//! Local models, in folders. Each model has a thread that loads it and embeds one text after
//! another, so its memory does not depend on the number of callers.

mod network;
mod settings;
mod tokens;

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;
use std::{fs, io, thread};

use parking_lot::Mutex;
use quorumsql_host::own_file;
use quorumsql_host::user_file::{self, FileError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::time::timeout;

use self::network::Network;
use self::tokens::Tokens;
use super::service::Purpose;
use super::{Call, EmbedError, PROBE, TokenCounter, Vectors};
use crate::batch::Recipe;

const NETWORK_FILE: &str = "model.onnx";
const TOKENS_FILE: &str = "tokenizer.json";
const MAX_TOKENS_FILE_BYTES: usize = 64 << 20;
/// The files of all models may take the worker's memory divided by this number. Loading and running
/// them takes about as much again.
const MEMORY_PARTS: u64 = 3;
/// A parsed vocabulary takes about this many times the size of its file. Unigram takes three times
/// that, which fits into the part of the memory that models leave free.
const TOKENS_FACTOR: u64 = 10;
/// How long a model stays loaded after its last use, once no endpoint names it. Searches still need
/// the model while its successor's vectors are collected.
const IDLE_TIME: Duration = Duration::from_secs(60);

/// Why a folder's model cannot be used.
#[derive(Debug, thiserror::Error)]
enum ModelError {
    #[error("{0} cannot be read: {1}")]
    Unreadable(&'static str, FileError),
    #[error("{0} is damaged or of a kind that is not supported: {1}")]
    Damaged(&'static str, String),
    #[error(
        "the model takes {0} MiB, and only {1} MiB are left for models: raise genai-memory_mb, \
         of which they may take a third"
    )]
    TooLarge(u64, usize),
    #[error("the model has failed: {0}")]
    Failed(String),
}

/// The models that are loaded, or are being loaded.
pub(super) struct Folders {
    models: Mutex<HashMap<PathBuf, Arc<Folder>>>,
    /// One permit for each MiB.
    memory: Arc<Semaphore>,
}

struct Folder {
    jobs: SyncSender<Job>,
    /// One job for each [`Purpose`] at a time, so that a query waits for one text of ingest at
    /// most.
    turns: [Arc<Semaphore>; 2],
    /// `None` while the model is loading. The channel closes when the thread has ended.
    loaded: watch::Receiver<Option<Result<Arc<Tokens>, String>>>,
    is_named: Arc<AtomicBool>,
}

struct Job {
    text: String,
    recipe: Recipe,
    answer: oneshot::Sender<Result<Option<Vec<f32>>, ModelError>>,
    _turn: OwnedSemaphorePermit,
}

impl Default for Folders {
    fn default() -> Self {
        let limits = own_file::read_to_string("/proc/self/limits").unwrap_or_default();
        let bytes = data_limit(&limits).unwrap_or(u64::MAX) / MEMORY_PARTS;
        Self {
            models: Mutex::default(),
            memory: Arc::new(Semaphore::new((bytes >> 20).min(1 << 24) as usize)),
        }
    }
}

impl Folders {
    /// Begins to load the models in `named`, and lets the other models unload when idle.
    pub(super) fn prepare(&self, named: &[&Path]) {
        for folder in self.models.lock().values() {
            folder.is_named.store(false, Ordering::Relaxed);
        }
        for path in named {
            // An error is ignored here; the next use of the model reports it.
            if let Ok(folder) = self.folder(path) {
                folder.is_named.store(true, Ordering::Relaxed);
            }
        }
    }

    /// `call.timeout` applies to the loading, and to each text.
    pub(super) async fn embed(
        &self,
        call: Call<'_>,
        path: &Path,
        texts: &[String],
        purpose: Purpose,
    ) -> Result<Vectors, EmbedError> {
        let (folder, _) = self.loaded(call, path).await?;
        let recipe = call.model.recipe.clone().filter(|it| it.max_tokens > 0);
        let recipe = recipe.unwrap_or_else(Recipe::of_plain_folder);
        call.counters.calls.fetch_add(1, Ordering::Relaxed);
        let mut vectors = Vec::new();
        for text in texts {
            let answer = timeout(call.timeout, folder.ask(text, &recipe, purpose)).await;
            let answer = answer
                .map_err(|_| call.timed_out())?
                .ok_or_else(|| ended(call))?;
            vectors.push(answer.map_err(|error| unusable(call, path, error))?);
        }
        Ok(vectors)
    }

    /// Reads a model's settings. The model must load first, so that a folder that is still being
    /// copied is not mistaken for a model without settings.
    pub(super) async fn describe(
        &self,
        call: Call<'_>,
        path: &Path,
    ) -> Result<(Recipe, TokenCounter), EmbedError> {
        let (_, tokens) = self.loaded(call, path).await?;
        let folder = path.to_owned();
        let endpoint = call.endpoint.clone();
        let recipe = quorumsql_tasks::spawn_blocking(move || settings::recipe(&folder, &endpoint));
        let recipe = timeout(call.timeout, recipe)
            .await
            .map_err(|_| call.timed_out())?;
        let recipe = recipe.map_err(|_| ended(call))?;
        let count = move |text: &str| catch_panic(|| Ok(tokens.count(text))).unwrap_or(0);
        Ok((
            recipe.map_err(|error| unusable(call, path, error))?,
            Arc::new(count),
        ))
    }

    async fn loaded(
        &self,
        call: Call<'_>,
        path: &Path,
    ) -> Result<(Arc<Folder>, Arc<Tokens>), EmbedError> {
        let folder = self.folder(path);
        let folder = folder.map_err(|error| call.unavailable(error.to_string()))?;
        let mut loaded = folder.loaded.clone();
        let outcome = async { loaded.wait_for(Option::is_some).await.ok()?.clone() };
        let outcome = timeout(call.timeout, outcome).await;
        let outcome = outcome.map_err(|_| call.unavailable("its model is being loaded"))?;
        let tokens = outcome.ok_or_else(|| ended(call))?;
        Ok((folder, tokens.map_err(|why| unusable(call, path, why))?))
    }

    /// Returns the folder's model, and starts its thread if needed. A model that failed to load is
    /// tried again, because its files may have been fixed.
    fn folder(&self, path: &Path) -> io::Result<Arc<Folder>> {
        let mut models = self.models.lock();
        let known = models.get(path);
        if let Some(folder) = known.filter(|folder| folder.is_alive()) {
            return Ok(folder.clone());
        }
        let is_named = known.map(|it| it.is_named.clone()).unwrap_or_default();
        let folder = Arc::new(Folder::start(path, self.memory.clone(), is_named)?);
        models.retain(|_, it| it.is_alive() || it.is_named.load(Ordering::Relaxed));
        models.insert(path.into(), folder.clone());
        Ok(folder)
    }
}

fn unusable(call: Call<'_>, path: &Path, why: impl std::fmt::Display) -> EmbedError {
    call.unusable(format!("{}: {why}", path.display()))
}

fn ended(call: Call<'_>) -> EmbedError {
    call.unavailable("its model has ended")
}

impl Folder {
    fn start(path: &Path, memory: Arc<Semaphore>, is_named: Arc<AtomicBool>) -> io::Result<Self> {
        let turns = [(); 2].map(|()| Arc::new(Semaphore::new(1)));
        let (jobs, queue) = sync_channel(turns.len());
        let (outcome, loaded) = watch::channel(None);
        let path = path.to_owned();
        let stays = is_named.clone();
        thread::Builder::new().name("model".into()).spawn(move || {
            match Loaded::new(&path, memory) {
                Ok(model) => {
                    outcome.send_replace(Some(Ok(model.tokens.clone())));
                    model.serve(&queue, &stays);
                }
                Err(error) => drop(outcome.send_replace(Some(Err(error.to_string())))),
            }
        })?;
        Ok(Self {
            jobs,
            turns,
            loaded,
            is_named,
        })
    }

    fn is_alive(&self) -> bool {
        self.loaded.has_changed().is_ok() && !matches!(*self.loaded.borrow(), Some(Err(_)))
    }

    /// Has the model's thread embed `text`. Returns `None` if the thread has ended.
    async fn ask(
        &self,
        text: &str,
        recipe: &Recipe,
        purpose: Purpose,
    ) -> Option<Result<Option<Vec<f32>>, ModelError>> {
        let turn = self.turns[purpose as usize].clone().acquire_owned().await;
        let (answer, vector) = oneshot::channel();
        let job = Job {
            text: tokens::head(text).into(),
            recipe: recipe.clone(),
            answer,
            _turn: turn.ok()?,
        };
        self.jobs.try_send(job).ok()?;
        vector.await.ok()
    }
}

/// A loaded model. It stays in the thread that loaded it.
struct Loaded {
    tokens: Arc<Tokens>,
    network: Network,
    _memory: OwnedSemaphorePermit,
}

impl Loaded {
    fn new(folder: &Path, memory: Arc<Semaphore>) -> Result<Self, ModelError> {
        let wanted = size(folder)?.div_ceil(1 << 20);
        let left = memory.available_permits();
        let permit = memory.try_acquire_many_owned(wanted.try_into().unwrap_or(u32::MAX));
        let permit = permit.map_err(|_| ModelError::TooLarge(wanted, left))?;
        let json = user_file::read(&folder.join(TOKENS_FILE), MAX_TOKENS_FILE_BYTES);
        let json = json.and_then(user_file::require_utf8);
        let json = json.map_err(|error| ModelError::Unreadable(TOKENS_FILE, error))?;
        let tokens = catch_panic(|| Tokens::parse(&json).map(Arc::new));
        let tokens = tokens.map_err(|why| ModelError::Damaged(TOKENS_FILE, why))?;
        let network = catch_panic(|| Network::load(&network_folder(folder).join(NETWORK_FILE)));
        Ok(Self {
            tokens,
            network: network.map_err(|why| ModelError::Damaged(NETWORK_FILE, why))?,
            _memory: permit,
        })
    }

    fn serve(&self, queue: &Receiver<Job>, is_named: &AtomicBool) {
        loop {
            match queue.recv_timeout(IDLE_TIME) {
                Ok(job) if job.answer.is_closed() => {}
                Ok(job) => drop(job.answer.send(self.embed(&job.text, &job.recipe))),
                Err(RecvTimeoutError::Timeout) if is_named.load(Ordering::Relaxed) => {}
                Err(_) => return,
            }
        }
    }

    /// Returns `None` for a text that has no tokens, or on which the model fails although it embeds
    /// a harmless text.
    fn embed(&self, text: &str, recipe: &Recipe) -> Result<Option<Vec<f32>>, ModelError> {
        self.run(text, recipe).or_else(|cause| {
            self.run(PROBE, recipe).map_err(ModelError::Failed)?;
            tracing::warn!("a text is set aside: {cause}");
            Ok(None)
        })
    }

    fn run(&self, text: &str, recipe: &Recipe) -> Result<Option<Vec<f32>>, String> {
        catch_panic(|| {
            let ids = self.tokens.encode(text, recipe.max_tokens as usize);
            ids.map(|ids| self.network.run(&ids, recipe.pooling()))
                .transpose()
        })
    }
}

/// Repositories of Hugging Face have the network in the subfolder `onnx`.
fn network_folder(folder: &Path) -> PathBuf {
    match folder.join(NETWORK_FILE).exists() {
        true => folder.into(),
        false => folder.join("onnx"),
    }
}

/// Turns a panic into an error. The libraries panic on some unexpected input.
fn catch_panic<T>(work: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err("see the log".into()))
}

/// The bytes that the model in `folder` takes in memory.
fn size(folder: &Path) -> Result<u64, ModelError> {
    let inner = network_folder(folder);
    let length = |folder: &Path, name| {
        let length = fs::metadata(folder.join(name)).and_then(|file| match file.is_file() {
            true => Ok(file.len()),
            false => Err(io::Error::other("it is not a file")),
        });
        length.map_err(|error| ModelError::Unreadable(name, error.into()))
    };
    // A large model has its weights in a separate file.
    let weights =
        ["model.onnx_data", "model.onnx.data"].map(|name| length(&inner, name).unwrap_or(0));
    let network = length(&inner, NETWORK_FILE)? + weights.iter().sum::<u64>();
    Ok(network + TOKENS_FACTOR * length(folder, TOKENS_FILE)?)
}

/// The process's data limit, which the node sets from `genai-memory_mb`, from the text of
/// `/proc/self/limits`.
fn data_limit(limits: &str) -> Option<u64> {
    let (_, rest) = limits.split_once("Max data size")?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_model_beyond_its_share_of_the_memory_is_not_read() {
        let limits =
            "Max file size  unlimited  unlimited  bytes\nMax data size  268435456  9  bytes";
        assert_eq!(data_limit(limits), Some(256 << 20));
        assert_eq!(data_limit("Max data size  unlimited  unlimited"), None);

        let folder = tempfile::tempdir().unwrap();
        for (name, megabytes) in [
            (NETWORK_FILE, 50),
            ("model.onnx_data", 30),
            (TOKENS_FILE, 1),
        ] {
            let file = fs::File::create(folder.path().join(name)).unwrap();
            file.set_len(megabytes << 20).unwrap();
        }
        let load = |left| Loaded::new(folder.path(), Arc::new(Semaphore::new(left))).err();
        assert!(matches!(load(85), Some(ModelError::TooLarge(90, 85))));
        assert!(matches!(
            load(90),
            Some(ModelError::Unreadable(TOKENS_FILE, _))
        ));
    }
}
