//! Maps a client's prepared statements to those of a server connection, without I/O.
//!
//! A method for a client's message appends the server's bytes to `out`, and queues the responses
//! that are due. A method for a server's answer updates the client's [`Names`] and the connection's
//! `HeldStatements`. Nothing changes before the server has answered, so a lookup first asks the
//! queue what the outstanding messages will change.

use std::rc::Rc;

use quorumsql_wire::pgsql::backend::tag;
use quorumsql_wire::pgsql::frontend::{self, Target};

use super::{
    HeldStatements, Names, ParsedStatement, PreparedStatement, ServerName, is_ours, next_id, shape,
};
use crate::backend::pgsql::pending::{Expects, OnSuccess, PendingResponse, PendingResponses};

/// The statements of one connection, and the responses that will change them.
#[derive(Debug)]
pub struct StatementMap<'a> {
    pub(in crate::backend::pgsql) held: &'a mut HeldStatements,
    pub(in crate::backend::pgsql) due: &'a mut PendingResponses,
}

/// Where a connection has a client's statement once everything is answered.
#[derive(Clone, Copy, Debug)]
pub enum Location {
    /// The server knows the statement by the client's name, so a message needs no change.
    SameName,
    /// The server knows the statement by this name.
    Renamed(ServerName),
}

/// A client's Parse.
#[derive(Debug)]
pub struct ClientParse<'a> {
    /// The client's name for the statement.
    pub name: &'a [u8],
    /// The new statement.
    pub statement: PreparedStatement,
    /// The text that the server gets in place of the client's.
    pub replaced: Option<&'a [u8]>,
    /// The client's next message makes the proxy's own Describe needless.
    pub is_described: bool,
    /// See [`PendingResponse::is_logged`].
    pub is_logged: bool,
}

/// What becomes of the bytes of a client's message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub enum Original {
    /// The caller sends them.
    Forward,
    /// Other bytes have taken their place.
    Drop,
}

/// A statement's rows differ from those that its client was told.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangedRows;

impl<'a> StatementMap<'a> {
    /// The map of a connection that has these statements, and owes these responses.
    #[inline]
    pub fn new(held: &'a mut HeldStatements, due: &'a mut PendingResponses) -> Self {
        Self { held, due }
    }

    /// Finds `statement`, which the client calls `name` and connections hold under `key`. `None` if
    /// it must be parsed again.
    #[inline]
    pub fn locate(&self, name: &[u8], statement: &PreparedStatement, key: u64) -> Option<Location> {
        if name.is_empty() && self.due.unnamed().unwrap_or(self.held.unnamed) == statement.id() {
            return Some(Location::SameName);
        }
        let number = self.due.number_of(key).or_else(|| self.held.find(key))?;
        Some(Location::Renamed(ServerName::of(number)))
    }

    /// Maps a Parse. A later execution elsewhere needs the statement's types and rows, so a
    /// Describe follows unless the client's next message makes it needless.
    #[inline]
    pub fn parse(&mut self, out: &mut Vec<u8>, parse: ClientParse<'_>) -> Original {
        let number = if parse.name.is_empty() { 0 } else { next_id() };
        let is_unchanged = number == 0 && parse.replaced.is_none() && parse.is_described;
        if !is_unchanged {
            let name = ServerName::of(number);
            let there = if number == 0 { b"" } else { &*name };
            let text = &parse.statement.text;
            frontend::parse(out, there, parse.replaced.unwrap_or(&text.sql), &text.types);
            if !parse.is_described {
                frontend::describe(out, Target::Statement, there);
            }
        }
        self.due.push(PendingResponse {
            on_success: OnSuccess::Define {
                name: parse.name.into(),
                statement: parse.statement,
                number,
            },
            is_logged: parse.is_logged,
            ..PendingResponse::new(Expects::Parse)
        });
        if !parse.is_described {
            let own = PendingResponse::own(Expects::Describe, described(parse.name));
            self.due.push(own);
        }
        if is_unchanged {
            Original::Forward
        } else {
            Original::Drop
        }
    }

    /// Maps a Describe of the statement `name`.
    pub fn describe(&mut self, out: &mut Vec<u8>, name: &[u8], location: Location) -> Original {
        self.due.push(PendingResponse {
            on_success: described(name),
            ..PendingResponse::new(Expects::Describe)
        });
        match location {
            Location::SameName => Original::Forward,
            Location::Renamed(there) => {
                frontend::describe(out, Target::Statement, &there);
                Original::Drop
            }
        }
    }

    /// Replaces a Close of the statement `name`. Other clients may share the server's statement, so
    /// the server closes a name that does not exist, which succeeds too.
    pub fn close(&mut self, out: &mut Vec<u8>, names: &Names, name: &[u8]) {
        // A server knows a statement by the client's name only if SQL's PREPARE made it.
        let is_of_sql = self.due.resolve(names, name).is_none() && may_be_of_sql(name);
        let there = if is_of_sql { name } else { ServerName::NONE };
        frontend::close(out, Target::Statement, there);
        self.due.push(PendingResponse {
            on_success: OnSuccess::Forget(name.into()),
            ..PendingResponse::new(Expects::Close)
        });
    }

    /// Sends the proxy's own Parse for the statement with this `key`, and returns its new name. A
    /// key of 0 means that the statement is used only once.
    pub fn parse_own(
        &mut self,
        out: &mut Vec<u8>,
        key: u64,
        sql: &[u8],
        types: &[u8],
    ) -> ServerName {
        let number = next_id();
        let name = ServerName::of(number);
        frontend::parse(out, &name, sql, types);
        let on_success = OnSuccess::Hold { key, number };
        (self.due).push(PendingResponse::own(Expects::Parse, on_success));
        name
    }

    /// Asks whether a statement that was parsed again still has the `rows` that its client knows.
    /// The client's message must wait for the answer.
    pub fn compare(&mut self, out: &mut Vec<u8>, there: &ServerName, key: u64, rows: u64) {
        frontend::describe(out, Target::Statement, there);
        frontend::flush(out);
        let on_success = OnSuccess::Compare { key, rows };
        (self.due).push(PendingResponse::own(Expects::Describe, on_success));
    }

    /// Closes the statements with these `numbers`, between two requests.
    pub fn close_own(&mut self, out: &mut Vec<u8>, numbers: &[u64]) {
        for number in numbers {
            frontend::close(out, Target::Statement, &ServerName::of(*number));
        }
        frontend::sync(out);
        let own = PendingResponse::own(Expects::OwnCommands, OnSuccess::Nothing);
        self.due.push(own);
    }

    /// Applies a complete response to the statements. Returns the effect if it is the caller's.
    #[inline]
    pub fn on_success(
        &mut self,
        names: &mut Names,
        expects: Expects,
        effect: OnSuccess,
    ) -> OnSuccess {
        // A Query destroys the unnamed statement, and the proxy's commands may use it.
        let is_command = expects == Expects::OwnCommands && !matches!(effect, OnSuccess::Ping);
        if is_command || expects == Expects::Query {
            self.held.unnamed = 0;
        }
        if expects == Expects::Query && !names.is_empty() {
            names.remove(&b""[..]);
        }
        match effect {
            OnSuccess::Define {
                name,
                statement,
                number,
            } => {
                if number > 0 {
                    self.held.add(statement.key(), number);
                } else {
                    self.held.unnamed = statement.id();
                }
                names.insert(name, statement);
            }
            OnSuccess::Hold { key, number } => self.held.add(key, number),
            OnSuccess::Forget(name) => drop(names.remove(&name)),
            other => return other,
        }
        OnSuccess::Nothing
    }

    /// Applies an error to the statements. `intended` is the effect of the message that has failed.
    pub fn on_error(&mut self, names: &mut Names, intended: &OnSuccess) {
        // A server drops its unnamed statement before it parses the next.
        if let OnSuccess::Define { number: 0, .. } | OnSuccess::DefineAgain = intended {
            self.held.unnamed = 0;
            names.remove(&b""[..]);
        }
    }

    /// Handles the two messages that describe a statement: its parameter types, then its row
    /// format. `share` adds the session's settings to a new description, and interns it.
    ///
    /// # Errors
    /// The answer to [`Self::compare`] shows other rows.
    #[inline]
    pub fn on_description(
        &mut self,
        names: &mut Names,
        message: u8,
        body: &[u8],
        share: impl FnOnce(&PreparedStatement, Box<[u8]>, u64) -> Rc<ParsedStatement>,
    ) -> Result<(), ChangedRows> {
        let is_of_rows = message != tag::PARAMETER_DESCRIPTION;
        match self.due.head_mut().map(|head| &mut head.on_success) {
            Some(&mut OnSuccess::Compare { key, rows }) if is_of_rows && rows != shape(body) => {
                self.held.retire(key);
                return Err(ChangedRows);
            }
            Some(OnSuccess::Describe { types, .. }) if !is_of_rows => {
                *types = body.get(2..).unwrap_or_default().into();
            }
            Some(OnSuccess::Describe { name, types }) => {
                if let Some(statement) = names.get_mut(name)
                    && statement.parsed.is_none()
                {
                    let parsed = share(statement, std::mem::take(types), shape(body));
                    self.held.settle(statement.id(), parsed.id);
                    statement.parsed = Some(parsed);
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Whether a name that the session does not know may be that of a statement from SQL's PREPARE.
/// Such statements pin their session, so no other client can meet them.
pub fn may_be_of_sql(name: &[u8]) -> bool {
    !name.is_empty() && !is_ours(name)
}

fn described(name: &[u8]) -> OnSuccess {
    OnSuccess::Describe {
        name: name.into(),
        types: Box::default(),
    }
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
