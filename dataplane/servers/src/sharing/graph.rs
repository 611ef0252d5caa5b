//! Spreads the effects of stored code to all code that runs it: to the callers of a routine, and to
//! the code that names a table or view.

use std::collections::HashMap;

use quorumsql_config::Protocol;

use super::object::{CodeEffects, Object, Runs};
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
    /// Why each object pins a session, if the reason is useful to the operator.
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
            reasons: objects
                .iter()
                .map(|object| object.code.keeps.map(str::to_owned))
                .collect(),
            reach: Reach::default(),
        };
        graph.spread_to_callers((0..objects.len()).collect());
        graph.pin_readers_of_ids(protocol);
        graph.pin_dynamic_logins();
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
                let before = self.effects[caller];
                self.effects[caller] = before.with(self.effects[called]);
                if self.effects[caller].pins() && !before.pins() && self.reasons[called].is_some() {
                    self.reasons[caller] = Some(format!("calls {}", object.label));
                }
                if self.effects[caller] != before {
                    changed.push(caller);
                }
            }
        }
    }

    /// Whether the object reads an id or a count that an earlier statement of the session has left.
    ///
    /// A PostgreSQL trigger that writes is exempt: it reads an id that it generated itself, and is
    /// never shown another client's.
    fn reads_earlier_id(&self, protocol: Protocol, index: usize) -> bool {
        let (runs, effects) = (self.objects[index].runs, self.effects[index]);
        let is_own = protocol == Protocol::Pgsql && runs < Some(Runs::Always) && effects.writes;
        runs.is_some() && effects.reads_numbers && !is_own
    }

    /// Makes implicitly run objects pin if they read the last generated id, because that id follows
    /// a session to another connection only when a statement's text asks for it.
    fn pin_readers_of_ids(&mut self, protocol: Protocol) {
        for index in 0..self.objects.len() {
            if self.reads_earlier_id(protocol, index) && !self.effects[index].keeps {
                self.effects[index].keeps = true;
                self.reasons[index] = Some("reads the session's last generated id".into());
            }
        }
    }

    /// Makes login triggers pin if they run dynamic SQL. The reset after such code would undo what
    /// the trigger has set for every client of the connection.
    fn pin_dynamic_logins(&mut self) {
        for (index, object) in self.objects.iter().enumerate() {
            let effects = &mut self.effects[index];
            if object.is_login_trigger && effects.asks && !effects.keeps {
                effects.keeps = true;
                self.reasons[index] = Some("runs dynamic SQL at login".into());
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
            let effects = self.effects[index].implicit();
            let cause = u32::try_from(index).ok().filter(|_| effects.pins());
            let dynamic = u32::try_from(index).ok().filter(|_| effects.asks);
            let reached = Reached {
                effects,
                cause,
                dynamic,
            };
            // A text with unknown names already counts as using every table.
            if object.is_vouched && !effects.pins() && !behind.is_empty() {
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
            let (before, reached) = (self.effects[index], self.reach.of_object(object));
            self.effects[index] = before.with(reached.effects);
            if let Some(cause) = reached.cause.filter(|_| !before.pins()) {
                // Code that no name reveals is reached by everything in its schema.
                let cause = &self.objects[cause as usize];
                self.reasons[index] = (cause.schema != object.schema || !cause.behind.is_empty())
                    .then(|| format!("reaches {}", cause.label));
            }
            if self.effects[index] != before {
                changed.push(index);
            }
        }
        let has_changed = !changed.is_empty();
        self.spread_to_callers(changed);
        has_changed
    }
}
