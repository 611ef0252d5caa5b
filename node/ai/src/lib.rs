//! The AI layer. It runs in a child process, so that nothing here can touch a client's query.
//!
//! - [`worker`]: the process, and its link to the node.
//! - [`mcp`]: the server, the way of a call, and the tools on the proxy itself.
//! - [`sql`]: connections to targets, the read-only check, and the tools on schemas and rows.
//! - [`catalog`]: harvested schemas, what agents write about them, and the search in both.
//! - [`rag`]: retrieval: rows become chunks and vectors, which every node searches.
//! - [`stdio`]: the bridge `quorumsql mcp-stdio`, a program of its own.

pub mod catalog;
pub mod mcp;
pub mod rag;
pub mod sql;
pub mod stdio;
pub mod worker;
