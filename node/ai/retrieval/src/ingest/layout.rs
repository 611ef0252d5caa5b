//! Decides an index's layout: its models, and the window that its chunks are measured against.

use super::IngestError;
use super::chunks::WindowFit;
use super::deletions::KEEP_DELETED;
use super::task::Task;
use crate::batch::{Layout, Model};
use crate::embed::{EmbedError, Window};

/// The [`Layout::edition`] of a new index.
const EDITION: u32 = 1;

/// The model of the configuration, completed by its endpoint's row and its files.
#[derive(Default)]
pub(super) struct Description {
    pub(super) model: Option<Model>,
    fit: Option<WindowFit>,
    /// Why the model's settings are unknown. Nothing is embedded with the model until they are
    /// known.
    pub(super) failure: Option<EmbedError>,
}

/// The active and the next model of an index that should use `wanted`. A model that has vectors
/// stays active until its successor has embedded every chunk.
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

impl Task {
    pub(super) fn fit(&self) -> Option<&WindowFit> {
        self.embedding.description.fit.as_ref()
    }

    /// Whether the index is new, or has the rows of another table.
    fn is_moved(&self) -> bool {
        let stored = &self.index.layout;
        let definition = &self.definition;
        stored.target_id != definition.source.target_id || stored.origin != definition.origin()
    }

    fn edition(&self) -> u32 {
        match self.is_moved() {
            true => EDITION,
            false => self.index.layout.edition,
        }
    }

    /// Reads the model's settings, which must be known before rows are cut into chunks.
    pub(super) async fn describe_model(&mut self) {
        let is_retried = self.manual_run.is_some() && self.embedding.description.failure.is_some();
        if !self.embedding.is_adopted || is_retried {
            self.embedding.description = self.description().await;
            self.embedding.is_adopted = false;
            self.reading.interrupt();
        }
    }

    pub(super) async fn description(&mut self) -> Description {
        let definition = self.definition.clone();
        let source = &definition.source;
        let stored = self.index.layout.clone();
        let described = match (
            &source.embedding,
            &definition.endpoint,
            definition.model.clone(),
        ) {
            (Some(embedding), _, None) => {
                let id = embedding.endpoint.as_deref().unwrap_or_default();
                Err(EmbedError::Configuration(format!(
                    "the endpoint {id} is not active"
                )))
            }
            (_, Some(endpoint), Some(model)) => self.rag.embedder.describe(endpoint, model).await,
            (_, _, model) => {
                return Description {
                    model,
                    ..Description::default()
                };
            }
        };
        let (model, window, failure) = match described {
            Ok((model, window)) => (Some(model), window, None),
            // Indexing of words does not wait for the model, and the index keeps its vectors and
            // its chunks.
            Err(failure) => {
                let window = stored.models().filter_map(|it| Window::of(it, None)).last();
                let model = definition.model.as_ref().map(|it| last_known(&stored, it));
                (model, window, Some(failure))
            }
        };
        let cuts = self.edition() > 0 && source.chunking.enabled && !source.chunking.is_size_stated;
        Description {
            model,
            fit: window.map(|window| WindowFit { window, cuts }),
            failure,
        }
    }

    /// Gives the index the layout of the configuration. This runs after the table has been found,
    /// so a misspelt table name does not empty the index.
    pub(super) async fn adopt_layout(&mut self) -> Result<(), IngestError> {
        if self.embedding.is_adopted {
            return Ok(());
        }
        let definition = self.definition.clone();
        let stored = self.index.layout.clone();
        let source = &definition.source;
        let origin = definition.origin();
        let is_moved = self.is_moved();
        let edition = self.edition();
        let wanted = self.embedding.description.model.clone();
        let (active, next) = match (&source.embedding, wanted) {
            // The model's endpoint is not active, which is no reason to drop vectors.
            (Some(_), None) => (stored.active, stored.next),
            (_, wanted) => {
                let has_vectors =
                    !is_moved && self.index.read(|it| it.counts()).await?.embedded > 0;
                plan_models(stored.active, wanted, has_vectors)
            }
        };
        self.index.layout = Layout {
            target_id: source.target_id.clone(),
            tokenizer: source.chunking.tokenizer.clone(),
            origin,
            active,
            next,
            edition,
            keep_deleted_sec: KEEP_DELETED.as_secs(),
            has_bigrams: stored.has_bigrams,
            field_types: stored.field_types,
        };
        if is_moved {
            // A batch with the new layout empties the store. Rows may be compared with the store
            // only after that.
            self.index.cursor = Default::default();
            if !stored.target_id.is_empty() {
                self.commit().await?;
            }
        }
        self.embedding.is_adopted = true;
        self.embedding.request_fill();
        Ok(())
    }

    /// The configured model; `None` if the source has none, or takes its vectors from a column.
    pub(super) fn wanted_model(&self) -> Result<Option<Model>, EmbedError> {
        let Description { model, failure, .. } = &self.embedding.description;
        match failure {
            Some(failure) => Err(failure.clone()),
            None => Ok(model.clone().filter(|model| !model.is_column())),
        }
    }
}

/// `model` with the settings under which the index last had it.
fn last_known(stored: &Layout, model: &Model) -> Model {
    let is_same = |it: &&Model| match it.is_column() || model.is_column() {
        true => it.id == model.id && it.name == model.name,
        false => it.dim == model.dim && it.name == model.name,
    };
    Model {
        endpoint: model.endpoint.clone(),
        ..stored
            .models()
            .filter(is_same)
            .last()
            .unwrap_or(model)
            .clone()
    }
}
