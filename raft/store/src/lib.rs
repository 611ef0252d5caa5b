//! The replicated admin tables: their descriptions, the commands that change them, the state
//! machine that applies log entries to `state.db`, and the history of changes.
//!
//! This crate knows nothing of consensus or of peers. `quorumsql-raft` orders the entries and
//! hands them to [`state_machine::StateMachine`]. Routing is not here either: the node's crates
//! decide what a row means.
//!
//! Applying an entry is deterministic. It never runs the client's SQL text, and reads no clock and
//! no random numbers, so all nodes have the same rows, hashes and result at the same log index.
//!
//! Read in this order:
//!
//! | module | content |
//! |---|---|
//! | [`command`], [`rejection`] | write requests, their outcomes and error codes |
//! | [`tables`] | tables, modules and variables of each schema version |
//! | [`state_machine`] | applies entries; running hashes and snapshots |
//! | [`revisions`] | reads history and diffs; plans rollbacks |
//! | [`failover`], [`feeds`], [`mcp_tokens`], [`members`], [`pauses`] | replicated state that has no layers |
//! | [`secrets`] | masks passwords |
//! | [`discovery`] | the level of discovery, and the mark of its rows |
//! | [`invalid_rows`] | finds the rows of a module that a check refuses |
//! | [`lexer`], [`sqlname`], [`sqlfn`], [`sqlite_message`] | helpers for SQLite's dialect |
#![forbid(unsafe_code)]

pub mod busy;
pub mod command;
pub mod discovery;
pub mod failover;
pub mod feeds;
pub mod integer;
pub mod invalid_rows;
pub mod lexer;
pub mod mcp_tokens;
pub mod members;
pub mod meta;
pub mod pauses;
pub mod rejection;
pub mod revisions;
pub mod secrets;
pub mod sqlfn;
pub mod sqlite_message;
pub mod sqlname;
pub mod state_machine;
pub mod tables;
