//! Finds the functions that work for clients, but fail in a subscriber.
//!
//! A subscriber applies changes with an empty `search_path` (`worker.c`), and evaluates checks,
//! indexes, generated columns and partition keys. The server resolves the names in a function's body
//! at each call, unless the function has `BEGIN ATOMIC`.
//!
//! The functions are not called. The server's validator judges an SQL function. Other bodies are read
//! for names that exist only outside `pg_catalog`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorumsql_errors::SqlstateClass;
use quorumsql_replication::{Connection, ExecutorError};
use quorumsql_servers::pool::ConnectError;
use quorumsql_topology::cutover::{Cause, Finding};
use quorumsql_wire::sql::quote::pgsql_identifier;
use serde::Deserialize;

use super::body::{Body, Kind, Operation, Reference};
use super::catalog::read_json;
use super::finding::Place;

/// The most checks, indexes and columns that the finding about one function names.
const MAX_USERS: usize = 5;

/// An object of any catalog, as in `functions.sql`.
type Key = u64;
/// The OID of the catalog `pg_type`.
const PG_TYPE: Key = 1247;

/// The answer to `functions.sql`. It is empty if no table leads to a function with a body.
#[derive(Deserialize, Default)]
#[serde(default)]
struct Code {
    /// The parts of tables that run functions, with their descriptions.
    users: Vec<(Key, String)>,
    /// The dependencies that the server has recorded.
    edges: Option<BTreeMap<Key, Vec<Key>>>,
    functions: BTreeMap<Key, Function>,
    /// The objects outside `pg_catalog`.
    names: BTreeMap<String, Vec<Object>>,
    keywords: BTreeSet<String>,
    operators: Vec<Operator>,
}

#[derive(Deserialize)]
struct Function {
    oid: u32,
    signature: String,
    schema: String,
    /// Empty for `BEGIN ATOMIC`.
    body: String,
    /// The function sets a `search_path`, which also holds for the functions that it calls.
    has_path: bool,
    /// The quoted role in which the server's validator can judge the function.
    validator: Option<String>,
    /// The name and the base type of each argument.
    arguments: Vec<(String, u32)>,
}

#[derive(Deserialize)]
struct Object {
    kind: Kind,
    schema: String,
    key: Key,
    /// `pg_catalog` has an object of this kind and name too.
    is_built_in: bool,
    is_of_extension: bool,
}

/// One side of an operator outside `pg_catalog`, whose type no built-in operator of that name takes.
#[derive(Deserialize)]
struct Operator {
    name: String,
    schema: String,
    operand: u32,
    is_left: bool,
    /// The operand passes for a built-in type, as `citext` does for `text`.
    has_fallback: bool,
}

/// The meaning of one body's names.
#[derive(Default)]
struct Resolution<'a> {
    /// The names and operators that only a search path finds.
    missing: BTreeSet<String>,
    /// The names and operators that may mean something else without a search path.
    ambiguous: BTreeSet<String>,
    /// The objects that the body names with their schemas.
    qualified: Vec<Key>,
    /// An extension's functions that share a qualified name. The body may mean any of them.
    overloads: Vec<Key>,
    unqualified: Vec<Key>,
    /// The schemas that a search path should have.
    schemas: Vec<&'a str>,
}

/// The names in a body that a search follows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Follow {
    Qualified,
    QualifiedAndOverloads,
    All,
}

struct Analysis<'a> {
    code: &'a Code,
    resolutions: BTreeMap<Key, Resolution<'a>>,
}

/// The findings about the functions of one database.
pub(super) async fn check(
    connection: &mut Connection,
    place: Place<'_>,
) -> Result<Vec<Finding>, ExecutorError> {
    let code: Code = read_json(connection, include_str!("sql/functions.sql")).await?;
    let analysis = Analysis::of(&code);
    let mut found = Vec::new();
    let certain = analysis.users_by_function(Follow::Qualified);
    for (key, possible) in analysis.users_by_function(Follow::QualifiedAndOverloads) {
        let is_certain = certain.contains_key(&key);
        let users = certain.get(&key).unwrap_or(&possible);
        let function = &code.functions[&key];
        let resolution = &analysis.resolutions[&key];
        let fault = match validate(connection, function).await? {
            Verdict::Valid => None,
            Verdict::Invalid(error) => Some(error),
            Verdict::Unknown => listed(&resolution.missing)
                .map(|names| format!("it names {names} without a schema")),
        };
        let (cause, effect) = match (fault, listed(&resolution.ambiguous)) {
            (Some(fault), _) if is_certain => (
                Cause::Tables,
                format!("needs a search_path, so a change stops replication ({fault})"),
            ),
            (Some(fault), _) => (
                Cause::Settings,
                format!("needs a search_path ({fault}), but the call may mean another overload"),
            ),
            (None, Some(names)) => (
                Cause::Settings,
                format!(
                    "uses {names}, which may fail or mean something else in replication, where the search_path is empty"
                ),
            ),
            (None, None) => continue,
        };
        let signature = &function.signature;
        let mut named = users[..users.len().min(MAX_USERS)].join(", and for ");
        if users.len() > MAX_USERS {
            named += &format!(", and for {} more", users.len() - MAX_USERS);
        }
        let runs = if is_certain { "runs" } else { "may run" };
        found.push(place.mend(
            cause,
            format!("function {signature} {effect}; it {runs} for {named}"),
            format!(
                "ALTER FUNCTION {signature} SET search_path = {}",
                analysis.path(key)
            ),
        ));
    }
    Ok(found)
}

enum Verdict {
    Valid,
    /// The server's error.
    Invalid(String),
    Unknown,
}

/// Lets the server resolve the names of an SQL function, as `CREATE FUNCTION` does. The session's
/// search path has only `pg_catalog`.
///
/// Parsing a constant such as `'{a}'::a_domain[]` runs the domain's check (`domain_in`), which is a
/// user's code. So the validator runs in another role, within `SECURITY DEFINER`, where that code
/// cannot return to the executor's role.
async fn validate(
    connection: &mut Connection,
    function: &Function,
) -> Result<Verdict, ExecutorError> {
    let Some(role) = &function.validator else {
        return Ok(Verdict::Unknown);
    };
    let confine = format!(
        "BEGIN; SET LOCAL check_function_bodies = on; SET LOCAL lock_timeout = 1000; \
         SET LOCAL ROLE {role}; CREATE FUNCTION pg_temp.validate(oid) RETURNS void \
         LANGUAGE sql SECURITY DEFINER AS 'SELECT fmgr_sql_validator($1)'; \
         SET TRANSACTION READ ONLY; SELECT true AS is_confined"
    );
    // The role may lack TEMPORARY, or an event trigger may refuse the function.
    let verdict = if connection.rows_if_allowed(&confine).await?.is_empty() {
        Verdict::Unknown
    } else {
        let sql = format!("SELECT pg_temp.validate({})", function.oid);
        match connection.try_rows(&sql).await {
            Ok(_) => Verdict::Valid,
            // A missing privilege has the class of the errors about names and types.
            Err(ConnectError::Server { error, .. })
                if error.sqlstate_class() == SqlstateClass::SyntaxOrAccess
                    && !error.kind().is_privilege_missing() =>
            {
                Verdict::Invalid(error.message)
            }
            Err(ConnectError::Server { .. }) => Verdict::Unknown,
            Err(error) => return Err(error.into()),
        }
    };
    connection.rows("ROLLBACK").await?;
    Ok(verdict)
}

fn listed(names: &BTreeSet<String>) -> Option<String> {
    (!names.is_empty()).then(|| Vec::from_iter(names.iter().map(String::as_str)).join(", "))
}

impl<'a> Analysis<'a> {
    fn of(code: &'a Code) -> Self {
        let functions = code.functions.iter();
        let resolutions = functions.map(|(key, function)| (*key, code.resolve(function)));
        Self {
            code,
            resolutions: resolutions.collect(),
        }
    }

    /// The functions that run with an empty search path, each with the parts of tables that run it.
    fn users_by_function(&self, follow: Follow) -> BTreeMap<Key, Vec<&'a str>> {
        let mut users = BTreeMap::<Key, Vec<&str>>::new();
        for (key, description) in &self.code.users {
            for function in self.functions_behind(*key, follow) {
                users.entry(function).or_default().push(description);
            }
        }
        users
    }

    /// The functions without a search path of their own that `start` leads to, nearest first.
    fn functions_behind(&self, start: Key, follow: Follow) -> Vec<Key> {
        let mut seen = BTreeSet::from([start]);
        let mut queue = VecDeque::from([start]);
        let mut functions = Vec::new();
        while let Some(key) = queue.pop_front() {
            if (self.code.functions.get(&key)).is_some_and(|function| function.has_path) {
                continue;
            }
            let recorded = self.code.edges.as_ref().and_then(|edges| edges.get(&key));
            let mut next = recorded.cloned().unwrap_or_default();
            if let Some(resolution) = self.resolutions.get(&key) {
                functions.push(key);
                next.extend(&resolution.qualified);
                if follow != Follow::Qualified {
                    next.extend(&resolution.overloads);
                }
                if follow == Follow::All {
                    next.extend(&resolution.unqualified);
                }
            }
            queue.extend(next.into_iter().filter(|key| seen.insert(*key)));
        }
        functions
    }

    /// A search path for a function and all that it calls. `pg_temp` comes last, so that no
    /// temporary table takes the place of another.
    fn path(&self, key: Key) -> String {
        let behind = self.functions_behind(key, Follow::All);
        let needed = behind.iter().flat_map(|key| &self.resolutions[key].schemas);
        let own = self.code.functions[&key].schema.as_str();
        let mut seen = BTreeSet::new();
        let schemas = ([own].into_iter().chain(needed.copied()).chain(["public"]))
            .filter(|schema| seen.insert(*schema));
        Vec::from_iter(schemas.map(pgsql_identifier)).join(", ") + ", pg_temp"
    }
}

impl Code {
    fn resolve(&self, function: &Function) -> Resolution<'_> {
        let body = Body::read(&function.body, &self.keywords);
        let mut resolution = Resolution::default();
        for reference in &body.references {
            self.resolve_name(function, reference, &mut resolution);
        }
        for operation in &body.operations {
            self.resolve_operator(function, operation, &mut resolution);
        }
        resolution
    }

    fn resolve_name<'a>(
        &'a self,
        function: &Function,
        reference: &Reference,
        resolution: &mut Resolution<'a>,
    ) {
        let named = self.names.get(&reference.name).into_iter().flatten();
        let mut objects = Vec::from_iter(named.filter(|object| object.kind == reference.kind));
        if let Some(schema) = &reference.schema {
            // A subscriber that only reads a table does not evaluate the table's partition key.
            objects.retain(|object| object.schema == *schema && object.kind != Kind::Relation);
            // Some overloads of PostGIS's `ST_Transform` need a search path, but not the usual one.
            let is_overloaded =
                objects.len() > 1 && objects.iter().all(|object| object.is_of_extension);
            let keys = if is_overloaded {
                &mut resolution.overloads
            } else {
                &mut resolution.qualified
            };
            keys.extend(objects.iter().map(|object| object.key));
            return;
        }
        // Where each tenant has a schema with the same objects, a function means those beside it.
        let Some(&nearest) = (objects.iter())
            .min_by_key(|object| (object.schema != function.schema, object.schema != "public"))
        else {
            return;
        };
        objects.retain(|object| object.schema == nearest.schema);
        resolution.schemas.push(&nearest.schema);
        (resolution.unqualified).extend(objects.iter().map(|object| object.key));
        // Extensions overload many built-in functions, for their own types.
        let is_own_overload = reference.kind == Kind::Function
            && objects.iter().any(|object| !object.is_of_extension);
        if !nearest.is_built_in {
            resolution.missing.insert(reference.name.clone());
        } else if is_own_overload {
            resolution.ambiguous.insert(reference.name.clone());
        }
    }

    /// Only the types of the function's arguments are known.
    fn resolve_operator<'a>(
        &'a self,
        function: &Function,
        operation: &Operation,
        resolution: &mut Resolution<'a>,
    ) {
        let named = self.operators.iter();
        for operator in named.filter(|operator| operator.name == operation.operator) {
            resolution.schemas.push(&operator.schema);
            let operand = if operator.is_left {
                &operation.left
            } else {
                &operation.right
            };
            let is_argument =
                operand.as_ref().and_then(|name| function.type_of(name)) == Some(operator.operand);
            // Any operand may have a type that the body declares or casts to.
            let is_possible = operator.name != "="
                && resolution
                    .qualified
                    .contains(&(PG_TYPE << 32 | Key::from(operator.operand)));
            let names = if is_argument && !operator.has_fallback {
                &mut resolution.missing
            } else if is_argument || is_possible {
                &mut resolution.ambiguous
            } else {
                continue;
            };
            names.insert(format!("the operator {}", operator.name));
        }
    }
}

impl Function {
    /// The type of the argument with this name or `$n`.
    fn type_of(&self, name: &str) -> Option<u32> {
        let mut arguments = self.arguments.iter().zip(1..);
        let found =
            arguments.find(|((own, _), number)| own == name || format!("${number}") == name);
        found.map(|((_, type_oid), _)| *type_oid)
    }
}
