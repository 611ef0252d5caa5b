//! The MCP server and retrieval, which run in the child process `quorumsql ai-worker`, and the
//! node's side of that process.
//!
//! The worker is a child process, so that nothing in it can slow or crash a client's query. The
//! worker has no passwords of databases and opens no port: the node lends it the listening sockets,
//! and serves it over gRPC on a Unix socket. Only the module [`worker`] runs in the child process.
//!
//! ```text
//! runtime ─► supervisor ─┬─► port (6071, lent) ─► process ─► worker ──────────────────┐
//!                        ├─► targets ─► private listeners of the data plane ◄── SQL ──┤
//!                        └─► service: configuration, admin reads, reports ◄── gRPC ───┘
//! ```
//!
//! `feeds` carries the data that the workers of all nodes share, and `link` carries the workers'
//! questions to each other. `retrieval` passes the calls of operators to the workers.
//!
//! While `mcp-enabled` and `genai-rag_enabled` are off, there is no process, no socket and no
//! timer.
//!
//! | crate | job in the worker |
//! |---|---|
//! | `node/ai/tool` | parameters, arguments and errors of tool calls |
//! | `node/ai/sql` | read-only connections to targets, through the data plane |
//! | `node/ai/retrieval` | sources, models, index and search |
//! | `node/ai/mcp` | the MCP server, its tools and the catalog |
#![forbid(unsafe_code)]

mod accept;
mod access;
mod binlog;
mod feeds;
mod link;
mod nearest;
mod port;
mod process;
mod rag;
mod retrieval;
mod service;
mod supervisor;
mod targets;
pub mod worker;

use quorumsql_ai_mcp::{load, oauth, rules};
use quorumsql_dataplane::DataPlane;
use quorumsql_proto::ai;
use quorumsql_runtime::RowValidator;
use quorumsql_runtime::mcp::{self, Mcp};
use quorumsql_stats::mcp::McpStats;
use quorumsql_store::command::{ModuleChange, ReadTable, TableRows, Validator};
use quorumsql_store::tables::MCP_PROFILES;

pub use self::feeds::Feeds;
pub use self::link::Link;
pub use self::nearest::WorkerIndex;
pub use self::retrieval::Retrieval;
pub use self::supervisor::{Addresses, Parts, Supervisor};

/// Runs the checks of a LOAD, and checks the MCP and RAG tables with the worker's own code.
pub struct NodeValidator;

impl Validator for NodeValidator {
    fn validate(&self, module: &str, tables: &[TableRows]) -> Result<Vec<String>, String> {
        let warnings = RowValidator.validate(module, tables)?;
        check_rules(tables)?;
        check_access(tables)?;
        quorumsql_ai_retrieval::config::check(&mcp::rag(tables)?)?;
        Ok(warnings)
    }

    fn check_change(&self, change: &ModuleChange<'_>) -> Result<Vec<String>, String> {
        RowValidator.check_change(change)
    }

    fn check_references(
        &self,
        module: &str,
        tables: &[TableRows],
        referred: &[TableRows],
    ) -> Result<(), String> {
        RowValidator.check_references(module, tables, referred)
    }

    fn conflicts(&self, loaded: &[&str], runtime: &ReadTable<'_>) -> Vec<String> {
        RowValidator.conflicts(loaded, runtime)
    }

    fn stored_secret(&self, table: &str, column: &str, clear: &str) -> Option<String> {
        RowValidator.stored_secret(table, column, clear)
    }
}

/// Compiles `mcp_query_rules` as the worker will, if the table is among `tables`.
pub fn check_rules(tables: &[TableRows]) -> Result<(), String> {
    rules::check(&mcp::rules(tables)?).map_err(|why| format!("mcp_query_rules {why}"))
}

/// Checks the users' claims and the curated tools among `tables`. Only a LOAD runs this check: the
/// worker skips a row that it cannot parse, so that row admits nobody.
fn check_access(tables: &[TableRows]) -> Result<(), String> {
    oauth::check_claims(&mcp::users(tables)?)?;
    let targets = mcp::targets(tables)?.into_iter().map(|one| one.public);
    load::check_tools(&mcp::tools(tables)?, &targets.collect::<Vec<_>>())
}

/// Converts the committed rows into the worker's configuration.
fn config_of(mcp: &Mcp) -> ai::Config {
    ai::Config {
        settings: Some(mcp.settings.of_worker.clone()),
        users: mcp.users.clone(),
        tokens: mcp.tokens.clone(),
        targets: mcp.targets.iter().map(|one| one.public.clone()).collect(),
        tools: mcp.tools.clone(),
        rules: mcp.rules.clone(),
        ..ai::Config::default()
    }
}

/// Answers EXPLAIN MCP RULES without a worker.
pub fn explain_rules(mcp: &Mcp, question: &ai::RuleQuestion) -> Result<Vec<ai::RuleStep>, String> {
    rules::explain(&config_of(mcp), question)
}

/// The MCP and retrieval warnings for a LOAD of `modules` that has just taken effect.
pub fn load_warnings(
    modules: &[String],
    mcp: &Mcp,
    dataplane: &DataPlane,
    stats: &McpStats,
) -> Vec<String> {
    let is_loaded = |name: &str| modules.iter().any(|module| module == name);
    let state = stats.state();
    let mut warnings = Vec::new();
    if is_loaded("MCP VARIABLES") && !state.failure.is_empty() {
        warnings.push(format!("this node does not serve MCP: {}", state.failure));
    }
    if is_loaded(MCP_PROFILES) {
        let config = dataplane.config();
        let of_target = |one| targets::warning(one, &config, &state.targets);
        warnings.extend(mcp.targets.iter().filter_map(of_target));
    }
    if is_loaded(MCP_PROFILES) || is_loaded("MCP USERS") {
        warnings.extend(load::warnings(&mcp.users, &mcp.tools));
    }
    if is_loaded("RAG") {
        warnings.extend(rag::warnings(mcp));
    }
    warnings
}

/// Refuses a change of the shared catalog or index on a satellite, with a code that agents do not retry.
fn refuse_on_satellite(consensus: &quorumsql_raft::Consensus) -> Result<(), tonic::Status> {
    let checked = consensus.refuse_on_satellite();
    checked.map_err(|refusal| tonic::Status::permission_denied(refusal.message))
}
