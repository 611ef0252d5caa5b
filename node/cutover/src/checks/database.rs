//! The checks that run inside one database.

use quorumsql_readiness::parity::Needs;
use quorumsql_replication::{Connection, ExecutorError};
use quorumsql_topology::cutover::{Cause, Finding};
use serde::Deserialize;

use super::catalog::{Primary, read_json};
use super::finding::Place;
use super::flaws::{Flaws, Origin};
use super::objects;
use crate::side::Side;

const EXTENSIONS: &str = "SELECT 'the version of extension ' || extname AS name, '' AS part, \
    extversion AS detail FROM pg_extension";

const UNANALYZED: &str = "SELECT min(oid::regclass::text) AS name, count(*) FROM pg_class \
    WHERE oid >= 16384 AND relkind = 'r' AND relpersistence = 'p' AND reltuples < 0";

/// The answer to `contents.sql`.
#[derive(Deserialize, Default)]
pub(super) struct Contents {
    has_relations: bool,
    /// A table or sequence that belongs to no extension.
    pub(super) own_relation: Option<String>,
    has_large_objects: bool,
    has_cron: bool,
}

impl Contents {
    pub(super) async fn read(connection: &mut Connection) -> Result<Self, ExecutorError> {
        read_json(connection, include_str!("sql/contents.sql")).await
    }

    /// Reads a database that `side` has not entered.
    pub(super) async fn visit(side: &mut Side, name: &str) -> Result<Self, ExecutorError> {
        if name == side.server.login.account.database {
            return Self::read(side.main()).await;
        }
        let mut connection = match side.visit(name).await {
            // Many sites admit nobody to the template.
            Err(_) if name == "template1" => return Ok(Self::default()),
            connection => connection?,
        };
        let contents = Self::read(&mut connection).await;
        connection.close().await;
        contents.map_err(|error| error.in_database(name))
    }

    /// Whether the database `name` holds data. An extension in the template is no data.
    pub(super) fn has_data(&self, name: &str) -> bool {
        self.own_relation.is_some() || self.has_relations && name != "template1"
    }

    /// The finding if these are the contents of a database that cannot move.
    pub(super) fn misplaced(&self, place: Place<'_>) -> Option<Finding> {
        let relation = self.own_relation.as_ref()?;
        let problem =
            format!("it holds {relation}, but must stay open for the monitor or the failover user");
        let remedy =
            "keep tables and sequences out of postgres and of the database in pgsql-monitor_dbname";
        Some(place.advise(Cause::Setup, problem, remedy))
    }

    /// The losses if these are the source's contents.
    pub(super) fn losses(&self, place: Place<'_>) -> Vec<Finding> {
        let mut found = Vec::new();
        if self.has_large_objects {
            let problem = "its large objects are missing or stale on the target";
            found.push(place.loss(Cause::LargeObjects, problem, "move them into bytea columns"));
        }
        if self.has_cron {
            let problem = "the jobs of pg_cron stay behind, and can write to the closed side";
            let remedy =
                "stop the jobs on both sides until after the cutover, and add ACCEPT 'consumers'";
            found.push(place.advise(Cause::Consumers, problem, remedy));
        }
        found
    }
}

/// One database, entered on both sides.
pub(super) struct Pair<'a> {
    pub(super) name: &'a str,
    pub(super) source: &'a Primary,
    pub(super) target: &'a Primary,
    pub(super) on_source: &'a mut Connection,
    pub(super) on_target: &'a mut Connection,
}

impl Pair<'_> {
    /// The findings about tables, sequences and types.
    pub(super) async fn obstacles(&mut self) -> Result<Vec<Finding>, ExecutorError> {
        let [source, target] =
            [self.source, self.target].map(|primary| primary.place().within(self.name));
        let newest = self.source.catalog.major.max(self.target.catalog.major);
        let (old, new) = tokio::join!(
            Flaws::read(self.on_source, newest),
            Flaws::read(self.on_target, newest)
        );
        let has_reverse_slot = self.target.slot_for(self.source, self.name).is_some();
        let mut found = Vec::new();
        found.extend(
            new?.flaws
                .iter()
                .filter_map(|flaw| flaw.finding(target, Origin::Target)),
        );
        found.extend(
            old?.flaws
                .iter()
                .filter_map(|flaw| flaw.finding(source, Origin::Source { has_reverse_slot })),
        );
        let types = self.compare(include_str!("sql/types.sql")).await?;
        for difference in types.iter().filter(|difference| difference.is_on_both()) {
            let problem = format!(
                "{}; drivers cache OIDs, so all sessions would end",
                difference.problem()
            );
            found.push(target.loss(Cause::Types, problem, "make a new copy with pg_upgrade"));
        }
        Ok(found)
    }

    /// The findings about extensions and statistics.
    pub(super) async fn notes(&mut self) -> Result<Vec<Finding>, ExecutorError> {
        let target = self.target.place().within(self.name);
        let mut found = Vec::new();
        for difference in self
            .compare(EXTENSIONS)
            .await?
            .iter()
            .filter(|difference| difference.is_on_both())
        {
            found.push(target.advise(
                Cause::Settings,
                difference.problem(),
                "test the applications with the target's version",
            ));
        }
        let on_source = Needs::of_database(self.on_source).await?;
        for problem in (Needs::of_database(self.on_target).await?).unmet(Some(&on_source)) {
            found.push(target.advise(Cause::Setup, problem, Needs::REMEDY));
        }
        let unanalyzed = self.on_target.row(UNANALYZED).await?;
        if let Some(table) = unanalyzed.get("name") {
            let problem = format!(
                "statistics are missing for {} of its tables, such as {table}",
                unanalyzed.text("count")
            );
            found.push(target.mend(Cause::Settings, problem, "ANALYZE"));
        }
        Ok(found)
    }

    async fn compare(&mut self, query: &str) -> Result<Vec<objects::Difference>, ExecutorError> {
        objects::compare(self.on_source, self.on_target, query).await
    }
}
