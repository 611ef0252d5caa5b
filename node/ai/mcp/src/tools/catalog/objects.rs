//! The tools that show harvested objects, with what agents have written about them.

use std::collections::HashSet;

use quorumsql_ai_sql::dialect::dialect;
use quorumsql_ai_sql::schema::{Index, Table, quoted_if_needed};
use quorumsql_ai_tool::ToolError;
use quorumsql_wire::sql::Dialect;
use serde_json::{Value, json};

use super::view::{View, compact};
use crate::catalog::entry::{DOMAIN, NOTE, RELATIONSHIP, SUMMARY, Status, StoredEntry};
use crate::catalog::harvest::{Details, Name, Object};
use crate::catalog::relationship::{Relationship, Source};
use crate::catalog::store::{Error, Listed, Order};
use crate::output::Output;

/// The most relationships that one call follows.
const MAX_RELATIONSHIPS: usize = 2000;

impl View<'_> {
    /// Whether the object is allowed, and passes `schema_name` and `object_type`.
    pub(super) fn lists(&self, object: &Listed) -> bool {
        let passes = |name, value: &str| self.arguments.text(name).is_none_or(|it| it == value);
        self.allows(&object.name)
            && passes("schema_name", &object.name.schema)
            && passes("object_type", &object.kind)
    }

    pub(super) fn summary_of(&self, name: &Name) -> Result<Option<StoredEntry>, Error> {
        self.store
            .entry_by_key(&self.target.id, SUMMARY, &name.key())
    }

    fn entries_about(&self, kind: &str, name: &Name) -> Result<Vec<StoredEntry>, Error> {
        let mut entries = self
            .store
            .entries_about(&self.target.id, kind, &name.key())?;
        entries.retain(|entry| self.shows(entry));
        Ok(entries)
    }

    /// The relationships of an object, or of all objects, that pass the call's filters.
    fn relationships(&self, name: Option<&Name>) -> Result<Vec<Relationship>, Error> {
        let key = name.map(Name::key);
        let mut found = self.store.relationships(self.run_id()?, key.as_deref())?;
        let curated = match name {
            Some(name) => self.entries_about(RELATIONSHIP, name)?,
            None => {
                (self.store).entries(&self.target.id, &[RELATIONSHIP], MAX_RELATIONSHIPS, |_| {
                    true
                })?
            }
        };
        for stored in curated {
            if stored.entry.status != Status::Stale && self.missing(&stored)?.is_none() {
                found.extend(curated_relationship(stored));
            }
        }
        let least = self.arguments.number("min_confidence").unwrap_or(0.0);
        let with_inferred = self.arguments.flag("include_inferred").unwrap_or(true);
        found.retain(|it| {
            let is_allowed = self.allows(&it.child.name) && self.allows(&it.parent.name);
            is_allowed && it.confidence >= least && (with_inferred || it.source != Source::Inferred)
        });
        Ok(found)
    }
}

fn curated_relationship(mut stored: StoredEntry) -> Option<Relationship> {
    let [child, parent] = <[_; 2]>::try_from(stored.entry.mentions).ok()?;
    let content = &mut stored.entry.content;
    let evidence = content.remove("evidence");
    Some(Relationship {
        child,
        parent,
        kind: content
            .get("rel_type")
            .and_then(Value::as_str)
            .unwrap_or("fk_like")
            .into(),
        confidence: stored.entry.confidence,
        source: Source::Curated,
        evidence: compact(json!({"id": stored.id, "author": stored.author, "given": evidence})),
    })
}

/// `catalog.list_objects`. A page's token is the run and the number of objects before it.
pub(super) fn list(view: &View<'_>) -> Result<Output, Error> {
    let run_id = view.run_id()?;
    let order = match view.arguments.text("order_by") {
        Some("rows_desc") => Order::Rows,
        Some("size_desc") => Order::Size,
        _ => Order::Name,
    };
    let prefix = format!("{run_id}:");
    let skipped: usize = match view.arguments.text("page_token") {
        None => 0,
        Some(token) => token
            .strip_prefix(&prefix)
            .and_then(|count| count.parse().ok())
            .ok_or_else(|| ToolError::argument("page_token", "from a page of the same run"))?,
    };
    let all = view
        .store
        .objects(run_id, order, |object| view.lists(object))?;
    let size = view.arguments.count("page_size").unwrap_or(50);
    let mut page = all.iter().skip(skipped).take(size).map(|object| {
        let details = view.store.object(run_id, object.id)?;
        Ok(compact(json!({
            "object_id": object.id,
            "object_key": object.name.key(),
            "type": object.kind,
            "caveat": details.as_ref().and_then(Object::table).and_then(Table::caveat),
            "rows_est": object.rows_est,
            "data_bytes": object.data_bytes,
            "has_summary": view.summary_of(&object.name)?.map(|_| true),
        })))
    });
    // A page has at least one object, or paging would not end.
    let mut budget = view.budget();
    let mut objects = Vec::from_iter(page.next().map(|first| budget.whole(first?)).transpose()?);
    objects.extend(budget.fill(page)?);
    let count = objects.len();
    let next = skipped.saturating_add(objects.len());
    let token = (next < all.len()).then(|| format!("{prefix}{next}"));
    let result = json!({
        "run_id": run_id,
        "schema_filter": view.schema_filter(),
        "objects": objects,
        "total": all.len(),
        "next_page_token": token,
    });
    Ok(Output::data(compact(result)).rows(count, false))
}

/// `catalog.get_object`.
pub(super) fn get(view: &View<'_>) -> Result<Output, Error> {
    describe(view, &view.required_object()?)
}

/// The resource of an object.
pub(super) fn get_by_name(view: &View<'_>) -> Result<Output, Error> {
    let [schema, name] = ["schema", "name"].map(|it| view.arguments.required_text(it));
    describe(view, &view.object(&Name::new(schema?, name?).key().into())?)
}

fn describe(view: &View<'_>, object: &Object) -> Result<Output, Error> {
    let table = object.table();
    let name = &object.name;
    let mut budget = view.budget();
    let dialect = dialect(view.target);
    let mut result = budget.whole(compact(json!({
        "run_id": view.run_id()?,
        "object_id": object.id,
        "object_key": name.key(),
        "sql_name": quoted_if_needed(dialect, &[&name.schema, &name.object]),
        "type": object.kind(),
        "caveat": table.and_then(Table::caveat),
        "rows_est": table.and_then(|table| table.rows_est),
        "primary_key": table.map(Table::primary_key).filter(|key| !key.is_empty()),
    })))?;
    let whole = |kind| -> Result<Vec<_>, Error> {
        Ok(view
            .entries_about(kind, name)?
            .iter()
            .map(|it| view.whole(it))
            .collect())
    };
    let domains = view.entries_about(DOMAIN, name)?;
    let relationships = view.relationships(Some(name))?;
    let lists: [(&str, Vec<Result<Value, Error>>); 5] = [
        (
            "columns",
            table
                .into_iter()
                .flat_map(|it| columns(dialect, it))
                .map(Ok)
                .collect(),
        ),
        (
            "relationships",
            relationships.iter().map(|it| Ok(json!(it))).collect(),
        ),
        (
            "indexes",
            table
                .iter()
                .flat_map(|it| &it.indexes)
                .map(|it| Ok(index(it)))
                .collect(),
        ),
        (
            "domains",
            domains.into_iter().map(|it| Ok(it.key.into())).collect(),
        ),
        ("notes", whole(NOTE)?),
    ];
    for (field, items) in lists {
        result[field] = budget.fill(items)?.into();
    }
    for (field, value) in optional_parts(view, object)? {
        if !value.is_null() && budget.admits(&value) {
            result[field] = value;
        }
    }
    if budget.truncated {
        result["truncated"] = true.into();
    }
    Ok(Output::data(result).rows(1, budget.truncated))
}

/// The parts of a description that are left out if they do not fit.
fn optional_parts(view: &View<'_>, object: &Object) -> Result<[(&'static str, Value); 5], Error> {
    let is_wanted = |flag| view.arguments.flag(flag).unwrap_or(true);
    let summary = view.summary_of(&object.name)?.map(|it| view.whole(&it));
    let (signature, profile) = match &object.details {
        Details::Routine(routine) => (Some(&routine.signature), None),
        Details::Table(table) => {
            let profile = json!({
                "engine": table.engine,
                "data_bytes": table.data_bytes,
                "index_bytes": table.index_bytes,
                "created": table.created,
                "updated": table.updated,
            });
            (None, Some(compact(profile)))
        }
    };
    Ok([
        ("comment", json!(object.comment())),
        ("signature", json!(signature)),
        ("summary", json!(summary.transpose()?)),
        (
            "profiles",
            json!(profile.filter(|_| is_wanted("include_profiles"))),
        ),
        (
            "definition",
            json!(
                object
                    .definition()
                    .filter(|_| is_wanted("include_definition"))
            ),
        ),
    ])
}

fn columns(dialect: Dialect, table: &Table) -> impl Iterator<Item = Value> {
    let key = table.primary_key();
    table.columns.iter().map(move |column| {
        let name = column.name.as_str();
        compact(json!({
            "name": name,
            "sql_name": quoted_if_needed(dialect, &[name]),
            "type": column.column_type,
            "domain_of": column.domain_of,
            "enum_labels": (!column.enum_labels.is_empty()).then_some(&column.enum_labels),
            "nullable": column.nullable,
            "default": column.default,
            "extra": column.extra,
            "comment": column.comment,
            "is_pk": key.contains(&name).then_some(true),
            "is_unique": table.is_unique(name).then_some(true),
            "is_indexed": table.is_indexed(name).then_some(true),
            "is_time": column.is_time().then_some(true),
            "is_id_like": column.is_id_like().then_some(true),
        }))
    })
}

fn index(index: &Index) -> Value {
    compact(json!({
        "name": index.name,
        "unique": index.unique,
        "type": index.method,
        "columns": index.column_names(),
        "partial": index.predicate,
    }))
}

/// `catalog.get_relationships`.
pub(super) fn relationships(view: &View<'_>) -> Result<Output, Error> {
    let found = match view.named_object()? {
        Some(object) => around(view, object.name)?,
        None => view.relationships(None)?,
    };
    let mut budget = view.budget();
    let shown = budget.fill(found.iter().take(MAX_RELATIONSHIPS).map(|it| Ok(json!(it))))?;
    let count = shown.len();
    let truncated = shown.len() < found.len();
    Ok(
        Output::data(json!({"relationships": shown, "truncated": truncated}))
            .rows(count, truncated),
    )
}

/// The relationships within `depth` steps of an object, the nearest first.
fn around(view: &View<'_>, start: Name) -> Result<Vec<Relationship>, Error> {
    let mut visited = HashSet::new();
    let mut frontier = vec![start];
    let mut found = Vec::new();
    for _ in 0..view.arguments.count("depth").unwrap_or(1) {
        for name in std::mem::take(&mut frontier) {
            if visited.contains(&name) || found.len() > MAX_RELATIONSHIPS {
                continue;
            }
            for it in view.relationships(Some(&name))? {
                let ends = [&it.child.name, &it.parent.name];
                if !ends.iter().any(|end| visited.contains(*end)) {
                    frontier.extend(ends.map(Name::clone));
                    found.push(it);
                }
            }
            visited.insert(name);
        }
    }
    Ok(found)
}
