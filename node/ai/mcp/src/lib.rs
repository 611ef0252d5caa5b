//! The MCP server: tools with which an AI agent reads databases, the catalog of their schemas, the
//! retrieval indexes, and the proxy's own statistics and configuration.
//!
//! A *target* is a database that agents may read: a row of `mcp_target_profiles`.
//!
//! # The life of a call
//!
//! 1. **Configure.** The node reads the tables `mcp_*` and the tokens (`node/runtime/src/mcp`),
//!    opens port 6071, starts the worker with that socket, and streams it the rows
//!    (`node/ai/src/supervisor.rs`). [`load`] makes a [`Config`] of the rows.
//! 2. **Admit.** `http` checks TLS, the token (the node's own, or one of [`oauth`]) and the caps on
//!    requests. The library `rmcp` decodes the protocol and calls `handler`, which shows only the
//!    built-in and `curated` tools of the caller's scopes. `pipeline` checks the arguments, the
//!    target, the [`rules`] and the limits.
//! 3. **Read.** One of the `tools` runs. Tools on databases connect through the data plane with
//!    `quorumsql_ai_sql`. Tools on statistics and configuration ask the node instead
//!    (`node/ai/src/service.rs`, `node/admin/src/agents.rs`).
//! 4. **Report.** `audit` reports the begin and the end of the call. The node
//!    (`node/stats/src/mcp`) writes the audit and keeps the counters, so that they outlive a
//!    worker.
//!
//! The header of `catalog` tells the life of a harvest. [`stdio`] is the bridge
//! `quorumsql mcp-stdio`, which runs on a client's machine.

mod admission;
mod audit;
mod auth_error;
mod call;
mod catalog;
mod config;
mod curated;
mod handler;
mod http;
mod instructions;
pub mod load;
pub mod oauth;
mod output;
mod pipeline;
#[cfg(test)]
mod reference;
mod registry;
mod request;
pub mod rules;
mod scope;
mod server;
mod services;
pub mod stdio;
mod token;
mod tool;
mod tools;
mod user;

pub use self::config::Config;
pub use self::http::listener::accept;
pub use self::server::Server;
