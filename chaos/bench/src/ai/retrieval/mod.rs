//! Retrieval over rows of PostgreSQL: the quality of answers, and the costs of a scan and of
//! ingest. Each part starts a new server and a new node.

pub(crate) mod ingest;
pub(crate) mod scan;
pub(crate) mod scifact;

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::own_file;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::wait_for;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::client::{Client, Endpoint};
use super::servers;

/// The longest time for indexing a source.
const INDEXING_TIME: Duration = Duration::from_secs(3600);
/// The pause between two checks of a source's size. Each check counts the source's chunks.
const LOOK_PAUSE: Duration = Duration::from_millis(50);

/// A node with retrieval, in front of the database `demo`.
struct Stand<'a> {
    runtime: &'a Runtime,
    endpoint: Endpoint,
    client: Client,
    demo: Demo,
}

impl<'a> Stand<'a> {
    /// The tables must exist.
    fn start(runtime: &'a Runtime, postgres: &Postgres) -> anyhow::Result<Self> {
        let _quiet = postgres.root(
            "demo",
            "CREATE ROLE agent LOGIN PASSWORD 'agent'; \
             GRANT SELECT ON ALL TABLES IN SCHEMA public TO agent; ANALYZE",
        );
        let demo = Demo::start(1, &["--pgsql", &postgres.address()]);
        let (node, _) = runtime.block_on(servers::node(&demo.host(1), "demo"))?;
        let client = wait_for("the MCP server", Duration::from_secs(90), || {
            Client::initialize(&node.endpoint).ok()
        });
        let stand = Self {
            runtime,
            endpoint: node.endpoint,
            client,
            demo,
        };
        let script = "UPDATE mcp_users SET scopes = 'rag rag:admin'; LOAD MCP USERS TO RUNTIME; \
            SET genai-rag_enabled = true; SET genai-rag_timeout_ms = 20000; \
            LOAD GENAI VARIABLES TO RUNTIME";
        stand.demo.try_admin(1, script)?;
        Ok(stand)
    }

    /// Has a table with the columns `id`, `title` and `body` indexed, as the source `s<id>`.
    fn add_source(
        &self,
        id: usize,
        table: &str,
        embedding: &Value,
        metadata: &[&str],
    ) -> anyhow::Result<()> {
        let map = json!({
            "doc_id": {"format": "{id}"},
            "title": {"concat": [{"col": "title"}]},
            "body": {"concat": [{"col": "body"}]},
            "metadata": {"pick": metadata},
        });
        let insert = format!(
            "INSERT INTO rag_sources (source_id, name, target_id, table_name, pk_column, \
             doc_map_json, embedding_json, watermark_json, refresh_sec) \
             VALUES ({id}, 's{id}', 'demo', '{table}', 'id', '{map}', '{embedding}', \
             '{{\"mode\": \"pk\"}}', 3600)"
        );
        self.demo
            .try_admin(1, &format!("{insert}; LOAD RAG TO RUNTIME"))?;
        Ok(())
    }

    fn remove_source(&self, id: usize) -> anyhow::Result<()> {
        let delete = format!("DELETE FROM rag_sources WHERE source_id = {id}");
        self.demo
            .try_admin(1, &format!("{delete}; LOAD RAG TO RUNTIME FORCE"))?;
        Ok(())
    }

    fn reconnect(&mut self) -> anyhow::Result<()> {
        self.client = Client::initialize(&self.endpoint)?;
        Ok(())
    }

    fn call(&mut self, tool: &str, arguments: Value) -> anyhow::Result<Value> {
        let call = json!({"name": tool, "arguments": arguments});
        Ok(self.client.request("tools/call", &call)?["structuredContent"].take())
    }

    /// The entry of a source in `rag.admin.stats`.
    fn stats(&mut self, id: usize) -> anyhow::Result<Value> {
        let stats = self.call("rag.admin.stats", json!({}))?;
        let mut sources = stats["sources"].as_array().into_iter().flatten();
        Ok(sources
            .find(|it| it["source_id"] == id)
            .cloned()
            .unwrap_or_default())
    }

    /// Waits until a source has `docs` documents, and with `is_embedded` all their vectors.
    fn await_index(&mut self, id: usize, docs: usize, is_embedded: bool) -> anyhow::Result<()> {
        let started = Instant::now();
        loop {
            let stats = self.stats(id)?;
            if stats["docs"] == docs && (!is_embedded || stats["embedded"] == stats["chunks"]) {
                return Ok(());
            }
            // The target's account is checked first, which shows as an error for a moment.
            let has_failed = stats["state"] == "failed" && started.elapsed().as_secs() > 20;
            ensure!(!has_failed && started.elapsed() < INDEXING_TIME, "{stats}");
            std::thread::sleep(LOOK_PAUSE);
        }
    }

    /// A size in the worker's `/proc/PID/status`, such as `VmRSS`.
    fn worker_mebibytes(&self, name: &str) -> anyhow::Result<f64> {
        let status = own_file::read_to_string(format!("/proc/{}/status", self.worker()?))?;
        let mut words = status
            .split([':', ' ', '\t', '\n'])
            .filter(|it| !it.is_empty());
        let kibibytes = words.find(|word| *word == name).and_then(|_| words.next());
        Ok(kibibytes.context("the worker has ended")?.parse::<f64>()? / 1024.0)
    }

    /// The process id of the node's `ai-worker`.
    fn worker(&self) -> anyhow::Result<u32> {
        let threads = fs::read_dir(format!("/proc/{}/task", self.demo.pid(1)))?.flatten();
        let children = threads.flat_map(|it| own_file::read_to_string(it.path().join("children")));
        let children: String = children.collect();
        let is_worker = |pid: &&str| {
            own_file::read_to_string(format!("/proc/{pid}/cmdline"))
                .is_ok_and(|it| it.contains("ai-worker"))
        };
        let worker = children.split_whitespace().find(is_worker);
        Ok(worker.context("the node has no ai-worker")?.parse()?)
    }
}

/// A direct connection to the database `demo`.
fn connect(runtime: &Runtime, postgres: &Postgres) -> anyhow::Result<tokio_postgres::Client> {
    let address = format!("postgres://demo:demo@{}/demo", postgres.address());
    let connecting = tokio_postgres::connect(&address, tokio_postgres::NoTls);
    let (client, connection) = runtime.block_on(connecting)?;
    runtime.spawn(connection);
    Ok(client)
}
