//! The checks about clients: whether they can log in afterwards, and which sessions would end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use quorumsql_config::{ProbeAccount, ServerAddress};
use quorumsql_readiness::login::log_in;
use quorumsql_replication::Row;
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_topology::Vote;
use quorumsql_topology::cutover::{Cause, Finding};
use quorumsql_wire::sql::quote::pgsql_identifier;
use tokio::sync::oneshot;

use super::catalog::Primary;
use super::context::{Census, Cluster, Context};
use super::finding::Place;
use crate::side::{Side, array};

/// The most trial logins at a time.
const CONCURRENT_LOGINS: usize = 4;
/// A server lists a node's connection a moment longer than the node does, at both ends of the
/// connection's life. A session is therefore direct only if this many censuses miss it.
const CENSUSES: usize = 3;
const CENSUS_PAUSE: Duration = Duration::from_millis(200);

const ADMIT: &str = "give the role the same password and LOGIN as on the source, and let the \
    target's pg_hba.conf and TLS settings allow every node";

/// The findings about the accounts of the monitor and of the listed users.
pub(super) async fn accounts(
    context: &Context,
    connector: &ProbeConnector,
    source: &mut Cluster,
    target: &mut Cluster,
    moved: &[String],
) -> Result<Vec<Finding>, Finding> {
    let place = Place::of(&context.target);
    let users = &context.users;
    let mut found = monitors(context, &source.primary.address);
    found.extend(superusers(context, &source.primary));
    found.extend(superusers(context, &target.primary));
    // No trial login can enter the target's databases while they are closed.
    let admitted = format!(
        "SELECT rolname, datname FROM pg_roles AS r, pg_database AS d WHERE rolname = ANY ({}) \
         AND datname = ANY ({}) AND rolcanlogin AND has_database_privilege(r.oid, d.oid, 'CONNECT')",
        array(&users.names),
        array(moved)
    );
    let old = rows(&mut source.side, &admitted).await?;
    let new = rows(&mut target.side, &admitted).await?;
    let [old, new] = [&old, &new].map(|rows| {
        BTreeSet::from_iter(
            rows.iter()
                .map(|row| (row.text("rolname"), row.text("datname"))),
        )
    });
    for (user, database) in old.difference(&new) {
        let problem = format!("the role {user} is missing or may not connect");
        let [role, name] = [user, database].map(|name| pgsql_identifier(name));
        let sql = format!("ALTER ROLE {role} LOGIN; GRANT CONNECT ON DATABASE {name} TO {role}");
        found.push(place.within(database).mend(Cause::Login, problem, sql));
    }

    let database = &target.side.server.login.account.database;
    let listed = users.accounts.iter().map(|account| ProbeAccount {
        database: database.clone(),
        ..account.clone()
    });
    for batch in Vec::from_iter(listed.chain(context.monitor.clone())).chunks(CONCURRENT_LOGINS) {
        let trials = batch.iter().map(|account| {
            try_login(
                connector,
                context.patience(),
                &source.side,
                &target.side,
                account,
            )
        });
        found.extend(join_all(trials).await.into_iter().flatten());
    }
    found.extend(users.unverified.iter().map(|what| untried(place, what)));
    Ok(found)
}

/// The listed users that pass a connection limit.
pub(super) fn superusers(context: &Context, primary: &Primary) -> Vec<Finding> {
    let users = context.users.names.iter();
    let finding = |user| {
        let problem =
            format!("the listed user {user} is a superuser, and so can log in to the closed side");
        let alternative = "give the application a role without SUPERUSER";
        primary.place().loss(Cause::Superuser, problem, alternative)
    };
    (users.filter(|user| primary.catalog.superusers.contains(*user)))
        .map(finding)
        .collect()
}

async fn try_login(
    connector: &ProbeConnector,
    limit: Duration,
    source: &Side,
    target: &Side,
    account: &ProbeAccount,
) -> Option<Finding> {
    let failure = log_in(connector, &target.server.login.server, account, limit)
        .await
        .err()?;
    let place = Place::of(target.address());
    let user = &account.user;
    let error = failure.text;
    Some(
        match log_in(connector, &source.server.login.server, account, limit).await {
            Err(failure) if failure.is_refusal() => untried(
                place,
                &format!(
                    "the login of {user} (the source refuses it in the database {} too)",
                    account.database
                ),
            ),
            _ => place.advise(
                Cause::Login,
                format!("the login of {user} fails: {error}"),
                ADMIT,
            ),
        },
    )
}

fn untried(place: Place<'_>, what: &str) -> Finding {
    let remedy = "compare the roles and pg_hba.conf of both sides";
    place.advise(Cause::Settings, format!("not verified: {what}"), remedy)
}

/// The nodes whose monitor can check the source, but not the target.
fn monitors(context: &Context, source: &ServerAddress) -> Vec<Finding> {
    let [old, new] = [source, &context.target].map(|server| {
        context
            .survey
            .servers
            .get(server)
            .map_or(&[][..], Vec::as_slice)
    });
    (new.iter())
        .filter(|(_, seen)| seen.vote == Vote::UpUnknown || seen.vote.is_down())
        .filter(|(node, _)| {
            old.iter()
                .any(|(other, seen)| other == node && seen.vote == Vote::Up)
        })
        .map(|(node, seen)| {
            let error = seen.error.as_deref().unwrap_or(seen.vote.name());
            Place::of(&context.target).advise(
                Cause::Login,
                format!("the monitor of node {node} cannot check it: {error}"),
                ADMIT,
            )
        })
        .collect()
}

/// The sessions that a cutover would end, and clients that are inside the closed target.
pub(super) async fn sessions(
    context: &Context,
    source: &mut Cluster,
    target: &mut Cluster,
    moved: &[String],
) -> Result<Vec<Finding>, Finding> {
    let mut direct = clients(source, target, moved).await?;
    let mut census = take_census(context).await?;
    for round in 1..=CENSUSES {
        direct.retain(|session, _| !census.backends.contains(session));
        if direct.is_empty() || round == CENSUSES {
            break;
        }
        tokio::time::sleep(CENSUS_PAUSE).await;
        census = take_census(context).await?;
        let remaining = clients(source, target, moved).await?;
        direct.retain(|session, _| remaining.contains_key(session));
    }
    let place = source.primary.place();
    let mut found = Vec::from_iter(
        direct
            .iter()
            .map(|((server, _), row)| direct_client(context, server, row)),
    );
    found.extend(
        census
            .ending
            .iter()
            .map(|problem| place.loss(Cause::Sessions, problem, "close the session")),
    );
    found.extend(census.long_statements.iter().map(|clause| {
        let problem = format!("a statement has already run for longer than drain_ms: {clause}");
        let remedy = "wait for the statement, cancel it, or raise drain_ms";
        place.advise(Cause::Drain, problem, remedy)
    }));
    found.extend(census.silent.iter().map(|node| {
        let problem =
            format!("node {node} has not listed its sessions, so they count as direct clients");
        place.advise(Cause::Settings, problem, "see stats_cluster_nodes")
    }));
    Ok(found)
}

async fn take_census(context: &Context) -> Result<Census, Finding> {
    let (request, answer) = oneshot::channel();
    let _ = context.censuses.send(request).await;
    answer
        .await
        .map_err(|error| Place::of(&context.target).unchecked(error))
}

/// The sessions in the `moved` databases, by server and process. On the target, superusers do not
/// count, because the operator works there as one.
async fn clients(
    source: &mut Cluster,
    target: &mut Cluster,
    moved: &[String],
) -> Result<BTreeMap<(ServerAddress, u32), Row>, Finding> {
    let all = format!(
        "SELECT pid, datname, usename, rolsuper, application_name, host(client_addr) AS host \
         FROM pg_stat_activity JOIN pg_roles AS r ON r.oid = usesysid WHERE datname = ANY ({}) \
         AND backend_type = 'client backend' AND application_name <> 'quorumsql-monitor'",
        array(moved)
    );
    let ordinary = format!("{all} AND NOT rolsuper");
    let standbys = source.standbys.iter_mut().map(|side| (side, &all));
    let mut clients = BTreeMap::new();
    for (side, sql) in standbys.chain([(&mut source.side, &all), (&mut target.side, &ordinary)]) {
        for row in rows(side, sql).await? {
            clients.insert(
                (
                    side.address().clone(),
                    row.number("pid").unwrap_or_default(),
                ),
                row,
            );
        }
    }
    Ok(clients)
}

fn direct_client(context: &Context, server: &ServerAddress, row: &Row) -> Finding {
    let place = Place::of(server).within(row.text("datname"));
    let pid = row.text("pid");
    let client = format!(
        "the direct client {} (process {pid}, from {}, application_name '{}')",
        row.text("usename"),
        row.get("host").unwrap_or("a Unix socket"),
        row.text("application_name")
    );
    if *server == context.target {
        let remedy =
            format!("end it with SELECT pg_terminate_backend({pid}), and check with COMPARE");
        place.advise(
            Cause::Setup,
            format!("{client} can write on the target"),
            remedy,
        )
    } else if row.is_on("rolsuper") {
        let remedy =
            "close the session, because only a failover user that is a superuser can end it";
        // The refusal of a cutover shows no remedy, and offers ACCEPT.
        let problem = format!("{client} is a superuser, and can undo a cutover despite ACCEPT");
        place.advise(Cause::Sessions, problem, remedy)
    } else {
        place.loss(
            Cause::Sessions,
            format!("{client} would be ended"),
            "connect it through the nodes",
        )
    }
}

async fn rows(side: &mut Side, sql: &str) -> Result<Vec<Row>, Finding> {
    let rows = side.main().rows(sql).await;
    rows.map_err(|error| Place::of(side.address()).unchecked(error))
}
