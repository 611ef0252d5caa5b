//! Commits the servers that discovery adds and removes. One transaction changes MEMORY and loads
//! only those rows, so that an operator's staged edits stay staged.

use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use quorumsql_config::{Protocol, ServerAddress};
use quorumsql_errors::NodeError;
use quorumsql_proto::log as pb;
use quorumsql_raft::Consensus;
use quorumsql_runtime::Effective;
use quorumsql_store::command::{
    Channel, Layer, Op, Origin, Outcome, Request, RequestId, Value, random_id,
};
use quorumsql_store::discovery::{MODULE, comment};
use quorumsql_store::meta::Meta;
use quorumsql_store::state_machine::row::{self, Row};
use quorumsql_store::tables::{Schema, TableDescription};
use quorumsql_topology::discovery::Source;

/// The time limit of a commit. After a timeout, the source's next answer finds the same difference
/// again.
const COMMIT_TIME: Duration = Duration::from_secs(5);

/// The servers that a source adds and removes.
pub(super) struct Difference {
    pub(super) source: Source,
    /// The configuration in which the difference was found.
    pub(super) effective: Arc<Effective>,
    pub(super) added: Vec<ServerAddress>,
    pub(super) removed: Vec<ServerAddress>,
}

impl Difference {
    /// Commits the difference. Returns an error only for a refusal that a retry would also meet.
    pub(super) async fn commit(self, consensus: &Consensus) -> Result<(), String> {
        let reading = consensus.clone();
        let planned = quorumsql_tasks::spawn_blocking(move || self.plan(&reading.reader()?)).await;
        let planned = planned.map_err(|error| error.to_string())?;
        let Some(commit) = planned.map_err(|error| error.to_string())? else {
            return Ok(());
        };
        let request = Request {
            id: RequestId {
                client: random_id()?,
                seq: 1,
            },
            origin: Origin {
                actor: "discovery".into(),
                channel: Channel::Internal,
                node: consensus.identity().node_id,
                client_addr: String::new(),
            },
            op: Op::Commit(commit.encode_to_vec().into()),
            timeout: COMMIT_TIME,
        };
        match consensus.submit(request).await {
            Outcome::Committed(done) => {
                tracing::info!(revision = done.revision, "{}", commit.statement);
            }
            Outcome::Rejected(why)
                if !why.is_transient() && why.error() != Some(NodeError::RevisionConflict) =>
            {
                return Err(why.message);
            }
            Outcome::Rejected(_) | Outcome::Unknown(_) => {}
        }
        Ok(())
    }

    /// Builds the transaction; `None` if nothing can be changed at present.
    fn plan(&self, connection: &rusqlite::Connection) -> rusqlite::Result<Option<pb::Commit>> {
        let (module, table) = match self.source.protocol {
            Protocol::Mysql => ("MYSQL SERVERS", "mysql_servers"),
            Protocol::Pgsql => ("PGSQL SERVERS", "pgsql_servers"),
        };
        let tables = connection.unchecked_transaction()?;
        let meta = Meta::read(&tables)?;
        // Rows that this node has not built, or has built only in part, would look missing.
        let is_built = meta.runtime_index == self.effective.committed.index
            && self
                .effective
                .committed
                .faults
                .iter()
                .all(|it| it.module != module);
        let table = Schema::at(meta.schema_version).table(table);
        let Some(table) = table.filter(|_| is_built) else {
            return Ok(None);
        };
        let memory = row::fetch_all(&tables, table, Layer::Memory)?;
        let runtime = row::fetch_all(&tables, table, Layer::Runtime)?;
        let (rows, words) = self.changes(table, &memory, &runtime);
        if rows.is_empty() {
            return Ok(None);
        }
        let change = pb::Change {
            tables: vec![pb::TableChange {
                layer: pb::Layer::Memory.into(),
                table: table.name.into(),
                columns: table.column_names(),
                autoincrement: None,
                rows,
            }],
            ..pb::Change::default()
        };
        let load = pb::LayerCopy {
            modules: vec![pb::CopiedModule {
                name: module.into(),
                seen: None,
            }],
            from: pb::Layer::Memory.into(),
            to: pb::Layer::Runtime.into(),
            own_rows: true,
            ..pb::LayerCopy::default()
        };
        let steps = [pb::step::Op::Change(change), pb::step::Op::LayerCopy(load)];
        let relied_on = [module, MODULE].map(|module| (module.to_owned(), meta.last_index));
        Ok(Some(pb::Commit {
            steps: steps.map(|op| pb::Step { op: Some(op) }).into(),
            base_index: meta.last_index,
            schema_version: meta.schema_version,
            unchanged_since: relied_on.into_iter().collect(),
            statement: format!("{}: {}", comment(&self.source.name), words.join(", ")),
            ..pb::Commit::default()
        }))
    }

    /// The changes of MEMORY, and their descriptions for the history. A server with a staged edit
    /// is left alone.
    fn changes(
        &self,
        table: &TableDescription,
        memory: &[Row],
        runtime: &[Row],
    ) -> (Vec<pb::RowChange>, Vec<String>) {
        let hostgroups = self.effective.committed.hostgroups_of(&self.source);
        let rows_of = |layer: &[Row], server: &ServerAddress| -> Vec<Row> {
            let is_of_server = |row: &&Row| {
                matches!(&row[..], [Value::Integer(hostgroup), Value::Text(host), Value::Integer(port), ..]
                    if hostgroups.iter().any(|own| i64::from(own.0) == *hostgroup)
                        && host.eq_ignore_ascii_case(&server.host)
                        && *port == i64::from(server.port))
            };
            layer.iter().filter(is_of_server).cloned().collect()
        };
        let mark = Value::Text(comment(&self.source.name));
        let is_own = |row: &&Row| table.position("comment").is_some_and(|at| row[at] == mark);
        let mut changes = Vec::new();
        let mut words = Vec::new();
        for server in self
            .added
            .iter()
            .filter(|it| rows_of(memory, it).is_empty())
        {
            words.push(format!("add {server}"));
            changes.push(pb::RowChange {
                old: Vec::new(),
                new: row::to_proto(&self.new_row(table, server)),
            });
        }
        for server in &self.removed {
            let rows = rows_of(runtime, server);
            if rows == rows_of(memory, server) {
                words.push(format!("remove {server}"));
                changes.extend(rows.iter().filter(is_own).map(|row| pb::RowChange {
                    old: row::to_proto(row),
                    new: Vec::new(),
                }));
            }
        }
        (changes, words)
    }

    fn new_row(&self, table: &TableDescription, server: &ServerAddress) -> Row {
        let source = &self.source;
        let new = self.effective.committed.new_server(&self.source);
        let number = |number: u32| Value::Integer(number.into());
        let given = |column: &str| match column {
            "hostgroup_id" => Some(number(source.hostgroup.0)),
            "hostname" => Some(Value::Text(server.host.to_string())),
            "port" => Some(number(server.port.into())),
            "weight" => new.weight.map(number),
            "max_connections" => new.max_connections.map(number),
            "max_replication_lag" => Some(number(source.max_replication_lag)),
            "use_ssl" => Some(number(new.use_ssl.into())),
            "comment" => Some(Value::Text(comment(&source.name))),
            _ => None,
        };
        let columns = table.columns.iter();
        columns
            .map(|column| given(column.name).unwrap_or_else(|| column.default_value()))
            .collect()
    }
}
