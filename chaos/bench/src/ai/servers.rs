//! The MCP servers that are compared, all as one account of one database.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use mysql_async::prelude::Queryable as _;
use quorumsql_harness::admin;
use quorumsql_harness::demo_client::execute;
use quorumsql_harness::process::{Process, connects, free_port};
use serde_json::{Value, json};

use super::client::Endpoint;
use crate::rig::{NODE, wanted};

/// An MCP server, and the calls that the benchmark sends.
pub(super) struct Server {
    pub(super) name: &'static str,
    pub(super) endpoint: Endpoint,
    /// The call that describes all tables with their columns and keys.
    pub(super) schema: Value,
    /// The tool that takes `sql`.
    sql_tool: &'static str,
    _process: Option<Process>,
}

impl Server {
    /// The call that runs `sql`.
    pub(super) fn query(&self, sql: &str) -> Value {
        call(self.sql_tool, json!({"sql": sql}))
    }
}

fn call(name: &str, arguments: Value) -> Value {
    json!({"name": name, "arguments": arguments})
}

/// Enables MCP on the node at `host`, with a target that is named after `database`. Returns it as
/// a user without a rate limit, and the endpoint of a user with the default limits.
pub(super) async fn node(host: &str, database: &str) -> anyhow::Result<(Server, Endpoint)> {
    let mut admin = admin::connect(host).await?;
    let statements: [&str; _] = [
        &format!(
            "INSERT INTO mcp_auth_profiles (auth_profile_id, db_username, db_password, default_schema) \
         VALUES ('agent', 'agent', 'agent', '{database}')"
        ),
        &format!(
            "INSERT INTO mcp_target_profiles (target_id, protocol, hostgroup_id, auth_profile_id) \
         VALUES ('{database}', 'pgsql', 20, 'agent')"
        ),
        "INSERT INTO mcp_users (name, targets, max_rps) VALUES ('fast', '*', 100000)",
        "INSERT INTO mcp_users (name, targets) VALUES ('plain', '*')",
        "SET mcp-enabled = true",
        // The peers speak plain HTTP too.
        "SET mcp-use_ssl = false",
        "LOAD MCP PROFILES TO RUNTIME",
        "LOAD MCP USERS TO RUNTIME",
        "LOAD MCP VARIABLES TO RUNTIME",
    ];
    execute(&mut admin, &statements.map(str::to_owned)).await?;
    let mut endpoint = async |user: &str| {
        let sql = format!("MCP TOKEN CREATE FOR '{user}'");
        let created: Option<(String, String)> = admin.query_first(sql).await?;
        anyhow::Ok(Endpoint {
            address: format!("{host}:6071"),
            token: Some(created.context("no token was made")?.1),
        })
    };
    let server = Server {
        name: NODE,
        endpoint: endpoint("fast").await?,
        schema: call("describe_table", json!({})),
        sql_tool: "run_sql_readonly",
        _process: None,
    };
    Ok((server, endpoint("plain").await?))
}

/// Starts the peers that are installed, in front of the server at `database_port`.
pub(super) fn peers(database_port: u16, logs: &Path) -> Vec<Server> {
    let toolbox = |port| {
        format!(
            "env POSTGRES_HOST=127.0.0.1 POSTGRES_PORT={database_port} POSTGRES_DATABASE=chinook \
             POSTGRES_USER=agent POSTGRES_PASSWORD=agent toolbox --prebuilt postgres \
             --disable-version-check --log-level warn --address 127.0.0.1 --port {port}"
        )
    };
    let dbhub = |port| {
        format!(
            "dbhub --transport http --host 127.0.0.1 --port {port} \
             --dsn postgres://agent:agent@127.0.0.1:{database_port}/chinook?sslmode=disable"
        )
    };
    let mut peers = Vec::new();
    if wanted("toolbox", "MCP Toolbox") {
        let schema = call("list_tables", json!({}));
        peers.push(peer("MCP Toolbox", toolbox, schema, logs));
    }
    if wanted("dbhub", "DBHub") {
        let all = json!({"object_type": "table", "schema": "public", "detail_level": "full"});
        peers.push(peer("DBHub", dbhub, call("search_objects", all), logs));
    }
    peers
}

fn peer(name: &'static str, command: impl Fn(u16) -> String, schema: Value, logs: &Path) -> Server {
    let port = free_port();
    let argv: Vec<_> = command(port)
        .split_whitespace()
        .map(str::to_owned)
        .collect();
    let mut process = Process::start(name, None, &argv, &logs.join(name));
    let address = format!("127.0.0.1:{port}");
    process.wait_ready(Duration::from_secs(90), || connects(&address));
    Server {
        name,
        endpoint: Endpoint {
            address,
            token: None,
        },
        schema,
        sql_tool: "execute_sql",
        _process: Some(process),
    }
}
