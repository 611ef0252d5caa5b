//! The JSON of hits, chunks and documents.

use quorumsql_ai_sql::value::for_client;
use quorumsql_ai_tool::{ErrorCode, ToolError, count_within, first_chars, now_ms};
use serde_json::{Value, json};

use super::evidence::{Draft, Evidence, Use};
use super::request::{Request, RequestedSource, ResultFields, Task};
use crate::search::{Hit, Method, Part, Search};
use crate::store::{Error, Passage, Snapshot, Snapshots};

/// The most words of a snippet, and the most characters, because a word can be long.
const SNIPPET_WORDS: u8 = 32;
const MAX_SNIPPET_CHARS: usize = 400;

const REST_OF_HITS: &str = "for the rest, search without bodies, snippets or metadata \
    (the argument return), and read hits by their chunk_id";
const REST_OF_IDS: &str = "for the rest, call again with the ids in omitted; \
    read a document with body_truncated by its chunks, DOC_ID#0 and on";

/// A result, or the refusal of one that is too large.
type Outcome<T = Value> = Result<Result<T, ToolError>, Error>;

/// The items of a result.
struct Items {
    list: Vec<Value>,
    is_cut: bool,
}

/// Collects items while they fit into `max_bytes`, so that no more than that is ever in memory.
fn collect(
    items: impl Iterator<Item = Result<Value, Error>>,
    max_bytes: usize,
) -> Result<Result<Items, ToolError>, Error> {
    let mut list = Vec::new();
    let mut bytes = 0;
    for item in items {
        let item = item?;
        bytes += item.to_string().len() + 1;
        if bytes > max_bytes {
            let list = match list.is_empty() {
                true => shortened(item, max_bytes).map(|item| vec![item]),
                false => Ok(list),
            };
            return Ok(list.map(|list| Items { list, is_cut: true }));
        }
        list.push(item);
    }
    Ok(Ok(Items {
        list,
        is_cut: false,
    }))
}

/// Cuts the body of an item that is too large by itself.
fn shortened(mut item: Value, max_bytes: usize) -> Result<Value, ToolError> {
    let body = item["body"].take();
    item["body_truncated"] = true.into();
    let room = max_bytes.checked_sub(item.to_string().len());
    let Some((body, room)) = body.as_str().zip(room) else {
        let message = format!("the result is larger than the limit of {max_bytes} bytes");
        let error = ToolError::new(ErrorCode::LimitExceeded, message);
        return Err(error.hint("leave out the title or the metadata, with the argument return"));
    };
    let escaped_size = |character: char| json!(character).to_string().len() - 2;
    let count = count_within(body.chars().map(escaped_size), room);
    item["body"] = body.chars().take(count).collect::<String>().into();
    Ok(item)
}

fn item(source: &RequestedSource, passage: Passage, shown: ResultFields) -> Value {
    let mut item = json!({
        "doc_id": passage.doc_id,
        "source_id": source.id,
        "source_name": source.name,
    });
    if shown.title {
        item["title"] = passage.title.into();
    }
    if shown.metadata {
        let stored = serde_json::from_str(&passage.metadata);
        item["metadata"] = stored.map_or_else(|_| json!({}), for_client);
    }
    if shown.body {
        item["body"] = passage.text.into();
    }
    item
}

/// The result of a search.
pub(super) fn hits(
    stores: &Snapshots<'_>,
    request: &Request,
    search: &Search,
    parts: &[Part],
    hits: &[Hit],
) -> Outcome {
    let show = |it: &Hit| stores.on(it.store, |store| hit(store, request, search, it));
    let results = collect(hits.iter().map(show), request.max_bytes)?;
    let index = index(stores, parts)?;
    Ok(results.map(|Items { list, is_cut }| {
        let mut result = json!({
            "results": list,
            "truncated": is_cut,
            "stats": {"k_requested": search.k, "k_returned": list.len(), "index": index},
        });
        if is_cut {
            result["hint"] = REST_OF_HITS.into();
        }
        result
    }))
}

fn hit(
    store: &Snapshot<'_>,
    request: &Request,
    search: &Search,
    hit: &Hit,
) -> Result<Value, Error> {
    let passage = store.passage(hit.chunk.id)?;
    let snippet = match (&search.words, request.shown.snippets) {
        (_, false) => None,
        (words, true) => {
            let around = |query| store.snippet(query, hit.chunk.id, SNIPPET_WORDS);
            let around = words.as_deref().map(around).transpose()?.flatten();
            let text = around.as_ref().unwrap_or(&passage.text);
            Some(first_chars(text, MAX_SNIPPET_CHARS))
        }
    };
    let mut item = item(&request.sources[hit.store], passage, request.shown);
    item["chunk_id"] = hit.chunk.chunk_id.as_str().into();
    item["score"] = hit.score.into();
    if let Method::Fuse(_) = search.method {
        item["score_fused"] = hit.score.into();
    }
    for (name, place) in [("fts", hit.by_words), ("vec", hit.by_vector)] {
        if let Some(place) = place {
            item[format!("score_{name}")] = place.score.into();
            item[format!("rank_{name}")] = place.rank.into();
        }
    }
    if let Some(snippet) = snippet {
        item["snippet"] = snippet.into();
    }
    Ok(item)
}

/// Describes the indexes that have answered: the kind of scan, the newest batch, and the age of the
/// least recent store.
fn index(stores: &Snapshots<'_>, parts: &[Part]) -> Result<Value, Error> {
    let now_ms = now_ms();
    let mut kind = "fts";
    let mut generation = 0;
    let mut age_ms = 0;
    for part in parts {
        let read = |store: &Snapshot<'_>| Ok((store.position().clone(), store.is_rounded()));
        let (position, is_rounded) = stores.on(part.store, read)?;
        generation = position.index.max(generation);
        age_ms = now_ms.saturating_sub(position.created_ms).max(age_ms);
        if part.vector.is_some() && kind != "flat_8bit" {
            kind = if is_rounded { "flat_8bit" } else { "flat" };
        }
    }
    Ok(json!({"kind": kind, "generation": generation, "age_ms": age_ms}))
}

/// The chunks, documents or keys that a request names, from the stores at the positions `visible`.
pub(super) fn by_ids(
    stores: &Snapshots<'_>,
    request: &Request,
    visible: &[usize],
    evidence: &Evidence,
) -> Outcome<Draft> {
    type Find = fn(&Snapshot<'_>, &RequestedSource, &str, ResultFields) -> Found;
    let (ids, find): (&[String], Find) = match &request.task {
        Task::Chunks(ids) => (ids, chunk),
        Task::Documents(ids) => (ids, document),
        Task::Keys(ids) => (ids, key),
        Task::Search(..) => (&[], key),
    };
    let mut found_at: Vec<usize> = Vec::new();
    let pairs = (0..ids.len()).flat_map(|place| visible.iter().map(move |at| (place, *at)));
    let mut draft = Draft::default();
    let mut look_up = |place: usize, at: usize| {
        let found = stores.on(at, |store| {
            find(store, &request.sources[at], &ids[place], request.shown)
        })?;
        let Some((key, item)) = found else {
            return Ok(None);
        };
        // Keys only lead to rows, which their caller reads from the database.
        let is_shown = matches!(request.task, Task::Keys(_))
            || draft.take(stores, evidence, at, &key, Use::Served)?;
        found_at.extend(is_shown.then_some(place));
        Ok::<_, Error>(is_shown.then_some(item))
    };
    let found = pairs.filter_map(|(place, at)| look_up(place, at).transpose());
    let items = collect(found, request.max_bytes)?;
    Ok(items.map(|Items { list, is_cut }| {
        // The last item that was found is either left out, or in the list with a part of its body.
        let done = match found_at.last() {
            Some(last) if is_cut => last + usize::from(list.len() == found_at.len()),
            _ => ids.len(),
        };
        let missing = (0..done).filter(|place| !found_at.contains(place));
        let missing: Vec<_> = missing.map(|place| &ids[place]).collect();
        let mut result =
            json!({request.list_name(): list, "missing": missing, "truncated": is_cut});
        if is_cut {
            result["omitted"] = ids[done..].into();
            result["hint"] = REST_OF_IDS.into();
        }
        Draft { result, ..draft }
    }))
}

/// The key of an item's row, and the item, if the store has it.
type Found = Result<Option<(String, Value)>, Error>;

fn chunk(store: &Snapshot<'_>, of: &RequestedSource, id: &str, shown: ResultFields) -> Found {
    let Some((chunk, key)) = store.find_chunk(id)? else {
        return Ok(None);
    };
    let mut item = item(of, store.passage(chunk)?, shown);
    item["chunk_id"] = id.into();
    Ok(Some((key, item)))
}

fn document(store: &Snapshot<'_>, of: &RequestedSource, id: &str, shown: ResultFields) -> Found {
    let found = store.key_of(id)?.map(|key| store.document(&key));
    Ok(found.transpose()?.flatten().map(|document| {
        let whole = Passage {
            doc_id: document.doc_id,
            title: document.title,
            metadata: document.metadata,
            text: document.body,
        };
        let mut item = item(of, whole, shown);
        item["chunk_count"] = document.chunks.len().into();
        (document.key, item)
    }))
}

fn key(store: &Snapshot<'_>, of: &RequestedSource, id: &str, _: ResultFields) -> Found {
    let item = |key: String| {
        let item = json!({"doc_id": id, "source_id": of.id, "key": key});
        (key, item)
    };
    Ok(store.key_of(id)?.map(item))
}
