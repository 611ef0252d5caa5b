//! The catalog as one call sees it: one target, one harvest, and only the allowed schemas.

use quorumsql_ai_sql::dialect::is_schema_allowed;
use quorumsql_ai_tool::{Arguments, ErrorCode, ToolError};
use quorumsql_proto::ai::Target;
use serde_json::{Value, json};

use crate::call::Call;
use crate::catalog::entry::{Mention, Status, StoredEntry};
use crate::catalog::harvest::{Name, Object, Run};
use crate::catalog::replica::{Committed, Replica};
use crate::catalog::store::{Error, Listed, Order, Store};
use crate::tools::sql::parse_name;

pub(super) struct View<'a> {
    pub(super) store: &'a Store,
    pub(super) target: &'a Target,
    /// `None` if the target has no harvest, as after a restore. The target's entries can still be
    /// read.
    pub(super) run: Option<Run>,
    pub(super) arguments: &'a Arguments,
    /// The most bytes of the result.
    pub(super) max_bytes: usize,
}

/// Waits until this node's copy has every acknowledged write and the call's harvest, then runs
/// `work`.
pub(super) async fn read<T: Send + 'static>(
    call: &Call,
    work: impl FnOnce(&View<'_>) -> Result<T, Error> + Send + 'static,
) -> Result<T, ToolError> {
    let replica = &call.services.catalog.replica;
    let target = call.target()?.clone();
    let mut harvests = replica.refresh().await?;
    harvests.retain(|harvest| harvest.target == target.id);
    let run_id = choose_run(replica, &harvests, RunRef::of(&call.arguments), &target).await?;
    call.set_run_id(run_id.unwrap_or_default());
    let arguments = call.arguments.clone();
    let max_bytes = call.limits.bytes;
    let work = move |store: &mut Store| {
        let run = run_id.map(|id| store.run(id)?.ok_or_else(|| Error::from(no_such_run())));
        work(&View {
            run: run.transpose()?,
            store,
            target: &target,
            arguments: &arguments,
            max_bytes,
        })
    };
    replica.with(work).await
}

/// How a call selects its harvest.
#[derive(Clone, Copy)]
enum RunRef<'a> {
    Latest,
    Id(u64),
    /// The newest run whose filter includes this schema. That run must have found the schema.
    Schema(&'a str),
    /// The call names no run, but is about this schema. A later harvest of other schemas must not
    /// hide the schema.
    About(&'a str),
}

impl<'a> RunRef<'a> {
    fn of(arguments: &'a Arguments) -> Self {
        match (arguments.text("run_id"), id(arguments, "run_id")) {
            (Some("latest"), _) => Self::Latest,
            (Some(text), _) => text.parse().map_or(Self::Schema(text), Self::Id),
            (None, Some(id)) => Self::Id(id),
            (None, None) => {
                let of_key = || Some(arguments.text("object_key")?.split_once('.')?.0);
                let named = arguments.text("schema").or(arguments.text("schema_name"));
                named.or_else(of_key).map_or(Self::Latest, Self::About)
            }
        }
    }
}

/// Finds the wanted run among `harvests`, which are newest first, and loads it.
async fn choose_run(
    replica: &Replica,
    harvests: &[Committed],
    wanted: RunRef<'_>,
    target: &Target,
) -> Result<Option<u64>, ToolError> {
    let mut latest = None;
    for harvest @ &Committed { run_id, .. } in harvests {
        if matches!(wanted, RunRef::Id(id) if id != run_id) || !replica.load(harvest).await? {
            continue;
        }
        latest.get_or_insert(run_id);
        let (RunRef::Schema(schema) | RunRef::About(schema)) = wanted else {
            return Ok(Some(run_id));
        };
        let name = schema.to_owned();
        let look = move |store: &mut Store| {
            let covers = store.run(run_id)?.is_some_and(|run| run.covers(&name));
            Ok((covers, store.has_schema(run_id, &name)?))
        };
        match (replica.with(look).await?, wanted) {
            ((false, _), _) => {}
            ((true, _), RunRef::About(_)) => return Ok(Some(run_id)),
            ((true, true), _) if is_schema_allowed(target, schema) => return Ok(Some(run_id)),
            ((true, _), _) => break,
        }
    }
    match wanted {
        RunRef::Latest | RunRef::About(_) => Ok(latest),
        RunRef::Id(_) | RunRef::Schema(_) => Err(no_such_run()),
    }
}

fn no_such_run() -> ToolError {
    ToolError::new(ErrorCode::NotFound, "the target has no such finished run")
        .hint("leave run_id out for the newest run; discovery.run_static makes a new one")
}

/// An argument of `Kind::ID`.
pub(super) fn id(arguments: &Arguments, name: &str) -> Option<u64> {
    arguments.integer(name).map(i64::cast_unsigned)
}

impl View<'_> {
    pub(super) fn run_id(&self) -> Result<u64, Error> {
        let Some(run) = &self.run else {
            let error = ToolError::new(ErrorCode::StaleCatalog, "the target has no harvest yet");
            let hint = "call discovery.run_static, or read the live schema with describe_table";
            return Err(error.hint(hint).into());
        };
        Ok(run.run_id)
    }

    /// The run's schema filter, if it has one. Results show the filter, so that a model knows that
    /// there are more schemas.
    pub(super) fn schema_filter(&self) -> Option<&[String]> {
        let run = self.run.as_ref()?;
        Some(&run.schema_filter[..]).filter(|globs| !globs.is_empty())
    }

    /// Whether the target allows the object's schema. `schemas_allow` and `schemas_deny` may have
    /// changed since the harvest, so every read applies them.
    pub(super) fn allows(&self, name: &Name) -> bool {
        is_schema_allowed(self.target, &name.schema)
    }

    pub(super) fn shows(&self, stored: &StoredEntry) -> bool {
        let mentions = &stored.entry.mentions;
        mentions.iter().all(|mention| self.allows(&mention.name))
    }

    pub(super) fn find(&self, key: &str) -> Result<Option<Object>, Error> {
        let object = self.store.object_by_key(self.run_id()?, key)?;
        Ok(object.filter(|object| self.allows(&object.name)))
    }

    /// The object that `text` names in another way than by its key: by its id in digits, or as the
    /// only object with that name in any case, quoted or without a schema.
    fn find_loosely(&self, text: &str) -> Result<Option<Object>, Error> {
        let (schema, name) = parse_name(text).unwrap_or_else(|| (None, text.into()));
        let id = text.parse::<u64>().ok();
        let is_meant = |it: &Listed| {
            let is_in_schema = schema
                .as_ref()
                .is_none_or(|schema| schema.eq_ignore_ascii_case(&it.name.schema));
            let is_named = is_in_schema && name.eq_ignore_ascii_case(&it.name.object);
            (is_named || id == Some(it.id)) && self.allows(&it.name)
        };
        match &self.store.objects(self.run_id()?, Order::Name, is_meant)?[..] {
            [only] => self.store.object(self.run_id()?, only.id),
            _ => Ok(None),
        }
    }

    /// The object with this id or key.
    pub(super) fn object(&self, reference: &Value) -> Result<Object, Error> {
        let object = match reference {
            Value::String(key) => match self.find(key)? {
                None => self.find_loosely(key)?,
                found => found,
            },
            id => {
                let id = id.as_f64().map_or(u64::MAX, |id| id as u64);
                let object = self.store.object(self.run_id()?, id)?;
                object.filter(|object| self.allows(&object.name))
            }
        };
        object.ok_or_else(|| {
            ToolError::new(
                ErrorCode::NotFound,
                format!("this harvest has no key {reference}, though the database may have the table"),
            )
            .hint("a key reads SCHEMA.NAME: see catalog.search, or describe_table for the live schema")
            .into()
        })
    }

    /// The object of `object_id` or `object_key`, if one is given.
    pub(super) fn named_object(&self) -> Result<Option<Object>, Error> {
        match ["object_id", "object_key"].map(|name| self.arguments.value(name)) {
            [Some(_), Some(_)] => {
                Err(ToolError::argument("object_key", "left out if object_id is given").into())
            }
            [id, key] => id.or(key).map(|it| self.object(it)).transpose(),
        }
    }

    pub(super) fn required_object(&self) -> Result<Object, Error> {
        let missing = || ToolError::argument("object_id", "given, or else object_key").into();
        self.named_object()?.ok_or_else(missing)
    }

    /// The first object or column that the entry mentions and that the run lacks, although its
    /// filter includes the schema.
    pub(super) fn missing(&self, stored: &StoredEntry) -> Result<Option<String>, Error> {
        let Some(run) = &self.run else {
            return Ok(None);
        };
        let is_known = |it: &&Mention| run.covers(&it.name.schema) && !it.name.object.is_empty();
        for mention in stored.entry.mentions.iter().filter(is_known) {
            let key = mention.name.key();
            if self.store.listed(run.run_id, &key)?.is_none() {
                return Ok(Some(key));
            }
            // Reading the details costs more, and a domain mentions many objects.
            if !mention.columns.is_empty()
                && let Some(object) = self.find(&key)?
                && let Some(column) = mention.column_missing_in(&object)
            {
                return Ok(Some(format!("{key}.{column}")));
            }
        }
        Ok(None)
    }

    /// The fields by which a reader judges an entry: its author, their confidence, and whether the
    /// entry is stale.
    pub(super) fn provenance(&self, stored: &StoredEntry) -> Result<Value, Error> {
        let mut shown = json!({
            "id": stored.id,
            "version": stored.version,
            "author": stored.author,
            "confidence": stored.entry.confidence,
            "status": stored.entry.status,
        });
        if let Some(missing) = self.missing(stored)? {
            shown["status"] = json!(Status::Stale);
            shown["missing"] = missing.into();
        }
        Ok(shown)
    }

    /// An entry with all its content.
    pub(super) fn whole(&self, stored: &StoredEntry) -> Result<Value, Error> {
        let mut shown = self.provenance(stored)?;
        shown["kind"] = stored.kind.as_str().into();
        shown["title"] = stored.entry.title.as_str().into();
        shown["updated_at"] = stored.updated_at.into();
        for (name, value) in &stored.entry.content {
            shown[name] = value.clone();
        }
        Ok(shown)
    }

    pub(super) fn budget(&self) -> ByteBudget {
        ByteBudget {
            left: self.max_bytes,
            truncated: false,
        }
    }
}

/// The bytes that a result may still take.
pub(super) struct ByteBudget {
    left: usize,
    pub(super) truncated: bool,
}

impl ByteBudget {
    /// Charges `value` to the budget. Returns false if the value does not fit.
    pub(super) fn admits(&mut self, value: &Value) -> bool {
        let left = self.left.checked_sub(value.to_string().len() + 1);
        self.left = left.unwrap_or(self.left);
        self.truncated |= left.is_none();
        left.is_some()
    }

    /// The first items, as far as they fit.
    pub(super) fn fill(
        &mut self,
        items: impl IntoIterator<Item = Result<Value, Error>>,
    ) -> Result<Vec<Value>, Error> {
        let fits = |item: &Result<Value, Error>| item.as_ref().map_or(true, |it| self.admits(it));
        items.into_iter().take_while(fits).collect()
    }

    /// Charges `value` to the budget, and fails if it does not fit. For values that cannot be
    /// truncated.
    pub(super) fn whole(&mut self, value: Value) -> Result<Value, Error> {
        if self.admits(&value) {
            return Ok(value);
        }
        let message = format!("the result is larger than max_bytes ({})", self.left);
        let error = ToolError::new(ErrorCode::LimitExceeded, message);
        Err(error
            .hint("an admin can raise the target's max_bytes")
            .into())
    }
}

/// Removes the fields of an object that are null. A model pays for each.
pub(super) fn compact(mut value: Value) -> Value {
    if let Value::Object(fields) = &mut value {
        fields.retain(|_, field| !field.is_null());
    }
    value
}
