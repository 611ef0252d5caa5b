//! Parses a call's arguments into a request that any node can answer.
//!
//! A request travels between members as JSON, so a new field needs a default.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorumsql_ai_sql::time::parse_time;
use quorumsql_ai_tool::{Arguments, ErrorCode, Kind, Parameter, ToolError};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    COUNT, GET_CHUNKS, GET_DOCS, IDS, MAX_IDS, Operation, SEARCH_FTS, SEARCH_VECTOR, TEXT,
};
use crate::config::{Limits, Source};
use crate::filter::Field;
use crate::search::{Filter, Fusion, Method, Search};
use crate::store::Metric;
use crate::vector::floats;
use crate::words::{MAX_TERMS, any_of, terms};

const DEFAULT_K: usize = 10;
const MAX_OFFSET: usize = 1000;

const NUMBERS: Kind = Kind::List(&Kind::Integer(i64::MIN, i64::MAX), 1000);
/// Tags and types, which a hit shows as numbers or as strings.
const LABELS: Kind = Kind::List(
    &Kind::Either(&Kind::Integer(i64::MIN, i64::MAX), &Kind::Text(8192)),
    1000,
);
const WEIGHT: Kind = Kind::Number(0.0, 1e6);
pub(super) const FILTERS: &[Parameter] = &[
    Parameter::optional("source_ids", NUMBERS),
    Parameter::optional("source_names", IDS),
    Parameter::optional("doc_ids", IDS),
    Parameter::optional("tags_any", LABELS),
    Parameter::optional("tags_all", LABELS),
    Parameter::optional("post_type_ids", LABELS),
    Parameter::optional("created_after", Kind::NAME).about("RFC 3339"),
    Parameter::optional("created_before", Kind::NAME),
    Parameter::optional("min_score", Kind::Number(-1e9, 1e9)),
    Parameter::optional("metadata", Kind::Json(8192)).about(r#"JSON text: {"field": value}"#),
];
pub(super) const RETURN: &[Parameter] = &[
    Parameter::optional("include_title", Kind::Flag),
    Parameter::optional("include_metadata", Kind::Flag),
    Parameter::optional("include_body", Kind::Flag),
    Parameter::optional("include_snippets", Kind::Flag),
];
pub(super) const FUSE: &[Parameter] = &[
    Parameter::optional("fts_k", COUNT),
    Parameter::optional("vec_k", COUNT),
    Parameter::optional("rrf_k0", WEIGHT),
    Parameter::optional("w_fts", WEIGHT),
    Parameter::optional("w_vec", WEIGHT),
];
pub(super) const FTS_THEN_VEC: &[Parameter] = &[
    Parameter::optional("candidates_k", COUNT),
    Parameter::optional("rerank_k", COUNT),
    Parameter::optional("vec_metric", Kind::Choice(&["cosine", "euclidean"])),
];
pub(super) const EMBEDDING: &[Parameter] = &[
    Parameter::required("dim", COUNT),
    Parameter::required("values_b64", TEXT).about("little-endian 32-bit floats"),
];

/// A search or a fetch on the stores. The caller's rights have been applied already.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct Request {
    /// The sources, in the order of their ids.
    pub(super) sources: Vec<RequestedSource>,
    pub(super) task: Task,
    pub(super) shown: ResultFields,
    /// The most bytes of the result.
    pub(super) max_bytes: usize,
}

/// A source of a request.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct RequestedSource {
    pub(super) id: i64,
    pub(super) name: String,
    /// The target through which the caller may see the source. Rows of any other target must not be
    /// shown.
    pub(super) target_id: String,
    /// Whether the source is configured to have vectors.
    pub(super) has_embedding: bool,
    /// The log index of the batch that the answer must include; 0 for none.
    pub(super) head: u64,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) enum Task {
    Search(Box<Search>, Option<VectorQuery>),
    Chunks(Vec<String>),
    Documents(Vec<String>),
    /// The primary keys of the documents with these ids.
    Keys(Vec<String>),
}

/// The query of a search by vectors: a text to embed, or a vector.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) enum VectorQuery {
    Text(String),
    Vector(Vec<f32>),
}

/// The optional parts of a result.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(super) struct ResultFields {
    pub(super) title: bool,
    pub(super) metadata: bool,
    pub(super) body: bool,
    pub(super) snippets: bool,
}

/// The variables' limits, lowered to the caller's.
pub(super) struct Caps {
    k: usize,
    ids: usize,
    candidates: usize,
    query_bytes: usize,
    result_bytes: usize,
}

impl Caps {
    pub(super) fn new(limits: &Limits, max_rows: usize, max_bytes: usize) -> Self {
        Self {
            k: limits.k_max.min(max_rows),
            ids: MAX_IDS.min(max_rows),
            candidates: limits.candidates_max,
            query_bytes: limits.query_max_bytes,
            result_bytes: limits.response_max_bytes.min(max_bytes),
        }
    }
}

/// `count`, unless it exceeds `cap`.
pub(super) fn within(what: &str, count: usize, cap: usize) -> Result<usize, ToolError> {
    if count <= cap {
        return Ok(count);
    }
    let message = format!("{what} is {count}; the limit is {cap}");
    Err(ToolError::new(ErrorCode::LimitExceeded, message).detail("limit", cap))
}

/// The argument `name`, which must be within `cap`; or else `default`, lowered to `cap`.
fn count(given: &Arguments, name: &str, default: usize, cap: usize) -> Result<usize, ToolError> {
    within(name, given.count(name).unwrap_or(default.min(cap)), cap)
}

/// The distinct ids of a list.
pub(super) fn ids(arguments: &Arguments, name: &str, cap: usize) -> Result<Vec<String>, ToolError> {
    within(
        &format!("the length of {name}"),
        arguments.list(name).len(),
        cap,
    )?;
    let mut ids: Vec<String> = Vec::new();
    for id in arguments.texts(name) {
        if !ids.iter().any(|known| known == id) {
            ids.push(id.into());
        }
    }
    match ids.is_empty() {
        true => Err(ToolError::argument(name, "a list of at least one id")),
        false => Ok(ids),
    }
}

/// The error for a source that does not exist, or that the caller may not use.
pub(super) fn unknown_source(name: &Value, known: &[&Source]) -> ToolError {
    let known: Vec<_> = known.iter().map(|source| source.name.as_str()).collect();
    ToolError::new(ErrorCode::NotFound, format!("there is no source {name}")).detail("known", known)
}

impl Request {
    pub(super) fn new(
        sources: &[&Source],
        task: Task,
        shown: ResultFields,
        max_bytes: usize,
    ) -> Self {
        let wanted = |source: &&Source| RequestedSource {
            id: source.id,
            name: source.name.clone(),
            target_id: source.target_id.clone(),
            has_embedding: source.embedding.is_some(),
            head: 0,
        };
        let mut sources: Vec<_> = sources.iter().map(wanted).collect();
        sources.sort_by_key(|source| source.id);
        Self {
            sources,
            task,
            shown,
            max_bytes,
        }
    }

    /// The request for `operation` by a caller who may search `sources`.
    pub(super) fn parse(
        operation: Operation,
        arguments: &Arguments,
        sources: &[&Source],
        caps: &Caps,
    ) -> Result<Self, ToolError> {
        let filters = arguments.members("filters", FILTERS)?;
        let mut task = if operation.name == GET_CHUNKS.name {
            Task::Chunks(ids(arguments, "chunk_ids", caps.ids)?)
        } else if operation.name == GET_DOCS.name {
            Task::Documents(ids(arguments, "doc_ids", caps.ids)?)
        } else {
            search(operation, arguments, &filters, caps)?
        };
        let parts = arguments.members("return", RETURN)?;
        let shown = ResultFields {
            title: parts.flag("include_title").unwrap_or(true),
            metadata: parts.flag("include_metadata").unwrap_or(true),
            body: parts
                .flag("include_body")
                .unwrap_or(!matches!(task, Task::Search(..))),
            snippets: parts.flag("include_snippets").unwrap_or(false),
        };
        let sources = select(sources, &filters)?;
        if let Task::Search(search, _) = &mut task {
            check_fields(&search.filter, &sources)?;
            search.filter.key_fields = key_fields(&sources);
        }
        Ok(Self::new(&sources, task, shown, caps.result_bytes))
    }

    /// The member of the result that lists what was found.
    pub(super) fn list_name(&self) -> &'static str {
        match self.task {
            Task::Search(..) | Task::Keys(_) => "results",
            Task::Chunks(_) => "chunks",
            Task::Documents(_) => "docs",
        }
    }
}

/// The sources that both `source_ids` and `source_names` admit. An empty list counts as omitted,
/// because models send empty lists.
fn select<'a>(sources: &[&'a Source], filters: &Arguments) -> Result<Vec<&'a Source>, ToolError> {
    let is_meant = |source: &Source, value: &Value| {
        *value == source.name || *value == source.id || *value == source.id as f64
    };
    let mut selected = sources.to_vec();
    for list in ["source_ids", "source_names"].map(|name| filters.list(name)) {
        let is_known = |value: &&Value| sources.iter().any(|source| is_meant(source, value));
        if let Some(unknown) = list.iter().find(|value| !is_known(value)) {
            return Err(unknown_source(unknown, sources));
        }
        selected.retain(|source| list.is_empty() || list.iter().any(|it| is_meant(source, it)));
    }
    Ok(selected)
}

/// The metadata fields that are key columns of `sources`.
fn key_fields(sources: &[&Source]) -> Vec<String> {
    let mut names = Vec::new();
    for source in sources {
        let fields = source.doc_map.metadata.iter();
        let keys = fields.filter(|(column, _)| source.key_columns.contains(column));
        names.extend(keys.map(|(_, name)| name.clone()));
    }
    names
}

/// Refuses a condition on a field that none of the searched sources has.
fn check_fields(filter: &Filter, sources: &[&Source]) -> Result<(), ToolError> {
    let fields = sources.iter().flat_map(|source| &source.doc_map.metadata);
    let known: BTreeSet<_> = fields.map(|(_, name)| name.as_str()).collect();
    let is_lacking = |field: &Field| !field.names().iter().any(|name| known.contains(name));
    let conditions = filter.conditions().into_iter();
    let Some(field) = conditions.map(|it| it.field).find(is_lacking) else {
        return Ok(());
    };
    let key = match field {
        Field::Tags if filter.tags_any.is_some() => "tags_any",
        Field::Tags => "tags_all",
        Field::PostType => "post_type_ids",
        Field::Created if filter.created_after.is_some() => "created_after",
        Field::Created => "created_before",
        Field::Named(_) => "metadata",
    };
    let known = Vec::from_iter(known);
    let others = match known.is_empty() {
        true => "they have no fields".into(),
        false => format!("their fields are {}", known.join(", ")),
    };
    let message = format!(
        "filters: no searched source has the metadata field {}, which {key} tests; {others}",
        field.names().join(" or ")
    );
    Err(ToolError::new(ErrorCode::InvalidArgument, message)
        .detail("pointer", format!("/filters/{key}"))
        .detail("known", known))
}

fn search(
    operation: Operation,
    arguments: &Arguments,
    filters: &Arguments,
    caps: &Caps,
) -> Result<Task, ToolError> {
    let is_vector_search = operation.name == SEARCH_VECTOR.name;
    let name = if is_vector_search {
        "query_text"
    } else {
        "query"
    };
    let text = arguments.text(name);
    within(
        "the query's size in bytes",
        text.map_or(0, str::len),
        caps.query_bytes,
    )?;
    if text.is_some_and(|text| text.trim().is_empty()) {
        return Err(ToolError::argument(name, "more than blanks"));
    }
    let mut k = count(arguments, "k", DEFAULT_K, caps.k)?;
    let of_text = text.map(|text| VectorQuery::Text(text.into()));
    let (method, vector_query) = match arguments.text("mode") {
        _ if operation.name == SEARCH_FTS.name => (Method::Words, None),
        _ if is_vector_search => {
            let is_exact = arguments.flag("exact").unwrap_or(false);
            (
                Method::Vectors { is_exact },
                Some(vector_query(arguments, of_text)?),
            )
        }
        Some("fts_then_vec") => (rerank(arguments, &mut k, caps)?, of_text),
        _ => (Method::Fuse(fusion(arguments, k, caps)?), of_text),
    };
    let terms = terms(text.unwrap_or_default());
    within("the number of the query's words", terms.len(), MAX_TERMS)?;
    let search = Search {
        words: any_of(&terms),
        method,
        k,
        offset: count(arguments, "offset", 0, MAX_OFFSET)?,
        filter: filter(filters)?,
        min_score: filters.number("min_score"),
    };
    Ok(Task::Search(Box::new(search), vector_query))
}

fn fusion(arguments: &Arguments, k: usize, caps: &Caps) -> Result<Fusion, ToolError> {
    let given = arguments.members("fuse", FUSE)?;
    Ok(Fusion {
        words_k: count(&given, "fts_k", k.max(50), caps.candidates)?,
        vectors_k: count(&given, "vec_k", k.max(50), caps.candidates)?,
        k0: given.number("rrf_k0").unwrap_or(60.0),
        words_weight: given.number("w_fts").unwrap_or(1.0),
        vectors_weight: given.number("w_vec").unwrap_or(1.0),
    })
}

/// The method for `fts_then_vec`. `rerank_k` is the length of the reranked list, so it lowers `k`.
fn rerank(arguments: &Arguments, k: &mut usize, caps: &Caps) -> Result<Method, ToolError> {
    let given = arguments.members("fts_then_vec", FTS_THEN_VEC)?;
    *k = count(&given, "rerank_k", *k, caps.candidates)?.min(*k);
    Ok(Method::Rerank {
        candidates: count(&given, "candidates_k", (*k).max(200), caps.candidates)?,
        metric: match given.text("vec_metric") {
            Some("euclidean") => Metric::Euclidean,
            _ => Metric::Cosine,
        },
    })
}

fn vector_query(
    arguments: &Arguments,
    of_text: Option<VectorQuery>,
) -> Result<VectorQuery, ToolError> {
    match (of_text, arguments.value("query_embedding")) {
        (Some(text), None) => return Ok(text),
        (None, Some(_)) => {}
        _ => {
            return Err(ToolError::argument(
                "query_text",
                "given, or else query_embedding",
            ));
        }
    }
    let given = arguments.members("query_embedding", EMBEDDING)?;
    let dim = given.count("dim").unwrap_or_default();
    let bytes = STANDARD.decode(given.required_text("values_b64")?).ok();
    let bytes = bytes.filter(|bytes| Some(bytes.len()) == dim.checked_mul(size_of::<f32>()));
    let values = bytes.map(|bytes| floats(&bytes)).filter(|values| {
        values.iter().all(|it| it.is_finite()) && values.iter().any(|it| *it != 0.0)
    });
    let expected = format!("{dim} finite 32-bit floats in base64, not all zero");
    let wrong = || ToolError::argument("query_embedding", expected);
    values.map(VectorQuery::Vector).ok_or_else(wrong)
}

fn filter(filters: &Arguments) -> Result<Filter, ToolError> {
    let list = |name| {
        let text = |value: &Value| match (value.as_i64(), value.as_f64()) {
            (Some(number), _) => number.to_string(),
            (_, Some(number)) => number.to_string(),
            _ => value.as_str().unwrap_or_default().into(),
        };
        let items: Vec<_> = filters.list(name).iter().map(text).collect();
        (!items.is_empty()).then_some(items)
    };
    let time = |name| {
        let wrong = || ToolError::argument(name, "a time such as 2026-01-31T12:00:00Z");
        let parse = |text| parse_time(text).ok_or_else(wrong);
        filters.text(name).map(parse).transpose()
    };
    let metadata = filters.value("metadata").and_then(Value::as_object);
    Ok(Filter {
        doc_ids: list("doc_ids"),
        tags_any: list("tags_any"),
        tags_all: list("tags_all"),
        post_type_ids: list("post_type_ids"),
        created_after: time("created_after")?,
        created_before: time("created_before")?,
        metadata: metadata.cloned().unwrap_or_default(),
        key_fields: Vec::new(),
    })
}
