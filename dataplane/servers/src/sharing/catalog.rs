//! Judges a database's stored code, and from that each statement. Pure functions, without I/O.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use quorumsql_config::Protocol;
use quorumsql_wire::sql::StatementClass::{Call, Ddl, LockingRead, Other, Read, Write};
use quorumsql_wire::sql::{
    Code, CodeEffects, DefinedRoutine, Definition, Effects, Lifelong, NameKey, Names, Risk,
    StatementFacts, Suspect, Suspects, note_pgsql_call,
};

use super::dependents::Dependents;
use super::graph::{self, Node};
use super::object::{Object, Runs, routine_key};
use super::reach::{Reach, Reached};
use super::{LifelongPin, may_add_code};

/// The findings for one MySQL schema or one PostgreSQL database.
#[derive(Clone, Debug, Default)]
pub(super) struct Schema {
    /// The name as the server spells it.
    pub(super) name: String,
    /// The objects that may pin sessions or put a setting's value into plans, each with its reason.
    pub(super) objects: BTreeSet<String>,
    pub(super) routines: BTreeSet<String>,
    pub(super) lifelong: BTreeSet<LifelongPin>,
    /// Why the list of objects may be incomplete, and how to fix that.
    pub(super) problem: Option<String>,
    /// MySQL: why a trigger may be hidden although the grants say otherwise, and how to fix that.
    /// Writes then cost a reset, but reads are trusted.
    pub(super) uncertain_grant: Option<String>,
    /// The state that a function may leave, and that no question shows without its name. Dynamic SQL
    /// may call any function.
    callable: Suspects,
    /// PostgreSQL: a function computes the name of a setting.
    has_unnamed_setting: bool,
}

impl Schema {
    /// Why connections are reset for code that may not exist, with the GRANT that ends this.
    pub(super) fn missing_grant(&self) -> Option<&str> {
        self.problem.as_deref().or(self.uncertain_grant.as_deref())
    }
}

/// Where a catalog comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum CatalogSource {
    /// No server has answered yet. Such a catalog pins nobody, and clears nobody: each connection
    /// stays in its session's [`Hold`](super::Hold), where the first verdict judges its statements.
    #[default]
    NeverRead,
    /// The accounts lack a grant. Each statement needs a reset, and each call pins.
    NotGranted,
    /// A server has listed its code, so the catalog has every routine that a client can call.
    Read,
}

/// The stored code of a database, reduced to its effects on sessions.
#[derive(Debug, Default)]
pub struct Catalog {
    routines: HashMap<Box<str>, Reached>,
    /// The code that statements run without calling it.
    reach: Reach,
    /// The routines with effects, by name. DDL can use a routine in a default or view that the
    /// catalog never shows, because the object is temporary or its transaction is still open.
    routines_by_name: Reach,
    /// The objects that may leave state, by their index, each with its label and reason.
    causes: HashMap<usize, String>,
    /// A routine has state that the server can neither show nor reset.
    has_hiding_routine: bool,
    /// PostgreSQL: the types that lead to code with effects.
    pub(super) types: BTreeSet<u32>,
    /// PostgreSQL: the functions with effects.
    pub(super) functions: BTreeSet<u32>,
    pub(super) dependents: Dependents,
    /// PostgreSQL: the names that lead to code which the server may build into a plan. `None` if any
    /// statement may reach such code.
    pub(super) planned_code: Option<HashSet<NameKey>>,
    /// MySQL: all schemas of the server. `schemas` has only those that have been read.
    pub(super) listed: HashSet<NameKey>,
    /// Some read may write through a view, a policy or the like.
    has_writing_reads: bool,
    /// A cached plan may contain the value of a setting.
    freezes_settings: bool,
    /// A trigger or default reads the session's last generated id, as `lastval()` does.
    reads_numbers: bool,
    /// PostgreSQL: a trigger or default lists the connection's prepared statements.
    lists_statements: bool,
    /// PostgreSQL: a sequence has `CACHE` above 1, so `DISCARD SEQUENCES` wastes numbers.
    pub(super) has_cached_sequence: bool,
    /// PostgreSQL: the custom settings that the code names.
    pub(super) settings: BTreeSet<Box<str>>,
    /// Whether a server has shown the code.
    pub source: CatalogSource,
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

impl Catalog {
    /// Judges all objects. `schemas` supplies the names and problems of the schemas.
    pub(super) fn new(
        protocol: Protocol,
        objects: &[Object],
        schemas: BTreeMap<Box<str>, Schema>,
    ) -> Self {
        let (nodes, reach) = graph::spread(protocol, objects);
        let mut catalog = Self {
            source: CatalogSource::Read,
            has_hiding_routine: (objects.iter())
                .any(|object| object.code.effects.keeps == Some(Lifelong::Library)),
            reach,
            schemas,
            ..Self::default()
        };
        for (index, node) in nodes.into_iter().enumerate() {
            catalog.note_object(index, node);
        }
        catalog
    }

    fn note_object(&mut self, index: usize, node: Node<'_>) {
        let object = node.object;
        let implicit = Reached {
            effects: node.implicit(),
            cause: None,
        };
        self.has_writing_reads |= implicit.effects.writes;
        let effects = node.effects;
        let reason = node.reason;
        let lifelong = effects.lifelong();
        let label = &object.label;
        let cause = reason.as_ref().map(|why| format!("{label}: {why}"));
        let schema = self.schemas.entry(object.schema.clone()).or_default();
        let mut listed = cause.clone().filter(|_| effects.risk() >= Risk::Explicit);
        if let (Some(lifelong), Some(reason)) = (lifelong, reason) {
            let remedy = lifelong.remedy();
            listed = Some(format!("{label}: {reason}; pins for life: {remedy}"));
            schema.lifelong.insert(LifelongPin {
                object: label.clone(),
                reason,
                remedy,
            });
        }
        self.causes.extend(cause.map(|cause| (index, cause)));
        if implicit.effects != CodeEffects::default() {
            self.types.extend(&object.types);
            self.functions.extend(&object.oids);
        }
        if object.is_immutable && effects.reads_settings {
            self.freezes_settings = true;
            (schema.objects).insert(format!("{label}: is IMMUTABLE and reads a setting"));
        }
        if object.runs.is_some() {
            self.reads_numbers |= effects.reads_numbers;
            self.lists_statements |= effects.lists_statements;
            schema.objects.extend(listed.clone());
        }
        if let Some(key) = &object.key {
            let is_unlisted = |suspect: &&Suspect| match suspect {
                Suspect::Setting(name) => name.contains('.'),
                Suspect::Variable(_) | Suspect::Table { .. } | Suspect::Lock(_) => {
                    !object.is_procedure
                }
                _ => false,
            };
            (schema.callable).extend(effects.suspects.iter().filter(is_unlisted).cloned());
            schema.has_unnamed_setting |= effects.keeps == Some(Lifelong::Setting);
            let cause = Some(index);
            (self.routines.entry(key.clone()).or_default()).add(&Reached { effects, cause });
            (self.routines_by_name).add(object, &object.behind, Runs::Always, &implicit);
            schema.routines.extend(listed);
        }
    }

    /// The catalog to use once the server refuses to show its code: the findings stay, but nothing
    /// counts as verified, and a table may get another name unnoticed.
    pub(super) fn without_proofs(&self) -> Self {
        Self {
            reach: self.reach.clone().without_names(),
            causes: self.causes.clone(),
            freezes_settings: self.freezes_settings,
            source: CatalogSource::NotGranted,
            account: self.account.clone(),
            schemas: self.schemas.clone(),
            ..Self::default()
        }
    }

    /// The verdict on the schema with this key, as `stats_*_sharing` shows it: the worst that can
    /// happen to a statement there.
    pub(super) fn verdict(&self, schema: &str) -> &'static str {
        match self.reach.pins(schema) {
            Some(Runs::Always) => "kept",
            Some(Runs::OnWrite) => "kept after a write",
            _ if self.is_never_read() => "never read",
            _ if !self.is_verified(schema) || self.lacks_grant(schema) => "not verified",
            _ if self.freezes_settings => "plans discarded",
            Some(Runs::OnDdl) => "kept after DDL",
            None => "shared",
        }
    }

    /// Whether this catalog finds state that connections shared under `older` may already hold.
    /// A new routine counts only if its name is among the `missed`: any other call was held for it.
    pub(super) fn is_stricter_than(&self, older: &Self, missed: &Names) -> bool {
        let was_missed = |key: &str| {
            (missed.keys()).is_none_or(|keys| keys.contains(&NameKey::of(key.as_bytes())))
        };
        let mut routines = self.routines.iter();
        self.reach.exceeds(&older.reach)
            || routines.any(|(key, now)| {
                now.effects.exceed(&older.effects_of(key)) && (!older.lacks(key) || was_missed(key))
            })
    }

    /// Whether a MySQL schema is unverified that `older` has verified, or has not read.
    pub(super) fn sees_less_than(&self, older: &Self) -> bool {
        (self.schemas.keys()).any(|key| self.lacks_grant(key) && !older.lacks_grant(key))
    }

    fn lacks_grant(&self, schema: &str) -> bool {
        (self.schemas.get(schema)).is_some_and(|schema| schema.missing_grant().is_some())
    }

    /// Whether the schema with this key has been read, and may have code that no account sees.
    fn has_problem(&self, schema: &str) -> bool {
        (self.schemas.get(schema)).is_some_and(|schema| schema.problem.is_some())
    }

    /// The problem of the first MySQL schema that may have code which no account sees.
    pub(super) fn missing_grant(&self) -> Option<&str> {
        (self.schemas.values()).find_map(Schema::missing_grant)
    }

    /// Whether dynamic SQL may call a routine whose state the server can neither show nor reset.
    pub fn may_hide_state(&self) -> bool {
        self.has_hiding_routine || self.source == CatalogSource::NotGranted
    }

    /// Whether some read in `schema` may pin its session without calling a routine. Transactions there
    /// must begin on the writer, because a session that is pinned to a reader cannot write.
    #[inline]
    pub fn reads_may_pin(&self, schema: &str) -> bool {
        !self.has_no_hidden_code() && self.reach.pins(&schema_key(schema)) == Some(Runs::Always)
    }

    /// Whether a read in `schema` may write through code that it does not call by name.
    #[inline]
    pub(super) fn read_may_write(&self, schema: &str, facts: &StatementFacts) -> bool {
        self.has_writing_reads && self.reached(schema, facts).effects.writes
    }

    /// Whether this MySQL schema has been read, or needs no read. `schema` is its name in lower case.
    pub fn covers(&self, schema: &str) -> bool {
        !self.is_never_read()
            && (self.schemas.contains_key(schema)
                || !self.listed.contains(&NameKey::of(schema.as_bytes())))
    }

    /// Whether no MySQL schema that a statement names is known to have code that the accounts cannot see.
    pub fn hides_nothing(&self, schema: &str, facts: &StatementFacts) -> bool {
        self.source != CatalogSource::NotGranted
            && !self.has_problem(&schema_key(schema))
            && !facts.qualifiers.iter().any(|name| self.has_problem(name))
    }

    /// Whether all objects of this schema are known. `schema` is its name in lower case.
    pub fn is_verified(&self, schema: &str) -> bool {
        self.is_read() && self.schemas.contains_key(schema) && !self.has_problem(schema)
    }

    /// Whether the catalog was read from a server, and so knows all callable routines.
    #[inline]
    pub fn is_read(&self) -> bool {
        self.source == CatalogSource::Read
    }

    /// Whether no server has shown the catalog yet, nor refused it for lack of a grant.
    #[inline]
    pub fn is_never_read(&self) -> bool {
        self.source == CatalogSource::NeverRead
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

    /// Whether the plan of a text with these `names` may contain a policy, the body of an SQL function,
    /// or the result of an IMMUTABLE function. A server does not renew such a plan when a role's
    /// membership changes, when time passes, or when the function would return something else.
    pub fn may_plan_with_code(&self, names: &Names) -> bool {
        match (&self.planned_code, names.keys()) {
            (Some(leading), Some(names)) => names.iter().any(|name| leading.contains(name)),
            _ => true,
        }
    }

    /// Whether implicitly run code may read the session's last generated id.
    pub fn may_read_last_id(&self) -> bool {
        self.reads_numbers || !self.is_read()
    }

    /// Whether code that a PostgreSQL statement runs implicitly may list the prepared statements.
    #[inline]
    pub fn may_list_statements(&self, facts: &StatementFacts) -> bool {
        self.source == CatalogSource::NotGranted
            || self.lists_statements && self.reached("", facts).effects.lists_statements
    }

    /// Whether any code has effects on the sessions that run it.
    pub fn has_effects(&self) -> bool {
        !self.has_no_hidden_code() || !self.functions.is_empty() || self.freezes_settings
    }

    /// Whether a text with these `names` may run implicit code that has effects.
    pub(super) fn leads_to_effects(&self, schemas: (&str, &[Box<str>]), names: &Names) -> bool {
        self.reach.of(schemas, names, Runs::OnDdl).effects != CodeEffects::default()
    }

    /// Whether no verdict of this catalog can be too lenient after PostgreSQL DDL.
    pub(super) fn outlasts(&self, ddl: &Definition) -> bool {
        let is_known =
            |name: &str| !self.lacks(name) || ddl.routines.iter().any(|new| *new.name == *name);
        // Callers are routed and planned by what the catalog knows of the routine's name.
        let is_foreseen = |new: &DefinedRoutine| {
            let known = self.effects_of(&new.name);
            let called = || new.calls.iter().map(|name| self.effects_of(name));
            let writes = new.writes || called().any(|code| code.writes);
            let reads_settings = new.reads_settings || called().any(|code| code.reads_settings);
            (known.writes || !writes)
                && (known.reads_settings && !new.is_immutable || !reads_settings)
        };
        let is_inert = |name| self.effects_of(name).implicit() == CodeEffects::default();
        let writes = |name: &str| {
            let mut builtin = Code::default();
            note_pgsql_call(name, &mut builtin);
            builtin.effects.writes || self.effects_of(name).writes
        };
        let may_reach_effects = ddl.may_reach_all && (self.has_effects() || !self.is_read());
        !ddl.may_have_effects
            && !may_reach_effects
            && !self.leads_to_effects(("", &[]), &ddl.sources)
            && ddl.calls.iter().all(|name| is_inert(name))
            && !ddl.calls_of_reads.iter().any(|name| writes(name))
            && ddl.trigger_functions.iter().all(|name| is_known(name))
            && ddl.routines.iter().all(is_foreseen)
    }

    /// The effects of the routine with this key; none if the catalog lacks it.
    fn effects_of(&self, key: &str) -> CodeEffects {
        self.routines.get(key).cloned().unwrap_or_default().effects
    }

    /// Whether the catalog has no routine with this key.
    pub(super) fn lacks(&self, key: &str) -> bool {
        !self.routines.contains_key(key)
    }

    /// Whether the catalog proves that none of the names that a statement calls is a stored routine.
    pub fn lacks_all(&self, protocol: Protocol, schema: &str, facts: &StatementFacts) -> bool {
        let lacks =
            |name: &str| !name.is_empty() && self.lacks(&routine_key(protocol, schema, name));
        self.is_read() && facts.calls.iter().all(|name| lacks(name))
    }

    /// Judges the routines that a statement calls.
    pub(super) fn judge_calls(
        &self,
        protocol: Protocol,
        schema: &str,
        facts: &StatementFacts,
        missing: impl Fn(&str) -> MissingName,
    ) -> CodeEffects {
        let unproved = CodeEffects::of_unseen_routine();
        // A pin would outlast the verdict, which judges the call again.
        let deferred = CodeEffects {
            writes: true,
            reads_numbers: true,
            reads_settings: true,
            sets_locally: true,
            hides_warnings: true,
            ..CodeEffects::default()
        };
        let sets = facts.sets.as_deref();
        // An earlier statement in the same text may define the routine or change the schema.
        let may_define = match (protocol, &facts.definition) {
            (Protocol::Pgsql, Some(ddl)) => !self.outlasts(ddl),
            (Protocol::Pgsql, None) => false,
            (Protocol::Mysql, _) => {
                facts.has_ddl
                    || sets.is_none_or(|sets| sets.has_use())
                    || facts.effects.contains(Effects::EXECUTE_TEXT)
            }
        };
        let is_plain = matches!(facts.class, Read | LockingRead | Write);
        let is_alone = facts.statements == 1 && !facts.effects.contains(Effects::DEFINES_FUNCTION);
        let is_sure = (is_plain || is_alone || !may_define) && !facts.calls.is_empty();
        let of_name = |name: &str| {
            let key = routine_key(protocol, schema, name);
            // These calls are never built-in, so a missing routine is one that the account cannot
            // see.
            let must_exist = name.is_empty()
                || protocol == Protocol::Mysql
                    && (facts.class == Call
                        || sets.is_some_and(|sets| sets.has_call())
                        || name.contains('.')
                        || name.starts_with("service_get_"));
            match self.routines.get(&key) {
                Some(known) => Some(&known.effects),
                None if self.is_never_read() => Some(&deferred),
                None => match missing(&key) {
                    MissingName::Asked => Some(&deferred),
                    MissingName::Absent if self.is_read() && !must_exist => None,
                    _ => Some(&unproved),
                },
            }
        };
        let called = facts.calls.iter().filter_map(|name| of_name(name));
        let all = called.chain((!is_sure).then_some(&unproved));
        let mut effects = all.fold(CodeEffects::default(), CodeEffects::with);
        effects.writes |= effects.may_leave_state() || effects.reads_numbers;
        effects
    }

    /// Adds the statement's own blocks, and the code that it runs implicitly in `schema`, such as
    /// triggers and views, to `calls`, the effects of the routines that it calls.
    #[inline]
    pub fn judge(
        &self,
        schema: &str,
        facts: &StatementFacts,
        mut calls: CodeEffects,
    ) -> CodeEffects {
        calls.needs_reset |= facts.needs_reset || !facts.suspects.is_empty();
        // The full check would take the state of triggers that only the first verdict shows.
        if !self.is_never_read() {
            calls.suspects.join(&facts.suspects);
        }
        self.with_implicit(schema, calls, || self.reached(schema, facts))
    }

    /// Judges a statement with its calls, where the same is known of all `missing` routines.
    pub fn judge_whole(
        &self,
        protocol: Protocol,
        schema: &str,
        facts: &StatementFacts,
        missing: MissingName,
    ) -> CodeEffects {
        let calls = (facts.effects.contains(Effects::CALLS_UNKNOWN))
            .then(|| self.judge_calls(protocol, schema, facts, |_| missing));
        self.judge(schema, facts, calls.unwrap_or_default())
    }

    /// Like [`Self::judge`], for the code that PostgreSQL may run while it only plans a statement
    /// with these names: views, policies, and code that no name reveals.
    #[inline]
    pub fn judge_plan(&self, names: &Names, calls: CodeEffects) -> CodeEffects {
        self.with_implicit("", calls, || self.reach.of(("", &[]), names, Runs::Always))
    }

    #[inline]
    fn with_implicit(
        &self,
        schema: &str,
        mut all: CodeEffects,
        reached: impl FnOnce() -> Reached,
    ) -> CodeEffects {
        if !self.has_no_hidden_code() {
            all = all.with(&reached().effects);
        }
        all.needs_reset |= self.source == CatalogSource::NotGranted;
        if all.suspects.has(&Suspect::Anything) {
            self.add_composed_calls(schema, &mut all);
        }
        all
    }

    /// Adds what the functions of `schema` may leave to the effects of dynamic SQL.
    #[cold]
    fn add_composed_calls(&self, schema: &str, all: &mut CodeEffects) {
        let Some(known) = self.schemas.get(&*schema_key(schema)) else {
            return;
        };
        all.suspects.join(&known.callable);
        if known.has_unnamed_setting && all.suspects.has(&Suspect::ComposedCall) {
            all.keeps_implicitly.get_or_insert(Lifelong::Setting);
        }
    }

    fn reached(&self, schema: &str, facts: &StatementFacts) -> Reached {
        let schema = schema_key(schema);
        let of = |reach: &Reach, runs| reach.of((&schema, &facts.qualifiers), &facts.names, runs);
        let mut reached = of(&self.reach, runs_in(facts));
        if facts.has_ddl && self.reach.pins(&schema).is_some() {
            reached.add(&of(&self.routines_by_name, Runs::Always));
        }
        reached
    }

    /// The riskiest object that a statement in `schema` runs, and what that object does: "trigger audit
    /// on orders: changes a setting". Called once for each new pin.
    #[cold]
    pub fn cause(
        &self,
        protocol: Protocol,
        schema: &str,
        facts: &StatementFacts,
    ) -> Option<String> {
        let implicit = self.reached(schema, facts);
        let routine = |name| self.routines.get(&routine_key(protocol, schema, name));
        let all = (facts.calls.iter().filter_map(|name| routine(name))).chain([&implicit]);
        let causes =
            all.filter_map(|code| Some((code.effects.risk(), self.causes.get(&code.cause?)?)));
        let of_block = || {
            let suspect = facts.suspects.iter().next()?;
            Some(format!("DO block: {}", suspect.reason()))
        };
        let riskiest = causes.max();
        riskiest.map(|(_, cause)| cause.clone()).or_else(of_block)
    }

    /// Whether only explicitly called routines can leave state.
    #[inline]
    pub(super) fn has_no_hidden_code(&self) -> bool {
        self.reach.is_empty()
    }
}

/// The narrowest level of [`Runs`] that includes this statement.
fn runs_in(facts: &StatementFacts) -> Runs {
    // Such as `BEGIN; SELECT …`.
    let only_reads =
        || facts.statements > 1 && !facts.writes && !facts.effects.contains(Effects::EXECUTE_TEXT);
    match facts.class {
        Ddl | Other if may_add_code(facts) || facts.verb() == "REFRESH" => Runs::OnDdl,
        Other if only_reads() => Runs::Always,
        Ddl | Other | Write | Call => Runs::OnWrite,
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
