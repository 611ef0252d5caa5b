//! Writes the node's own messages around a read, and counts their answers.

use quorumsql_wire::pgsql::backend::tag;
use quorumsql_wire::pgsql::frontend::{self, Target};

use crate::backend::pgsql::prepared::{ServerName, next_id};

/// The portal of the node's own statements, while the unnamed one holds the read.
const OWN_PORTAL: &[u8] = b"__qsql_plan";

/// The messages that are being written.
pub(super) struct Commands<'a> {
    pub(super) out: &'a mut Vec<u8>,
    /// The number of answers for which [`ends_command`] holds.
    pub(super) due: usize,
}

/// Whether a server's message ends the answer to a Bind, an Execute or a Close.
pub(super) fn ends_command(message: u8) -> bool {
    matches!(
        message,
        tag::BIND_COMPLETE | tag::COMMAND_COMPLETE | tag::CLOSE_COMPLETE
    )
}

/// The rest of a Bind with these text `values`, whose results are text.
pub(super) fn arguments(values: &[&str]) -> Vec<u8> {
    let mut rest = vec![0, 0, 0, values.len() as u8];
    for value in values {
        rest.extend_from_slice(&(value.len() as u32).to_be_bytes());
        rest.extend_from_slice(value.as_bytes());
    }
    rest.extend_from_slice(&[0, 0]);
    rest
}

impl<'a> Commands<'a> {
    pub(super) fn new(out: &'a mut Vec<u8>) -> Self {
        Self { out, due: 0 }
    }

    /// Parses a named statement, and returns the number in its name.
    pub(super) fn prepare(&mut self, sql: &[u8], types: &[u8]) -> u64 {
        let number = next_id();
        frontend::parse(self.out, &ServerName::of(number), sql, types);
        number
    }

    /// Binds the statement with this `number` to the unnamed portal.
    pub(super) fn bind(&mut self, number: u64, arguments: &[u8]) {
        frontend::bind(self.out, b"", &ServerName::of(number), arguments);
        self.due += 1;
    }

    /// Runs a prepared `statement`, and closes its portal, which would last as long as the transaction.
    pub(super) fn run(&mut self, statement: &[u8], arguments: &[u8]) {
        frontend::bind(self.out, OWN_PORTAL, statement, arguments);
        frontend::execute(self.out, OWN_PORTAL, 0);
        frontend::close(self.out, Target::Portal, OWN_PORTAL);
        self.due += 3;
    }

    /// Runs `sql` as the unnamed statement.
    pub(super) fn run_text(&mut self, sql: &[u8], arguments: &[u8]) {
        frontend::parse(self.out, b"", sql, b"");
        self.run(b"", arguments);
    }

    /// Closes the statement with this `number`. A name that does not exist is no error.
    pub(super) fn close(&mut self, number: u64) {
        frontend::close(self.out, Target::Statement, &ServerName::of(number));
        self.due += 1;
    }
}
