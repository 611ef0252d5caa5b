//! Runs each statement of a stats account in a separate process, with limited memory and without the configuration.
//!
//! SQLite cannot limit the memory of one connection: 300 bytes of nested subqueries take gigabytes to compile, whatever
//! limits are set. SQLite's process-wide limit would make the state machine fail too.
//!
//! ```text
//! node ─ Job ─► process ─ names of the tables read ─► node ─ their rows ─► process ─ the result ─► node
//! ```
//! Each message is a line of JSON. The process ends after answering, and is killed when the statement is interrupted.

use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::Duration;

use quorumsql_host::process;
use quorumsql_sql::engine::{ColumnTypes, EngineError, check_interrupt, describe, query_rows};
use quorumsql_sql::functions::ClientFacts;
use quorumsql_sql::{Column, Description, Face, Rows};
use quorumsql_store::tables::Schema;
use rusqlite::Connection;
use rusqlite::types::Value;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::guard::ReadGuard;
use super::{Audience, PreparedRead, Query, catalog_gaps, make_tables};
use crate::context::Context;

/// The memory limit of the process, which holds the tables that are read, sort buffers and the result.
const MAX_MEMORY_MIB: u64 = 256;
/// Longest answer that the node accepts.
const MAX_ANSWER_MIB: u64 = 64;
/// How often the waiting node checks whether the statement was interrupted.
const LOOK: Duration = Duration::from_millis(100);

#[derive(Serialize, Deserialize)]
struct Job {
    /// The statement as the client wrote it.
    sql: String,
    rewritten: String,
    /// `None` = describe the statement, do not run it.
    params: Option<Vec<Cell>>,
    face: Face,
    client: ClientFacts,
    schema_version: u32,
    history: PathBuf,
}

/// A [`Value`] in a message. JSON has no infinity, so a REAL travels as its bits.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Cell {
    Null,
    Int(i64),
    Real(u64),
    Text(String),
    Blob(Vec<u8>),
}

/// Runs `query` in a new process. `connection` must be the connection on which `prepared` was made.
pub(super) fn execute(
    context: &Context,
    connection: &Connection,
    query: &Query,
    prepared: &PreparedRead,
) -> Result<Rows, EngineError> {
    let mut sandbox = Sandbox::start(&Job {
        params: Some(cells(query.params.clone())),
        ..Job::new(context, query, prepared)
    })?;
    let touched: Vec<String> = sandbox.receive(connection)?;
    let mut notices = Vec::new();
    for table in prepared
        .made
        .iter()
        .filter(|table| touched.contains(&table.name))
    {
        let mut rows = table.statistics(context, connection, &mut notices)?;
        table.mask_for_stats_accounts(&mut rows);
        sandbox.send(&rows.into_iter().map(cells).collect::<Vec<_>>())?;
    }
    let (names, rows): (Vec<String>, Vec<_>) = sandbox.receive(connection)?;
    Ok(Rows {
        columns: names.into_iter().map(Column::text).collect(),
        rows: rows.into_iter().map(values).collect(),
        notices,
    })
}

/// Columns and parameters of `query`.
pub(super) fn describe_query(
    context: &Context,
    connection: &Connection,
    query: &Query,
    prepared: &PreparedRead,
) -> Result<Description, EngineError> {
    let (parameters, names): (usize, Option<Vec<String>>) =
        Sandbox::start(&Job::new(context, query, prepared))?.receive(connection)?;
    Ok(Description {
        parameters,
        columns: names.map(|names| names.into_iter().map(Column::text).collect()),
    })
}

impl Job {
    fn new(context: &Context, query: &Query, prepared: &PreparedRead) -> Self {
        Self {
            sql: query.sql.clone(),
            rewritten: prepared.sql.clone(),
            params: None,
            face: query.face,
            client: query.client.clone(),
            schema_version: prepared.schema.version,
            history: context.facts.statistics().history.path().to_owned(),
        }
    }
}

/// The argument that makes this program a sandbox. A test binary has no commands, so a test stands
/// in.
const COMMAND: &str = if cfg!(test) {
    "the_sandbox_fails_without_a_job"
} else {
    "stats-query"
};

/// The node's handle of the process. Dropping the handle kills the process.
struct Sandbox {
    child: Child,
    socket: BufReader<UnixStream>,
}

impl Sandbox {
    fn start(job: &Job) -> Result<Self, EngineError> {
        let spawn = || {
            let (ours, theirs) = UnixStream::pair()?;
            ours.set_read_timeout(Some(LOOK))?;
            let child = process::own_program(COMMAND)
                .stdin(OwnedFd::from(theirs))
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()?;
            Ok(Self {
                child,
                socket: BufReader::new(ours),
            })
        };
        let sandbox = spawn().map_err(|error: io::Error| {
            EngineError::Sql(format!("no process for the statement: {error}"))
        })?;
        sandbox.send(job).map(|()| sandbox)
    }

    fn send(&self, message: &impl Serialize) -> Result<(), EngineError> {
        write_line(self.socket.get_ref(), message).map_err(|_| out_of_memory())
    }

    /// Waits for the next message, until `connection` is interrupted or reaches its deadline.
    fn receive<T: DeserializeOwned>(&mut self, connection: &Connection) -> Result<T, EngineError> {
        let mut line = Vec::new();
        let mut limited = (&mut self.socket).take(MAX_ANSWER_MIB << 20);
        while limited
            .read_until(b'\n', &mut line)
            .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
        {
            check_interrupt(connection)?;
        }
        if limited.limit() == 0 {
            return Err(EngineError::Sql(format!(
                "the result is larger than {MAX_ANSWER_MIB} MiB; use LIMIT"
            )));
        }
        match serde_json::from_slice::<Result<T, String>>(&line) {
            Ok(Err(message)) => Err(EngineError::Sql(message)),
            Ok(Ok(answer)) => Ok(answer),
            // The process ends without an answer when an allocation fails, Rust's or SQLite's.
            _ => Err(out_of_memory()),
        }
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        let _already_gone = self.child.kill().and_then(|()| self.child.wait());
    }
}

fn out_of_memory() -> EngineError {
    EngineError::Sql(format!(
        "out of memory: a statement of a stats account can use {MAX_MEMORY_MIB} MiB"
    ))
}

/// Runs the sandbox process (`quorumsql stats-query`).
pub fn serve() -> anyhow::Result<()> {
    process::stop_with_parent()?;
    process::limit_memory(MAX_MEMORY_MIB << 20)?;
    match answer(read_line()?) {
        Err(error) if matches!(error.downcast_ref(), Some(EngineError::OutOfMemory)) => Err(error),
        Err(error) => Ok(write_line(
            node_socket()?,
            &Err::<(), _>(error.to_string()),
        )?),
        Ok(()) => Ok(()),
    }
}

fn answer(
    Job {
        sql,
        rewritten,
        params,
        face,
        client,
        schema_version,
        history,
    }: Job,
) -> anyhow::Result<()> {
    let mut connection = Connection::open_in_memory()?;
    let guard = ReadGuard {
        hidden: Default::default(),
        hides_literals: true,
    };
    // Temporary files would have no limit, and may share a disk with the Raft log.
    connection.pragma_update(None, "temp_store", "MEMORY")?;
    let query = Query {
        sql,
        params: Vec::new(),
        audience: Audience::Stats,
        secrets: super::Secrets::Shown,
        face,
        client,
    };
    let made = make_tables(&connection, Schema::at(schema_version), &query, || {
        Ok(history.as_path())
    })?;
    let rewritten =
        catalog_gaps::fill(&mut connection, &guard, face, &rewritten).unwrap_or(rewritten);
    let names = |columns: Vec<Column>| {
        columns
            .into_iter()
            .map(|column| column.name)
            .collect::<Vec<_>>()
    };
    let Some(params) = params.map(values) else {
        let found = guard.run(&mut connection, |connection| {
            describe(connection, &rewritten, ColumnTypes::Text)
        })?;
        return reply(&(found.parameters, found.columns.map(names)));
    };
    let touched = guard.check(&mut connection, &rewritten)?;
    reply(&touched)?;
    for table in made.iter().filter(|table| touched.contains(&table.name)) {
        table.insert(
            &connection,
            read_line::<Vec<_>>()?.into_iter().map(values).collect(),
        )?;
    }
    let found = guard.run(&mut connection, |connection| {
        query_rows(connection, &rewritten, &params)
    })?;
    reply(&(
        names(found.columns),
        found.rows.into_iter().map(cells).collect::<Vec<_>>(),
    ))
}

/// The sandbox's standard input, a socket that also takes the answers.
fn node_socket() -> io::Result<UnixStream> {
    Ok(io::stdin().as_fd().try_clone_to_owned()?.into())
}

fn reply(message: &impl Serialize) -> anyhow::Result<()> {
    Ok(write_line(node_socket()?, &Ok::<_, String>(message))?)
}

fn read_line<T: DeserializeOwned>() -> io::Result<T> {
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

fn write_line(to: impl io::Write, message: &impl Serialize) -> io::Result<()> {
    let mut to = BufWriter::new(to);
    serde_json::to_writer(&mut to, message)?;
    to.write_all(b"\n").and_then(|()| to.flush())
}

fn cells(row: Vec<Value>) -> Vec<Cell> {
    let cell = |value| match value {
        Value::Null => Cell::Null,
        Value::Integer(number) => Cell::Int(number),
        Value::Real(number) => Cell::Real(number.to_bits()),
        Value::Text(text) => Cell::Text(text),
        Value::Blob(bytes) => Cell::Blob(bytes),
    };
    row.into_iter().map(cell).collect()
}

fn values(row: Vec<Cell>) -> Vec<Value> {
    let value = |cell| match cell {
        Cell::Null => Value::Null,
        Cell::Int(number) => Value::Integer(number),
        Cell::Real(bits) => Value::Real(f64::from_bits(bits)),
        Cell::Text(text) => Value::Text(text),
        Cell::Blob(bytes) => Value::Blob(bytes),
    };
    row.into_iter().map(value).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sandbox_fails_without_a_job() {
        if std::env::args().next().as_deref() == Some("quorumsql") {
            std::process::exit(serve().is_err().into());
        }
        let ended = process::own_program(COMMAND).output().unwrap();
        assert_eq!(ended.status.code(), Some(1));
    }
}
