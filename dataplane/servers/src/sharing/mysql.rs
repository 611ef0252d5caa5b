//! Reads the stored code of MySQL and MariaDB.
//!
//! `information_schema` silently omits the objects that an account has no privileges for. So the
//! results of the monitor and of a client are merged, and a schema is verified only if one of the
//! two accounts certainly sees its triggers.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Instant;

use quorumsql_config::Protocol;
use quorumsql_wire::sql::{Code, NameKey, is_mysql_builtin, read_mysql_code};

use super::accounts::{AccountKind, Accounts, Failure, Rows};
use super::catalog::{Catalog, Schema};
use super::changes::Due;
use super::grants::Grants;
use super::object::{Object, Runs, routine_key};
use super::reader::{PollState, ReadResult, judge_off_worker};
use super::visibility::{Visibility, spread_problems};

const NOT_SYSTEM: &str = "NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys')";

/// From MySQL 9.7, this variable lets a cascading foreign key fire triggers. No other server does.
const CASCADES: &str =
    "SHOW GLOBAL VARIABLES WHERE Variable_name = 'enable_cascade_triggers' AND Value = 'ON'";

/// The catalog queries. Each row has: kind, schema, name, definition, `sql_mode`, and the table or
/// view through which statements reach the object.
fn queries() -> [String; 6] {
    [
        triggers(),
        defaults(),
        format!(
            "SELECT 'schema', SCHEMA_NAME, '', '', '', '' FROM information_schema.SCHEMATA WHERE SCHEMA_NAME {NOT_SYSTEM}"
        ),
        format!(
            "SELECT 'view', TABLE_SCHEMA, TABLE_NAME, VIEW_DEFINITION, '', TABLE_NAME FROM information_schema.VIEWS WHERE TABLE_SCHEMA {NOT_SYSTEM}"
        ),
        format!(
            "SELECT LOWER(ROUTINE_TYPE), ROUTINE_SCHEMA, ROUTINE_NAME, IF(ROUTINE_BODY = 'SQL', ROUTINE_DEFINITION, NULL), SQL_MODE, '' \
             FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA {NOT_SYSTEM}"
        ),
        format!(
            "SELECT CONCAT('parameter of ', LOWER(ROUTINE_TYPE)), SPECIFIC_SCHEMA, SPECIFIC_NAME, PARAMETER_NAME, '', '' \
             FROM information_schema.PARAMETERS WHERE SPECIFIC_SCHEMA {NOT_SYSTEM}"
        ),
    ]
}

fn triggers() -> String {
    format!(
        "SELECT 'trigger', TRIGGER_SCHEMA, TRIGGER_NAME, ACTION_STATEMENT, SQL_MODE, EVENT_OBJECT_TABLE FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA {NOT_SYSTEM}"
    )
}

/// MySQL allows no session state in a default, and skips the comment.
fn defaults() -> String {
    format!(
        "SELECT 'default of', TABLE_SCHEMA, CONCAT(TABLE_NAME, '.', COLUMN_NAME), COLUMN_DEFAULT, '', TABLE_NAME FROM information_schema.COLUMNS \
         WHERE (0 /*M! OR 1 */) AND TABLE_SCHEMA {NOT_SYSTEM} AND COLUMN_DEFAULT REGEXP '@|(nextval|lastval|setval|connection_id|last_insert_id)[(]'"
    )
}

/// The hashes of the last whole read. Only triggers and defaults belong to a table, so a check of
/// these shows whether an `ALTER TABLE` or `DROP TABLE` has changed the catalog.
#[derive(Default)]
pub(super) struct LastRead {
    /// A hash of all results.
    hash: u64,
    /// Some code that statements run implicitly has effects on sessions. If none has, it does not
    /// matter which tables have triggers.
    has_hidden_code: bool,
    /// For each account, the hashes of its rows of triggers and of defaults.
    table_code: Vec<(AccountKind, [u64; 2])>,
}

impl LastRead {
    /// Whether the triggers and defaults are unchanged, as far as the DDL behind `due` can change
    /// them and the verdict depends on them.
    async fn is_current(&self, accounts: &mut Accounts<'_>, due: Due) -> Result<bool, Failure> {
        for &(who, [of_triggers, of_defaults]) in &self.table_code {
            let checks = [
                (
                    triggers(),
                    of_triggers,
                    self.has_hidden_code && of_triggers != 0,
                ),
                (
                    defaults(),
                    of_defaults,
                    due == Due::CheckAfterAlter || of_defaults != 0,
                ),
            ];
            for (sql, known, _) in checks.into_iter().filter(|(.., is_needed)| *is_needed) {
                match accounts.query(who, &sql).await {
                    Err(failure) if failure.is_refusal() => return Ok(false),
                    rows => {
                        if hash_rows(&rows?, "") != known {
                            return Ok(false);
                        }
                    }
                }
            }
        }
        Ok(true)
    }
}

/// A hash of the rows whose kind begins with `kind`; 0 if there are none. The order of the rows
/// does not count.
fn hash_rows(rows: &[Vec<String>], kind: &str) -> u64 {
    let of_kind = rows
        .iter()
        .filter(|row| row.first().is_some_and(|own| own.starts_with(kind)));
    of_kind.fold(0, |sum, row| {
        let mut hasher = DefaultHasher::new();
        row.hash(&mut hasher);
        sum.wrapping_add(hasher.finish())
    })
}

/// The privileges of one account, and the catalog rows that it sees.
#[derive(Hash)]
struct AccountView {
    user: String,
    grants: Vec<String>,
    has_partial_revokes: bool,
    /// The privileges that the server applies to the columns in each schema.
    applied: Rows,
    rows: Rows,
    /// Cascading keys can fire triggers.
    has_cascades: bool,
}

impl AccountView {
    fn grants(&self) -> Grants {
        Grants::parse(self.grants.iter().map(String::as_str))
            .with_partial_revokes(self.has_partial_revokes)
    }

    /// Whether the account sees all objects.
    fn is_complete(&self) -> bool {
        let grants = self.grants();
        ["TRIGGER", "SELECT", "SHOW VIEW"]
            .iter()
            .all(|privilege| grants.allow(privilege, None))
    }
}

/// Reads the whole catalog if it may have changed, or if a statement has requested that
/// (`is_asked`).
pub(super) async fn read(
    accounts: &mut Accounts<'_>,
    poll_state: &mut PollState,
    is_asked: bool,
) -> Result<ReadResult, Failure> {
    poll_state.changes.poll(accounts).await?;
    if is_asked {
        poll_state.changes.require_read();
    }
    let (due, last) = (poll_state.changes.due(), &mut poll_state.mysql);
    if due == Due::Nothing || due < Due::Read && last.is_current(accounts, due).await? {
        poll_state.changes.note_check();
        return Ok(ReadResult::default());
    }
    poll_state.changes.require_read();
    let mut views = Vec::new();
    for who in [AccountKind::Monitor, AccountKind::Client] {
        match read_as(accounts, who).await {
            // Any other failure ends the attempt, because the remaining account may not see the
            // objects that this account would have shown.
            Err(Failure::NotGranted(_) | Failure::Denied(_)) if who == AccountKind::Monitor => {}
            // After the first catalog, that would drop the objects that only the client sees.
            Err(Failure::NotGranted(_)) if !views.is_empty() && !accounts.has_catalog() => {}
            view => views.push((who, view?)),
        }
        if views
            .iter()
            .any(|(who, view)| *who == AccountKind::Monitor && view.is_complete())
        {
            break;
        }
    }
    // The monitor's connection is enough to detect changes.
    if views[0].0 == AccountKind::Monitor {
        accounts.close(AccountKind::Client);
    }
    let mut hasher = DefaultHasher::new();
    views.iter().for_each(|(_, view)| view.hash(&mut hasher));
    let mut answer = ReadResult::default();
    let table_code = (views.iter())
        .map(|(who, view)| {
            (
                *who,
                ["trigger", "default of"].map(|kind| hash_rows(&view.rows, kind)),
            )
        })
        .collect();
    if hasher.finish() != last.hash {
        let catalog = judge_off_worker(accounts.catalogs, move || catalog(&views)).await?;
        last.has_hidden_code = !catalog.has_no_hidden_code();
        answer.catalog = Some(catalog);
    }
    (last.hash, last.table_code) = (hasher.finish(), table_code);
    poll_state.changes.note_read(Instant::now());
    Ok(answer)
}

async fn read_as(accounts: &mut Accounts<'_>, who: AccountKind) -> Result<AccountView, Failure> {
    let grants = accounts.grants(who).await?;
    let mut rows = Vec::new();
    for sql in queries() {
        rows.append(&mut accounts.query(who, &sql).await?);
    }
    let partial_revokes = accounts.query(who, Grants::PARTIAL_REVOKES).await?;
    let mut view = AccountView {
        user: accounts.user(who).into(),
        grants,
        has_partial_revokes: !partial_revokes.is_empty(),
        applied: Rows::new(),
        rows,
        has_cascades: !accounts.query(who, CASCADES).await?.is_empty(),
    };
    if !view.is_complete() {
        let sql = format!(
            "SELECT DISTINCT CAST(TABLE_SCHEMA AS BINARY), PRIVILEGES FROM information_schema.COLUMNS \
             WHERE ORDINAL_POSITION = 1 AND TABLE_SCHEMA {NOT_SYSTEM}"
        );
        view.applied = accounts.query(who, &sql).await?;
    }
    Ok(view)
}

/// An object's definition, as the server returns it.
#[derive(Default)]
struct Definition<'r> {
    /// Empty if no account may see the definition.
    text: &'r str,
    sql_mode: &'r str,
    table: &'r str,
    parameters: Vec<&'r str>,
}

/// Definitions by kind, schema and name.
type Definitions<'r> = HashMap<(&'r str, &'r str, &'r str), Definition<'r>>;

fn definitions<'r>(views: &'r [(AccountKind, AccountView)]) -> Definitions<'r> {
    let mut all = Definitions::new();
    for row in views.iter().flat_map(|(_, view)| &view.rows) {
        let [kind, schema, name, text, sql_mode, table] = &row[..] else {
            continue;
        };
        let routine = kind.strip_prefix("parameter of ");
        let known = all
            .entry((routine.unwrap_or(kind), schema, name))
            .or_default();
        if routine.is_some() {
            known.parameters.push(text);
        } else if !text.is_empty() {
            (known.text, known.sql_mode, known.table) = (text, sql_mode, table);
        }
    }
    all
}

fn catalog(views: &[(AccountKind, AccountView)]) -> Catalog {
    let accounts: Vec<_> = (views.iter())
        .map(|(_, view)| Visibility::new(&view.user, view.grants(), &view.applied))
        .collect();
    let allow = |privilege: &str, schema: Option<&str>| {
        accounts.iter().any(|one| one.allow(privilege, schema))
    };
    let (mut schemas, mut objects) = (BTreeMap::<Box<str>, Schema>::new(), Vec::new());
    for ((kind, name, own), definition) in definitions(views) {
        let schema = schemas.entry(name.to_lowercase().into()).or_default();
        name.clone_into(&mut schema.name);
        let is_hidden = matches!(kind, "trigger" | "view") && definition.text.is_empty();
        if is_hidden || kind == "schema" && !allow("TRIGGER", Some(name)) {
            let grant = accounts[0].cure(name);
            schema.problem = Some(format!(
                "no account is certain to see its triggers and views: {grant}"
            ));
        } else if kind != "schema" {
            let mut object = object((kind, name, own), &definition);
            if kind == "trigger" && views.iter().any(|(_, view)| view.has_cascades) {
                object.behind.clear();
            }
            objects.extend((kind == "view").then(|| object.written_through()));
            objects.push(object);
        }
    }
    // A view that no account sees may lead to any table of its schema.
    for object in &mut objects {
        if schemas[&object.schema].problem.is_some() {
            object.behind.clear();
        }
    }
    spread_problems(&mut schemas, &objects, &accounts);
    // Stored code can call routines that the client may not call, and therefore cannot see.
    let known: HashSet<_> = objects
        .iter()
        .filter_map(|object| object.key.clone())
        .collect();
    let sees_routines = |key: &str| {
        let schema = key
            .split_once('.')
            .and_then(|(schema, _)| schemas.get(schema));
        schema.is_some_and(|schema| allow("EXECUTE", Some(&schema.name)) || allow("SELECT", None))
    };
    for Object { code, .. } in &mut objects {
        if code
            .calls
            .iter()
            .any(|key| !known.contains(key) && !sees_routines(key))
        {
            code.keep("calls a routine that no account sees");
        }
    }
    let mut catalog = Catalog::new(Protocol::Mysql, &objects, schemas);
    catalog.is_for_everybody = views[0].0 == AccountKind::Monitor && views[0].1.is_complete();
    catalog.account = views
        .iter()
        .map(|(_, view)| &*view.user)
        .collect::<Vec<_>>()
        .join(", ");
    catalog
}

fn object((kind, schema, name): (&str, &str, &str), definition: &Definition<'_>) -> Object {
    let mut code = if definition.text.is_empty() {
        Code {
            keeps: Some("has a body that no account sees, or that is not SQL"),
            writes: true,
            ..Code::default()
        }
    } else {
        read_mysql_code(
            definition.text.as_bytes(),
            definition.sql_mode,
            &definition.parameters,
        )
    };
    for call in &mut code.calls {
        *call = routine_key(Protocol::Mysql, schema, call);
    }
    let is_routine = matches!(kind, "function" | "procedure");
    let through = if is_routine { name } else { definition.table };
    // The lexer takes the start of such a name for a number.
    let is_found = !through.starts_with(|first: char| first.is_ascii_digit());
    Object {
        schema: schema.to_lowercase().into(),
        behind: Vec::from_iter(is_found.then(|| NameKey::of(through.as_bytes()))),
        label: format!("{kind} {schema}.{name}"),
        key: is_routine.then(|| format!("{schema}.{name}").to_lowercase().into()),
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
