//! Turns the rows of MySQL schemas into a catalog. Pure functions.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use quorumsql_config::Protocol;
use quorumsql_wire::sql::{
    Code, Lifelong, NameKey, Suspect, Suspects, is_mysql_builtin, read_mysql_code,
};

use super::queries::{Account, GARBLED, SchemaRows};
use super::visibility::{Visibility, spread_problems};
use crate::sharing::accounts::Rows;
use crate::sharing::catalog::{Catalog, Schema};
use crate::sharing::object::{Object, Runs, routine_key};

/// The code of one schema.
pub(super) struct SchemaCode {
    name: String,
    /// See [`Schema::problem`].
    problem: Option<String>,
    /// See [`Schema::uncertain_grant`].
    uncertain_grant: Option<String>,
    /// Some account certainly sees all routines.
    shows_routines: bool,
    objects: Vec<Object>,
    /// The names in the code that may be other schemas.
    pub(super) uses: BTreeSet<NameKey>,
    /// No trigger or view can have effects, whatever the tables are named. `objects` omits them.
    pub(super) is_inert: bool,
}

impl SchemaCode {
    /// `rows` has what each of the `accounts` sees in the schema.
    pub(super) fn new(name: String, accounts: &[Account], rows: &[SchemaRows]) -> Self {
        let visible: Vec<_> = (accounts.iter().zip(rows))
            .map(|(account, rows)| Visibility::new(account, accounts, &rows.applied))
            .collect();
        let allow = |privilege, schema| visible.iter().any(|sight| sight.allow(privilege, schema));
        let is_certain =
            |privilege| (visible.iter()).any(|sight| sight.is_certain(privilege, &name));
        let mut is_verified = allow("TRIGGER", Some(&name));
        let lists_triggers =
            is_certain("TRIGGER") || accounts.iter().any(|account| account.lists_triggers);
        let mut objects = Vec::new();
        let mut hidden = Vec::new();
        if !lists_triggers {
            hidden.push(hidden_object(
                ("trigger", name.as_str(), ""),
                &Definition::default(),
            ));
        }
        for (id @ (kind, ..), definition) in definitions(rows.iter().flat_map(|rows| &rows.objects))
        {
            if matches!(kind, "trigger" | "view") && definition.text.is_empty() {
                is_verified = false;
                hidden.push(hidden_object(id, &definition));
                continue;
            }
            let mut object = object(id, &definition);
            if kind == "trigger" && accounts.iter().any(|account| account.has_cascades) {
                object.behind.clear();
            }
            objects.extend((kind == "view").then(|| object.written_through()));
            objects.push(object);
        }
        // A view that no account sees may lead to any table of its schema.
        if !is_verified {
            let of_tables = (objects.iter_mut()).filter(|object| object.runs != Some(Runs::Always));
            of_tables.for_each(|object| object.behind.clear());
        }
        objects.append(&mut hidden);
        let uses: BTreeSet<_> = objects.iter().flat_map(other_schemas).collect();
        let shows_routines = is_certain("EXECUTE") || allow("SELECT", None);
        let is_plain = |Object { code, .. }: &Object| {
            !code.has_effects()
                && !code.effects.needs_reset
                && !code.effects.sets_names
                && (shows_routines || code.calls.is_empty())
        };
        let is_inert =
            uses.is_empty() && objects.iter().all(is_plain) && !may_write_in_reads(&objects);
        if is_inert {
            objects.retain(|object| object.key.is_some());
            objects.shrink_to_fit();
        }
        let problem = (!is_verified).then(|| {
            let cure = visible[0].cure(&name);
            format!("no account is certain to see its triggers and views: {cure}")
        });
        let uncertain_grant = (is_verified && !lists_triggers).then(|| {
            let cure = visible[0].cure(&name);
            format!("another account's grant may override the one that shows its triggers: {cure}")
        });
        Self {
            name,
            problem,
            uncertain_grant,
            shows_routines,
            objects,
            uses,
            is_inert,
        }
    }

    /// See [`Schema::missing_grant`].
    pub(super) fn missing_grant(self) -> Option<String> {
        self.problem.or(self.uncertain_grant)
    }
}

/// Whether a read may write through one of the `objects`, all of whose calls stay among them.
fn may_write_in_reads(objects: &[Object]) -> bool {
    let mut run_by_reads = (objects.iter()).filter(|object| object.runs == Some(Runs::Always));
    run_by_reads.any(|Object { code, .. }| code.effects.writes || !code.calls.is_empty())
}

fn other_schemas(object: &Object) -> impl Iterator<Item = NameKey> {
    let code = &object.code;
    let qualifiers = (code.qualifiers.iter()).filter(|name| !matches!(&***name, "new" | "old"));
    let named = qualifiers.chain(&code.schemas).map(|name| &**name);
    let called = (code.calls.iter()).filter_map(|key| Some(key.rsplit_once('.')?.0));
    let others = named.chain(called).filter(|name| **name != *object.schema);
    others.map(|name| NameKey::of(name.as_bytes()))
}

/// Judges the schemas that have been `read`, which include all that their code uses.
pub(super) fn catalog(accounts: &[Account], read: &[Arc<SchemaCode>]) -> Catalog {
    let mut objects: Vec<_> = read.iter().flat_map(|code| code.objects.clone()).collect();
    let mut schemas = BTreeMap::<Box<str>, Schema>::new();
    for code in read {
        let schema = schemas.entry(code.name.to_lowercase().into()).or_default();
        schema.name.clone_from(&code.name);
        schema.problem = schema.problem.take().or_else(|| code.problem.clone());
        schema.uncertain_grant =
            (schema.uncertain_grant.take()).or_else(|| code.uncertain_grant.clone());
    }
    let no_rows = Rows::new();
    let visible: Vec<_> = (accounts.iter())
        .map(|account| Visibility::new(account, accounts, &no_rows))
        .collect();
    spread_problems(&mut schemas, &objects, &visible);

    // Stored code can call routines that the client may not call, and therefore cannot see.
    let known: HashSet<_> = objects.iter().filter_map(|one| one.key.clone()).collect();
    let showing: HashSet<_> = (read.iter().filter(|code| code.shows_routines))
        .map(|code| code.name.to_lowercase())
        .collect();
    let is_shown = |key: &str| {
        let schema = key.split('.').next().unwrap_or_default();
        known.contains(key) || showing.contains(schema)
    };
    for Object { schema, code, .. } in &mut objects {
        // Code runs with its definer's privileges, so it reaches objects that no account lists.
        code.effects.needs_reset |= schemas[&*schema].problem.is_some();
        if !code.calls.iter().all(|key| is_shown(key)) {
            code.effects.keep(Lifelong::Unreadable);
        }
    }

    let mut catalog = Catalog::new(Protocol::Mysql, &objects, schemas);
    for code in read {
        let user = NameKey::of(code.name.as_bytes());
        for used in &code.uses {
            catalog.dependents.add(user, Some(*used));
        }
    }
    let listed = accounts.iter().flat_map(|account| &account.schemas);
    catalog.listed = listed.map(|name| NameKey::of(name.as_bytes())).collect();
    catalog.is_for_everybody = accounts[0].serves_everybody();
    let users: Vec<_> = accounts.iter().map(|account| &*account.user).collect();
    catalog.account = users.join(", ");
    catalog
}

/// An object's definition, as the server returns it.
#[derive(Default)]
struct Definition<'r> {
    /// Empty if no account may see the definition.
    text: &'r str,
    sql_mode: &'r str,
    table: &'r str,
    parameters: Vec<&'r str>,
    /// `text` may have lost escapes, and SHOW CREATE has not given the original.
    is_garbled: bool,
}

/// Definitions by kind, schema and name.
type Definitions<'r> = HashMap<(&'r str, &'r str, &'r str), Definition<'r>>;

fn definitions<'r>(rows: impl Iterator<Item = &'r Vec<String>>) -> Definitions<'r> {
    let mut all = Definitions::new();
    for row in rows {
        let [kind, schema, name, text, sql_mode, table] = &row[..] else {
            continue;
        };
        let routine = kind.strip_prefix("parameter of ");
        let garbled = kind.strip_prefix(GARBLED);
        let known = all
            .entry((routine.or(garbled).unwrap_or(kind), schema, name))
            .or_default();
        known.is_garbled |= garbled.is_some();
        if routine.is_some() {
            known.parameters.push(text);
        } else if !text.is_empty() || known.text.is_empty() {
            (known.text, known.sql_mode, known.table) = (text, sql_mode, table);
        }
    }
    all
}

/// A trigger or view whose text no account may see. A read of such a view may write. A trigger
/// without a table stands for all that are not even listed.
fn hidden_object(id: (&str, &str, &str), definition: &Definition<'_>) -> Object {
    let mut code = Code::default();
    (code.effects.needs_reset, code.effects.writes) = (true, true);
    Object {
        code,
        ..object(id, definition)
    }
}

fn object((kind, schema, name): (&str, &str, &str), definition: &Definition<'_>) -> Object {
    let body = definition.text;
    let mut code = read_mysql_code(body.as_bytes(), definition.sql_mode, &definition.parameters);
    code.effects.writes |= body.is_empty();
    if body.is_empty() || definition.is_garbled {
        code.effects.keep(Lifelong::Unreadable);
    }
    let suspects = std::mem::take(&mut code.effects.suspects);
    for mut suspect in suspects.iter().cloned() {
        if let Suspect::Table { schema: own, .. } = &mut suspect
            && own.is_empty()
        {
            // The question is sent in the client's character set.
            if !schema.is_ascii() {
                code.effects.keep(Lifelong::Name);
            }
            *own = schema.into();
        }
        code.effects.suspects.add(suspect);
    }
    for call in &mut code.calls {
        *call = routine_key(Protocol::Mysql, schema, call);
    }
    let is_routine = matches!(kind, "function" | "procedure");
    // A trigger belongs to an open table, which all connections share with or without a proxy.
    if !is_routine {
        code.effects.typed_variables = Suspects::default();
    }
    let through = if is_routine { name } else { definition.table };
    // The lexer takes the start of such a name for a number.
    let is_found =
        !through.is_empty() && !through.starts_with(|first: char| first.is_ascii_digit());
    Object {
        schema: schema.to_lowercase().into(),
        behind: Vec::from_iter(is_found.then(|| NameKey::of(through.as_bytes()))),
        label: format!("{kind} {schema}.{name}"),
        key: is_routine.then(|| format!("{schema}.{name}").to_lowercase().into()),
        is_procedure: kind == "procedure",
        runs: match kind {
            "trigger" | "default of" => Some(Runs::OnWrite),
            "view" => Some(Runs::Always),
            // The name is built into the other product (MySQL or MariaDB), so the lexer reports no
            // call.
            "function" if is_mysql_builtin(name) => Some(Runs::Always),
            _ => None,
        },
        code,
        ..Object::default()
    }
}
