//! Reads the databases of a PostgreSQL server, with the versions of their collations. Any role may run these statements.

use std::collections::BTreeMap;

use quorumsql_replication::{Connection, ExecutorError, Row};
use quorumsql_servers::probe::ProbeConnection;

use crate::parity::{Needs, unlogged_tables};

/// Samples the libraries. ICU's version for a language includes the version of its locale data, and
/// all locales of glibc have one version (`get_collation_actual_version` in `pg_locale.c`).
const LIBRARIES: &str = "SELECT pg_postmaster_start_time() AS started, concat_ws(', ', \
    (SELECT 'ICU ' || pg_collation_actual_version(min(oid)) FROM pg_collation WHERE collname = 'sv-x-icu'), \
    (SELECT 'libc ' || pg_collation_actual_version(min(oid)) FROM pg_collation \
    WHERE collprovider = 'c' AND collversion IS NOT NULL)) AS libraries";

/// The databases with their default collations. `pg_depend` does not record the use of a default,
/// so every default counts, except that of a database `postgres` without tables.
const DATABASES: &str = "SELECT datname AS name, datconnlimit >= 0 AS is_limited, \
    datcollversion AS recorded, pg_database_collation_actual_version(oid) AS actual \
    FROM pg_database WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2 \
    AND (datname <> current_database() OR EXISTS (SELECT FROM pg_class WHERE oid >= 16384 AND relkind IN ('r', 'p', 'm')))";

/// The collations on which stored data depends: not those of views, or of columns outside every
/// index and constraint. `pg_depend` leaves out built-in collations such as `unicode`.
const USED: &str = "SELECT oid::regcollation AS name, collversion AS recorded, \
    pg_collation_actual_version(oid) AS actual FROM pg_collation \
    WHERE collprovider <> 'd' AND oid IN (SELECT unnest(indcollation) FROM pg_index \
    UNION SELECT unnest(partcollation) FROM pg_partitioned_table \
    UNION SELECT refobjid FROM pg_depend AS d WHERE refclassid = 'pg_collation'::regclass \
    AND classid <> 'pg_rewrite'::regclass AND (objsubid = 0 \
    OR EXISTS (SELECT FROM pg_class WHERE oid = d.objid AND relkind = 'c') \
    OR EXISTS (SELECT FROM pg_depend AS u LEFT JOIN pg_constraint AS c \
    ON (c.tableoid, c.oid) = (u.classid, u.objid) \
    WHERE (u.refclassid, u.refobjid, u.refobjsubid) = (d.classid, d.objid, d.objsubid) \
    AND (u.classid = 'pg_class'::regclass OR c.contype = 'c'))))";

/// The indexes that `REINDEX … CONCURRENTLY` skips (manual, "REINDEX").
const EXCLUSIONS: &str = "SELECT indexrelid::regclass AS name FROM pg_index \
    JOIN pg_class AS c ON c.oid = indexrelid WHERE indisexclusion AND relkind = 'i' \
    AND relpersistence <> 't' ORDER BY indexrelid LIMIT 100";

/// `DROP DATABASE` and `CREATE DATABASE … TEMPLATE` wait 5 s for other sessions to end
/// (`CountOtherDBBackends`), so a visit must be shorter.
const SETUP: &str = "BEGIN; SET statement_timeout = 3000; SET lock_timeout = 200; SET jit = off; \
    SET search_path = pg_catalog, pg_temp; SET client_encoding = 'UTF8'; \
    SET default_transaction_isolation = 'read committed'; COMMIT";

/// A collation's version in the catalog and in the server's library; empty if there is none.
#[derive(Clone, Default)]
pub(super) struct Versions {
    pub(super) recorded: String,
    pub(super) actual: String,
}

/// The facts that the database `postgres` shows of a whole server.
#[derive(Default)]
pub(super) struct Overview {
    pub(super) started: String,
    pub(super) libraries: String,
    pub(super) databases: BTreeMap<String, Database>,
}

#[derive(Default)]
pub(super) struct Database {
    pub(super) default: Versions,
    /// The database has a `CONNECTION LIMIT`, so a visit could take a client's place.
    pub(super) is_limited: bool,
}

/// The result of a visit to a database.
#[derive(Default)]
pub(super) struct Contents {
    /// The used collations with a version, by name.
    pub(super) used: BTreeMap<String, Versions>,
    /// The first indexes of exclusion constraints.
    pub(super) exclusions: Vec<String>,
    pub(super) needs: Needs,
    pub(super) unlogged: Vec<String>,
}

impl Versions {
    fn of(row: &Row) -> Self {
        Self {
            recorded: row.text("recorded").into(),
            actual: row.text("actual").into(),
        }
    }

    pub(super) fn differ(&self) -> bool {
        self.recorded != self.actual
    }
}

pub(super) async fn overview(connection: &mut Connection) -> Result<Overview, ExecutorError> {
    let server = connection.row(LIBRARIES).await?;
    let database = |row: &Row| {
        let database = Database {
            default: Versions::of(row),
            is_limited: row.is_on("is_limited"),
        };
        (row.text("name").into(), database)
    };
    Ok(Overview {
        started: server.text("started").into(),
        libraries: server.text("libraries").into(),
        databases: connection
            .rows(DATABASES)
            .await?
            .iter()
            .map(database)
            .collect(),
    })
}

/// Reads the database of `probe`.
pub(super) async fn contents(probe: ProbeConnection) -> Result<Contents, ExecutorError> {
    let mut connection = Connection::new(probe, SETUP);
    let needs = Needs::of_database(&mut connection).await?;
    let rows = connection.rows(USED).await?;
    let versioned = rows
        .iter()
        .filter(|row| row.get("recorded").or(row.get("actual")).is_some());
    let exclusions = connection.rows(EXCLUSIONS).await?;
    Ok(Contents {
        used: versioned
            .map(|row| (row.text("name").into(), Versions::of(row)))
            .collect(),
        exclusions: (exclusions.iter().map(|row| row.text("name").into())).collect(),
        needs,
        unlogged: unlogged_tables(&mut connection).await?,
    })
}

/// Tries the locales of all databases of the server of `probe`.
pub(super) async fn locales(probe: ProbeConnection) -> Result<Needs, ExecutorError> {
    Needs::of_server(&mut Connection::new(probe, SETUP)).await
}
