//! A statement with optional parts. A server may refuse a part, such as a function that a hosted
//! service forbids or a variable that the product lacks. The other parts are still read.

use quorumsql_errors::{ServerErrorKind, SqlstateClass};
use quorumsql_servers::pool::ConnectError;
use quorumsql_servers::probe::QueryRows;

use super::check::{Failure, server_error};
use super::querier::Querier;

/// Optional columns of a check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Part {
    /// The meaning of the columns, for messages.
    pub(super) what: &'static str,
    pub(super) columns: &'static str,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum State {
    Included,
    /// The part must be tried alone. After a check that runs out of time, the next check continues
    /// with the untried parts.
    Untried,
    Refused(String),
}

/// The parts of one statement, each with whether one server accepts the part.
#[derive(Debug)]
pub(super) struct Parts(Vec<(Part, State)>);

impl Parts {
    /// Begins with the parts that the server is `expected` to have.
    pub(super) fn new(all: &[Part], expected: impl Fn(Part) -> bool) -> Self {
        let state = |part| {
            if expected(part) {
                State::Included
            } else {
                State::Refused(String::new())
            }
        };
        Self(all.iter().map(|part| (*part, state(*part))).collect())
    }

    /// Runs the `statement` of all parts that the server accepts.
    pub(super) async fn query(
        &mut self,
        server: &mut Querier<'_>,
        statement: impl Fn(&[Part]) -> String,
    ) -> Result<QueryRows, ConnectError> {
        match self.query_included(server, &statement).await {
            Err(error) if is_refusal(&error) => {
                // If this fails too, no part is to blame.
                server.query(&statement(&[])).await?;
                self.0
                    .iter_mut()
                    .for_each(|(_, state)| *state = State::Untried);
                self.query_included(server, &statement).await
            }
            answer => answer,
        }
    }

    async fn query_included(
        &mut self,
        server: &mut Querier<'_>,
        statement: &impl Fn(&[Part]) -> String,
    ) -> Result<QueryRows, ConnectError> {
        for (part, state) in self.0.iter_mut().filter(|one| one.1 == State::Untried) {
            *state = match server.query(&statement(&[*part])).await {
                Ok(_) => State::Included,
                Err(error) if is_refusal(&error) => State::Refused(Failure::from(error).text),
                Err(error) => return Err(error),
            };
        }
        let included = self.0.iter().filter(|one| one.1 == State::Included);
        let included: Vec<Part> = included.map(|(part, _)| *part).collect();
        server.query(&statement(&included)).await
    }

    /// Makes the next query try the refused parts again.
    pub(super) fn retry(&mut self) {
        for (_, state) in self.0.iter_mut().filter(|one| one.1 != State::Included) {
            *state = State::Untried;
        }
    }

    pub(super) fn has(&self, part: Part) -> bool {
        self.0.contains(&(part, State::Included))
    }

    /// The message for the refused parts among `wanted`, with the server's reason for the first.
    pub(super) fn error(&self, wanted: &[Part]) -> Option<String> {
        let refused = self.0.iter().filter_map(|(part, state)| match state {
            State::Refused(why) if wanted.contains(part) => Some((part.what, why)),
            _ => None,
        });
        let (what, why): (Vec<_>, Vec<_>) = refused.unzip();
        Some(format!("cannot read {}: {}", what.join(", "), why.first()?))
    }
}

/// Whether the server lacks or forbids something that a statement names.
pub(super) fn is_refusal(error: &ConnectError) -> bool {
    use ServerErrorKind::*;
    server_error(error).is_some_and(|error| match error.kind() {
        NotSupported | UnknownVariable => true,
        // Aurora also refuses WAL functions for its `wal_level`, or by its own name.
        _ if error.code == 0 => {
            error.sqlstate_class() == SqlstateClass::SyntaxOrAccess
                || ["wal_level", "Aurora"]
                    .iter()
                    .any(|word| error.message.contains(word))
        }
        UnknownDatabase | UnknownTable | UnknownColumn => true,
        kind => kind.is_privilege_missing(),
    })
}
