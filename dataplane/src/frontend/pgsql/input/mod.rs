//! The client's input: its messages, the session's timer, and signals.

pub(crate) mod deadline;
pub(crate) mod long;
pub(crate) mod messages;
