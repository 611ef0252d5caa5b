//! Spreads the effects of stored code to all code that runs it: to the callers of a routine, and to
//! the code that names a table or view.

use std::collections::{HashMap, HashSet};

use quorumsql_config::Protocol;
use quorumsql_wire::sql::{CodeEffects, Lifelong, NameKey, Suspect};

use super::object::{Object, Runs};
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

/// An object with the effects of all code that it runs.
#[derive(Clone)]
pub(super) struct Node<'o> {
    pub(super) object: &'o Object,
    pub(super) effects: CodeEffects,
    /// Why the object has its risk, if the reason is useful to the operator.
    pub(super) reason: Option<String>,
}

impl<'o> Node<'o> {
    fn new(object: &'o Object) -> Self {
        let mut effects = object.code.effects.clone();
        let suspected = effects.suspects.iter().next().map(Suspect::reason);
        effects.needs_reset |= suspected.is_some();
        let reason = effects.own_pin().map(Lifelong::reason).or(suspected);
        Self {
            object,
            effects,
            reason: reason.map(str::to_owned),
        }
    }

    /// Adds the effects of code that the object runs for this `reason`. Returns whether any is new.
    fn add(&mut self, effects: &CodeEffects, reason: impl FnOnce() -> Option<String>) -> bool {
        let before = self.effects.clone();
        self.effects = before.clone().with(effects);
        if self.effects.risk() > before.risk() {
            self.reason = reason();
        }
        self.effects != before
    }

    /// The effects on a statement that runs the object implicitly. A write counts only for code that
    /// a read runs. Code that is not plain may lead to code that nobody can read, and so may write.
    pub(super) fn implicit(&self) -> CodeEffects {
        let is_plain = !self.effects.needs_reset && self.effects.lifelong().is_none();
        let may_write = self.effects.writes || !is_plain;
        let mut effects = self.effects.implicit();
        effects.writes = may_write && self.object.runs == Some(Runs::Always);
        effects
    }

    fn pin(&mut self, reason: Lifelong) {
        if self.effects.keeps.is_none() {
            self.effects.keeps = Some(reason);
            self.reason = Some(reason.reason().into());
        }
    }

    /// Whether the object reads an id or a count that an earlier statement of the session has left.
    ///
    /// A PostgreSQL trigger that writes is exempt: it reads an id that it generated itself, and is
    /// never shown another client's.
    fn reads_earlier_id(&self, protocol: Protocol) -> bool {
        let may_be_own = protocol == Protocol::Pgsql && self.effects.writes;
        let is_earlier = |runs| runs == Runs::Always || !may_be_own;
        self.effects.reads_numbers && self.object.runs.is_some_and(is_earlier)
    }
}

/// The indexes of the objects that call each routine or operator.
type Callers<'o> = HashMap<Callee<'o>, Vec<usize>>;

/// Returns a node for each of the `objects`, and the index of those that run implicitly.
pub(super) fn spread(protocol: Protocol, objects: &[Object]) -> (Vec<Node<'_>>, Reach) {
    let mut callers = Callers::new();
    for (index, object) in objects.iter().enumerate() {
        let names = object.code.calls.iter().map(|name| Callee::Name(name));
        for callee in names.chain(object.references.iter().copied().map(Callee::Oid)) {
            callers.entry(callee).or_default().push(index);
        }
    }
    let mut nodes: Vec<_> = objects.iter().map(Node::new).collect();
    pin_users_of_connection_ids(&mut nodes);
    spread_to_callers(&mut nodes, &callers, (0..objects.len()).collect());
    for node in &mut nodes {
        // The last id follows a session to another connection only when a statement's text asks for it.
        if node.reads_earlier_id(protocol) {
            node.pin(Lifelong::EarlierResult);
        }
        // A login trigger's state is meant for every client of the connection, and a reset would undo it.
        if node.object.is_login_trigger && node.effects.may_leave_state() {
            node.pin(Lifelong::Login);
        }
    }
    let mut reach = Reach::default();
    for round in 0.. {
        index(protocol, &nodes, &mut reach);
        if round >= MAX_CHAIN {
            reach = reach.without_names();
        }
        let changed = spread_by_names(&mut nodes, &reach);
        if changed.is_empty() {
            break;
        }
        spread_to_callers(&mut nodes, &callers, changed);
    }
    (nodes, reach)
}

/// Propagates the effects of the `changed` objects to their direct and indirect callers.
fn spread_to_callers<'o>(nodes: &mut [Node<'o>], callers: &Callers<'o>, mut changed: Vec<usize>) {
    while let Some(called) = changed.pop() {
        let called = nodes[called].clone();
        let object = called.object;
        let oids = object.oids.iter().copied().map(Callee::Oid);
        let callees = oids.chain(object.key.as_deref().map(Callee::Name));
        let reason = || (called.reason.as_ref()).map(|_| format!("calls {}", object.label));
        for &caller in callees.filter_map(|callee| callers.get(&callee)).flatten() {
            if nodes[caller].add(&called.effects, reason) {
                changed.push(caller);
            }
        }
    }
}

/// Code that only stores the connection's id in a row pins nobody, unless other code of its schema
/// returns the id or finds rows by it. Such rows are session state.
fn pin_users_of_connection_ids(nodes: &mut [Node<'_>]) {
    let may_find_rows = |Object { code, runs, .. }: &Object| {
        let has_new_row = |keys: &[NameKey]| keys.contains(&NameKey::of(b"new"));
        let has_row = code.effects.writes
            || *runs == Some(Runs::OnWrite)
            || code.names.keys().is_some_and(has_new_row);
        code.effects.keeps == Some(Lifelong::ConnectionId) || code.stores_id && !has_row
    };
    let objects = nodes.iter().map(|node| node.object);
    let finders = objects.filter(|object| may_find_rows(object));
    let schemas: HashSet<_> = finders.map(|object| &object.schema).collect();
    for node in nodes {
        if node.object.code.stores_id && schemas.contains(&node.object.schema) {
            node.pin(Lifelong::ConnectionId);
        }
    }
}

/// Enters the implicitly run objects into `reach`, with the effects that are known so far.
fn index(protocol: Protocol, nodes: &[Node<'_>], reach: &mut Reach) {
    for (index, node @ Node { object, .. }) in nodes.iter().enumerate() {
        let Some(runs) = object.runs else { continue };
        // The statement that generates an id need not name the code that reads it, and must
        // already pin the session.
        let is_named = !node.reads_earlier_id(protocol);
        let behind = if is_named { &object.behind[..] } else { &[] };
        let effects = node.implicit();
        let cause = Some(index);
        reach.add(object, behind, runs, &Reached { effects, cause });
    }
    if protocol == Protocol::Pgsql {
        for word in READ_BY_STRING {
            reach.add_wildcard(word, Runs::Always);
        }
        for word in DEFINE_CODE {
            reach.add_wildcard(word, Runs::OnDdl);
        }
    }
}

/// Gives each object the effects of the code behind its names. Returns the objects that have changed.
fn spread_by_names(nodes: &mut [Node<'_>], reach: &Reach) -> Vec<usize> {
    let mut changed = Vec::new();
    for index in 0..nodes.len() {
        let object = nodes[index].object;
        let reached = reach.of_object(object);
        // Code that no name reveals is reached by everything in its schema.
        let cause = (reached.cause.map(|cause| nodes[cause].object))
            .filter(|cause| cause.schema != object.schema || !cause.behind.is_empty());
        let reason = || cause.map(|cause| format!("reaches {}", cause.label));
        if nodes[index].add(&reached.effects, reason) {
            changed.push(index);
        }
    }
    changed
}
