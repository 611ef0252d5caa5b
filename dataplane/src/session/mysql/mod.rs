//! The state of a MySQL session: settings, counts and prepared statements. No I/O.

pub(crate) mod state;
pub(crate) mod statements;
