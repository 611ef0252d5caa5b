//! Decides whether a server sorts text as its indexes are sorted. Pure.
//!
//! A standby with the writer's version is never refused, whatever the catalog records: its
//! promotion changes nothing.

use quorumsql_replication::advisory;
use quorumsql_topology::promotion::{Collations, Lack, SortOrder};
use quorumsql_wire::sql::quote::pgsql_identifier;

use super::Server;
use super::catalog::Versions;

/// The most indexes that a remedy names.
const MAX_INDEXES: usize = 20;

/// A used collation of one server.
struct Use<'a> {
    database: &'a str,
    /// `None` for the database's default.
    name: Option<&'a str>,
    versions: &'a Versions,
}

/// Judges `server` beside the `references`, which stand for the order that the writer uses.
pub(super) fn judge(server: &Server, references: &[&Server]) -> Collations {
    let mismatches: Vec<_> = uses(server).filter(|used| used.versions.differ()).collect();
    let is_own = |used: &&Use<'_>| {
        references.iter().any(|reference| match used.on(reference) {
            Some(other) => other.actual != used.versions.actual,
            None => server.has_other_libraries(&[reference]),
        })
    };
    if let Some(used) = mismatches.iter().find(is_own) {
        let remedy = "give its host the primary's versions of ICU and libc, and restart it; after a promotion by FORCE, run REINDEX at once";
        return Collations {
            order: SortOrder::Differs,
            mismatch: Some(advisory(used.problem(), remedy)),
        };
    }

    // Without a recorded version, PostgreSQL neither warns nor allows a refresh.
    let recorded = mismatches
        .iter()
        .find(|used| !used.versions.recorded.is_empty());
    let mut found = Collations {
        order: SortOrder::Same,
        mismatch: recorded.map(|used| used.needs_reindex(references)),
    };
    if !server.has_other_libraries(references) {
        return found;
    }
    let failure = (server.visits.iter())
        .find_map(|(database, visit)| Some((database, visit.failure.as_ref()?)));
    if server.visits.len() < server.overview.databases.len() {
        found.order = SortOrder::Pending;
    } else if let Some((database, failure)) = failure {
        found.order = SortOrder::Unverified;
        found.mismatch = Some(advisory(
            format!(
                "its collation libraries ({}) are not the primary's, and the database {database} cannot be checked ({failure})",
                server.overview.libraries
            ),
            "let the failover user connect to that database, or give the host the primary's versions of ICU and libc",
        ));
    }
    found
}

fn uses(server: &Server) -> impl Iterator<Item = Use<'_>> {
    let defaults = server
        .overview
        .databases
        .iter()
        .map(|(database, facts)| Use {
            database,
            name: None,
            versions: &facts.default,
        });
    let named = server.visits.iter().flat_map(|(database, visit)| {
        visit.contents.used.iter().map(move |(name, versions)| Use {
            database,
            name: Some(name),
            versions,
        })
    });
    defaults.chain(named)
}

impl Use<'_> {
    /// The versions of the same collation on another server.
    fn on<'a>(&self, server: &'a Server) -> Option<&'a Versions> {
        match self.name {
            Some(name) => server.visits.get(self.database)?.contents.used.get(name),
            None => Some(&server.overview.databases.get(self.database)?.default),
        }
    }

    fn problem(&self) -> String {
        let Versions { recorded, actual } = self.versions;
        let collation = self.name.map_or("default collation".into(), |name| {
            format!("collation {name}")
        });
        format!(
            "its {collation} has the version '{actual}', but the database {} records '{recorded}', so indexes can miss rows and accept duplicates",
            self.database
        )
    }

    /// The statements that rebuild every index of the database. `CONCURRENTLY` skips those of
    /// exclusion constraints, so it is advised only if these can be named.
    fn reindex(&self, references: &[&Server]) -> String {
        let database = pgsql_identifier(self.database);
        let visit = (references.iter())
            .filter_map(|server| server.visits.get(self.database))
            .find(|visit| visit.failure.is_none());
        match visit.map(|visit| &visit.contents.exclusions) {
            Some(exclusions) if exclusions.len() <= MAX_INDEXES => {
                let each = (exclusions.iter()).map(|index| format!("; REINDEX INDEX {index}"));
                format!(
                    "REINDEX DATABASE CONCURRENTLY {database}{}",
                    String::from_iter(each)
                )
            }
            _ => format!("REINDEX DATABASE {database}"),
        }
    }

    fn needs_reindex(&self, references: &[&Server]) -> Lack {
        let database = pgsql_identifier(self.database);
        let refresh = match self.name {
            Some(name) => format!("ALTER COLLATION {name} REFRESH VERSION"),
            None => format!("ALTER DATABASE {database} REFRESH COLLATION VERSION"),
        };
        advisory(
            self.problem(),
            format!(
                "on the primary, in that database: {}; then {refresh}",
                self.reindex(references)
            ),
        )
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::super::{DomainState, ServerAddress, Survey, Visit};
    use super::*;

    /// A server with 500 databases that have not been visited.
    fn server(libraries: &str, recorded: &str, actual: &str) -> Server {
        let mut server = Server::default();
        server.overview.libraries = libraries.into();
        for number in 0..500 {
            let database = server.overview.databases.entry(format!("db{number}"));
            database.or_default().default = Versions {
                recorded: recorded.into(),
                actual: actual.into(),
            };
        }
        server
    }

    #[test]
    fn only_a_version_of_the_standbys_own_refuses_it() {
        for (recorded, writer, standby, order, is_reported) in [
            ("2.36", "2.36", "2.36", SortOrder::Same, false),
            ("2.36", "2.36", "2.41", SortOrder::Differs, true),
            ("2.36", "2.41", "2.41", SortOrder::Same, true),
            ("2.36", "2.41", "2.36", SortOrder::Same, false),
            ("", "2.36", "2.36", SortOrder::Same, false),
            ("", "2.36", "2.41", SortOrder::Differs, true),
        ] {
            let found = judge(
                &server("", recorded, standby),
                &[&server("", recorded, writer)],
            );
            assert_eq!(
                (found.order, found.mismatch.is_some()),
                (order, is_reported),
                "{recorded} {writer} {standby}"
            );
        }
    }

    #[test]
    fn a_new_leader_compares_no_standby_only_with_itself() {
        let [other, sound] = [1, 2].map(|port| ServerAddress {
            host: "db".into(),
            port,
        });
        let mut state = DomainState::default();
        state.promotion.ackers = [other.clone(), sound.clone()].into();
        let mut survey = Survey([(other.clone(), server("", "2.36", "2.41"))].into());
        assert_eq!(
            survey.judge(&other, &state).unwrap().order,
            SortOrder::Pending
        );
        survey.0.insert(sound, server("", "2.36", "2.36"));
        assert_eq!(
            survey.judge(&other, &state).unwrap().order,
            SortOrder::Differs
        );
    }

    #[test]
    fn only_other_libraries_make_a_standby_wait_for_the_visits() {
        let writer = server("ICU 1", "", "");
        let order = |standby: &Server| judge(standby, &[&writer]).order;
        assert_eq!(order(&server("ICU 1", "", "")), SortOrder::Same);
        let mut standby = server("ICU 2", "", "");
        assert_eq!(order(&standby), SortOrder::Pending);
        for (failure, expected) in [
            (Some("refused"), SortOrder::Unverified),
            (None, SortOrder::Same),
        ] {
            for database in standby.overview.databases.keys() {
                let visit = Visit {
                    at: Instant::now(),
                    contents: Default::default(),
                    user: None,
                    failure: failure.map(String::from),
                };
                standby.visits.insert(database.clone(), visit);
            }
            assert_eq!(order(&standby), expected);
        }
    }
}
