//! Reads the stored code of a PostgreSQL database.
//!
//! The queries lock only catalog tables. Functions like `pg_get_viewdef` would wait for a
//! migration's locks, so the functions and tables that an expression uses are taken from its stored
//! tree.

pub(super) mod ddl;
mod objects;

use quorumsql_wire::sql::quote::pgsql_identifier;

use super::accounts::{AccountKind, Accounts, Failure};
use super::progress::{Progress, list};
use super::reader::ReadResult;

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
const ACCOUNTS: &str = "SELECT concat(hashtext(concat(\
    (SELECT string_agg(concat(oid, rolname, rolcanlogin, rolvaliduntil < now(), rolsuper), ',' ORDER BY oid) FROM pg_roles), \
    (SELECT string_agg(concat(setdatabase, ' ', setrole, setconfig), ',' ORDER BY setdatabase, setrole) FROM pg_db_role_setting), \
    extract(epoch FROM pg_conf_load_time()))), '/', hashtext(concat(\
    (SELECT concat(datallowconn, datacl) FROM pg_database WHERE datname = current_database()), \
    (SELECT sum(xmin::text::bigint) FROM pg_event_trigger))))";

const DEPENDENTS: &str = include_str!("dependents.sql");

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
    progress: &mut Progress,
) -> Result<ReadResult, Failure> {
    let mut answer = ReadResult::default();
    let of_monitor = match read_as(accounts, AccountKind::Monitor, progress, &mut answer).await {
        Err(failure) if failure.is_refusal() => failure,
        read => return read.map(|()| answer),
    };
    let of_client = match read_as(accounts, AccountKind::Client, progress, &mut answer).await {
        Err(failure) if failure.is_refusal() => failure,
        read => return read.map(|()| answer),
    };
    let both = format!(
        "as the monitor: {}; as a client: {}",
        of_monitor.text(),
        of_client.text()
    );
    match (of_monitor, of_client) {
        (Failure::NotGranted(_) | Failure::Denied(_), Failure::NotGranted(_)) => {}
        (Failure::Failed(_), _) | (_, Failure::Failed(_)) => return Err(Failure::Failed(both)),
        // A refused login proves no lack of a grant: the next client's account may see the catalog.
        _ => return Err(Failure::Denied(both)),
    }
    progress.is_current = false;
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
    progress: &mut Progress,
    answer: &mut ReadResult,
) -> Result<(), Failure> {
    if let Some(rows) = accounts.query_optional(who, ACCOUNTS).await? {
        answer.accounts = Some(rows.concat().concat());
    }
    loop {
        let polled = accounts.query(who, &progress.poll()).await?.concat();
        if !progress.note(&polled) {
            continue;
        }
        if progress.is_current {
            return Ok(());
        }
        let rows = accounts.query(who, &progress.read()).await?;
        let carriers = accounts.query(who, &progress.carriers()).await?;
        let dependents = DEPENDENTS.replace("$references", &list(&objects::references(&rows)));
        let pairs = accounts.query(who, &dependents).await?;
        let account = accounts.user(who).to_owned();
        let judge = move || objects::catalog(&rows, &carriers, &pairs, account);
        let catalog = accounts.judge(judge).await?;
        let needs_links = !catalog.has_no_hidden_code();
        if progress.note_read(needs_links, &catalog.types, &catalog.functions) {
            answer.catalog = Some(catalog);
            return Ok(());
        }
    }
}
