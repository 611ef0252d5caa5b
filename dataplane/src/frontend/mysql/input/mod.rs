//! The client's input: its packets and commands, and the timer and signals that end a wait.

pub(super) mod commands;
pub(super) mod deadline;
pub(super) mod long;
pub(super) mod packet;
