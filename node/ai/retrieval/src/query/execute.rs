//! Answers a request from this node's stores, with the documents that the database confirms.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use futures::future::{join_all, try_join_all};
use quorumsql_ai_tool::{ErrorCode, ToolError};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use super::evidence::{Documents, Draft, Evidence, Use, mark_as_short};
use super::request::{Request, RequestedSource, Task, VectorQuery};
use super::results;
use crate::batch::Model;
use crate::check::{Checked, Fingerprints, check};
use crate::context::RagContext;
use crate::filter::{Condition, Field, Filter, Term, Test};
use crate::search::{Hit, Method, Part, Search};
use crate::store::{self, Snapshots};

/// The query's vector from each model in use, or why there is none.
pub(super) type Embeddings = HashMap<Model, Result<Arc<[f32]>, String>>;

pub(super) async fn execute(
    rag: &RagContext,
    request: &Request,
    deadline: Instant,
) -> Result<Value, ToolError> {
    let started = Instant::now();
    let ids: Vec<_> = request.sources.iter().map(|source| source.id).collect();
    let mut embeddings = Embeddings::new();
    let mut evidence = Evidence::default();
    loop {
        let inputs = (request.clone(), embeddings.clone(), evidence.clone());
        let work = move |stores: &Snapshots<'_>| answer(stores, &inputs.0, &inputs.1, &inputs.2);
        let mut draft = match rag.replica.read_all(&ids, work).await? {
            // This step repeats if a model is switched meanwhile.
            Step::Embed(models) => {
                embeddings.extend(embed(rag, request, models, deadline).await);
                continue;
            }
            Step::Done(draft) => draft?,
        };
        check_all(rag, request, draft.unconfirmed, &mut evidence, deadline).await?;
        if evidence.confirms_all(&draft.served) {
            evidence.remark_on(request, &mut draft.result);
            draft.result["stats"]["ms"] = (started.elapsed().as_millis() as u64).into();
            return Ok(draft.result);
        }
    }
}

/// The result of one look at the stores.
#[derive(Debug)]
pub(super) enum Step {
    /// The query must be embedded with these models first.
    Embed(Vec<Model>),
    Done(Result<Draft, ToolError>),
}

/// Reads the rows of `documents`, of all sources at once, and adds the findings to `evidence`.
async fn check_all(
    rag: &RagContext,
    request: &Request,
    documents: Documents,
    evidence: &mut Evidence,
    deadline: Instant,
) -> Result<(), ToolError> {
    // A database that hangs must leave time for a clear error, or for an unchecked answer.
    let until = deadline - (deadline - Instant::now()) / 4;
    let config = &rag.current();
    let check_one = |(at, indexed): (usize, Fingerprints)| async move {
        let requested = &request.sources[at];
        let source = config.source(requested.id);
        let checked = match source.filter(|source| source.target_id == requested.target_id) {
            Some(source) => check(rag, source, &indexed, until).await?,
            None => Checked::Denied,
        };
        Ok::<_, ToolError>((at, indexed, checked))
    };
    for (at, indexed, checked) in try_join_all(documents.into_iter().map(check_one)).await? {
        evidence.add(at, indexed, checked);
    }
    evidence.rounds += 1;
    Ok(())
}

async fn embed(
    rag: &RagContext,
    request: &Request,
    models: Vec<Model>,
    deadline: Instant,
) -> Embeddings {
    let Task::Search(search, Some(VectorQuery::Text(text))) = &request.task else {
        return Embeddings::new();
    };
    // A model that hangs must leave time for the words.
    let left = deadline - Instant::now();
    let until = match search.method {
        Method::Vectors { .. } => deadline - left / 8,
        _ => deadline - left / 2,
    };
    let config = &rag.current();
    let embed = |model: Model| async move {
        let vector = timeout_at(until, rag.embedder.query(config, &model, text)).await;
        let vector = match vector {
            Ok(vector) => vector.map_err(|error| error.to_string()),
            Err(_) => Err(format!(
                "the endpoint {} has not answered in time",
                model.endpoint
            )),
        };
        (model, vector)
    };
    join_all(models.into_iter().map(embed))
        .await
        .into_iter()
        .collect()
}

/// Why a source, or a part of it, is missing from the ranking by vectors.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum VectorGap {
    /// The model has failed.
    Model(String),
    /// The source cannot take this kind of query.
    Fit(String),
    /// Some or all chunks have no vector.
    Vectors(String),
}

pub(super) fn answer(
    stores: &Snapshots<'_>,
    request: &Request,
    embeddings: &Embeddings,
    evidence: &Evidence,
) -> Result<Step, store::Error> {
    // After a change of a source's target, the store keeps the old target's rows for a while. They
    // must not be shown.
    let mut models = Vec::new();
    for (at, source) in request.sources.iter().enumerate() {
        let layout = stores.on(at, |store| Ok(store.layout().clone()))?;
        if layout.target_id == source.target_id && !evidence.is_denied(at) {
            models.push((at, layout.active));
        }
    }
    let Task::Search(search, vector_query) = &request.task else {
        let visible: Vec<_> = models.iter().map(|(at, _)| *at).collect();
        return results::by_ids(stores, request, &visible, evidence).map(Step::Done);
    };
    if let Some(VectorQuery::Text(_)) = vector_query {
        let active = models.iter().filter_map(|(_, model)| model.clone());
        let is_lacking = |it: &Model| !it.endpoint.is_empty() && !embeddings.contains_key(it);
        let lacking: HashSet<_> = active.filter(is_lacking).collect();
        if !lacking.is_empty() {
            return Ok(Step::Embed(lacking.into_iter().collect()));
        }
    }
    let mut parts = Vec::new();
    let mut gaps = BTreeSet::new();
    for (store, model) in models {
        let source = &request.sources[store];
        let vector = vector_query.as_ref().and_then(|vector_query| {
            let vector = vector_for(source, model.as_ref(), vector_query, embeddings);
            vector.map_err(|gap| gaps.insert(gap)).ok()
        });
        if vector.is_some() {
            let (embedded, chunks) = stores.on(store, |store| Ok(store.coverage()))?;
            if embedded < chunks {
                let name = &source.name;
                gaps.insert(VectorGap::Vectors(format!(
                    "{name} has vectors for {embedded} of {chunks} chunks"
                )));
            }
        }
        parts.push(Part {
            store,
            vector,
            excluded: evidence.outdated(store),
        });
    }
    if let (Method::Vectors { .. }, Some(error)) = (search.method, refusal(&gaps, &parts)) {
        return Ok(Step::Done(Err(error)));
    }
    let with_spares = Search {
        k: search.k + evidence.spare_hits().unwrap_or(0),
        ..Search::clone(search)
    };
    let found = with_spares.run(stores, &parts)?;
    if found.is_empty()
        && let Some(error) = mismatched_field(stores, &parts, &search.filter)?
    {
        return Ok(Step::Done(Err(error)));
    }
    let wanted = found.len().min(search.k);
    let mut draft = Draft::default();
    let mut hits: Vec<Hit> = Vec::new();
    for (place, hit) in found.into_iter().enumerate() {
        let purpose = if place < wanted {
            Use::Served
        } else {
            Use::Spare
        };
        let is_taken = draft.take(stores, evidence, hit.store, &hit.chunk.key, purpose)?;
        if is_taken && purpose == Use::Served {
            hits.push(hit);
        }
    }
    let result = results::hits(stores, request, search, &parts, &hits)?;
    Ok(Step::Done(result.map(|mut result| {
        if hits.len() < wanted {
            mark_as_short(&mut result);
        }
        if vector_query.is_some() {
            result["degraded"] = (!gaps.is_empty()).into();
        }
        if !gaps.is_empty() {
            result["degraded_reasons"] = json!(Vec::from_iter(gaps.iter().map(VectorGap::reason)));
        }
        Draft { result, ..draft }
    })))
}

/// The refusal of a list or an object for a field that has none. Models mean a choice of values or
/// an operator by it, and would take an empty result for the answer.
fn mismatched_field(
    stores: &Snapshots<'_>,
    parts: &[Part],
    filter: &Filter,
) -> Result<Option<ToolError>, store::Error> {
    for name in filter.json_fields() {
        let conditions = [Condition {
            field: Field::Named(name.clone()),
            test: Test::AnyOf(vec![Term::AnyJson]),
        }];
        let mut has_json = false;
        for part in parts {
            let chunks = stores.on(part.store, |store| store.select_chunks(None, &conditions))?;
            has_json |= chunks.is_some_and(|chunks| !chunks.is_empty());
        }
        if !has_json {
            let expected = format!(
                "an object with a single value for {name}, since no document has a list or an object there"
            );
            return Ok(Some(ToolError::argument("metadata", expected)));
        }
    }
    Ok(None)
}

fn vector_for(
    source: &RequestedSource,
    model: Option<&Model>,
    vector_query: &VectorQuery,
    embeddings: &Embeddings,
) -> Result<Arc<[f32]>, VectorGap> {
    let name = &source.name;
    match (model, vector_query) {
        (None, _) if source.has_embedding => {
            Err(VectorGap::Vectors(format!("{name} has no vectors yet")))
        }
        (None, _) => Err(VectorGap::Fit(format!("{name} is indexed by words only"))),
        (Some(model), VectorQuery::Text(_)) => match embeddings.get(model) {
            Some(vector) => vector.clone().map_err(VectorGap::Model),
            None => Err(VectorGap::Fit(format!(
                "{name} has its vectors from a column, and no model for a text"
            ))),
        },
        (Some(Model { dim, .. }), VectorQuery::Vector(values)) if values.len() != *dim as usize => {
            let given = values.len();
            Err(VectorGap::Fit(format!(
                "{name} has dimension {dim}, and the query {given}"
            )))
        }
        (Some(_), VectorQuery::Vector(values)) => Ok(values[..].into()),
    }
}

/// A search by vectors alone fails only if no source can answer it.
fn refusal(gaps: &BTreeSet<VectorGap>, parts: &[Part]) -> Option<ToolError> {
    if parts.iter().any(|part| part.vector.is_some()) {
        return None;
    }
    let fits_none = gaps.iter().all(|gap| matches!(gap, VectorGap::Fit(_)));
    match gaps.first()? {
        VectorGap::Model(reason) => Some(
            ToolError::new(ErrorCode::UpstreamError, reason)
                .hint("rag.search_fts and rag.search_hybrid work without the model"),
        ),
        VectorGap::Fit(reason) if fits_none => {
            Some(ToolError::new(ErrorCode::InvalidArgument, reason))
        }
        _ => None,
    }
}

impl VectorGap {
    fn reason(&self) -> &str {
        let (Self::Model(reason) | Self::Fit(reason) | Self::Vectors(reason)) = self;
        reason
    }
}
