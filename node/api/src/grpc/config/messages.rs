//! Converts between the messages of the service Config and the node's types.

use quorumsql_admin::{ChangeSet, CommitReport};
use quorumsql_documents::stored::text;
use quorumsql_proto::admin::{
    Changes, ColumnChange, CommitOptions, CommitResponse, Revision, RowChange, TableChanges,
};
use quorumsql_store::command::Layer;
use quorumsql_store::revisions::{self, ColumnDiff, RowDiff};
use quorumsql_store::sqlfn::utc_text;
use quorumsql_store::tables::{ModuleDescription, Schema};
use tonic::Status;

/// The most inserted, updated or deleted rows that are listed for a table. By default, gRPC clients
/// accept only 4 MiB.
const LISTED_ROWS: u32 = 1000;

/// A state of the configuration that a request names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Version {
    Layer(Layer),
    Revision(u64),
}

pub(super) fn version(text: &str, default: Layer) -> Result<Version, Status> {
    let unknown = |_| {
        Status::invalid_argument(format!(
            "'{text}' is not runtime, memory, disk or the number of a revision"
        ))
    };
    match text.to_ascii_lowercase().as_str() {
        "" => Ok(Version::Layer(default)),
        "memory" => Ok(Version::Layer(Layer::Memory)),
        "runtime" => Ok(Version::Layer(Layer::Runtime)),
        "disk" => Ok(Version::Layer(Layer::Disk)),
        number => number.parse().map(Version::Revision).map_err(unknown),
    }
}

/// The named modules, or all modules if `names` is empty.
pub(super) fn modules(names: &[String]) -> Result<Vec<&'static ModuleDescription>, Status> {
    if names.is_empty() {
        Ok(Schema::newest().modules.iter().collect())
    } else {
        names.iter().map(|name| module(name)).collect()
    }
}

pub(super) fn optional_module(name: &str) -> Result<Option<&'static str>, Status> {
    if name.is_empty() {
        Ok(None)
    } else {
        Ok(Some(module(name)?.name))
    }
}

fn module(name: &str) -> Result<&'static ModuleDescription, Status> {
    Schema::newest()
        .module(&name.replace('_', " "))
        .ok_or_else(|| {
            let known: Vec<_> = Schema::newest()
                .modules
                .iter()
                .map(ModuleDescription::key)
                .collect();
            Status::not_found(format!("no module {name}; there are {}", known.join(", ")))
        })
}

pub(super) fn change_set(options: Option<CommitOptions>) -> ChangeSet {
    let CommitOptions {
        dry_run,
        expected_revision,
        force,
        comment,
    } = options.unwrap_or_default();
    ChangeSet {
        dry_run,
        if_revision: expected_revision,
        force,
        comment,
        ..ChangeSet::default()
    }
}

pub(super) fn commit(report: &CommitReport, warnings: Vec<String>) -> CommitResponse {
    CommitResponse {
        changes: Some(changes(&report.changes)),
        revision: report.revision,
        committed: report.committed,
        warnings,
    }
}

pub(in crate::grpc) fn changes(rows: &[RowDiff]) -> Changes {
    let mut tables: Vec<TableChanges> = Vec::new();
    for row in rows {
        let at = tables
            .iter()
            .position(|table| table.table == row.table)
            .unwrap_or_else(|| {
                tables.push(TableChanges {
                    table: row.table.into(),
                    ..TableChanges::default()
                });
                tables.len() - 1
            });
        let table = &mut tables[at];
        let count = match row.op {
            '+' => &mut table.inserted,
            '-' => &mut table.deleted,
            _ => &mut table.updated,
        };
        *count += 1;
        if *count <= LISTED_ROWS {
            table.rows.push(RowChange {
                op: row.op.into(),
                key: row.key.clone(),
                columns: row.columns.iter().map(column).collect(),
            });
        }
    }
    Changes { tables }
}

fn column(diff: &ColumnDiff) -> ColumnChange {
    ColumnChange {
        name: diff.name.into(),
        old: diff.old.as_ref().and_then(text),
        new: diff.new.as_ref().and_then(text),
    }
}

pub(super) fn revision(found: revisions::Revision) -> Revision {
    let revisions::Revision {
        revision,
        at_ms,
        node,
        actor,
        client_addr,
        channel,
        statement,
        modules,
        comment,
        ..
    } = found;
    let time = i64::try_from(at_ms / 1000)
        .ok()
        .and_then(utc_text)
        .map(|time| time.replace(' ', "T") + "Z")
        .unwrap_or_default();
    let modules = modules
        .split_terminator(',')
        .map(|name| name.to_ascii_lowercase().replace(' ', "_"))
        .collect();
    Revision {
        revision,
        time,
        actor,
        client_addr,
        channel,
        node_id: node,
        modules,
        statement,
        comment,
        changes: None,
    }
}
