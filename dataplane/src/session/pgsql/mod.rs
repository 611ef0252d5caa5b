//! The pure part of a PostgreSQL session: which answers are due, prepared statements, settings, pins. No I/O.

pub(crate) mod names;
pub(crate) mod pending;
pub(crate) mod pins;
pub(crate) mod prepared;
pub(crate) mod settings;
