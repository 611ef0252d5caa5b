//! The examination of the serving side alone, before anything is published or copied.
//!
//! The copy will have the same tables and functions. So the serving side shows all that would stop
//! replication in either direction, at a time when the remedy costs no new copy.

use std::collections::BTreeMap;

use quorumsql_config::ServerAddress;
use quorumsql_replication::{Connection, ExecutorError};
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_topology::cutover::{Cause, Finding};

use super::catalog::read_json;
use super::collations::Collations;
use super::context::{Cluster, Context};
use super::database::Contents;
use super::flaws::{Flaws, Origin};
use super::{clients, functions, leftovers, setup, survey};
use crate::side::Access;

/// Gives the role `mover` the tables and sequences of one database.
pub const GRANTS_SQL: &str = include_str!("sql/grants.sql");
/// Lets the role `mover` set the connection limit of every database.
pub const LIMIT_SQL: &str = include_str!("sql/limit.sql");

/// One of the scripts that grant to `mover`, as a remedy of one line for the quoted role `grantee`.
pub(super) fn as_remedy(script: &str, grantee: &str) -> String {
    let lines = script.lines().filter(|line| !line.starts_with("--"));
    let sql = Vec::from_iter(lines.map(str::trim)).join(" ");
    sql.trim_end_matches(';')
        .replace("TO mover", &format!("TO {grantee}"))
}

/// The newest major version with rules of its own. The copy's version is not known yet.
const NEWEST_MAJOR: u32 = 18;

/// The result of the examination.
#[derive(Clone, Default, Debug)]
pub struct Examined {
    /// The findings that the operator must deal with, from worst to mildest.
    pub findings: Vec<Finding>,
    /// The findings that the first of the upgrade's scripts removes.
    pub pending: Vec<Finding>,
    /// `None` if the examination could not finish.
    pub site: Option<Site>,
}

/// The facts from which the upgrade's scripts are written.
#[derive(Clone, Debug)]
pub struct Site {
    /// The primary that was examined.
    pub writer: ServerAddress,
    /// The primary's major version.
    pub major: u32,
    /// The executor's role.
    pub executor: String,
    /// The answer to `site.sql`.
    pub settings: BTreeMap<String, String>,
    /// The databases that move.
    pub databases: Vec<SiteDatabase>,
}

/// A database that moves.
#[derive(Clone, Debug)]
pub struct SiteDatabase {
    /// The name, without quotes.
    pub name: String,
    /// The owners of the tables and sequences.
    pub owners: Vec<String>,
    /// From version 16 on, the subscription needs `run_as_owner`.
    pub runs_as_owner: bool,
    /// The tables without a usable key.
    pub keyless: Vec<Keyless>,
}

/// A table that needs another `REPLICA IDENTITY` before it is published.
#[derive(Clone, Debug)]
pub struct Keyless {
    /// The quoted name with its schema.
    pub table: String,
    /// The identity that the table needs.
    pub identity: String,
    /// The identity that the table has now.
    pub former: String,
}

/// Examines `context.target`, which is the writer. The error is a finding after which no further
/// check can run.
pub(super) async fn run(
    context: &Context,
    connector: &ProbeConnector,
    examined: &mut Examined,
) -> Result<(), Finding> {
    let mut cluster = context
        .open(connector, &context.target, Access::Examine)
        .await?;
    let names = Vec::from_iter(cluster.primary.catalog.databases.keys().cloned());
    survey::check_count(cluster.primary.place(), names.len())?;
    examined.findings.extend(setup::settings(&cluster.primary));
    let mut databases = Vec::new();
    let mut is_complete = true;
    for name in &names {
        match database(context, &mut cluster, name, examined).await {
            Ok(found) => databases.extend(found),
            Err(error) => {
                is_complete = false;
                (examined.findings).push(cluster.primary.place().unchecked(error));
            }
        }
    }
    let primary = &cluster.primary;
    let place = primary.place();
    let moved = Vec::from_iter(databases.iter().map(|database| database.name.clone()));
    if moved.is_empty() && is_complete {
        let problem = "no database with tables or sequences can move";
        let remedy = "upgrade the servers with pg_upgrade alone";
        (examined.findings).push(place.advise(Cause::Setup, problem, remedy));
    }
    examined.findings.extend(setup::room(primary, &moved));
    examined.findings.extend(leftovers::before_copy(primary));
    (examined.findings).extend(leftovers::physical(primary, &context.standby_slots()));
    (examined.findings).extend(clients::superusers(context, primary));
    for name in &moved {
        examined.pending.extend(setup::closing(primary, name));
    }
    let settings = read_json(cluster.side.main(), include_str!("sql/site.sql")).await;
    let settings = settings.map_err(|error| place.unchecked(error))?;
    examined.site = is_complete.then(|| Site {
        writer: primary.address.clone(),
        major: primary.catalog.major,
        executor: primary.catalog.executor.clone(),
        settings,
        databases,
    });
    Ok(())
}

/// Examines one database, and returns its facts if the database moves.
async fn database(
    context: &Context,
    cluster: &mut Cluster,
    name: &str,
    examined: &mut Examined,
) -> Result<Option<SiteDatabase>, ExecutorError> {
    let contents = Contents::visit(&mut cluster.side, name).await?;
    let place = cluster.primary.place().within(name);
    examined.findings.extend(contents.losses(place));
    if context.keeps_open(&cluster.side, name) {
        examined.findings.extend(contents.misplaced(place));
        return Ok(None);
    }
    if !contents.has_data(name) {
        return Ok(None);
    }
    let mut connection = cluster.side.visit(name).await?;
    let facts = tables(&mut connection, cluster, name, examined).await;
    connection.close().await;
    facts.map(Some).map_err(|error| error.in_database(name))
}

async fn tables(
    connection: &mut Connection,
    cluster: &Cluster,
    name: &str,
    examined: &mut Examined,
) -> Result<SiteDatabase, ExecutorError> {
    let place = cluster.primary.place().within(name);
    let catalog = &cluster.primary.catalog;
    let read = Flaws::read(connection, NEWEST_MAJOR).await?;
    let mut keyless = Vec::new();
    for flaw in &read.flaws {
        let Some(mut finding) = flaw.finding(place, Origin::Uncopied) else {
            continue;
        };
        if let Some(table) = flaw.keyless() {
            keyless.push(table);
            examined.pending.push(finding);
        } else if flaw.is_missing_grant() {
            if !catalog.has_mover {
                finding.remedy.insert_str(0, setup::AFTER_MOVER);
            }
            examined.pending.push(finding);
        } else {
            examined.findings.push(finding);
        }
    }
    (examined.findings).extend(functions::check(connection, place).await?);
    (examined.findings).extend(Collations::read(connection).await?.of_source(place));
    Ok(SiteDatabase {
        name: name.into(),
        owners: read.owners,
        runs_as_owner: read.runs_as_owner,
        keyless,
    })
}
