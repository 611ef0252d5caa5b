//! Finds the indexes that a server searches in another order than they were built in.
//!
//! A subscriber that does not find a row by such an index skips the change without an error.
//! Two kinds of evidence count:
//!
//! 1. A collation's recorded version is not the library's ("ALTER COLLATION", Notes).
//! 2. The sides have different versions, and the target's index is still the copied file. The record
//!    misses this case, because `pg_upgrade` takes the predefined collations from the new `initdb`.
//!    But `pg_upgrade` keeps each index's OID and file number, and `REINDEX` changes that number.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use quorumsql_replication::{Connection, ExecutorError};
use quorumsql_topology::cutover::{Cause, Finding};
use serde::Deserialize;

use super::catalog::read_json;
use super::finding::Place;

/// The upgrade's scripts choose the indexes to rebuild by the same query.
const COLLATED: &str = include_str!("sql/collated.sql");

/// A remedy for more indexes rebuilds the whole database.
const MAX_NAMED: usize = 20;

/// The collations that the indexes of one database use.
#[derive(Deserialize)]
pub(super) struct Collations {
    /// The quoted name.
    database: String,
    used: Vec<Collation>,
}

#[derive(Deserialize)]
struct Collation {
    /// The quoted name.
    name: String,
    recorded: Option<String>,
    /// `None` if the library tells no version, as for `C.UTF-8`.
    actual: Option<String>,
    /// By OID.
    indexes: BTreeMap<u32, Index>,
}

#[derive(Deserialize)]
struct Index {
    name: String,
    file: u32,
}

impl Collation {
    /// The problem, if the recorded version is not the library's.
    fn mismatch(&self) -> Option<String> {
        let recorded = self.recorded.as_ref()?;
        let actual = self.actual.as_ref().filter(|actual| *actual != recorded)?;
        Some(format!(
            "indexes were built with version {recorded} of the collation {}, but this server has \
             version {actual}, so they can miss rows",
            self.name
        ))
    }

    /// The indexes whose files the source has written in another order. `major` compares the
    /// target's major version with the source's.
    fn copied_indexes(&self, source: &Self, major: Ordering) -> Vec<&Index> {
        if source.actual == self.actual && source.mismatch().is_none() {
            return Vec::new();
        }
        let is_copied = |(oid, index): &(&u32, &Index)| {
            let original = (source.indexes.get(oid)).filter(|original| original.name == index.name);
            original.is_some_and(|original| match major {
                Ordering::Less => false,
                // Either side may be the copy, so only an equal file is evidence.
                Ordering::Equal => index.file == original.file,
                // The source may have rebuilt its index since. A first file is numbered like the OID.
                Ordering::Greater => index.file == original.file || index.file == **oid,
            })
        };
        let copied = self.indexes.iter().filter(is_copied);
        copied.map(|(_, index)| index).collect()
    }
}

impl Collations {
    pub(super) async fn read(connection: &mut Connection) -> Result<Self, ExecutorError> {
        let sql = format!(
            "SELECT json_build_object('database', quote_ident(current_database()), 'used', ARRAY(\
             SELECT json_build_object('name', name, 'recorded', recorded, 'actual', actual, 'indexes', \
             json_object_agg(relation::oid, json_build_object('name', relation, 'file', file::int8))) \
             FROM (\n{COLLATED}) AS uses WHERE file IS NOT NULL GROUP BY name, recorded, actual)) AS json"
        );
        read_json(connection, &sql).await
    }

    pub(super) fn has_versions(&self) -> bool {
        (self.used.iter()).any(|collation| collation.recorded.is_some())
    }

    /// The writer gets only notes, since a cutover leads away from its indexes.
    pub(super) fn of_source(&self, place: Place<'_>) -> Vec<Finding> {
        let note = |collation: &Collation| {
            let problem = collation.mismatch()?;
            let remedy = format!(
                "going back to this side needs these statements, which block writes: {}",
                self.repair(collation)
            );
            Some(place.advise(Cause::Settings, problem, remedy))
        };
        self.used.iter().filter_map(note).collect()
    }

    /// `major` compares the target's major version with the source's.
    pub(super) fn of_target(
        &self,
        place: Place<'_>,
        source: &Self,
        major: Ordering,
    ) -> Vec<Finding> {
        let refusal = |collation: &Collation| {
            let (problem, sql) = match collation.mismatch() {
                Some(problem) => (problem, self.repair(collation)),
                None => self.not_rebuilt(collation, source, major)?,
            };
            let remedy = format!(
                "rebuild the indexes, and then check with COMPARE that replication has skipped no change: {sql}"
            );
            Some(place.advise(Cause::Data, problem, remedy))
        };
        self.used.iter().filter_map(refusal).collect()
    }

    /// A standby has its primary's files, so it needs its primary's libraries.
    pub(super) fn of_standby(&self, place: Place<'_>) -> Vec<Finding> {
        let remedy = "give this standby the same libc and ICU as its primary, or delete its row; \
            if the primary has this result too, fix only the primary";
        (self.used.iter().filter_map(Collation::mismatch))
            .map(|problem| place.advise(Cause::Setup, problem, remedy))
            .collect()
    }

    /// The problem and its SQL, if indexes are still in the source's order.
    fn not_rebuilt(
        &self,
        collation: &Collation,
        source: &Self,
        major: Ordering,
    ) -> Option<(String, String)> {
        let original = (source.used.iter()).find(|original| original.name == collation.name)?;
        let copied = collation.copied_indexes(original, major);
        let problem = format!(
            "the collation {} has changed its version, but indexes such as {} were not rebuilt \
             after the copy, so they can miss rows",
            collation.name,
            copied.first()?.name
        );
        Some((problem, self.reindex(&copied)))
    }

    fn repair(&self, collation: &Collation) -> String {
        let reindex = self.reindex(&Vec::from_iter(collation.indexes.values()));
        let database = &self.database;
        match collation.name.as_str() {
            "\"default\"" => {
                format!("{reindex}; ALTER DATABASE {database} REFRESH COLLATION VERSION")
            }
            name => format!("{reindex}; ALTER COLLATION {name} REFRESH VERSION"),
        }
    }

    fn reindex(&self, indexes: &[&Index]) -> String {
        if indexes.len() > MAX_NAMED {
            return format!("REINDEX DATABASE {}", self.database);
        }
        let statements = (indexes.iter()).map(|index| format!("REINDEX INDEX {}", index.name));
        Vec::from_iter(statements).join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OID: u32 = 20_000;

    fn collation(recorded: &str, actual: &str, file: u32) -> Collation {
        let name = "tags_pkey".into();
        Collation {
            name: "english".into(),
            recorded: Some(recorded.into()),
            actual: Some(actual.into()),
            indexes: [(OID, Index { name, file })].into(),
        }
    }

    #[test]
    fn only_a_copied_file_of_another_version_needs_a_rebuild() {
        for (source, file, expected) in [
            (collation("2", "2", OID), OID, 0),
            (collation("1", "1", OID), OID + 1, 0),
            (collation("1", "1", OID + 1), OID + 1, 1),
            (collation("1", "1", OID + 1), OID, 1),
            (collation("1", "2", OID), OID, 1),
        ] {
            let target = collation("2", "2", file);
            assert_eq!(
                target.copied_indexes(&source, Ordering::Greater).len(),
                expected
            );
        }
    }

    #[test]
    fn the_way_back_needs_no_rebuild() {
        let rebuilt = collation("2", "2", OID + 1);
        let original = collation("1", "1", OID);
        for major in [Ordering::Less, Ordering::Equal] {
            assert!(original.copied_indexes(&rebuilt, major).is_empty());
        }
    }
}
