//! The pure part of a MySQL session: settings, prepared statements, and why it keeps a connection.
//! No I/O.

pub(crate) mod state;
pub(crate) mod statements;
