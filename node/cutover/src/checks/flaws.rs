//! Words the flaws that `flaws.sql` finds in one database.
//!
//! A flaw in the forward direction may already have cost the target some rows. Its remedy is
//! therefore never a bare statement that would silence the finding and leave the gap.

use quorumsql_readiness::parity::unlogged_tables;
use quorumsql_replication::{Connection, ExecutorError};
use quorumsql_topology::cutover::Cause::{self, Setup, Tables};
use quorumsql_topology::cutover::Finding;
use serde::Deserialize;

use super::catalog::read_json;
use super::finding::Place;
use super::serving::Keyless;
use crate::side::NAME;

/// The answer to `flaws.sql`.
#[derive(Deserialize)]
pub(super) struct Flaws {
    pub(super) flaws: Vec<Flaw>,
    /// The owners of the tables and sequences.
    pub(super) owners: Vec<String>,
    /// Some table cannot be changed in its owner's role.
    pub(super) runs_as_owner: bool,
}

#[derive(Deserialize)]
pub(super) struct Flaw {
    kind: FlawKind,
    /// The quoted name with its schema. For missing grants, a phrase that follows "the tables".
    relation: String,
    /// Columns, a trigger, a state or a statement, depending on `kind`.
    detail: String,
    /// The end of a `REPLICA IDENTITY` clause with a key that the table has.
    other_key: Option<String>,
    #[serde(default)]
    has_identity_nothing: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum FlawKind {
    NoPublication,
    PartialPublication,
    PublishedGenerated,
    Unpublished,
    Filtered,
    Unsubscribed,
    NotReady,
    CopyFails,
    NoIdentity,
    NoEquality,
    GeneratedIdentity,
    GeneratedKey,
    ReplicaTrigger,
    SessionCheck,
    ApplyRights,
    DormantRights,
    RowSecurity,
    SequenceRights,
    Unlogged,
    Matview,
}

/// The side that has a flaw.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// With a reverse slot, the source's subscription must not be enabled even for a moment: it
    /// would apply the source's own changes again.
    Source {
        has_reverse_slot: bool,
    },
    Target,
    /// The source, while the target has no row.
    Uncopied,
}

impl Flaws {
    /// `newest` is the newest major version that will publish.
    pub(super) async fn read(
        connection: &mut Connection,
        newest: u32,
    ) -> Result<Self, ExecutorError> {
        let sql = include_str!("sql/flaws.sql").replace("$1", &newest.to_string());
        let mut read: Self = read_json(connection, &sql).await?;
        let flaw = |relation| Flaw {
            kind: FlawKind::Unlogged,
            relation,
            detail: String::new(),
            other_key: None,
            has_identity_nothing: false,
        };
        (read.flaws).extend(unlogged_tables(connection).await?.into_iter().map(flaw));
        Ok(read)
    }
}

impl Flaw {
    /// The table, if another `REPLICA IDENTITY` is all that it needs.
    pub(super) fn keyless(&self) -> Option<Keyless> {
        let former = if self.has_identity_nothing {
            "NOTHING"
        } else {
            "DEFAULT"
        };
        matches!(self.kind, FlawKind::NoIdentity).then(|| Keyless {
            table: self.relation.clone(),
            identity: self.detail.clone(),
            former: former.into(),
        })
    }

    /// Whether the role `mover` lacks something that the upgrade's scripts give it.
    pub(super) fn is_missing_grant(&self) -> bool {
        use FlawKind::{ApplyRights, DormantRights, RowSecurity, SequenceRights};
        matches!(
            self.kind,
            ApplyRights | DormantRights | RowSecurity | SequenceRights
        )
    }

    pub(super) fn finding(&self, place: Place<'_>, origin: Origin) -> Option<Finding> {
        let Self {
            kind,
            relation,
            detail,
            ..
        } = self;
        let publish = |cause, problem: String, sql: String| match origin {
            Origin::Target => place.mend(cause, problem, sql),
            Origin::Source { .. } | Origin::Uncopied => {
                let remedy = format!(
                    "make a new copy, because the target may have missed changes; before the copy, run here: {sql}"
                );
                place.advise(cause, problem, remedy)
            }
        };
        let create = format!("CREATE PUBLICATION {NAME} FOR ALL TABLES");
        let (columns, have) = if detail.contains(", ") {
            (format!("columns {detail}"), "have")
        } else {
            (format!("column {detail}"), "has")
        };
        Some(match kind {
            FlawKind::NoPublication | FlawKind::Unsubscribed if origin == Origin::Uncopied => return None,
            FlawKind::NoPublication => publish(Setup, format!("the publication {NAME} is missing"), create),
            FlawKind::PartialPublication => publish(
                Tables,
                format!("the options of the publication {NAME} leave out some changes"),
                format!("ALTER PUBLICATION {NAME} SET (publish = 'insert, update, delete, truncate', publish_via_partition_root = false)"),
            ),
            FlawKind::PublishedGenerated => place.mend(
                Tables,
                format!("the publication {NAME} sends generated columns, which the other side refuses"),
                format!("ALTER PUBLICATION {NAME} SET (publish_generated_columns = none)"),
            ),
            FlawKind::Unpublished => publish(
                Tables,
                format!("table {relation} is not published"),
                format!("DROP PUBLICATION {NAME}; {create}"),
            ),
            FlawKind::Filtered => publish(
                Tables,
                format!("table {relation} is published with a row filter or a column list"),
                format!("DROP PUBLICATION {NAME}; {create}"),
            ),
            FlawKind::Unsubscribed => unsubscribed(place, origin, relation),
            FlawKind::NotReady | FlawKind::CopyFails if origin != Origin::Target => place.advise(
                Tables,
                format!("table {relation} is not ready in the subscription (state {detail})"),
                "create the subscription anew with copy_data = false, so that no row is copied back",
            ),
            FlawKind::NotReady => place.advise(
                Tables,
                format!("table {relation} is not ready in the subscription (state {detail})"),
                "check again when the table has been copied; the copy waits for a free one of max_logical_replication_workers",
            ),
            FlawKind::CopyFails => place.advise(
                Tables,
                format!("the copy of table {relation} has stopped at an error, which is in the subscriber's server log"),
                "remove the error's cause; the server then copies the table again",
            ),
            FlawKind::NoIdentity => place.mend(
                Tables,
                format!("table {relation} has no replica identity, so it refuses UPDATE and DELETE once published"),
                format!("ALTER TABLE {relation} REPLICA IDENTITY {detail}"),
            ),
            FlawKind::NoEquality => self.needs_key(
                place,
                origin,
                format!("table {relation} is replicated without a key and its {columns} {have} no equality, so an UPDATE or DELETE stops replication"),
            ),
            FlawKind::GeneratedIdentity => self.needs_key(
                place,
                origin,
                format!("table {relation} would have the generated {columns} in REPLICA IDENTITY FULL, so PostgreSQL 18 refuses UPDATE and DELETE once it is published"),
            ),
            FlawKind::GeneratedKey => self.needs_key(
                place,
                origin,
                format!("the key of table {relation} has the generated {columns}, which replication does not send, so an UPDATE or DELETE stops replication"),
            ),
            FlawKind::SessionCheck => place.advise(
                Cause::Settings,
                format!("the check {detail} of table {relation} reads the session's role or settings, so it may refuse a replicated row"),
                "see that the check passes for the subscription's owner without your applications' settings, or drop it until the clean-up",
            ),
            FlawKind::ReplicaTrigger => place.advise(
                Tables,
                format!("trigger {detail} of table {relation} fires for replicated changes, so the sides can diverge"),
                format!("disable it, or run ALTER TABLE {relation} ENABLE TRIGGER {detail}; if the copy exists, check with COMPARE"),
            ),
            FlawKind::ApplyRights => place.mend(Setup, format!("the subscription's owner may not change the tables {relation}"), detail),
            FlawKind::DormantRights => place.mend(
                Cause::Settings,
                format!("replication would stop at a change of extensions' tables, because the subscription's owner may not change those {relation}"),
                detail,
            ),
            FlawKind::RowSecurity => place.mend(Setup, format!("row security keeps the subscription from changing table {relation}"), detail),
            FlawKind::SequenceRights => place.mend(Setup, format!("the failover user may not read and set the sequences {relation}"), detail),
            FlawKind::Unlogged | FlawKind::Matview if origin == Origin::Target => return None,
            FlawKind::Unlogged if origin == Origin::Uncopied => place.loss(
                Cause::Unlogged,
                format!("the unlogged table {relation} will be empty on the copy"),
                &format!("run ALTER TABLE {relation} SET LOGGED"),
            ),
            FlawKind::Unlogged => place.loss(
                Cause::Unlogged,
                format!("the unlogged table {relation} is empty or stale on the target"),
                &format!("run ALTER TABLE {relation} SET LOGGED on both sides"),
            ),
            FlawKind::Matview => place.advise(
                Cause::Matviews,
                format!("the materialized view {relation} is empty or stale on the target"),
                format!("run REFRESH MATERIALIZED VIEW {relation} on the target, and add ACCEPT 'matviews'"),
            ),
        })
    }

    /// The finding about a table whose identity cannot work.
    fn needs_key(&self, place: Place<'_>, origin: Origin, problem: String) -> Finding {
        let alter = format!("ALTER TABLE {}", self.relation);
        if let Some(key) = &self.other_key {
            return place.mend(Tables, problem, format!("{alter} REPLICA IDENTITY {key}"));
        }
        let mut remedy = format!(
            "give it a primary key, or a unique index on NOT NULL columns, that is not deferrable and \
             has no generated column; then run {alter} REPLICA IDENTITY DEFAULT, or USING INDEX"
        );
        if matches!(self.kind, FlawKind::NoEquality) {
            remedy += ". Or use a type with equality, such as jsonb for json";
        }
        if origin != Origin::Uncopied {
            remedy += ". Do so on both sides. Earlier changes lack a new key, so if replication has \
                stopped at this table, make a new copy";
        }
        place.advise(Tables, problem, remedy)
    }
}

fn unsubscribed(place: Place<'_>, origin: Origin, table: &str) -> Finding {
    let alter = format!("ALTER SUBSCRIPTION {NAME}");
    let Origin::Source { has_reverse_slot } = origin else {
        let problem =
            format!("table {table} is not in the subscription, so its changes do not arrive");
        let sql = format!(
            "{alter} REFRESH PUBLICATION /* copies all rows, so the table must be empty */"
        );
        return place.mend(Tables, problem, sql);
    };
    let problem =
        format!("table {table} is not in the subscription, so the way back would lose its changes");
    if has_reverse_slot {
        return place.advise(
            Tables,
            problem,
            "first drop this subscription's slot on the target, and check again",
        );
    }
    let sql = format!(
        "{alter} ENABLE; {alter} REFRESH PUBLICATION WITH (copy_data = false); {alter} DISABLE \
         /* one statement at a time */"
    );
    place.mend(Tables, problem, sql)
}
