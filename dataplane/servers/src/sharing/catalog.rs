//! Judges a database's stored code, and from that each statement. Pure functions, without I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use quorumsql_config::Protocol;
use quorumsql_wire::sql::{Code, Effects, StatementClass, StatementFacts};

use super::may_add_code;
use crate::pins;

/// The statements that run an object implicitly, as a write runs a trigger. Each variant includes
/// the statements of those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Runs {
    OnDdl,
    OnWrite,
    Always,
}

/// A database object that contains code: a routine, trigger, view, policy, default or the like.
#[derive(Clone, Debug, Default)]
pub(super) struct Object {
    /// MySQL: the object's schema in lower case. Empty for PostgreSQL, whose databases are judged
    /// as a whole.
    pub(super) schema: Box<str>,
    /// The object's kind and name, for the operator.
    pub(super) label: String,
    /// A routine's name, as [`routine_key`] spells it.
    pub(super) key: Option<Box<str>>,
    pub(super) runs: Option<Runs>,
    /// PostgreSQL evaluates a call of the function once and keeps the value in the plan.
    pub(super) is_immutable: bool,
    /// The names in its `calls` are spelled by [`routine_key`].
    pub(super) code: Code,
}

/// The effects of an object's code, including the routines that it calls. See [`Code`] for the
/// fields.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct CodeEffects {
    keeps: bool,
    writes: bool,
    reads_settings: bool,
    reads_numbers: bool,
    names_settings: bool,
    sets_locally: bool,
    asks: bool,
}

impl CodeEffects {
    fn of(code: &Code) -> Self {
        Self {
            keeps: code.keeps.is_some(),
            writes: code.writes,
            reads_settings: code.reads_settings,
            reads_numbers: code.reads_numbers,
            names_settings: code.names_settings,
            sets_locally: code.sets_locally,
            asks: code.is_dynamic,
        }
    }

    fn with(self, other: Self) -> Self {
        Self {
            keeps: self.keeps || other.keeps,
            writes: self.writes || other.writes,
            reads_settings: self.reads_settings || other.reads_settings,
            reads_numbers: self.reads_numbers || other.reads_numbers,
            sets_locally: self.sets_locally || other.sets_locally,
            names_settings: self.names_settings || other.names_settings,
            asks: self.asks || other.asks,
        }
    }
}

/// The findings for one MySQL schema or one PostgreSQL database.
#[derive(Clone, Debug, Default)]
pub(super) struct Schema {
    /// The name as the server spells it.
    pub(super) name: String,
    /// The objects that pin sessions or put a setting's value into plans, each with its reason.
    pub(super) objects: BTreeSet<String>,
    pub(super) routines: BTreeSet<String>,
    /// Why the list of objects may be incomplete, and how to fix that.
    pub(super) problem: Option<String>,
}

/// The stored code of a database, reduced to its effects on sessions.
#[derive(Debug, Default)]
pub struct Catalog {
    routines: HashMap<Box<str>, CodeEffects>,
    /// The routines that pin sessions, each with its label and reason.
    causes: HashMap<Box<str>, String>,
    /// The schemas whose stored code pins sessions, each with the statements that run that code.
    keeps: HashMap<Box<str>, Runs>,
    /// The statements whose implicit code may define a custom setting.
    names_settings: Option<Runs>,
    /// The statements whose implicit code may set a parameter for the transaction.
    sets_locally: Option<Runs>,
    /// The statements whose implicit code may run dynamic SQL.
    asks: Option<Runs>,
    /// A cached plan may contain the value of a setting.
    freezes_settings: bool,
    hides_state: bool,
    /// A trigger or default reads the session's last generated id, as `lastval()` does.
    reads_numbers: bool,
    /// The catalog has been read, so `routines` has every routine that a client can call.
    pub(super) is_read: bool,
    /// MySQL: the monitor sees all objects, so the catalog is valid for all users.
    pub(super) is_for_everybody: bool,
    pub(super) account: String,
    pub(super) schemas: BTreeMap<Box<str>, Schema>,
}

/// The possible effects of the stored code that a statement runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Judgement {
    /// The reason for which the statement pins its session, if it does.
    pub pin: Option<&'static str>,
    /// The statement calls a routine that may write, may read the last generated id, or is unknown.
    pub calls_write: bool,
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
            sets_locally: self.sets_locally || other.sets_locally,
            names_settings: self.names_settings || other.names_settings,
            asks: self.asks || other.asks,
        }
    }
}

/// The catalog's key for the routine that a statement in `schema` calls as `name`.
pub(super) fn routine_key(protocol: Protocol, schema: &str, name: &str) -> Box<str> {
    if protocol == Protocol::Pgsql || name.contains('.') {
        name.into()
    } else {
        format!("{}.{name}", schema.to_lowercase()).into()
    }
}

impl Catalog {
    /// Judges all objects. `schemas` supplies the names and problems of the schemas.
    pub(super) fn new(
        protocol: Protocol,
        objects: &[Object],
        schemas: BTreeMap<Box<str>, Schema>,
    ) -> Self {
        let mut graph = CallGraph::new(objects);
        let mut catalog = Self {
            is_read: true,
            hides_state: objects.iter().any(|object| object.code.hides_state),
            schemas,
            ..Self::default()
        };
        graph.spread((0..objects.len()).collect());
        graph.pin_readers_of_ids(protocol);
        catalog.note_objects(&graph);
        // A view or routine that uses a schema inherits the pins of that schema's objects.
        while graph.pin_users_of_schemas(&catalog.keeps) {
            catalog.note_objects(&graph);
        }
        catalog
    }

    fn note_objects(&mut self, graph: &CallGraph<'_>) {
        for ((object, &effects), reason) in
            graph.objects.iter().zip(&graph.effects).zip(&graph.reasons)
        {
            let schema = self.schemas.entry(object.schema.clone()).or_default();
            let told = reason
                .as_ref()
                .map(|reason| format!("{}: {reason}", object.label));
            if let Some(key) = &object.key {
                let known = self.routines.entry(key.clone()).or_default();
                *known = known.with(effects);
                schema.routines.extend(told.clone());
                self.causes
                    .extend(told.clone().map(|told| (key.clone(), told)));
            }
            if object.is_immutable && effects.reads_settings {
                self.freezes_settings = true;
                schema.objects.insert(format!(
                    "{}: is IMMUTABLE and reads a setting",
                    object.label
                ));
            }
            let Some(runs) = object.runs else { continue };
            self.reads_numbers |= effects.reads_numbers;
            self.names_settings = self
                .names_settings
                .max(effects.names_settings.then_some(runs));
            self.sets_locally = self.sets_locally.max(effects.sets_locally.then_some(runs));
            self.asks = self.asks.max(effects.asks.then_some(runs));
            if effects.keeps {
                let known = self.keeps.entry(object.schema.clone()).or_insert(runs);
                *known = runs.max(*known);
                schema.objects.extend(told);
            }
        }
    }

    /// The catalog to use once the server refuses to show its code: the findings stay, but nothing
    /// counts as verified.
    pub(super) fn without_proofs(&self) -> Self {
        Self {
            routines: HashMap::new(),
            causes: HashMap::new(),
            keeps: self.keeps.clone(),
            is_read: false,
            account: self.account.clone(),
            schemas: self.schemas.clone(),
            ..*self
        }
    }

    /// Whether all objects are known of the schema with this key (its name in lower case).
    pub fn is_verified(&self, schema: &str) -> bool {
        self.is_read
            && self
                .schemas
                .get(schema)
                .is_some_and(|schema| schema.problem.is_none())
    }

    /// The verdict on the schema with this key, as `stats_*_sharing` shows it.
    pub(super) fn verdict(&self, schema: &str) -> &'static str {
        match self.keeps.get(schema) {
            Some(Runs::Always) => "kept",
            Some(Runs::OnWrite) => "kept after a write",
            _ if !self.is_verified(schema) => "not verified",
            _ if self.freezes_settings => "plans discarded",
            Some(Runs::OnDdl) => "kept after DDL",
            None => "shared",
        }
    }

    /// Whether this catalog finds state that connections shared under `older` may already hold.
    pub(super) fn is_stricter_than(&self, older: &Self) -> bool {
        let is_worse = |key: &str, now: &CodeEffects| {
            older.routines.get(key).is_some_and(|before| {
                now.keeps && !before.keeps
                    || now.names_settings && !before.names_settings
                    || now.asks && !before.asks
            })
        };
        self.keeps
            .iter()
            .any(|(schema, runs)| older.keeps.get(schema) < Some(runs))
            || self.names_settings > older.names_settings
            || self.asks > older.asks
            || self.routines.iter().any(|(key, now)| is_worse(key, now))
    }

    /// Whether the catalog was read from a server, and so knows all callable routines.
    pub fn is_read(&self) -> bool {
        self.is_read
    }

    /// Whether some routine leaves state that can be neither asked for nor reset.
    pub fn may_hide_state(&self) -> bool {
        self.hides_state
    }

    /// Whether a cached plan may contain the value of a setting.
    pub fn may_freeze_settings(&self) -> bool {
        self.freezes_settings
    }

    /// Whether implicitly run code may read the session's last generated id.
    pub fn may_read_last_id(&self) -> bool {
        self.reads_numbers || !self.is_read
    }

    /// Whether the catalog has no routine with this key.
    pub(super) fn lacks(&self, key: &str) -> bool {
        !self.routines.contains_key(key)
    }

    /// Judges the routines that a statement calls.
    ///
    /// `is_absent` says that the catalog was read again after a name was first missed. The name is
    /// then a built-in function or a keyword.
    pub fn judge_calls(
        &self,
        protocol: Protocol,
        schema: &str,
        facts: &StatementFacts,
        is_absent: impl Fn(&str) -> bool,
    ) -> Judgement {
        let unproved = CodeEffects {
            keeps: true,
            writes: true,
            ..CodeEffects::default()
        };
        // An earlier statement in the same text may define the routine or change the schema.
        let is_plain = matches!(
            facts.class,
            StatementClass::Read | StatementClass::LockingRead | StatementClass::Write
        );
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
                        || name.contains('.')
                        || name.starts_with("service_get_"));
            match self.routines.get(&key) {
                Some(effects) => *effects,
                None if self.is_read && !must_exist && is_absent(&key) => CodeEffects::default(),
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
            pin: effects.keeps.then_some(pins::ROUTINE),
            calls_write: effects.keeps || effects.writes || effects.reads_numbers,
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
        self.judge_objects(schema, runs_in(facts), &facts.qualifiers, calls)
    }

    /// Like [`Self::judge`], for the code that any statement in a PostgreSQL database may run, even
    /// one that is only planned.
    #[inline]
    pub fn judge_any(&self, calls: Judgement) -> Judgement {
        if self.has_no_hidden_code() {
            return calls;
        }
        self.judge_objects("", Runs::Always, &[], calls)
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
        if reason == pins::ROUTINE {
            let mut keys = facts
                .calls
                .iter()
                .map(|name| routine_key(protocol, schema, name));
            return keys.find_map(|key| self.causes.get(&key).cloned());
        }
        let own = schema.to_lowercase();
        std::iter::once(own.as_str())
            .chain(facts.qualifiers.iter().map(|name| &**name))
            .filter(|name| self.keeps.contains_key(*name))
            .find_map(|name| self.schemas.get(name)?.objects.first().cloned())
    }

    /// Whether only explicitly called routines can leave state.
    #[inline]
    pub(super) fn has_no_hidden_code(&self) -> bool {
        self.keeps.is_empty()
            && self.names_settings.is_none()
            && self.sets_locally.is_none()
            && self.asks.is_none()
    }

    fn judge_objects(
        &self,
        schema: &str,
        runs: Runs,
        qualifiers: &[Box<str>],
        calls: Judgement,
    ) -> Judgement {
        let needed = Some(if calls.calls_write {
            runs.min(Runs::OnWrite)
        } else {
            runs
        });
        let of_qualifier = |name: &str| match name {
            "" => self.keeps.values().copied().max(),
            name => self.keeps.get(name).copied(),
        };
        let keeps = self.keeps.get(&*schema.to_lowercase()).copied() >= needed
            || qualifiers.iter().any(|name| of_qualifier(name) >= needed);
        Judgement {
            pin: keeps.then_some(pins::STORED_CODE).or(calls.pin),
            names_settings: calls.names_settings || self.names_settings >= needed,
            sets_locally: calls.sets_locally || self.sets_locally >= needed,
            asks: calls.asks || self.asks >= needed,
            ..calls
        }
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

/// The call graph of the objects. `effects` and `reasons` are indexed like `objects`.
struct CallGraph<'o> {
    objects: &'o [Object],
    callers: HashMap<&'o str, Vec<usize>>,
    effects: Vec<CodeEffects>,
    /// Why each object pins a session, if the reason is useful to the operator.
    reasons: Vec<Option<String>>,
}

impl<'o> CallGraph<'o> {
    fn new(objects: &'o [Object]) -> Self {
        let mut callers: HashMap<&str, Vec<usize>> = HashMap::new();
        for (index, object) in objects.iter().enumerate() {
            for name in &object.code.calls {
                callers.entry(name).or_default().push(index);
            }
        }
        Self {
            objects,
            callers,
            effects: objects
                .iter()
                .map(|object| CodeEffects::of(&object.code))
                .collect(),
            reasons: objects
                .iter()
                .map(|object| object.code.keeps.map(str::to_owned))
                .collect(),
        }
    }

    /// Propagates the effects of the `changed` objects to their direct and indirect callers.
    fn spread(&mut self, mut changed: Vec<usize>) {
        while let Some(called) = changed.pop() {
            let object = &self.objects[called];
            let callers = object.key.as_deref().and_then(|key| self.callers.get(key));
            for &caller in callers.into_iter().flatten() {
                let before = self.effects[caller];
                self.effects[caller] = before.with(self.effects[called]);
                if self.effects[caller].keeps && !before.keeps && self.reasons[called].is_some() {
                    self.reasons[caller] = Some(format!("calls {}", object.label));
                }
                if self.effects[caller] != before {
                    changed.push(caller);
                }
            }
        }
    }

    /// Makes implicitly run objects pin if they read the last generated id, because that id follows
    /// a session to another connection only when a statement's text asks for it.
    ///
    /// A PostgreSQL trigger that writes is exempt: it reads an id that it generated itself, and is
    /// never shown another client's.
    fn pin_readers_of_ids(&mut self, protocol: Protocol) {
        for (index, object) in self.objects.iter().enumerate() {
            let effects = &mut self.effects[index];
            let is_own =
                protocol == Protocol::Pgsql && object.runs < Some(Runs::Always) && effects.writes;
            if object.runs.is_some() && effects.reads_numbers && !is_own && !effects.keeps {
                effects.keeps = true;
                self.reasons[index] = Some("reads the session's last generated id".into());
            }
        }
    }

    /// Makes objects pin that run the code of a schema in `keeps`. Returns whether any object
    /// changed.
    fn pin_users_of_schemas(&mut self, keeps: &HashMap<Box<str>, Runs>) -> bool {
        let mut changed = Vec::new();
        for (index, object) in self.objects.iter().enumerate() {
            let effects = &mut self.effects[index];
            let needed = if effects.writes {
                Runs::OnWrite
            } else {
                Runs::Always
            };
            let mut schemas = std::iter::once(&object.schema).chain(&object.code.qualifiers);
            let reached = schemas.find(|schema| keeps.get(*schema) >= Some(&needed));
            if let Some(schema) = reached.filter(|_| !effects.keeps) {
                effects.keeps = true;
                self.reasons[index] =
                    (*schema != object.schema).then(|| format!("uses schema {schema}"));
                changed.push(index);
            }
        }
        let has_changed = !changed.is_empty();
        self.spread(changed);
        has_changed
    }
}
