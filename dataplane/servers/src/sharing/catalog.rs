//! Judges a database's stored code, and from that each statement. Pure functions, without I/O.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use quorumsql_config::Protocol;
use quorumsql_wire::sql::{
    DYNAMIC_SQL_CALL, DefinedRoutine, Definition, Effects, NameKey, Names, StatementClass,
    StatementFacts,
};

use super::dependents::Dependents;
use super::graph::Graph;
use super::object::{CodeEffects, Object, Runs, routine_key};
use super::reach::{Reach, Reached};
use super::{LifelongPin, may_add_code};
use crate::pins;

/// The findings for one MySQL schema or one PostgreSQL database.
#[derive(Clone, Debug, Default)]
pub(super) struct Schema {
    /// The name as the server spells it.
    pub(super) name: String,
    /// The objects that pin sessions or put a setting's value into plans, each with its reason.
    pub(super) objects: BTreeSet<String>,
    pub(super) routines: BTreeSet<String>,
    pub(super) lifelong: BTreeSet<LifelongPin>,
    /// Why the list of objects may be incomplete, and how to fix that.
    pub(super) problem: Option<String>,
}

/// Where a catalog comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Source {
    /// No server has answered yet. Such a catalog pins nobody, and clears nobody: each connection
    /// stays in its session's [`Hold`](super::Hold), where the first verdict judges its statements.
    #[default]
    NeverRead,
    /// The accounts lack a grant. Sessions share connections on trust, but each call pins.
    NotGranted,
    /// A server has listed its code, so the catalog has every routine that a client can call.
    Read,
}

/// The stored code of a database, reduced to its effects on sessions.
#[derive(Debug, Default)]
pub struct Catalog {
    routines: HashMap<Box<str>, CodeEffects>,
    /// The routines that pin sessions, each with its label and reason.
    routine_causes: HashMap<Box<str>, String>,
    /// The code that statements run without calling it.
    reach: Reach,
    /// The routines with effects, by name. DDL can use a routine in a default or view that the
    /// catalog never shows, because the object is temporary or its transaction is still open.
    routines_by_name: Reach,
    /// The objects in `reach` that pin sessions, by their index, each with its label and reason.
    implicit_causes: HashMap<u32, String>,
    /// The labels of the objects in `reach` that run dynamic SQL, by their index.
    dynamic_labels: HashMap<u32, String>,
    /// The label of a routine whose state the server can neither show nor reset.
    hiding_routine: Option<String>,
    /// PostgreSQL: the types that lead to code with effects.
    pub(super) types: BTreeSet<u32>,
    /// PostgreSQL: the functions with effects.
    pub(super) functions: BTreeSet<u32>,
    pub(super) dependents: Dependents,
    /// MySQL: all schemas of the server. `schemas` has only those that have been read.
    pub(super) listed: HashSet<NameKey>,
    /// A cached plan may contain the value of a setting.
    freezes_settings: bool,
    /// A trigger or default reads the session's last generated id, as `lastval()` does.
    reads_numbers: bool,
    /// PostgreSQL: a sequence has `CACHE` above 1.
    pub(super) has_cached_sequence: bool,
    pub(super) source: Source,
    /// MySQL: the monitor sees all objects, so the catalog is valid for all users.
    pub(super) is_for_everybody: bool,
    pub(super) account: String,
    pub(super) schemas: BTreeMap<Box<str>, Schema>,
}

/// What is known of a called name that a catalog lacks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MissingName {
    /// Nobody has looked for the routine.
    Unasked,
    /// A read will look for the routine, and its verdict judges the call again.
    Asked,
    /// The catalog was read again since, so the name is a built-in function or a keyword.
    Absent,
}

/// The possible effects of the stored code that a statement runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Judgement {
    /// The reason for which the statement pins its session, if it does.
    pub pin: Option<&'static str>,
    /// The statement calls a routine that may write, may read the last generated id, or is unknown.
    pub calls_write: bool,
    /// The statement's stored code may read the session's last generated id.
    pub reads_numbers: bool,
    /// The statement may define custom settings.
    pub names_settings: bool,
    /// The statement may set a parameter for the rest of the transaction.
    pub sets_locally: bool,
    /// The statement may run dynamic SQL, so the server is asked what the transaction has left.
    pub asks: bool,
}

impl Judgement {
    /// Combines the judgements of two statements.
    pub fn with(self, other: Self) -> Self {
        Self {
            pin: self.pin.or(other.pin),
            calls_write: self.calls_write || other.calls_write,
            reads_numbers: self.reads_numbers || other.reads_numbers,
            sets_locally: self.sets_locally || other.sets_locally,
            names_settings: self.names_settings || other.names_settings,
            asks: self.asks || other.asks,
        }
    }

    /// Adds the effects of code that runs implicitly.
    fn with_implicit(self, Reached { effects, .. }: Reached) -> Self {
        Self {
            pin: effects.pins().then_some(pins::STORED_CODE).or(self.pin),
            calls_write: self.calls_write,
            reads_numbers: self.reads_numbers || effects.may_read_numbers(),
            names_settings: self.names_settings || effects.names_settings,
            sets_locally: self.sets_locally || effects.sets_locally,
            asks: self.asks || effects.asks,
        }
    }
}

impl Catalog {
    /// Judges all objects. `schemas` supplies the names and problems of the schemas.
    pub(super) fn new(
        protocol: Protocol,
        objects: &[Object],
        schemas: BTreeMap<Box<str>, Schema>,
    ) -> Self {
        let graph = Graph::new(protocol, objects);
        let mut catalog = Self {
            source: Source::Read,
            schemas,
            ..Self::default()
        };
        for index in 0..objects.len() {
            catalog.note_object(&graph, index);
        }
        if protocol == Protocol::Pgsql {
            let of_block = CodeEffects {
                writes: true,
                sets_locally: true,
                asks: true,
                ..CodeEffects::default()
            };
            catalog.routines.insert(DYNAMIC_SQL_CALL.into(), of_block);
        }
        catalog.reach = graph.reach;
        catalog
    }

    fn note_object(&mut self, graph: &Graph<'_>, index: usize) {
        let (object, effects) = (&graph.objects[index], graph.effects[index]);
        let schema = self.schemas.entry(object.schema.clone()).or_default();
        let told = (graph.reasons[index].as_ref()).map(|why| format!("{}: {why}", object.label));
        let lifelong = graph.reasons[index].clone().map(|reason| LifelongPin {
            object: object.label.clone(),
            reason,
            remedy: "change the code, or add a query rule with multiplex=2 if it leaves no state",
        });
        schema.lifelong.extend(lifelong);
        if object.code.hides_state {
            self.hiding_routine
                .get_or_insert_with(|| object.label.clone());
        }
        if effects.implicit() != CodeEffects::default() {
            self.types.extend(&object.types);
            self.functions.extend(&object.oids);
        }
        if let Some(key) = &object.key {
            let known = self.routines.entry(key.clone()).or_default();
            *known = known.with(effects);
            let reached = Reached {
                effects: effects.implicit(),
                ..Reached::default()
            };
            (self.routines_by_name).add(&object.schema, &object.behind, Runs::Always, reached);
            schema.routines.extend(told.clone());
            (self.routine_causes).extend(told.clone().map(|told| (key.clone(), told)));
        }
        if object.is_immutable && effects.reads_settings {
            self.freezes_settings = true;
            schema.objects.insert(format!(
                "{}: is IMMUTABLE and reads a setting",
                object.label
            ));
        }
        if object.runs.is_some() {
            self.reads_numbers |= effects.reads_numbers;
            let label = effects.asks.then(|| object.label.clone());
            (self.dynamic_labels).extend(u32::try_from(index).ok().zip(label));
            schema.objects.extend(told.clone());
            (self.implicit_causes).extend(u32::try_from(index).ok().zip(told));
        }
    }

    /// The catalog to use once the server refuses to show its code: the findings stay, but nothing
    /// counts as verified.
    pub(super) fn without_proofs(&self) -> Self {
        Self {
            routines: HashMap::new(),
            routine_causes: HashMap::new(),
            reach: self.reach.without_names(),
            routines_by_name: Reach::default(),
            implicit_causes: self.implicit_causes.clone(),
            hiding_routine: self.hiding_routine.clone(),
            types: BTreeSet::new(),
            functions: BTreeSet::new(),
            dependents: Dependents::default(),
            listed: HashSet::new(),
            dynamic_labels: self.dynamic_labels.clone(),
            source: Source::NotGranted,
            account: self.account.clone(),
            schemas: self.schemas.clone(),
            ..*self
        }
    }

    /// The verdict on the schema with this key, as `stats_*_sharing` shows it: the worst that can
    /// happen to a statement there.
    pub(super) fn verdict(&self, schema: &str) -> &'static str {
        match self.reach.pins(schema) {
            Some(Runs::Always) => "kept",
            Some(Runs::OnWrite) => "kept after a write",
            _ if self.is_never_read() => "never read",
            _ if !self.is_verified(schema) => "not verified",
            _ if self.freezes_settings => "plans discarded",
            Some(Runs::OnDdl) => "kept after DDL",
            None => "shared",
        }
    }

    /// Whether this catalog finds state that connections shared under `older` may already hold.
    /// A new routine counts only if its name is among the `missed`: any other call has waited for it.
    pub(super) fn is_stricter_than(&self, older: &Self, missed: &Names) -> bool {
        let was_missed = |key: &str| {
            (missed.keys()).is_none_or(|keys| keys.contains(&NameKey::of(key.as_bytes())))
        };
        let is_worse = |(key, now): (&str, &CodeEffects)| match older.routines.get(key) {
            Some(before) => now.exceed(*before),
            None => now.exceed(CodeEffects::default()) && was_missed(key),
        };
        self.reach.exceeds(&older.reach)
            || self.routines.iter().any(|(key, now)| is_worse((key, now)))
    }

    /// Whether a MySQL schema is unverified that `older` has verified, or has not read.
    pub(super) fn sees_less_than(&self, older: &Self) -> bool {
        let is_unverified = |schema: &Schema| schema.problem.is_some();
        (self.schemas.iter()).any(|(key, schema)| {
            is_unverified(schema) && !older.schemas.get(key).is_some_and(is_unverified)
        })
    }

    /// Whether dynamic SQL may call a routine whose state the server can neither show nor reset.
    pub fn may_hide_state(&self) -> bool {
        self.hiding_routine.is_some() || self.source == Source::NotGranted
    }

    /// Whether some read in `schema` pins its session without calling a routine. Transactions there
    /// must begin on the writer, because a session that is pinned to a reader cannot write.
    #[inline]
    pub fn reads_may_pin(&self, schema: &str) -> bool {
        !self.has_no_hidden_code() && self.reach.pins(&schema_key(schema)) == Some(Runs::Always)
    }

    /// Whether this MySQL schema has been read, or needs no read. `schema` is its name in lower case.
    pub fn covers(&self, schema: &str) -> bool {
        !self.is_never_read()
            && (self.schemas.contains_key(schema)
                || !self.listed.contains(&NameKey::of(schema.as_bytes())))
    }

    /// Whether no MySQL schema that a statement names is known to have code that the accounts cannot see.
    pub fn hides_nothing(&self, schema: &str, facts: &StatementFacts) -> bool {
        let schema = schema_key(schema);
        let names = facts
            .qualifiers
            .iter()
            .map(|name| &**name)
            .chain([&*schema]);
        self.source != Source::NotGranted
            && names
                .filter_map(|name| self.schemas.get(name))
                .all(|known| known.problem.is_none())
    }

    /// Whether all objects of this schema are known. `schema` is its name in lower case.
    pub fn is_verified(&self, schema: &str) -> bool {
        self.is_read()
            && self
                .schemas
                .get(schema)
                .is_some_and(|schema| schema.problem.is_none())
    }

    /// Whether the catalog was read from a server, and so knows all callable routines.
    #[inline]
    pub fn is_read(&self) -> bool {
        self.source == Source::Read
    }

    /// Whether no server has shown the catalog yet, nor refused it for lack of a grant.
    #[inline]
    pub fn is_never_read(&self) -> bool {
        self.source == Source::NeverRead
    }

    /// Whether all objects are known, and only explicitly called routines can leave state.
    pub(super) fn is_harmless(&self) -> bool {
        let is_complete = self.schemas.values().all(|schema| schema.problem.is_none());
        self.is_read() && is_complete && self.has_no_hidden_code()
    }

    /// Whether a cached plan may contain the value of a setting.
    pub fn may_freeze_settings(&self) -> bool {
        self.freezes_settings || self.is_never_read()
    }

    /// Whether implicitly run code may read the session's last generated id.
    pub fn may_read_last_id(&self) -> bool {
        self.reads_numbers || !self.is_read()
    }

    /// Whether `DISCARD SEQUENCES` is known to waste numbers, because a sequence has a cache.
    #[inline]
    pub fn has_cached_sequence(&self) -> bool {
        self.has_cached_sequence && self.is_read()
    }

    /// Whether any code has effects on the sessions that run it.
    pub(super) fn has_effects(&self) -> bool {
        !self.has_no_hidden_code() || !self.functions.is_empty() || self.freezes_settings
    }

    /// Whether a text with these `names` may run implicit code that has effects.
    pub(super) fn leads_to_effects(&self, schemas: (&str, &[Box<str>]), names: &Names) -> bool {
        self.reach.of(schemas, names, Runs::OnDdl).effects != CodeEffects::default()
    }

    /// Whether no verdict of this catalog can be too lenient after PostgreSQL DDL.
    pub(super) fn outlasts(&self, ddl: &Definition) -> bool {
        let effects_of = |name: &str| self.routines.get(name).copied().unwrap_or_default();
        let is_known =
            |name: &str| !self.lacks(name) || ddl.routines.iter().any(|new| *new.name == *name);
        // Callers are routed and planned by what the catalog knows of the routine's name.
        let is_foreseen = |new: &DefinedRoutine| {
            let known = effects_of(&new.name);
            let called = || new.calls.iter().map(|name| effects_of(name));
            let writes = new.writes || called().any(|effects| effects.writes);
            let reads_settings =
                new.reads_settings || called().any(|effects| effects.reads_settings);
            (known.writes || !writes)
                && (known.reads_settings && !new.is_immutable || !reads_settings)
        };
        !ddl.may_have_effects
            && !self.leads_to_effects(("", &[]), &ddl.sources)
            && (ddl.calls.iter()).all(|name| effects_of(name).implicit() == CodeEffects::default())
            && ddl.trigger_functions.iter().all(|name| is_known(name))
            && ddl.routines.iter().all(is_foreseen)
    }

    /// Whether the catalog has no routine with this key.
    pub(super) fn lacks(&self, key: &str) -> bool {
        !self.routines.contains_key(key)
    }

    /// Judges the routines that a statement calls.
    pub fn judge_calls(
        &self,
        protocol: Protocol,
        schema: &str,
        facts: &StatementFacts,
        missing: impl Fn(&str) -> MissingName,
    ) -> Judgement {
        let unproved = CodeEffects {
            keeps: true,
            writes: true,
            ..CodeEffects::default()
        };
        // A pin would outlast the verdict, which judges the call again.
        let deferred = CodeEffects {
            writes: true,
            reads_numbers: true,
            sets_locally: true,
            ..CodeEffects::default()
        };
        let sets = facts.sets.as_deref();
        // An earlier statement in the same text may define the routine or change the schema.
        let is_plain = matches!(
            facts.class,
            StatementClass::Read | StatementClass::LockingRead | StatementClass::Write
        ) || !facts.has_ddl
            && (protocol == Protocol::Pgsql
                || sets.is_some_and(|sets| !sets.has_use())
                    && !facts.effects.contains(Effects::EXECUTE_TEXT));
        let is_sure = (is_plain || facts.statements == 1)
            && !facts.calls.is_empty()
            && !facts.effects.contains(Effects::DEFINES_FUNCTION);
        let of_name = |name: &str| {
            let key = routine_key(protocol, schema, name);
            // These calls are never built-in, so a missing routine is one that the account cannot
            // see.
            let must_exist = name.is_empty()
                || protocol == Protocol::Mysql
                    && (facts.class == StatementClass::Call
                        || sets.is_some_and(|sets| sets.has_call())
                        || name.contains('.')
                        || name.starts_with("service_get_"));
            match self.routines.get(&key) {
                Some(effects) => *effects,
                None if self.is_never_read() || missing(&key) == MissingName::Asked => deferred,
                None if self.is_read() && !must_exist && missing(&key) == MissingName::Absent => {
                    CodeEffects::default()
                }
                None => unproved,
            }
        };
        let first = if is_sure {
            CodeEffects::default()
        } else {
            unproved
        };
        let effects = facts
            .calls
            .iter()
            .fold(first, |all, name| all.with(of_name(name)));
        Judgement {
            pin: (effects.keeps_implicitly.then_some(pins::STORED_CODE))
                .or(effects.keeps.then_some(pins::ROUTINE)),
            calls_write: effects.pins() || effects.writes || effects.reads_numbers,
            reads_numbers: effects.may_read_numbers(),
            names_settings: effects.names_settings,
            sets_locally: effects.sets_locally,
            asks: effects.asks,
        }
    }

    /// Adds the code that a statement in `schema` runs implicitly, such as triggers and views, to
    /// `calls`, the result of [`Self::judge_calls`].
    #[inline]
    pub fn judge(&self, schema: &str, facts: &StatementFacts, calls: Judgement) -> Judgement {
        if self.has_no_hidden_code() {
            return calls;
        }
        calls.with_implicit(self.reached(schema, facts))
    }

    /// Like [`Self::judge`], for the code that PostgreSQL may run while it only plans a statement
    /// with these names: views, policies, and code that no name reveals.
    #[inline]
    pub fn judge_plan(&self, names: &Names, calls: Judgement) -> Judgement {
        if self.has_no_hidden_code() {
            return calls;
        }
        calls.with_implicit(self.reach.of(("", &[]), names, Runs::Always))
    }

    fn reached(&self, schema: &str, facts: &StatementFacts) -> Reached {
        let schema = schema_key(schema);
        let of = |reach: &Reach, runs| reach.of((&schema, &facts.qualifiers), &facts.names, runs);
        let reached = of(&self.reach, runs_in(facts));
        if facts.has_ddl && self.reach.pins(&schema).is_some() {
            return reached.with(of(&self.routines_by_name, Runs::Always));
        }
        reached
    }

    /// The object for which a statement in `schema` gets the pin `reason`, and what that object
    /// does: "trigger audit on orders: changes a setting". Called once for each new pin.
    #[cold]
    pub fn cause(
        &self,
        protocol: Protocol,
        schema: &str,
        facts: &StatementFacts,
        reason: &str,
    ) -> Option<String> {
        if reason == pins::DYNAMIC_SQL {
            return self.dynamic_cause(facts);
        }
        let implicit = (self.reached(schema, facts).cause).filter(|_| reason != pins::ROUTINE);
        let mut keys = (facts.calls.iter()).map(|name| routine_key(protocol, schema, name));
        implicit
            .and_then(|index| self.implicit_causes.get(&index))
            .or_else(|| keys.find_map(|key| self.routine_causes.get(&key)))
            .cloned()
    }

    fn dynamic_cause(&self, facts: &StatementFacts) -> Option<String> {
        let asks = |name: &str| self.routines.get(name).is_some_and(|effects| effects.asks);
        let label = match facts.calls.iter().find(|name| asks(name)) {
            Some(name) if &**name == DYNAMIC_SQL_CALL => "DO block".into(),
            Some(name) => format!("function {name}"),
            None => self
                .dynamic_labels
                .get(&self.reached("", facts).dynamic?)?
                .clone(),
        };
        Some(match &self.hiding_routine {
            Some(hiding) => format!("{label}: runs dynamic SQL, which may call {hiding}"),
            None => format!("{label}: runs dynamic SQL"),
        })
    }

    /// Whether only explicitly called routines can leave state.
    #[inline]
    pub(super) fn has_no_hidden_code(&self) -> bool {
        self.reach.is_empty()
    }
}

/// The narrowest level of [`Runs`] that includes this statement.
fn runs_in(facts: &StatementFacts) -> Runs {
    match facts.class {
        StatementClass::Ddl | StatementClass::Other
            if may_add_code(Protocol::Pgsql, facts) || facts.verb() == "REFRESH" =>
        {
            Runs::OnDdl
        }
        // Such as `BEGIN; SELECT …`.
        StatementClass::Other
            if facts.statements > 1
                && !facts.writes
                && !facts.effects.contains(Effects::EXECUTE_TEXT) =>
        {
            Runs::Always
        }
        StatementClass::Ddl
        | StatementClass::Other
        | StatementClass::Write
        | StatementClass::Call => Runs::OnWrite,
        _ => Runs::Always,
    }
}

/// A schema's name in lower case, without an allocation for most names.
fn schema_key(name: &str) -> Cow<'_, str> {
    if (name.bytes()).all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
        name.into()
    } else {
        name.to_lowercase().into()
    }
}
