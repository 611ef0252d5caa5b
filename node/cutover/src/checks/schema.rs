//! Compares the sides' definitions, privileges and roles. Replication carries none of them, so a
//! cutover would undo a migration that has run on one side only.
//!
//! 1. Equal texts are equal definitions.
//! 2. Different texts prove nothing: versions print differently, and `pg_upgrade` stores what it has
//!    parsed from the old text, which may print differently again. So the newer server parses the
//!    code of both texts, as the body of a temporary function, and prints it. That runs none of
//!    the code (see `probe.rs`), and is rolled back.
//! 3. A comparison takes seconds with thousands of tables, which held clients cannot spare. So the
//!    leader remembers the catalogs' stamps at which a database was equal, and compares it again only
//!    when a stamp has changed.

use std::collections::{BTreeSet, HashMap};

use parking_lot::Mutex;
use quorumsql_replication::{Connection, ExecutorError};
use quorumsql_servers::pool::ConnectError;
use quorumsql_topology::cutover::{Cause, Finding};
use serde::Deserialize;

use super::catalog::{Primary, read_json};
use super::database::Pair;
use super::finding::Place;
use super::objects::{self, Comparison, Definition, Difference, FORMATS, MAX_DIFFERENCES};
use super::{passwords, probe};
use crate::side::{NAME, Side, array};

/// The most databases that are remembered as equal.
const MAX_REMEMBERED: usize = 1024;

/// Printing a definition locks its tables. The wait ends before the default `deadlock_timeout`, so
/// that a migration which waits for this session in turn is not the one to fail.
const PRINTING: &str = "SET LOCAL quote_all_identifiers = on; SET LOCAL lock_timeout = '500ms'";

/// Makes the server read a printed definition as a restore of a dump does.
const PARSING: &str = "SET LOCAL check_function_bodies = off; SET LOCAL array_nulls = on; \
    SET LOCAL xmloption = content; SET LOCAL transform_null_equals = off";

/// An event trigger could refuse the temporary function.
const SKIP_EVENT_TRIGGERS: &str = "SET LOCAL session_replication_role = replica";

const PROBED: &str = "SELECT pg_get_function_sqlbody(objid) AS text FROM pg_depend \
    WHERE refclassid = 'pg_namespace'::regclass AND refobjid = pg_my_temp_schema() \
    AND classid = 'pg_proc'::regclass";

const SAME_CHANGE: &str =
    "make the same change on the other side, because replication carries none";

/// The answer to `basis.sql`.
#[derive(Deserialize)]
struct Server {
    major: u32,
    /// The executor's role, quoted.
    executor: String,
    /// The executor and the subscription's owner, unless applications use them.
    upgrade_roles: BTreeSet<String>,
    builtin_roles: BTreeSet<String>,
    may_read_passwords: bool,
    may_skip_event_triggers: bool,
}

/// The facts about both servers that decide what is compared.
pub(super) struct Basis {
    source: Server,
    target: Server,
}

/// The stamps at which databases were equal on both sides, by the servers and the database.
#[derive(Default)]
pub struct EqualSchemas(Mutex<HashMap<String, String>>);

impl EqualSchemas {
    fn contains(&self, key: &str, stamp: &str) -> bool {
        self.0.lock().get(key).is_some_and(|known| known == stamp)
    }

    fn insert(&self, key: String, stamp: String) {
        let mut stamps = self.0.lock();
        if stamps.len() >= MAX_REMEMBERED {
            stamps.clear();
        }
        stamps.insert(key, stamp);
    }
}

impl Basis {
    /// `users` are the roles with which the nodes serve the domain's clients.
    pub(super) async fn read(
        source: &mut Connection,
        target: &mut Connection,
        users: &[String],
    ) -> Result<Self, ExecutorError> {
        let sql = include_str!("sql/basis.sql").replace("$subscription", NAME);
        let sql = sql.replace("$users", &array(users));
        let (source, target) = tokio::join!(read_json(source, &sql), read_json(target, &sql));
        Ok(Self {
            source: source?,
            target: target?,
        })
    }

    fn upgrade_roles(&self) -> BTreeSet<String> {
        &self.source.upgrade_roles | &self.target.upgrade_roles
    }

    /// The `WITH` clause that the queries read.
    fn clause(&self) -> String {
        let Self { source, target } = self;
        format!(
            "WITH basis (older_major, upgrade_roles, newer_roles) AS (SELECT {}, {}, {})",
            source.major.min(target.major),
            array(self.upgrade_roles()),
            array((source.builtin_roles).symmetric_difference(&target.builtin_roles))
        )
    }

    /// The findings about roles and their passwords. `places` are the source's and the target's.
    pub(super) async fn roles(
        &self,
        source: &mut Connection,
        target: &mut Connection,
        places: [Place<'_>; 2],
    ) -> Result<Vec<Finding>, ExecutorError> {
        let [_, place] = places;
        let clause = self.clause();
        let roles = include_str!("sql/roles.sql");
        let query = format!("{clause} SELECT * FROM ({roles}) AS roles");
        let mut found = Vec::new();
        for difference in objects::compare(source, target, &query).await? {
            found.push(place.advise(Cause::Schema, difference.problem(), SAME_CHANGE));
        }
        if self.source.may_read_passwords && self.target.may_read_passwords {
            let ignored = self.upgrade_roles();
            found.extend(passwords::compare(source, target, &ignored, place).await?);
        }
        for (server, place) in [&self.source, &self.target].into_iter().zip(places) {
            if !server.may_read_passwords {
                found.push(passwords::unseen(place, &server.executor));
            }
        }
        Ok(found)
    }

    /// The findings about the definitions and privileges in one database.
    pub(super) async fn database(
        &self,
        pair: &mut Pair<'_>,
        equal: &EqualSchemas,
    ) -> Result<Vec<Finding>, ExecutorError> {
        let place = pair.target.place().within(pair.name);
        let key = format!("{} {} {}", pair.source.address, place.server, pair.name);
        let stamp = self.stamp(pair).await?;
        if equal.contains(&key, &stamp) {
            return Ok(Vec::new());
        }
        let found = match self.compare(pair, place).await {
            Err(ExecutorError::Connection(error @ ConnectError::Server { .. })) => {
                return Ok(vec![uncompared(place, &error)]);
            }
            found => found?,
        };
        // A comparison that has overlapped a change says nothing about either stamp.
        if found.is_empty() && self.stamp(pair).await? == stamp {
            equal.insert(key, stamp);
        }
        Ok(found)
    }

    /// The findings about the databases that are not `moved`. They have no rows to replicate, but
    /// their clients change sides too, and may use views and functions.
    pub(super) async fn other_databases(
        &self,
        [source_side, target_side]: [&Side; 2],
        [source, target]: [&Primary; 2],
        moved: &[String],
        equal: &EqualSchemas,
    ) -> Result<Vec<Finding>, ExecutorError> {
        let mut found = Vec::new();
        for name in source.catalog.databases.keys() {
            // Each side's own tools keep their objects and grants in `postgres`.
            let is_builtin = matches!(name.as_str(), "postgres" | "template1");
            if is_builtin || moved.contains(name) || !target.catalog.databases.contains_key(name) {
                continue;
            }
            let (old, new) = tokio::join!(source_side.visit(name), target_side.visit(name));
            let mut old = old?;
            let mut new = new?;
            let mut pair = Pair {
                name,
                source,
                target,
                on_source: &mut old,
                on_target: &mut new,
            };
            let compared = self.database(&mut pair, equal).await;
            tokio::join!(old.close(), new.close());
            found.extend(compared.map_err(|error| error.in_database(name))?);
        }
        Ok(found)
    }

    async fn stamp(&self, pair: &mut Pair<'_>) -> Result<String, ExecutorError> {
        let sql = include_str!("sql/stamp.sql");
        let (old, new) = tokio::join!(pair.on_source.row(sql), pair.on_target.row(sql));
        Ok([
            old?.required("stamp")?,
            new?.required("stamp")?,
            &self.clause(),
        ]
        .join("\n"))
    }

    async fn compare(
        &self,
        pair: &mut Pair<'_>,
        place: Place<'_>,
    ) -> Result<Vec<Finding>, ExecutorError> {
        // A message is parsed as a whole, so this setting must precede the texts that rely on it.
        let strings = "SET standard_conforming_strings = on";
        let (old, new) = tokio::join!(pair.on_source.rows(strings), pair.on_target.rows(strings));
        old.and(new)?;
        let settings = format!("{FORMATS}; {PRINTING}");
        let query = format!(
            "{} ({}) UNION ALL ({})",
            self.clause(),
            include_str!("sql/schema.sql"),
            include_str!("sql/privileges.sql")
        );
        let mut comparison =
            Comparison::begin(pair.on_source, pair.on_target, &settings, &query).await?;
        let mut found = Vec::new();
        while let Some(batch) = comparison
            .next_batch(pair.on_source, pair.on_target)
            .await?
        {
            for difference in batch {
                found.extend(self.judge(pair, difference, place).await?);
                if found.len() == MAX_DIFFERENCES {
                    return Ok(found);
                }
            }
        }
        Ok(found)
    }

    /// The finding about two different texts; `None` if they are prints of one definition.
    async fn judge(
        &self,
        pair: &mut Pair<'_>,
        mut difference: Difference,
        place: Place<'_>,
    ) -> Result<Option<Finding>, ExecutorError> {
        let (server, connection, address) = if self.source.major > self.target.major {
            (&self.source, &mut *pair.on_source, &pair.source.address)
        } else {
            (&self.target, &mut *pair.on_target, &pair.target.address)
        };
        if let (Some(old), Some(new)) = (&mut difference.source, &mut difference.target)
            && differ_only_in_code(old, new)
            && let Some(old_probe) = probe::confined(&old.probe)
            && let Some(new_probe) = probe::confined(&new.probe)
        {
            match server
                .reprint_both(connection, &old_probe, &new_probe)
                .await
            {
                Ok([first, second]) if first == second => return Ok(None),
                // An excerpt of the sides' own texts may show only how their versions print.
                Ok([first, second]) if old.is_long() || new.is_long() => {
                    old.text = first;
                    new.text = second;
                }
                Ok(_) => {}
                Err(ExecutorError::Connection(error @ ConnectError::Server { .. })) => {
                    let remedy = format!(
                        "{SAME_CHANGE}. If the definitions are equal, let the failover user parse them \
                         on {address}, which answers: {error}. The failover user needs USAGE on their \
                         schemas, TEMPORARY on the database, and to pass event triggers SET ON \
                         PARAMETER session_replication_role"
                    );
                    let problem = difference.problem();
                    return Ok(Some(place.advise(Cause::Schema, problem, remedy)));
                }
                Err(error) => return Err(error),
            }
        }
        let problem = difference.problem();
        Ok(Some(place.advise(Cause::Schema, problem, SAME_CHANGE)))
    }
}

impl Server {
    async fn reprint_both(
        &self,
        connection: &mut Connection,
        old: &str,
        new: &str,
    ) -> Result<[String; 2], ExecutorError> {
        let first = self.reprint(connection, old).await?;
        Ok([first, self.reprint(connection, new).await?])
    }

    /// The code of a confined `probe` as this server prints it.
    async fn reprint(
        &self,
        connection: &mut Connection,
        probe: &str,
    ) -> Result<String, ExecutorError> {
        let skip = if self.may_skip_event_triggers {
            SKIP_EVENT_TRIGGERS
        } else {
            ""
        };
        let sql =
            format!("BEGIN; {FORMATS}; {PRINTING}; {PARSING}; {skip}; {probe}; {PROBED}; ROLLBACK");
        match connection.row(&sql).await {
            Ok(row) => Ok(row.required("text")?.into()),
            Err(error) => {
                connection.rows("ROLLBACK").await?;
                Err(error)
            }
        }
    }
}

/// The finding about a database whose comparison has ended with `error`.
pub(super) fn uncompared(place: Place<'_>, error: &dyn std::fmt::Display) -> Finding {
    place.advise(
        Cause::Schema,
        format!("the schemas could not be compared: {error}"),
        "let running DDL and other holders of exclusive locks finish on both sides, and check again",
    )
}

/// Whether two definitions have code, and the same text around their code.
fn differ_only_in_code(old: &Definition, new: &Definition) -> bool {
    match (frame(old), frame(new)) {
        (Some(first), Some(second)) => !old.code.is_empty() && first == second,
        _ => false,
    }
}

/// The text before, between and after the pieces of code; `None` if a piece is not in the text.
fn frame(definition: &Definition) -> Option<Vec<&str>> {
    let mut frame = Vec::new();
    let mut rest = definition.text.as_str();
    for piece in &definition.code {
        let (before, after) = rest.split_once(piece.as_str())?;
        frame.push(before);
        rest = after;
    }
    frame.push(rest);
    Some(frame)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definition(text: &str, code: &[&str]) -> Definition {
        Definition {
            text: text.into(),
            code: code.iter().map(|&piece| piece.into()).collect(),
            probe: String::new(),
        }
    }

    #[test]
    fn a_difference_outside_the_code_is_never_left_to_the_server() {
        let old = definition("USING (a) WITH CHECK (b)", &["(a)", "(b)"]);
        for (text, code, expected) in [
            ("USING (x) WITH CHECK (y)", &["(x)", "(y)"][..], true),
            ("USING (a) WITH CHECK (b) NOT VALID", &["(a)", "(b)"], false),
            ("USING (a, b)", &["(a, b)"], false),
            ("USING (x) WITH CHECK (b)", &["(a)", "(b)"], false),
        ] {
            let new = definition(text, code);
            assert_eq!(differ_only_in_code(&old, &new), expected, "{text}");
        }
    }
}
