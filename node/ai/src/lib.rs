//! `quorumsql ai-worker`: the process that runs the MCP server and retrieval.
//!
//! The worker is a child process of the node, so that nothing in it can slow or crash a client's
//! query. The worker has no passwords of databases and opens no port: the node (`node/src/ai`)
//! lends it the listening sockets, and serves it over gRPC on a Unix socket.
//!
//! | crate | job |
//! |---|---|
//! | `node/ai/tool` | parameters, arguments and errors of tool calls |
//! | `node/ai/sql` | read-only connections to targets, through the data plane |
//! | `node/ai/retrieval` | sources, models, index and search |
//! | `node/ai/mcp` | the MCP server, its tools and the catalog |

mod accept;
mod questions;
mod worker;

pub use self::accept::connections;
pub use self::worker::run;
