//! Semantic search of entries, with the embedding model that `genai-catalog_endpoint` names.
//!
//! Entries are few and small, so each node embeds them itself, when a search finds entries without
//! a vector.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_ai_retrieval::RagContext;
use quorumsql_ai_retrieval::batch::Model;
use quorumsql_ai_retrieval::config::Endpoint;
use quorumsql_ai_retrieval::embed::Counters;
use quorumsql_ai_tool::ToolError;
use tokio::time::timeout;

use super::Catalog;
use super::entry::StoredEntry;
use super::store::{Hit, Store};

/// How long a search waits for the model. The embedding of entries continues in the background.
const MODEL_WAIT: Duration = Duration::from_secs(3);
/// The most entries in one request to the model.
const PAGE: usize = 16;
/// The constant of reciprocal rank fusion.
const K0: f64 = 60.0;

/// The vector of a query, from a model that has embedded all entries of the target.
pub(crate) struct Query {
    pub(crate) model: String,
    pub(crate) vector: Arc<[f32]>,
}

/// Embeds the query `text`, and the entries of `target` that lack a vector. The error says why the
/// search must fall back to words. Returns `None` if no model is configured.
pub(crate) async fn prepare(
    catalog: &Arc<Catalog>,
    rag: &Arc<RagContext>,
    target: &str,
    text: &str,
    time_limit: Duration,
) -> Option<Result<Query, String>> {
    let config = rag.current();
    let endpoint = config.catalog_endpoint(target)?;
    let model = Model {
        id: format!("{:?} {}", endpoint.location, endpoint.model),
        dim: 0,
        endpoint: endpoint.id.clone(),
        name: endpoint.model.clone(),
        recipe: None,
    };
    let query = async {
        let described = rag.embedder.describe(endpoint, model).await;
        let (model, _) = described.map_err(|error| error.to_string())?;
        let vector = rag.embedder.query(&config, &model, text).await;
        let vector = vector.map_err(|error| error.to_string())?;
        let turn = catalog.embedding.clone().lock_owned().await;
        let work = embed_entries(
            catalog.clone(),
            rag.clone(),
            endpoint.clone(),
            model.clone(),
            target.into(),
        );
        let done = quorumsql_tasks::spawn(async move {
            let _turn = turn;
            work.await
        })
        .await;
        done.map_err(|error| error.to_string())?
            .map_err(|error| error.message)?;
        let model = model.id.clone();
        Ok(Query { model, vector })
    };
    let late = || Err("the model has not embedded the query and all entries in time".into());
    let query = timeout(MODEL_WAIT.min(time_limit / 2), query).await;
    Some(query.unwrap_or_else(|_| late()))
}

async fn embed_entries(
    catalog: Arc<Catalog>,
    rag: Arc<RagContext>,
    endpoint: Arc<Endpoint>,
    model: Model,
    target: String,
) -> Result<(), ToolError> {
    let replica = &catalog.replica;
    replica.refresh().await?;
    loop {
        let id = model.id.clone();
        let target = target.clone();
        let lacking = move |store: &mut Store| store.unembedded(&target, &id, PAGE);
        let entries = replica.with(lacking).await?;
        if entries.is_empty() {
            return Ok(());
        }
        let texts: Vec<_> = entries.iter().map(|stored| stored.entry.text()).collect();
        let counters = Counters::default();
        let vectors = rag.embedder.texts(&endpoint, &model, &texts, &counters);
        let id = model.id.clone();
        let vectors = vectors.await.map_err(ToolError::internal)?;
        let add = move |store: &mut Store| {
            let mut pairs = entries.iter().zip(vectors);
            pairs.try_for_each(|(entry, vector)| store.add_vector(entry, &id, vector.as_deref()))
        };
        replica.with(add).await?;
    }
}

/// Merges two rankings. An entry scores `1 / (60 + rank)` in each ranking that has it.
pub(crate) fn fuse(
    by_words: Vec<Hit<StoredEntry>>,
    by_meaning: Vec<Hit<StoredEntry>>,
) -> Vec<Hit<StoredEntry>> {
    let mut fused: Vec<Hit<StoredEntry>> = Vec::new();
    for ranking in [by_words, by_meaning] {
        for (rank, hit) in (1..).zip(ranking) {
            let score = 1.0 / (K0 + f64::from(rank));
            match fused.iter_mut().find(|it| it.item.id == hit.item.id) {
                Some(known) => known.score += score,
                None => fused.push(Hit { score, ..hit }),
            }
        }
    }
    fused.sort_by(|a, b| b.score.total_cmp(&a.score));
    fused
}
