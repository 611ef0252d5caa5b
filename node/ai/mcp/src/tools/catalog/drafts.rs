//! Builds the entry that each writing `llm.*` tool stores, from the tool's arguments.

use data_encoding::HEXLOWER;
use quorumsql_ai_retrieval::words::words;
use quorumsql_ai_sql::read_only::check_read_only;
use quorumsql_ai_tool::{ErrorCode, ToolError};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::view::{View, compact};
use crate::catalog::entry::{
    DOMAIN, Entry, METRIC, Mention, NOTE, Names, QUESTION, RELATIONSHIP, SUMMARY,
};
use crate::catalog::harvest::{Name, Object};
use crate::catalog::store::{Error, Listed, Order};
use crate::catalog::words::strings;

/// The roles of a domain's members.
pub(super) const ROLES: &[&str] = &["core", "lookup", "event", "bridge", "other"];
/// The most objects that are looked up for one SQL text.
const MAX_OBJECTS_IN_SQL: usize = 64;

/// An entry that is not stored yet. `writes` adds its status and its writer.
pub(super) struct Draft {
    pub(super) kind: &'static str,
    pub(super) key: String,
    pub(super) entry: Entry,
}

impl Draft {
    /// Takes the title, the confidence, and the arguments named by `fields` as they are.
    fn new(view: &View<'_>, kind: &'static str, key: String, fields: &[&str]) -> Self {
        let arguments = view.arguments;

        let usual = if kind == SUMMARY { 0.5 } else { 0.6 };
        let entry = Entry {
            title: arguments.text("title").unwrap_or(&key).into(),
            confidence: arguments.number("confidence").unwrap_or(usual),
            content: arguments.pick(fields),
            ..Entry::default()
        };
        Self { kind, key, entry }
    }

    /// Makes `object` the only object that the entry mentions.
    fn about(mut self, object: &Object, names: &Names) -> Self {
        self.entry.mentions = vec![Mention::of(object, names)];
        self.set("object_key", object.name.key().into());
        self
    }

    fn set(&mut self, field: &str, value: Value) {
        self.entry.content.insert(field.into(), value);
    }
}

fn key(view: &View<'_>, parameter: &str) -> Result<String, Error> {
    match view.arguments.required_text(parameter)?.trim() {
        "" => Err(ToolError::argument(parameter, "more than blanks").into()),
        key => Ok(key.into()),
    }
}

fn hash(text: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(text)[..8])
}

/// `llm.summary_upsert`.
pub(super) fn summary(view: &View<'_>) -> Result<Draft, Error> {
    let object = view.required_object()?;
    let texts = view
        .arguments
        .value("summary")
        .map(strings)
        .unwrap_or_default();
    let draft = Draft::new(view, SUMMARY, object.name.key(), &["summary", "sources"]);
    Ok(draft.about(&object, &Names::of(&texts.join(" "))))
}

/// `llm.relationship_upsert`.
pub(super) fn relationship(view: &View<'_>) -> Result<Draft, Error> {
    let side = |object: &str, column: &str| -> Result<Mention, Error> {
        let object = view.object(view.arguments.value(object).unwrap_or(&Value::Null))?;
        let name = view.arguments.required_text(column)?;
        if !object.column_names().any(|it| it == name) {
            let expected = format!("a column of {}", object.name.key());
            return Err(ToolError::argument(column, expected).into());
        }
        Ok(Mention {
            name: object.name,
            columns: vec![name.into()],
        })
    };
    let sides = [
        side("child_object_id", "child_column")?,
        side("parent_object_id", "parent_column")?,
    ];
    let key = sides
        .each_ref()
        .map(|it| format!("{}.{}", it.name.key(), it.columns.concat()));
    let mut draft = Draft::new(
        view,
        RELATIONSHIP,
        key.join(" -> "),
        &["rel_type", "evidence"],
    );
    draft.entry.mentions = sides.into();
    Ok(draft)
}

/// `llm.domain_upsert`. An existing domain keeps its members.
pub(super) fn domain(view: &View<'_>) -> Result<Draft, Error> {
    let mut draft = Draft::new(
        view,
        DOMAIN,
        key(view, "domain_key")?,
        &["domain_key", "description"],
    );
    if let Some(mut old) = view
        .store
        .entry_by_key(&view.target.id, DOMAIN, &draft.key)?
    {
        draft.entry.mentions = old.entry.mentions;
        draft
            .entry
            .content
            .extend(old.entry.content.remove_entry("members"));
    }
    Ok(draft)
}

/// `llm.domain_set_members`. The rest of the domain's entry is unchanged.
pub(super) fn members(view: &View<'_>) -> Result<Draft, Error> {
    let mut draft = existing_domain(view)?;
    draft.entry.mentions.clear();
    let mut members = Vec::new();
    for member in view.arguments.list("members") {
        let role = member.get("role");
        let confidence = member.get("confidence");
        let is_role = role.is_none_or(|it| it.as_str().is_some_and(|it| ROLES.contains(&it)));
        let is_share =
            confidence.is_none_or(|it| it.as_f64().is_some_and(|it| (0.0..=1.0).contains(&it)));
        let reference = member.get("object_id").or_else(|| member.get("object_key"));
        let Some(reference) = reference.filter(|_| is_role && is_share) else {
            let expected = format!(
                "a list of objects with object_id, a role ({}) and a confidence from 0 to 1",
                ROLES.join(", ")
            );
            return Err(ToolError::argument("members", expected).into());
        };
        let object = view.object(reference)?;
        members.push(compact(
            json!({"object_key": object.name.key(), "role": role, "confidence": confidence}),
        ));
        draft
            .entry
            .mentions
            .push(Mention::of(&object, &Names::default()));
    }
    draft.set("members", members.into());
    Ok(draft)
}

fn existing_domain(view: &View<'_>) -> Result<Draft, Error> {
    let key = key(view, "domain_key")?;
    match view.store.entry_by_key(&view.target.id, DOMAIN, &key)? {
        Some(stored) => Ok(Draft {
            kind: DOMAIN,
            key,
            entry: stored.entry,
        }),
        None => Err(
            ToolError::new(ErrorCode::NotFound, format!("there is no domain {key}"))
                .hint("make it with llm.domain_upsert")
                .into(),
        ),
    }
}

/// `llm.metric_upsert`. Its SQL may be a mere expression, so it is not checked.
pub(super) fn metric(view: &View<'_>) -> Result<Draft, Error> {
    let fields = [
        "metric_key",
        "description",
        "domain_key",
        "grain",
        "unit",
        "sql_template",
    ];
    let mut draft = Draft::new(view, METRIC, key(view, "metric_key")?, &fields);
    let sql = view.arguments.text("sql_template").unwrap_or_default();
    draft.entry.mentions = objects_of(view, "depends", sql)?;
    Ok(draft)
}

/// `llm.question_template_add`. A question with the same words replaces the earlier one.
pub(super) fn question(view: &View<'_>) -> Result<Draft, Error> {
    let template = view
        .arguments
        .value("template")
        .and_then(|it| it["sql"].as_str());
    let template =
        template.ok_or_else(|| ToolError::argument("template", "an object with a string sql"))?;
    let texts: Vec<_> = [template]
        .into_iter()
        .chain(view.arguments.text("example_sql"))
        .collect();
    for text in &texts {
        check_read_only(view.target, text)?;
    }
    let question = key(view, "question_nl")?.to_lowercase();
    let key = hash(&words(&question).collect::<Vec<_>>().join(" "));
    let mut draft = Draft::new(
        view,
        QUESTION,
        key,
        &["question_nl", "template", "example_sql"],
    );
    draft.entry.mentions = objects_of(view, "related_objects", &texts.join(" "))?;
    Ok(draft)
}

/// The objects in the list `parameter` and those that `sql` names, each with the columns that `sql`
/// names. The entry counts as stale once a later harvest lacks any of them.
fn objects_of(view: &View<'_>, parameter: &str, sql: &str) -> Result<Vec<Mention>, Error> {
    let names = Names::of(sql);
    let listed = view
        .arguments
        .list(parameter)
        .iter()
        .map(|it| view.object(it));
    let mut objects = listed.collect::<Result<Vec<_>, _>>()?;
    if let Some(run) = &view.run {
        let is_named = |it: &Listed| {
            it.kind != "trigger" && view.allows(&it.name) && names.contains(&it.name.object)
        };
        let named = view.store.objects(run.run_id, Order::Name, is_named)?;
        for Listed { name, .. } in named.iter().take(MAX_OBJECTS_IN_SQL) {
            let is_unique = named
                .iter()
                .all(|it| it.name.object != name.object || it.name == *name);
            let is_meant = is_unique || names.contains(&name.schema);
            if is_meant && objects.iter().all(|it| it.name != *name) {
                objects.extend(view.find(&name.key())?);
            }
        }
    }
    Ok(objects
        .iter()
        .map(|object| Mention::of(object, &names))
        .collect())
}

/// `llm.note_add`. Its key is a hash of its content, so a repeated call adds no second note.
pub(super) fn note(view: &View<'_>) -> Result<Draft, Error> {
    key(view, "body")?;
    let fields = ["scope", "body", "tags", "schema_name", "domain_key"];
    let mut draft = Draft::new(view, NOTE, String::new(), &fields);
    if let Some(object) = view.named_object()? {
        draft = draft.about(&object, &Names::default());
    }
    match view.arguments.text("scope") {
        Some("object") => drop(view.required_object()?),
        Some("domain") => drop(existing_domain(view)?),
        Some("schema") => {
            let name = Name::new(&key(view, "schema_name")?, "");
            if !view.allows(&name) || !view.store.has_schema(view.run_id()?, &name.schema)? {
                return Err(ToolError::argument("schema_name", "a schema of the run").into());
            }
            let columns = Vec::new();
            draft.entry.mentions.push(Mention { name, columns });
        }
        _ => {}
    }
    draft.key = hash(&json!([draft.entry.title, draft.entry.content]).to_string());
    Ok(draft)
}
