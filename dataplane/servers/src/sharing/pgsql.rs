//! Reads the stored code of a PostgreSQL database.
//!
//! The queries lock only catalog tables. Functions like `pg_get_viewdef` would wait for a
//! migration's locks, so the functions that an expression calls are taken from its stored tree.

use std::collections::BTreeMap;

use quorumsql_config::Protocol;
use quorumsql_wire::sql::{Code, is_pgsql_builtin, note_pgsql_call, read_pgsql_code};

use super::accounts::{AccountKind, Accounts, Failure, Rows};
use super::catalog::{Catalog, Object, Runs, Schema};
use super::reader::{PollState, ReadResult, judge_off_worker};

/// The catalog tables that hold code. 16384 is the first OID of user objects.
const TABLES: [&str; 12] = [
    "pg_proc WHERE oid >= 16384",
    "pg_trigger WHERE NOT tgisinternal",
    "pg_event_trigger",
    "pg_rewrite WHERE oid >= 16384",
    "pg_policy",
    "pg_attrdef",
    "pg_constraint WHERE conbin IS NOT NULL",
    "pg_index WHERE indexprs IS NOT NULL OR indpred IS NOT NULL",
    "pg_partitioned_table",
    "pg_type WHERE typdefaultbin IS NOT NULL",
    "pg_operator WHERE oid >= 16384",
    "pg_cast WHERE oid >= 16384",
];

/// Hashes the roles and defaults that decide who may log in, and with which settings.
const ACCOUNTS: &str = "SELECT hashtext(concat(\
    (SELECT string_agg(concat(rolname, rolcanlogin, rolvaliduntil < now(), rolsuper), ',' ORDER BY oid) FROM pg_roles), \
    (SELECT string_agg(concat(setdatabase, ' ', setrole, setconfig), ',' ORDER BY setdatabase, setrole) FROM pg_db_role_setting), \
    (SELECT concat(datallowconn, datacl) FROM pg_database WHERE datname = current_database()), \
    (SELECT sum(xmin::text::bigint) FROM pg_event_trigger), extract(epoch FROM pg_conf_load_time())))";

const OBJECTS: &str = include_str!("pgsql.sql");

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
    poll_state.fingerprint.clear();
    let monitor = Some(accounts.user(AccountKind::Monitor)).filter(|name| !name.is_empty());
    answer.refusal = Some(format!(
        "{}. The account needs CONNECT on the database, and: GRANT SELECT ON {} TO {}",
        refusals.join("; "),
        TABLES
            .map(|table| table.split(' ').next().unwrap_or(table))
            .join(", "),
        monitor.unwrap_or(accounts.user(AccountKind::Client)),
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
    // Every change of a row gives it a new xmin.
    let sums = TABLES
        .map(|rows| format!("(SELECT concat(count(*), ' ', sum(xmin::text::bigint)) FROM {rows})"));
    let fingerprint = accounts
        .query(who, &format!("SELECT {}", sums.join(", ")))
        .await?
        .concat()
        .join(",");
    if fingerprint != poll_state.fingerprint {
        let (rows, account) = (
            accounts.query(who, OBJECTS).await?,
            accounts.user(who).to_owned(),
        );
        answer.catalog =
            Some(judge_off_worker(accounts.catalogs, move || catalog(&rows, account)).await?);
        poll_state.fingerprint = fingerprint;
    }
    Ok(())
}

fn catalog(rows: &Rows, account: String) -> Catalog {
    let objects: Vec<_> = rows.iter().filter_map(|row| object(row)).collect();
    let mut catalog = Catalog::new(
        Protocol::Pgsql,
        &objects,
        BTreeMap::from([("".into(), Schema::default())]),
    );
    catalog.account = account;
    catalog
}

/// Parses a row of [`OBJECTS`].
fn object(row: &[String]) -> Option<Object> {
    let [
        label,
        runs,
        name,
        language,
        volatility,
        library,
        source,
        settings,
        calls,
    ] = row
    else {
        return None;
    };
    let mut code = Code::default();
    match language.as_str() {
        "" => {}
        "sql" | "plpgsql" => code = read_pgsql_code(source.as_bytes()),
        // An alias of a built-in function.
        "internal" => note_pgsql_call(source, &mut code),
        "c" => {
            note_pgsql_call(source, &mut code);
            if volatility == "v" && !is_known_library(library) {
                code.keep("is VOLATILE, in a library that may keep state");
            }
        }
        _ => code.keep("is in a language that keeps variables"),
    }
    code.names_settings |= settings == "t";
    for name in calls.split('\u{1}').filter(|name| !name.is_empty()) {
        note_pgsql_call(&name.to_lowercase(), &mut code);
    }
    let key = (!name.is_empty()).then(|| name.to_lowercase());
    let runs = match runs.as_str() {
        "ddl" => Some(Runs::OnDdl),
        "write" => Some(Runs::OnWrite),
        "always" => Some(Runs::Always),
        // The lexer takes a call of this name for the built-in function, so any statement may run
        // it.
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
        is_immutable: volatility == "i",
        code,
    })
}

/// Whether `path` names one of [`LIBRARIES`], ignoring the version: `$libdir/postgis-3` is
/// `postgis`.
fn is_known_library(path: &str) -> bool {
    let file = path
        .rsplit('/')
        .next()
        .unwrap_or(path)
        .trim_end_matches(".so");
    let is_version = |text: &str| {
        text.bytes()
            .all(|byte| byte.is_ascii_digit() || byte == b'.')
    };
    let name = file
        .rsplit_once('-')
        .filter(|(_, end)| is_version(end))
        .map_or(file, |(name, _)| name);
    LIBRARIES.split(',').any(|known| known == name)
}
