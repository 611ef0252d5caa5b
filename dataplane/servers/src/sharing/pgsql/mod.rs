//! Reads the stored code of a PostgreSQL database.
//!
//! The queries lock only catalog tables. Functions like `pg_get_viewdef` would wait for a
//! migration's locks, so the functions and tables that an expression uses are taken from its stored
//! tree.

pub(super) mod ddl;
mod objects;

use quorumsql_wire::sql::quote::pgsql_identifier;

use super::accounts::{AccountKind, Accounts, Failure};
use super::catalog::Catalog;
use super::progress::{Change, Progress, list};
use super::reader::{PollState, ReadResult, judge_off_worker};
use super::source::CatalogSource;

/// The catalog tables that the queries read.
const TABLES: &str = "pg_proc, pg_trigger, pg_event_trigger, pg_rewrite, pg_policy, pg_attrdef, \
    pg_constraint, pg_index, pg_partitioned_table, pg_inherits, pg_type, pg_operator, pg_cast, pg_class, \
    pg_sequence, pg_depend, pg_extension, pg_amop";

/// The text of a [`Snapshot`](super::quota::Snapshot), which changes with each commit, reload and
/// expired role. A standby does not list its running transactions, so it returns no row.
pub(super) const SNAPSHOT: &str = "SELECT concat_ws(' ', txid_current_snapshot(), extract(epoch FROM pg_conf_load_time()), \
    (SELECT count(*) FROM pg_roles WHERE rolvaliduntil < now())) WHERE NOT pg_is_in_recovery()";

/// Hashes the roles and defaults that decide who may log in, and with which settings. A connection
/// belongs to its role's OID, so a role that was dropped and created again counts as another.
const ACCOUNTS: &str = "SELECT hashtext(concat(\
    (SELECT string_agg(concat(oid, rolname, rolcanlogin, rolvaliduntil < now(), rolsuper), ',' ORDER BY oid) FROM pg_roles), \
    (SELECT string_agg(concat(setdatabase, ' ', setrole, setconfig), ',' ORDER BY setdatabase, setrole) FROM pg_db_role_setting), \
    (SELECT concat(datallowconn, datacl) FROM pg_database WHERE datname = current_database()), \
    (SELECT sum(xmin::text::bigint) FROM pg_event_trigger), extract(epoch FROM pg_conf_load_time())))";

const DEPENDENTS: &str = include_str!("dependents.sql");
/// Has a row if the database has so many schemas that most belong to other tenants.
const IS_LARGE: &str = "SELECT 1 FROM pg_namespace WHERE nspname !~ '^pg_' OFFSET 20 LIMIT 1";

/// A poll in one row: a [`SNAPSHOT`], the hash of the accounts, and the columns for [`Progress::note`].
/// The timeout bounds the time for which a locked catalog takes a client's connection.
pub(super) fn confirmation(progress: &Progress) -> String {
    format!(
        "SET LOCAL statement_timeout = 1000; SELECT ({SNAPSHOT}), ({ACCOUNTS}), * FROM (\n{}) AS poll",
        progress.poll()
    )
}

/// Reads the catalog as the monitor or, if the server refuses that, as a client.
pub(super) async fn read(
    accounts: &mut Accounts<'_>,
    poll_state: &mut PollState,
) -> Result<ReadResult, Failure> {
    let mut answer = ReadResult::default();
    let of_monitor = match read_as(accounts, AccountKind::Monitor, poll_state, &mut answer).await {
        Ok(()) => {
            accounts.close(AccountKind::Client);
            return Ok(answer);
        }
        Err(failure) if failure.is_refusal() => failure,
        Err(failure) => return Err(failure),
    };
    let of_client = match read_as(accounts, AccountKind::Client, poll_state, &mut answer).await {
        Ok(()) => return Ok(answer),
        Err(failure) if failure.is_refusal() => failure,
        Err(failure) => return Err(failure),
    };
    let both = format!(
        "as the monitor: {}; as a client: {}",
        of_monitor.text(),
        of_client.text()
    );
    // A refused login proves no lack of a grant: the next client's account may see the catalog.
    match (of_monitor, of_client) {
        (Failure::NotGranted(_) | Failure::Denied(_), Failure::NotGranted(_)) => {}
        (Failure::NotGranted(_) | Failure::Denied(_), Failure::Denied(_)) => {
            return Err(Failure::Denied(both));
        }
        _ => return Err(Failure::Failed(both)),
    }
    poll_state.pgsql.require_read();
    let monitor = Some(accounts.user(AccountKind::Monitor)).filter(|name| !name.is_empty());
    answer.refusal = Some(format!(
        "{both}. The account needs CONNECT on the database, and: GRANT SELECT ON {TABLES} TO {}",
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
    if let Some(rows) = accounts.query_optional(who, ACCOUNTS).await? {
        answer.accounts = Some(rows.concat().concat());
    }
    let progress = &mut poll_state.pgsql;
    if !accounts.has_catalog() {
        note_size(accounts, who).await?;
    }
    loop {
        let polled = accounts.query(who, &progress.poll()).await?.concat();
        let fingerprint = match progress.note(&polled) {
            Change::None => return Ok(()),
            Change::Unknown => continue,
            Change::To(fingerprint) => fingerprint,
        };
        let judge = read_objects(accounts, who, progress).await?;
        let catalog = judge_off_worker(accounts.catalogs, judge).await?;
        if accounts.has_catalog() {
            note_size(accounts, who).await?;
        }
        if progress.note_read(
            fingerprint,
            !catalog.has_no_hidden_code(),
            &catalog.types,
            &catalog.functions,
        ) {
            answer.catalog = Some(catalog);
            return Ok(());
        }
    }
}

/// Reads the objects that `progress` asks for, and returns the function that judges them.
async fn read_objects(
    source: &mut impl CatalogSource,
    who: AccountKind,
    progress: &Progress,
) -> Result<Box<dyn FnOnce() -> Catalog + Send>, Failure> {
    let rows = source.query(who, &progress.read()).await?;
    let carriers = source.query(who, &progress.carriers()).await?;
    let references = list(&objects::references(&rows));
    let pairs = source
        .query(who, &DEPENDENTS.replace("$references", &references))
        .await?;
    let account = source.user(who).to_owned();
    Ok(Box::new(move || {
        objects::catalog(&rows, &carriers, &pairs, account)
    }))
}

/// Reads the catalog as the monitor or else as the client, for a survey.
pub(super) async fn read_once(source: &mut impl CatalogSource) -> Result<Catalog, Failure> {
    match read_once_as(source, AccountKind::Monitor).await {
        Err(_) => read_once_as(source, AccountKind::Client).await,
        catalog => catalog,
    }
}

async fn read_once_as(
    source: &mut impl CatalogSource,
    who: AccountKind,
) -> Result<Catalog, Failure> {
    let mut progress = Progress::default();
    loop {
        let polled = source.query(who, &progress.poll()).await?.concat();
        let Change::To(fingerprint) = progress.note(&polled) else {
            return Err(Failure::Failed("the server has changed".into()));
        };
        let catalog = read_objects(source, who, &progress).await?();
        let needs_links = !catalog.has_no_hidden_code();
        if progress.note_read(fingerprint, needs_links, &catalog.types, &catalog.functions) {
            return Ok(catalog);
        }
    }
}

/// Ends the waits of statements if the database is large.
async fn note_size(accounts: &mut Accounts<'_>, who: AccountKind) -> Result<(), Failure> {
    if let Some(rows) = accounts.query_optional(who, IS_LARGE).await? {
        accounts.database.state.lock().requests.is_large = !rows.is_empty();
        accounts.database.attempts.send_replace(());
    }
    Ok(())
}
