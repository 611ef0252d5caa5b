//! Reads the stored code of a PostgreSQL database.
//!
//! The queries lock only catalog tables. Functions like `pg_get_viewdef` would wait for a
//! migration's locks, so the functions and tables that an expression uses are taken from its stored
//! tree.

use std::collections::BTreeMap;

use quorumsql_config::Protocol;
use quorumsql_wire::sql::quote::pgsql_identifier;
use quorumsql_wire::sql::{Code, NameKey, is_pgsql_builtin, note_pgsql_call, read_pgsql_code};

use super::accounts::{AccountKind, Accounts, Failure, Rows};
use super::catalog::{Catalog, Schema};
use super::graph::READ_BY_STRING;
use super::object::{Object, Runs};
use super::progress::Change;
use super::reader::{PollState, ReadResult, judge_off_worker};

/// The catalog tables that the queries read.
const TABLES: &str = "pg_proc, pg_trigger, pg_event_trigger, pg_rewrite, pg_policy, pg_attrdef, \
    pg_constraint, pg_index, pg_partitioned_table, pg_inherits, pg_type, pg_operator, pg_cast, pg_class, \
    pg_sequence";

/// The text of a [`Snapshot`](super::quota::Snapshot), which changes with each commit, reload and
/// expired role. A standby does not list its running transactions, so it returns no row.
pub(super) const SNAPSHOT: &str = "SELECT concat_ws(' ', txid_current_snapshot(), extract(epoch FROM pg_conf_load_time()), \
    (SELECT count(*) FROM pg_roles WHERE rolvaliduntil < now())) WHERE NOT pg_is_in_recovery()";

/// Hashes the roles and defaults that decide who may log in, and with which settings.
pub(super) const ACCOUNTS: &str = "SELECT hashtext(concat(\
    (SELECT string_agg(concat(rolname, rolcanlogin, rolvaliduntil < now(), rolsuper), ',' ORDER BY oid) FROM pg_roles), \
    (SELECT string_agg(concat(setdatabase, ' ', setrole, setconfig), ',' ORDER BY setdatabase, setrole) FROM pg_db_role_setting), \
    (SELECT concat(datallowconn, datacl) FROM pg_database WHERE datname = current_database()), \
    (SELECT sum(xmin::text::bigint) FROM pg_event_trigger), extract(epoch FROM pg_conf_load_time())))";

/// Libraries among [`LIBRARIES`] whose functions use the tables, or run the SQL, that their
/// arguments name.
const SQL_LIBRARIES: [&str; 4] = ["libpgrouting", "pgxml", "refint", "tablefunc"];

/// The commands that evaluate the expressions of indexes in tables that they do not name.
const MAINTENANCE: [&str; 5] = ["analyse", "analyze", "cluster", "reindex", "vacuum"];

/// Libraries whose C functions leave no session state: PostgreSQL's `contrib` and other common
/// extensions. `dblink` is left out on purpose.
const LIBRARIES: &str = "_int,address_standardizer,adminpack,amcheck,autoinc,bloom,btree_gin,btree_gist,citext,cube,\
    dict_int,dict_xsyn,earthdistance,file_fdw,fuzzystrmatch,hstore,insert_username,libpgrouting,lo,ltree,moddatetime,\
    old_snapshot,pageinspect,pg_buffercache,pg_cron,pg_freespacemap,pg_prewarm,pg_stat_statements,pg_surgery,pg_trgm,\
    pg_uuidv7,pg_visibility,pg_walinspect,pgaudit,pgcrypto,pgrowlocks,pgstattuple,pgxml,plpgsql,postgis,postgis_raster,\
    postgis_topology,postgres_fdw,refint,seg,sslinfo,tablefunc,tcn,timescaledb,tsm_system_rows,tsm_system_time,unaccent,\
    uuid-ossp,vector";

/// Reads the catalog as the monitor or, if the server refuses that, as a client.
pub(super) async fn read(
    accounts: &mut Accounts<'_>,
    poll_state: &mut PollState,
) -> Result<ReadResult, Failure> {
    let (mut answer, mut refusals) = (ReadResult::default(), Vec::new());
    for who in [AccountKind::Monitor, AccountKind::Client] {
        match read_as(accounts, who, poll_state, &mut answer).await {
            Err(Failure::Refused(text)) => refusals.extend((!text.is_empty()).then_some(text)),
            Err(unreachable) => return Err(unreachable),
            Ok(()) => {
                if who == AccountKind::Monitor {
                    accounts.close(AccountKind::Client);
                }
                return Ok(answer);
            }
        }
    }
    poll_state.pgsql.require_read();
    let monitor = Some(accounts.user(AccountKind::Monitor)).filter(|name| !name.is_empty());
    answer.refusal = Some(format!(
        "{}. The account needs CONNECT on the database, and: GRANT SELECT ON {TABLES} TO {}",
        refusals.join("; "),
        pgsql_identifier(monitor.unwrap_or(accounts.user(AccountKind::Client))),
    ));
    Ok(answer)
}

async fn read_as(
    accounts: &mut Accounts<'_>,
    who: AccountKind,
    poll_state: &mut PollState,
    answer: &mut ReadResult,
) -> Result<(), Failure> {
    match accounts.query(who, ACCOUNTS).await {
        Ok(rows) => answer.accounts = Some(rows.concat().concat()),
        Err(Failure::Refused(_)) if accounts.is_connected() => {}
        Err(failure) => return Err(failure),
    }
    let progress = &mut poll_state.pgsql;
    loop {
        let polled = accounts.query(who, &progress.poll()).await?.concat();
        let fingerprint = match progress.note(&polled) {
            Change::None => return Ok(()),
            Change::Unknown => continue,
            Change::To(fingerprint) => fingerprint,
        };
        let rows = accounts.query(who, &progress.read()).await?;
        let account = accounts.user(who).to_owned();
        let catalog = judge_off_worker(accounts.catalogs, move || catalog(&rows, account)).await?;
        if progress.note_read(fingerprint, !catalog.has_no_hidden_code()) {
            answer.catalog = Some(catalog);
            return Ok(());
        }
    }
}

fn catalog(rows: &Rows, account: String) -> Catalog {
    let mut objects = Vec::new();
    for (row, object) in rows.iter().filter_map(|row| Some((row, object(row)?))) {
        objects.extend((row[1] == "view").then(|| object.written_through()));
        objects.push(object);
    }
    let mut catalog = Catalog::new(
        Protocol::Pgsql,
        &objects,
        BTreeMap::from([("".into(), Schema::default())]),
    );
    catalog.account = account;
    catalog.has_cached_sequence =
        (rows.iter()).any(|row| row.get(1).is_some_and(|kind| kind == "cache"));
    catalog
}

/// Parses a row of [`Progress::read`](super::progress::Progress::read).
fn object(row: &[String]) -> Option<Object> {
    let [
        label,
        runs_as,
        name,
        language,
        volatility,
        library,
        source,
        settings,
        calls,
        relation,
        relations,
    ] = row
    else {
        return None;
    };
    if runs_as == "cache" {
        return None;
    }
    let mut code = Code::default();
    match language.as_str() {
        "" => {}
        "sql" | "plpgsql" => code = read_pgsql_code(source.as_bytes()),
        // An alias of a built-in function.
        "internal" => note_pgsql_call(source, &mut code),
        "c" => {
            note_pgsql_call(source, &mut code);
            let library = library_name(library);
            let is_known = LIBRARIES.split(',').any(|known| known == library);
            if volatility == "v" && !is_known {
                code.hide("is VOLATILE, in a library that may keep state");
            } else if volatility != "i" && (!is_known || SQL_LIBRARIES.contains(&library)) {
                code.writes |= library == "refint";
                code.names.open();
            }
        }
        _ => code.hide("is in a language that keeps variables"),
    }
    code.names_settings |= settings == "t";
    // A query of a parent table applies no policy of its children, so only writes follow a link.
    code.writes |= runs_as == "link";
    for name in calls.split('\u{1}').filter(|name| !name.is_empty()) {
        note_pgsql_call(&name.to_lowercase(), &mut code);
        if READ_BY_STRING.contains(&name) {
            code.names.add(name.as_bytes());
        }
    }
    for name in relations.split('\u{1}').filter(|name| !name.is_empty()) {
        code.names.add(name.as_bytes());
    }
    let also: &[&str] = match runs_as.as_str() {
        "truncate" => &["cascade"],
        "index" => &MAINTENANCE,
        _ => &[],
    };
    let behind = [&**relation, name].into_iter().chain(also.iter().copied());
    let behind = behind.filter(|name| !name.is_empty());
    let key = (!name.is_empty()).then(|| name.to_lowercase());
    let runs = match runs_as.as_str() {
        "ddl" => Some(Runs::OnDdl),
        "write" | "truncate" | "index" | "link" => Some(Runs::OnWrite),
        "always" | "view" | "login" => Some(Runs::Always),
        // The lexer takes this name for the built-in function, and reports no call.
        _ => key
            .as_deref()
            .filter(|key| is_pgsql_builtin(key) && language != "c")
            .map(|_| Runs::Always),
    };
    Some(Object {
        schema: "".into(),
        label: label.clone(),
        key: key.map(Into::into),
        runs,
        behind: behind.map(|name| NameKey::of(name.as_bytes())).collect(),
        is_login_trigger: runs_as == "login",
        is_immutable: volatility == "i",
        code,
    })
}

/// The name of the library at `path`, without its version: `$libdir/postgis-3` is `postgis`.
fn library_name(path: &str) -> &str {
    let file = path
        .rsplit('/')
        .next()
        .unwrap_or(path)
        .trim_end_matches(".so");
    let is_version = |text: &str| {
        text.bytes()
            .all(|byte| byte.is_ascii_digit() || byte == b'.')
    };
    file.rsplit_once('-')
        .filter(|(_, end)| is_version(end))
        .map_or(file, |(name, _)| name)
}
