//! The client's input, and what else ends a wait from outside.
//!
//! [`packet`] splits the bytes into commands. [`commands`] and [`prepared`] answer a command or say
//! what it needs, and a [`long`] text waits for its scan. [`deadline`] has the limits of an idle
//! session. [`cancel`] has a client's KILL, and stops a statement for a KILL QUERY or a time limit.

pub(super) mod cancel;
pub(super) mod commands;
pub(super) mod deadline;
pub(super) mod long;
pub(super) mod packet;
pub(super) mod prepared;
