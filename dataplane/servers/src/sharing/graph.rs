//! Spreads the effects of stored code to all code that runs it: to the callers of a routine, and to
//! the code that names a table or view.

use std::collections::{HashMap, HashSet};

use quorumsql_config::Protocol;
use quorumsql_wire::sql::{Lifelong, NameKey, Suspect};

use super::object::{CodeEffects, Object, Risk, Runs};
use super::reach::{Reach, Reached};

/// The longest chain of tables and views that is followed. Beyond it, names are ignored and each
/// object counts for its whole schema.
const MAX_CHAIN: usize = 100;

/// PostgreSQL's functions that use the tables, query or type that an argument names.
pub(super) const READ_BY_STRING: [&str; 18] = [
    "query_to_xml",
    "query_to_xmlschema",
    "query_to_xml_and_xmlschema",
    "table_to_xml",
    "table_to_xml_and_xmlschema",
    "schema_to_xml",
    "schema_to_xml_and_xmlschema",
    "database_to_xml",
    "database_to_xml_and_xmlschema",
    "ts_stat",
    "ts_rewrite",
    "pg_input_is_valid",
    "pg_input_error_info",
    "domain_in",
    "array_in",
    "record_in",
    "range_in",
    "multirange_in",
];

/// The words of PostgreSQL's DDL that defines a routine or a trigger. The rest of its transaction
/// may reach any table through code that the catalog does not have yet.
const DEFINE_CODE: [&str; 2] = ["function", "procedure"];

/// The way in which code refers to a routine or an operator.
#[derive(PartialEq, Eq, Hash)]
enum Callee<'o> {
    Name(&'o str),
    Oid(u32),
}

/// The objects with all their effects. `effects` and `reasons` are indexed like `objects`.
pub(super) struct Graph<'o> {
    pub(super) objects: &'o [Object],
    callers: HashMap<Callee<'o>, Vec<usize>>,
    pub(super) effects: Vec<CodeEffects>,
    /// Why each object has its risk, if the reason is useful to the operator.
    pub(super) reasons: Vec<Option<String>>,
    pub(super) reach: Reach,
}

impl<'o> Graph<'o> {
    pub(super) fn new(protocol: Protocol, objects: &'o [Object]) -> Self {
        let mut callers: HashMap<_, Vec<usize>> = HashMap::new();
        for (index, object) in objects.iter().enumerate() {
            let names = object.code.calls.iter().map(|name| Callee::Name(name));
            for callee in names.chain(object.references.iter().copied().map(Callee::Oid)) {
                callers.entry(callee).or_default().push(index);
            }
        }
        let mut graph = Self {
            objects,
            callers,
            effects: objects
                .iter()
                .map(|object| CodeEffects::of(&object.code))
                .collect(),
            reasons: objects.iter().map(own_reason).collect(),
            reach: Reach::default(),
        };
        graph.pin_users_of_connection_ids();
        graph.spread_to_callers((0..objects.len()).collect());
        graph.pin_readers_of_ids(protocol);
        graph.pin_logins();
        for round in 0.. {
            graph.index(protocol, round < MAX_CHAIN);
            if graph.reach.is_empty() || !graph.spread_by_names() {
                break;
            }
        }
        graph
    }

    /// Propagates the effects of the `changed` objects to their direct and indirect callers.
    fn spread_to_callers(&mut self, mut changed: Vec<usize>) {
        while let Some(called) = changed.pop() {
            let object = &self.objects[called];
            let oids = object.oids.iter().copied().map(Callee::Oid);
            let callees = oids.chain(object.key.as_deref().map(Callee::Name));
            let callers = callees.filter_map(|callee| self.callers.get(&callee));
            for &caller in callers.flatten() {
                let after = self.effects[caller].clone().with(&self.effects[called]);
                if after.risk() > self.effects[caller].risk() {
                    let reason = self.reasons[called].as_ref();
                    self.reasons[caller] = reason.map(|_| format!("calls {}", object.label));
                }
                if self.effects[caller] != after {
                    self.effects[caller] = after;
                    changed.push(caller);
                }
            }
        }
    }

    fn pin(&mut self, index: usize, reason: Lifelong) {
        if self.effects[index].keeps.is_none() {
            self.effects[index].keeps = Some(reason);
            self.reasons[index] = Some(reason.reason().into());
        }
    }

    /// Code that only stores the connection's id in a row pins nobody, unless other code of its schema
    /// returns the id or finds rows by it. Such rows are session state.
    fn pin_users_of_connection_ids(&mut self) {
        let may_find_rows = |Object { code, runs, .. }: &Object| {
            let has_new_row = |keys: &[NameKey]| keys.contains(&NameKey::of(b"new"));
            let has_row = code.writes
                || *runs == Some(Runs::OnWrite)
                || code.names.keys().is_some_and(has_new_row);
            code.keeps == Some(Lifelong::ConnectionId) || code.stores_id && !has_row
        };
        let finders = self.objects.iter().filter(|object| may_find_rows(object));
        let schemas: HashSet<_> = finders.map(|object| &object.schema).collect();
        for (index, object) in self.objects.iter().enumerate() {
            if object.code.stores_id && schemas.contains(&object.schema) {
                self.pin(index, Lifelong::ConnectionId);
            }
        }
    }

    /// Whether the object reads an id or a count that an earlier statement of the session has left.
    ///
    /// A PostgreSQL trigger that writes is exempt: it reads an id that it generated itself, and is
    /// never shown another client's.
    fn reads_earlier_id(&self, protocol: Protocol, index: usize) -> bool {
        let (runs, effects) = (self.objects[index].runs, &self.effects[index]);
        let is_own = protocol == Protocol::Pgsql && runs < Some(Runs::Always) && effects.writes;
        runs.is_some() && effects.reads_numbers && !is_own
    }

    /// Makes implicitly run objects pin if they read the last generated id, because that id follows
    /// a session to another connection only when a statement's text asks for it.
    fn pin_readers_of_ids(&mut self, protocol: Protocol) {
        for index in 0..self.objects.len() {
            if self.reads_earlier_id(protocol, index) {
                self.pin(index, Lifelong::EarlierResult);
            }
        }
    }

    /// Makes login triggers pin if they may leave state: that state is meant for every client of the
    /// connection, and a reset would undo it.
    fn pin_logins(&mut self) {
        for (index, object) in self.objects.iter().enumerate() {
            if object.is_login_trigger && self.effects[index].may_leave_state() {
                self.pin(index, Lifelong::Login);
            }
        }
    }

    /// Enters the implicitly run objects into `reach`, with the effects that are known so far.
    fn index(&mut self, protocol: Protocol, uses_names: bool) {
        for (index, object) in self.objects.iter().enumerate() {
            let Some(runs) = object.runs else { continue };
            // The statement that generates an id need not name the code that reads it, and must
            // already pin the session.
            let is_named = uses_names && !self.reads_earlier_id(protocol, index);
            let behind = if is_named { &object.behind[..] } else { &[] };
            let reached = &Reached {
                effects: self.effects[index].implicit(),
                cause: u32::try_from(index).ok(),
            };
            // A text with unknown names already counts as using every table.
            if object.is_vouched && reached.effects.risk() < Risk::Explicit && !behind.is_empty() {
                (self.reach).add_named(&object.schema, behind, runs, reached);
            } else {
                (self.reach).add(&object.schema, behind, runs, reached);
            }
        }
        if protocol == Protocol::Pgsql {
            for word in READ_BY_STRING {
                self.reach.add_wildcard(word, Runs::Always);
            }
            for word in DEFINE_CODE {
                self.reach.add_wildcard(word, Runs::OnDdl);
            }
        }
    }

    /// Gives each object the effects of the code behind its names. Returns whether any changed.
    fn spread_by_names(&mut self) -> bool {
        let mut changed = Vec::new();
        for (index, object) in self.objects.iter().enumerate() {
            let reached = self.reach.of_object(object);
            let after = self.effects[index].clone().with(&reached.effects);
            let is_worse = after.risk() > self.effects[index].risk();
            if let Some(cause) = reached.cause.filter(|_| is_worse) {
                // Code that no name reveals is reached by everything in its schema.
                let cause = &self.objects[cause as usize];
                self.reasons[index] = (cause.schema != object.schema || !cause.behind.is_empty())
                    .then(|| format!("reaches {}", cause.label));
            }
            if self.effects[index] != after {
                self.effects[index] = after;
                changed.push(index);
            }
        }
        let has_changed = !changed.is_empty();
        self.spread_to_callers(changed);
        has_changed
    }
}

fn own_reason(Object { code, .. }: &Object) -> Option<String> {
    let suspected = code.suspects.iter().next().map(Suspect::reason);
    (code.keeps.map(Lifelong::reason).or(suspected)).map(str::to_owned)
}
