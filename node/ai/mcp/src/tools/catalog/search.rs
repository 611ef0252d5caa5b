//! The tools that find objects and entries by words or meaning, and those that show an entry.

use quorumsql_ai_tool::{ErrorCode, ToolError, first_chars};
use serde_json::{Value, json};

use super::view::{View, compact, id, read};
use crate::call::Call;
use crate::catalog::entry::{DOMAIN, KINDS, NOTE, QUESTION, RELATIONSHIP, SUMMARY, StoredEntry};
use crate::catalog::harvest::Name;
use crate::catalog::semantic::{self, Query};
use crate::catalog::store::{Error, Hit, Listed};
use crate::catalog::words;
use crate::output::Output;

/// The most objects, and the most entries, that one search of objects ranks.
const CANDIDATES: usize = 200;
/// The most mentioned objects that are shown or followed for one entry.
const MAX_MENTIONS: usize = 20;
/// The least confidence of a question in the resource `templates`.
const TEMPLATE_CONFIDENCE: f64 = 0.6;
/// The most questions in the resource `templates`.
const MAX_TEMPLATES: usize = 200;
/// Characters of a summary that a list of objects shows.
const MAX_SUMMARY_CHARS: usize = 200;

/// `catalog.search`. An object is found by its own words, and by what agents wrote about it.
pub(super) fn objects(view: &View<'_>) -> Result<Output, Error> {
    let run_id = view.run_id()?;
    let text = view.arguments.required_text("query")?;
    let mut hits = Vec::new();
    if let Some(query) = words::query(text) {
        hits = (view.store).search_objects(run_id, &query, CANDIDATES, |it| view.lists(it))?;
        add_described_objects(view, &query, &mut hits)?;
    }
    // An exact name comes first: scores favour short documents, but a caller who types a table's
    // name wants that table.
    let text = text.trim().to_lowercase();
    let is_named =
        |name: &Name| [name.object.to_lowercase(), name.key().to_lowercase()].contains(&text);
    hits.sort_by(|a, b| {
        let by_name = is_named(&b.item.name).cmp(&is_named(&a.item.name));
        by_name.then(b.score.total_cmp(&a.score))
    });
    let limit = view.arguments.count("limit").unwrap_or(20);
    let shown = hits.iter().take(limit).map(|hit| {
        let summary = view.summary_of(&hit.item.name)?;
        Ok(compact(json!({
            "object_id": hit.item.id,
            "object_key": hit.item.name.key(),
            "type": hit.item.kind,
            "score": rounded(hit.score),
            "snippet": hit.snippet,
            "summary": summary.as_ref().and_then(summary_preview),
        })))
    });
    results(view, shown)
}

fn add_described_objects(
    view: &View<'_>,
    query: &str,
    hits: &mut Vec<Hit<Listed>>,
) -> Result<(), Error> {
    let kinds = [SUMMARY, DOMAIN, RELATIONSHIP, NOTE];
    let shows = |entry: &StoredEntry| view.shows(entry);
    for found in (view.store).search_entries(&view.target.id, &kinds, query, CANDIDATES, shows)? {
        for mention in found.item.entry.mentions.iter().take(MAX_MENTIONS) {
            if let Some(hit) = hits.iter_mut().find(|hit| hit.item.name == mention.name) {
                hit.score = hit.score.max(found.score);
                continue;
            }
            let object = view.store.listed(view.run_id()?, &mention.name.key())?;
            hits.extend(object.filter(|it| view.lists(it)).map(|item| Hit {
                item,
                score: found.score,
                snippet: found.snippet.clone(),
            }));
        }
    }
    Ok(())
}

/// The beginning of what a summary says.
fn summary_preview(stored: &StoredEntry) -> Option<String> {
    let summary = stored.entry.content.get("summary")?;
    let text = *words::strings(summary.get("hypothesis").unwrap_or(summary)).first()?;
    Some(first_chars(text, MAX_SUMMARY_CHARS))
}

/// Rounds to four significant digits. The scores of a small catalog are tiny, so a fixed number of
/// decimal places would lose them.
fn rounded(score: f64) -> f64 {
    format!("{score:.3e}").parse().unwrap_or(score)
}

fn results(
    view: &View<'_>,
    items: impl Iterator<Item = Result<Value, Error>>,
) -> Result<Output, Error> {
    let mut budget = view.budget();
    let results = budget.fill(items)?;
    let count = results.len();
    let result = compact(json!({
        "run_id": view.run.as_ref().map(|run| run.run_id),
        "schema_filter": view.schema_filter(),
        "results": results,
        "truncated": budget.truncated.then_some(true),
    }));
    Ok(Output::data(result).rows(count, budget.truncated))
}

/// `llm.search`. If the embedding model fails, the search uses words alone and marks the result as
/// `degraded`.
pub(super) async fn llm_search(call: &Call) -> Result<Output, ToolError> {
    let query = match call.arguments.required_text("query")?.trim() {
        "" => None,
        text => {
            let catalog = &call.services.catalog;
            let rag = &call.services.rag;
            semantic::prepare(catalog, rag, &call.target()?.id, text, call.limits.time).await
        }
    };
    let (query, failure) = match query.transpose() {
        Ok(query) => (query, None),
        Err(reason) => (None, Some(reason)),
    };
    let mut output = read(call, move |view| entries(view, query.as_ref())).await?;
    if let Some(reason) = failure {
        output.value["degraded"] = true.into();
        output.value["degraded_reasons"] = json!([reason]);
    }
    Ok(output)
}

pub(super) fn entries(view: &View<'_>, meaning: Option<&Query>) -> Result<Output, Error> {
    let target = &view.target.id;
    let limit = view.arguments.count("limit").unwrap_or(25);
    let mut kinds = view.arguments.texts("kinds");
    if kinds.is_empty() {
        kinds = KINDS.to_vec();
    }
    let text = view.arguments.required_text("query")?;
    let shows = |it: &StoredEntry| view.shows(it);
    if text.trim().is_empty() {
        let newest = view.store.entries(target, &kinds, limit, shows)?;
        return results(view, newest.iter().map(|entry| brief(view, entry)));
    }
    let mut hits = match words::query(text) {
        Some(query) => view
            .store
            .search_entries(target, &kinds, &query, limit, shows)?,
        None => Vec::new(),
    };
    if let Some(Query { model, vector }) = meaning {
        let near = (view.store).nearest_entries(target, &kinds, (model, vector), limit, shows)?;
        hits = semantic::fuse(hits, near);
    }
    let shown = hits.into_iter().take(limit).map(|hit| {
        let mut shown = brief(view, &hit.item)?;
        shown["score"] = rounded(hit.score).into();
        shown["snippet"] = hit.snippet.into();
        Ok(shown)
    });
    results(view, shown)
}

/// An entry in a list: enough to reuse a question or a metric without another call.
fn brief(view: &View<'_>, stored: &StoredEntry) -> Result<Value, Error> {
    let mut shown = view.provenance(stored)?;
    shown["kind"] = stored.kind.as_str().into();
    shown["key"] = stored.key.as_str().into();
    shown["title"] = stored.entry.title.as_str().into();
    for field in [
        "object_key",
        "question_nl",
        "template",
        "example_sql",
        "sql_template",
    ] {
        if let Some(value) = stored.entry.content.get(field) {
            shown[field] = value.clone();
        }
    }
    if view.arguments.flag("include_objects") == Some(true) {
        let mentions = stored.entry.mentions.iter().take(MAX_MENTIONS);
        let objects = mentions.filter(|it| !it.name.object.is_empty());
        let objects = objects.map(|it| json!({"object_key": it.name.key(), "columns": it.columns}));
        shown["objects"] = objects.collect();
    }
    Ok(shown)
}

/// The resource of templates.
pub(super) fn templates(view: &View<'_>) -> Result<Output, Error> {
    let wanted = |it: &StoredEntry| view.shows(it) && it.entry.confidence >= TEMPLATE_CONFIDENCE;
    let templates = view
        .store
        .entries(&view.target.id, &[QUESTION], MAX_TEMPLATES, wanted)?;
    results(view, templates.iter().map(|entry| brief(view, entry)))
}

/// The entry with the argument `id`, even if it mentions schemas that the target forbids.
pub(super) fn named_entry(view: &View<'_>) -> Result<StoredEntry, Error> {
    let found = view
        .store
        .entry(id(view.arguments, "id").unwrap_or_default())?;
    match found {
        Some((target, it)) if target == view.target.id && KINDS.contains(&it.kind.as_str()) => {
            Ok(it)
        }
        _ => Err(no_such_entry()),
    }
}

pub(super) fn no_such_entry() -> Error {
    ToolError::new(ErrorCode::NotFound, "the target has no such entry").into()
}

/// `llm.get`.
pub(super) fn entry(view: &View<'_>) -> Result<Output, Error> {
    let stored = Some(named_entry(view)?).filter(|it| view.shows(it));
    show(view, &stored.ok_or_else(no_such_entry)?)
}

/// `llm.summary_get`.
pub(super) fn summary(view: &View<'_>) -> Result<Output, Error> {
    let name = view.required_object()?.name;
    let of_run = id(view.arguments, "agent_run_id");
    let summary = view.summary_of(&name)?;
    let summary = summary.filter(|it| of_run.is_none() || it.entry.agent_run_id == of_run);
    let missing = || {
        ToolError::new(
            ErrorCode::NotFound,
            format!("{} has no summary", name.key()),
        )
    };
    show(view, &summary.ok_or_else(missing)?)
}

fn show(view: &View<'_>, stored: &StoredEntry) -> Result<Output, Error> {
    Ok(Output::data(view.budget().whole(view.whole(stored)?)?).rows(1, false))
}
