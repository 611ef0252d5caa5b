//! The extended query protocol: Parse, Bind, Describe, Execute and Close.
//!
//! Describe already runs a portal that returns rows, because SQLite knows the type of an expression only from the
//! value.

use std::collections::HashMap;

use quorumsql_errors::NodeError;
use quorumsql_wire::pgsql::backend::{self, oid};
use quorumsql_wire::pgsql::frontend::{Bind, Format, Formats, FrontendMessage, Parse, Target};

use super::message::{write_columns, write_done, write_notices, write_row};
use super::parameter::parameter;
use crate::database::{Column, Description, Session, SqlError, StatementResult, Value};
use crate::engine::value_size;
use crate::kept::check_room;
use crate::lexer::each_statement;

/// The most prepared statements, and the most portals, of one connection.
const MAX_NAMED: usize = 1024;
/// The most portals of one connection that have run and still hold rows.
const MAX_OPEN_RESULTS: usize = 4;

#[derive(Clone, Debug)]
struct NamedStatement {
    sql: String,
    /// Types of the parameters; unspecified ones are text.
    types: Vec<u32>,
    columns: Option<Vec<Column>>,
    /// Whether `columns` were described to the client. Results must then have the described types.
    told: bool,
}

#[derive(Debug)]
struct Portal {
    sql: String,
    params: Vec<Value>,
    formats: Vec<Format>,
    has_rows: bool,
    told: Option<Vec<Column>>,
    answer: Option<StatementResult>,
    sent: usize,
}

/// The prepared statements and portals of one connection.
#[derive(Debug, Default)]
pub(super) struct Extended {
    statements: HashMap<Vec<u8>, NamedStatement>,
    portals: HashMap<Vec<u8>, Portal>,
    skipping: bool,
}

impl Extended {
    /// Whether messages are skipped, as is the rule between an error and the next Sync.
    pub(super) const fn is_skipping(&self) -> bool {
        self.skipping
    }

    pub(super) fn skip_to_sync(&mut self) {
        self.skipping = true;
    }

    /// Handles Sync. Portals are dropped unless a transaction is open.
    pub(super) fn end_of_batch(&mut self, in_transaction: bool) {
        self.skipping = false;
        if !in_transaction {
            self.portals.clear();
        }
    }

    /// Drops the unnamed statement and portal, as a simple query must.
    pub(super) fn forget_unnamed(&mut self) {
        self.statements.remove(&b""[..]);
        self.portals.remove(&b""[..]);
    }

    /// Carries out one message; `false` = the connection ends.
    pub(super) async fn on_message<S: Session>(
        &mut self,
        message: FrontendMessage<'_>,
        session: &mut S,
        out: &mut Vec<u8>,
    ) -> Result<bool, SqlError> {
        match message {
            FrontendMessage::Parse(parse) => self.parse(parse, session, out).await?,
            FrontendMessage::Bind(bind) => self.bind(bind, session, out)?,
            FrontendMessage::Describe(Target::Statement, name) => {
                self.describe_statement(name, out)?
            }
            FrontendMessage::Describe(Target::Portal, name) => {
                self.describe_portal(name, session, out).await?
            }
            FrontendMessage::Execute { portal, max_rows } => {
                return self.execute(portal, max_rows as usize, session, out).await;
            }
            FrontendMessage::Close(target, name) => {
                match target {
                    Target::Statement => drop(self.statements.remove(name)),
                    Target::Portal => drop(self.portals.remove(name)),
                }
                backend::close_complete(out);
            }
            _ => {
                return Err(SqlError::of(
                    NodeError::Malformed.with("unexpected message"),
                ));
            }
        }
        Ok(true)
    }

    async fn parse<S: Session>(
        &mut self,
        parse: Parse<'_>,
        session: &mut S,
        out: &mut Vec<u8>,
    ) -> Result<(), SqlError> {
        let sql = std::str::from_utf8(parse.sql).map_err(|_| super::message::not_utf8())?;
        let pieces: Vec<_> = each_statement(sql).take(2).collect();
        if pieces.len() > 1 {
            return Err(SqlError::of(
                NodeError::AdminSeveralStatements
                    .with("cannot insert multiple commands into a prepared statement"),
            ));
        }
        if !parse.name.is_empty() && self.statements.contains_key(parse.name) {
            let text = format!(
                "prepared statement \"{}\" already exists",
                String::from_utf8_lossy(parse.name)
            );
            return Err(SqlError::of(NodeError::DuplicateStatement.with(text)));
        }
        full(self.statements.len())?;
        if !parse.name.is_empty() {
            check_room(session, self.named_bytes() + parse.name.len() + sql.len())?;
        }
        let sql = pieces.first().copied().unwrap_or("");
        let described = if sql.is_empty() {
            Description::default()
        } else {
            session.describe(sql).await?
        };
        let mut types: Vec<u32> = parse.oids().take(described.parameters).collect();
        types.resize(described.parameters, 0);
        for (number, oid) in super::casts::parameter_types(sql) {
            if let Some(unspecified @ 0) = types.get_mut(number - 1) {
                *unspecified = oid;
            }
        }
        types
            .iter_mut()
            .filter(|oid| **oid == 0)
            .for_each(|oid| *oid = oid::TEXT);
        self.statements.insert(
            parse.name.to_vec(),
            NamedStatement {
                sql: sql.into(),
                types,
                columns: described.columns,
                told: false,
            },
        );
        backend::parse_complete(out);
        Ok(())
    }

    /// The size of the named statements and portals. An unnamed one only replaces the last.
    fn named_bytes(&self) -> usize {
        let statements = self
            .statements
            .iter()
            .map(|(name, it)| (name, it.sql.len()));
        let portals = self.portals.iter().map(|(name, it)| (name, it.bytes()));
        let named = statements
            .chain(portals)
            .filter(|(name, _)| !name.is_empty());
        named.map(|(name, bytes)| name.len() + bytes).sum()
    }

    fn statement(&mut self, name: &[u8]) -> Result<&mut NamedStatement, SqlError> {
        let unknown = || {
            let text = if name.is_empty() {
                "unnamed prepared statement does not exist".to_owned()
            } else {
                format!(
                    "prepared statement \"{}\" does not exist",
                    String::from_utf8_lossy(name)
                )
            };
            SqlError::of(NodeError::UnknownStatement.with(text))
        };
        self.statements.get_mut(name).ok_or_else(unknown)
    }

    fn bind(
        &mut self,
        bind: Bind<'_>,
        session: &impl Session,
        out: &mut Vec<u8>,
    ) -> Result<(), SqlError> {
        full(self.portals.len())?;
        let statement = self.statement(bind.statement)?.clone();
        let arguments = bind
            .arguments()
            .map_err(|_| SqlError::of(NodeError::Malformed.with("invalid Bind message")))?;
        if arguments.values.len() != statement.types.len() {
            let text = format!(
                "bind message supplies {} parameters, but the prepared statement requires {}",
                arguments.values.len(),
                statement.types.len()
            );
            return Err(SqlError::of(NodeError::Malformed.with(text)));
        }
        let mut params = Vec::with_capacity(arguments.values.len());
        for (at, (value, type_oid)) in arguments.values.iter().zip(&statement.types).enumerate() {
            params.push(match value {
                None => Value::Null,
                Some(bytes) => parameter(bytes, *type_oid, arguments.formats.of(at))?,
            });
        }
        let portal = Portal {
            sql: statement.sql,
            params,
            formats: formats(&arguments.result_formats)?,
            has_rows: statement.columns.is_some(),
            told: statement.columns.filter(|_| statement.told),
            answer: None,
            sent: 0,
        };
        if !bind.portal.is_empty() {
            check_room(
                session,
                self.named_bytes() + bind.portal.len() + portal.bytes(),
            )?;
        }
        self.portals.insert(bind.portal.to_vec(), portal);
        backend::bind_complete(out);
        Ok(())
    }

    fn describe_statement(&mut self, name: &[u8], out: &mut Vec<u8>) -> Result<(), SqlError> {
        let statement = self.statement(name)?;
        backend::parameter_description(out, &statement.types);
        statement.told = true;
        match &statement.columns {
            Some(columns) => write_columns(out, columns, |_| Some(Format::Text)),
            None => backend::no_data(out),
        }
        Ok(())
    }

    fn portal(&mut self, name: &[u8]) -> Result<&mut Portal, SqlError> {
        if self
            .portals
            .iter()
            .filter(|(other, portal)| *other != name && portal.holds_rows())
            .count()
            >= MAX_OPEN_RESULTS
        {
            return Err(SqlError::of(NodeError::AdminTooManyStatements.with(
                format!("{MAX_OPEN_RESULTS} portals are not read to their end; close one"),
            )));
        }
        let unknown = || {
            SqlError::of(NodeError::AdminUnknownPortal.with(format!(
                "portal \"{}\" does not exist",
                String::from_utf8_lossy(name)
            )))
        };
        self.portals.get_mut(name).ok_or_else(unknown)
    }

    async fn describe_portal<S: Session>(
        &mut self,
        name: &[u8],
        session: &mut S,
        out: &mut Vec<u8>,
    ) -> Result<(), SqlError> {
        let portal = self.portal(name)?;
        if !portal.has_rows {
            backend::no_data(out);
            return Ok(());
        }
        portal.run(session).await?;
        match portal.columns() {
            Some(columns) => write_columns(out, columns, |at| portal.format(at)),
            None => backend::no_data(out),
        }
        Ok(())
    }

    async fn execute<S: Session>(
        &mut self,
        name: &[u8],
        max_rows: usize,
        session: &mut S,
        out: &mut Vec<u8>,
    ) -> Result<bool, SqlError> {
        let portal = self.portal(name)?;
        if portal.sql.is_empty() {
            backend::empty_query(out);
            return Ok(true);
        }
        portal.run(session).await?;
        portal.send(max_rows, out);
        Ok(!matches!(&portal.answer, Some(StatementResult::Done(done)) if done.close))
    }
}

impl Portal {
    fn bytes(&self) -> usize {
        self.sql.len() + self.params.iter().map(value_size).sum::<usize>()
    }

    async fn run<S: Session>(&mut self, session: &mut S) -> Result<(), SqlError> {
        if self.answer.is_none() {
            self.answer = Some(session.execute(&self.sql, &self.params).await?);
        }
        Ok(())
    }

    fn holds_rows(&self) -> bool {
        matches!(&self.answer, Some(StatementResult::Rows(rows)) if !rows.rows.is_empty())
    }

    /// The columns that were described to the client, or else the columns of the result.
    fn columns(&self) -> Option<&[Column]> {
        match &self.answer {
            Some(StatementResult::Rows(rows)) => Some(
                self.told
                    .as_deref()
                    .filter(|told| told.len() == rows.columns.len())
                    .unwrap_or(&rows.columns),
            ),
            _ => None,
        }
    }

    fn format(&self, at: usize) -> Option<Format> {
        match self.formats.as_slice() {
            [] => Some(Format::Text),
            [only] => Some(*only),
            several => several.get(at).copied(),
        }
    }

    fn send(&mut self, max_rows: usize, out: &mut Vec<u8>) {
        match &self.answer {
            Some(StatementResult::Rows(rows)) => {
                if self.sent == 0 {
                    write_notices(out, &rows.notices);
                }
                let columns = self.columns().unwrap_or_default();
                let rest = rows.rows.get(self.sent..).unwrap_or_default();
                let count = if max_rows == 0 {
                    rest.len()
                } else {
                    rest.len().min(max_rows)
                };
                for row in &rest[..count] {
                    write_row(out, columns, row, |at| self.format(at));
                }
                if count < rest.len() {
                    backend::portal_suspended(out);
                } else {
                    backend::command_complete(out, &format!("SELECT {count}"));
                }
                self.sent += count;
            }
            Some(StatementResult::Done(done)) => write_done(out, done, &self.sql),
            None => {}
        }
        if let Some(StatementResult::Rows(rows)) = &mut self.answer
            && self.sent >= rows.rows.len()
        {
            rows.rows = Vec::new();
        }
    }
}

fn full(count: usize) -> Result<(), SqlError> {
    if count >= MAX_NAMED {
        return Err(SqlError::of(NodeError::AdminTooManyStatements.with(
            format!("more than {MAX_NAMED} prepared statements or portals on one connection"),
        )));
    }
    Ok(())
}

fn formats(given: &Formats<'_>) -> Result<Vec<Format>, SqlError> {
    let unknown = || SqlError::of(NodeError::Malformed.with("unsupported format code"));
    (0..given.count())
        .map(|at| given.of(at).ok_or_else(unknown))
        .collect()
}
