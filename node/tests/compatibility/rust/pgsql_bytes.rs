//! A plain client of the PostgreSQL protocol that shows every message, byte by byte.
//!
//! Object ids that a run creates and ids of server processes are decoded so that `differences.rs`
//! can name them. Everything else is the raw message.

use anyhow::bail;
use quorumsql_harness::wire::pgsql::{
    Connection, Message, Target as Object, bind_with_formats, close, copy_data, copy_done,
    describe, execute, flush, parse, query, sync, terminate,
};
use quorumsql_wire::pgsql::backend::{decode_parameter_status, tag};
use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};

use super::{hex, short};
use crate::cases::{Parameter, Step};
use crate::node::Target;

/// The kinds of step that this client supports.
pub(crate) const KINDS: &[&str] = &[
    "query", "prepare", "fetch", "copy_in", "copy_out", "pipeline", "keep", "run", "forget",
    "flush", "partial",
];

/// Rows and pieces of COPY of an answer that are shown one by one; the others are shown as one.
const SHOWN: usize = 30;
/// First object id that a server gives to what users create.
const FIRST_OWN_OID: u32 = 16_384;

/// A client that takes values as text (format 0) or in binary form (format 1).
pub(crate) struct Client<const FORMAT: u16> {
    runtime: Runtime,
    connection: Connection,
}

impl<const FORMAT: u16> super::Client for Client<FORMAT> {
    fn connect(target: &Target) -> anyhow::Result<(Self, Value)> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let mut connection =
            runtime.block_on(Connection::open((target.host.as_str(), target.port)))?;
        let parameters = [("database", "demo"), ("application_name", "bytes")];
        let mut facts = Vec::new();
        for (kind, body) in runtime.block_on(connection.log_in(("demo", "demo"), &parameters))? {
            facts.push(match kind {
                tag::BACKEND_KEY_DATA => json!({ "backend_pid": connection.key.id }),
                tag::PARAMETER_STATUS => {
                    let (name, value) = decode_parameter_status(&body)?;
                    json!([short(name), short(value)])
                }
                _ => shown(kind, &body)?,
            });
        }
        // The order of parameters is free.
        facts.sort_by_key(ToString::to_string);
        Ok((
            Self {
                runtime,
                connection,
            },
            Value::Array(facts),
        ))
    }

    fn step(&mut self, step: &Step, results: &mut Vec<Value>) -> anyhow::Result<()> {
        let Step {
            name, sql, sets, ..
        } = step;
        let mut batches = 1;
        let messages = match step.kind.as_str() {
            "query" | "copy_in" | "copy_out" => vec![query(sql)],
            "keep" => vec![parse(name, sql), describe(Object::Statement, name), sync()],
            "run" => {
                batches = sets.len();
                sets.iter()
                    .flat_map(|set| [Self::run(name, set, 0), sync()])
                    .collect()
            }
            "forget" => vec![close(Object::Statement, name), sync()],
            "prepare" => {
                let runs = sets.iter().flat_map(|set| Self::run("", set, 0)).collect();
                vec![
                    parse("", sql),
                    describe(Object::Statement, ""),
                    runs,
                    sync(),
                ]
            }
            "fetch" => return self.fetch(step, results),
            "flush" => return self.flush(step, results),
            "partial" => return self.partial(step, results),
            _ => vec![Self::pipeline(step)],
        };
        self.send(&messages)?;
        let mut failed = false;
        for _ in 0..batches {
            failed |= self.answer(step, results)?;
        }
        failure(failed)
    }

    fn close(mut self) {
        let _goodbye = self.send(&[terminate()]);
        let _end = self.receive();
    }
}

impl<const FORMAT: u16> Client<FORMAT> {
    /// Bind with describe and execute, in the client's format.
    fn run(statement: &str, set: &[Parameter], rows: u32) -> Vec<u8> {
        // Parameters are text: their types are the server's guess, which a client would have to ask for.
        let texts: Vec<_> = set.iter().map(text).collect();
        let values: Vec<_> = texts.iter().map(Option::as_deref).collect();
        let bind = bind_with_formats("", statement, &values, &[FORMAT]);
        [bind, describe(Object::Portal, ""), execute("", rows)].concat()
    }

    /// The statements of the step's pipeline as one batch.
    fn pipeline(step: &Step) -> Vec<u8> {
        let statements = step.pipeline.iter();
        let messages = statements.flat_map(|(sql, set)| [parse("", sql), Self::run("", set, 0)]);
        messages.chain([sync()]).flatten().collect()
    }

    /// Executes a portal with a limit of rows until no row is left, in one batch.
    fn fetch(&mut self, step: &Step, results: &mut Vec<Value>) -> anyhow::Result<()> {
        self.send(&[parse("", &step.sql), Self::run("", &[], step.size), flush()])?;
        loop {
            let end = self.read_until(results, |kind| {
                matches!(
                    kind,
                    tag::PORTAL_SUSPENDED | tag::COMMAND_COMPLETE | tag::ERROR
                )
            })?;
            if end != tag::PORTAL_SUSPENDED {
                self.send(&[sync()])?;
                let _failed = self.answer(step, results)?;
                return failure(end == tag::ERROR);
            }
            self.send(&[execute("", step.size), flush()])?;
        }
    }

    /// Each statement of the pipeline with a Flush behind it, whose answer is awaited before the next; one Sync at the end.
    fn flush(&mut self, step: &Step, results: &mut Vec<Value>) -> anyhow::Result<()> {
        let mut failed = false;
        for (sql, parameters) in &step.pipeline {
            self.send(&[parse("", sql), Self::run("", parameters, 0), flush()])?;
            failed = self.read_until(results, |kind| {
                matches!(kind, tag::COMMAND_COMPLETE | tag::EMPTY_QUERY | tag::ERROR)
            })? == tag::ERROR;
            if failed {
                break;
            }
        }
        self.send(&[sync()])?;
        let _failed = self.answer(step, results)?;
        failure(failed)
    }

    /// Sends the first half of the pipeline byte by byte, and then the rest.
    fn partial(&mut self, step: &Step, results: &mut Vec<Value>) -> anyhow::Result<()> {
        let batch = Self::pipeline(step);
        let (first, rest) = batch.split_at(batch.len() / 2);
        for byte in first {
            self.send(&[vec![*byte]])?;
        }
        self.send(&[rest.to_vec()])?;
        let failed = self.answer(step, results)?;
        failure(failed)
    }

    /// All messages up to ReadyForQuery; `true` = one was an error. COPY is fed.
    fn answer(&mut self, step: &Step, results: &mut Vec<Value>) -> anyhow::Result<bool> {
        let mut failed = false;
        loop {
            let end = self.read_until(results, |kind| {
                matches!(kind, tag::READY | tag::ERROR | tag::COPY_IN)
            })?;
            match end {
                tag::READY => return Ok(failed),
                tag::ERROR => failed = true,
                _ => {
                    let pieces = step.data.as_bytes().chunks(7).flat_map(copy_data);
                    self.send(&[pieces.collect(), copy_done()])?;
                }
            }
        }
    }

    /// Reads messages until `last` accepts a type, and returns that type.
    fn read_until(
        &mut self,
        results: &mut Vec<Value>,
        last: impl Fn(u8) -> bool,
    ) -> anyhow::Result<u8> {
        let mut others = Vec::new();
        let mut count = 0;
        loop {
            let (kind, body) = self.receive()?;
            let many = matches!(kind, tag::DATA_ROW | tag::COPY_DATA);
            count += usize::from(many);
            if many && count > SHOWN {
                others.extend(body);
                continue;
            }
            if !others.is_empty() {
                results.push(json!({ "count": count, "others": hex(&others) }));
                others.clear();
            }
            results.push(shown(kind, &body)?);
            if last(kind) {
                return Ok(kind);
            }
        }
    }

    fn send(&mut self, messages: &[Vec<u8>]) -> std::io::Result<()> {
        self.runtime.block_on(self.connection.try_send(messages))
    }

    fn receive(&mut self) -> anyhow::Result<Message> {
        self.runtime.block_on(self.connection.receive())
    }
}

fn failure(failed: bool) -> anyhow::Result<()> {
    if failed {
        bail!("the error above");
    }
    Ok(())
}

/// Shows a message raw, except for the values that differ in every run.
fn shown(kind: u8, body: &[u8]) -> anyhow::Result<Value> {
    let name = char::from(kind).to_string();
    Ok(match kind {
        tag::ROW_DESCRIPTION => json!([name, columns(body)]),
        tag::PARAMETER_DESCRIPTION => {
            json!([name, body[2..].chunks(4).map(oid).collect::<Vec<_>>()])
        }
        tag::NOTIFICATION => json!([name, { "backend_pid": hex(&body[..4]) }, short(&body[4..])]),
        tag::ERROR | tag::NOTICE => json!([name, fields(body)]),
        _ => json!([name, hex(body)]),
    })
}

/// The fields of an error or a notice; those that name a place in a program's source apart.
fn fields(body: &[u8]) -> Value {
    let (source, told): (Vec<_>, Vec<_>) = body
        .split(|byte| *byte == 0)
        .partition(|field| matches!(field.first(), Some(b'F' | b'L' | b'R')));
    let texts = |list: Vec<&[u8]>| list.into_iter().map(short).collect::<Vec<_>>();
    json!([texts(told), { "source": texts(source) }])
}

/// The columns of a RowDescription: name, table, number, type, size, modifier, format.
fn columns(mut body: &[u8]) -> Vec<Value> {
    body = &body[2..];
    let mut columns = Vec::new();
    while let Some(end) = body.iter().position(|byte| *byte == 0) {
        let (name, rest) = body.split_at(end);
        let (fields, rest) = rest[1..].split_at(18);
        columns.push(json!([short(name), { "table_oid": hex(&fields[..4]) }, hex(&fields[4..6]), oid(&fields[6..10]), hex(&fields[10..])]));
        body = rest;
    }
    columns
}

/// A type's object id, if the id is the same in every run.
fn oid(bytes: &[u8]) -> u32 {
    let oid = bytes
        .iter()
        .fold(0, |sum, byte| sum << 8 | u32::from(*byte));
    if oid < FIRST_OWN_OID {
        oid
    } else {
        FIRST_OWN_OID
    }
}

/// A parameter as text; `None` = NULL.
fn text(Parameter(kind, value): &Parameter) -> Option<Vec<u8>> {
    match kind.as_str() {
        "null" => None,
        "bytes" => Some(format!(r"\x{}", value.as_str().unwrap_or_default()).into_bytes()),
        "ints" | "texts" => {
            let list = value.to_string();
            Some(format!("{{{}}}", &list[1..list.len() - 1]).into_bytes())
        }
        _ => Some(
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned)
                .into_bytes(),
        ),
    }
}
