//! Turns the visits' results for `parity` into a server's fitness. Pure.

use quorumsql_config::ServerAddress;
use quorumsql_topology::promotion::{Fitness, Harm, Obstacle};

use super::Server;
use crate::parity::{Needs, Trial};

/// The most needs, and the most databases, that are named for one server.
const MAX_NAMED: usize = 5;

/// Judges the standby at `address`. A new leader may never have seen the `writer`.
pub(super) fn judge_standby(
    (address, server): (&ServerAddress, &Server),
    writer: Option<&Server>,
    fitness: &mut Fitness,
) {
    let mut problems = Vec::new();
    let mut unverified = Vec::new();
    match &server.host {
        Some(host) => {
            let on_writer = writer.and_then(|writer| writer.host.as_ref());
            problems.extend(host.needs.unmet(on_writer.map(|host| &host.needs)));
        }
        None => unverified.push(format!("the locales of {address} (not tried yet)")),
    }
    for (database, facts) in &server.overview.databases {
        let on_writer = writer.and_then(|writer| writer.visits.get(database));
        let visit = server.visits.get(database);
        if let Some(visit) = visit {
            let unmet = (visit.contents.needs).unmet(on_writer.map(|model| &model.contents.needs));
            problems.extend(
                unmet
                    .iter()
                    .map(|clause| format!("in the database {database}, {clause}")),
            );
        }
        let why = match on_writer {
            None if facts.is_limited => "it has a connection limit",
            None => "not read yet",
            Some(model) => match (&model.failure, visit) {
                (Some(failure), _) => failure,
                (None, _) if model.contents.needs.0.is_empty() => continue,
                (None, Some(visit)) if visit.has_tried_all_of(model) => {
                    let mut trials = visit.contents.needs.0.values();
                    if !trials.any(|trial| *trial == Trial::NotAllowed) {
                        continue;
                    }
                    "the failover user may call no function of some library"
                }
                (None, visit) => visit
                    .and_then(|visit| visit.failure.as_deref())
                    .unwrap_or("not tried yet"),
            },
        };
        unverified.push(format!(
            "the extensions and unlogged tables of the database {database} ({why})"
        ));
    }
    let obstacle = |problem| Obstacle {
        cause: Harm::CannotRun,
        server: address.clone(),
        problem,
        remedy: Needs::REMEDY.into(),
    };
    (fitness.obstacles).extend(problems.into_iter().take(MAX_NAMED).map(obstacle));
    (fitness.unverified).extend(unverified.into_iter().take(MAX_NAMED));
}

/// The writer's first unlogged tables, each with its database.
pub(super) fn unlogged_tables(writer: &Server) -> Vec<String> {
    let tables = writer.visits.iter().flat_map(|(database, visit)| {
        let tables = visit.contents.unlogged.iter();
        tables.map(move |table| format!("{table} in the database {database}"))
    });
    tables.take(MAX_NAMED).collect()
}
