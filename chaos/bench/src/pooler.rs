//! A PostgreSQL pooler that the benchmark knows only by its command line.

use std::time::Duration;

use quorumsql_harness::process::{Process, connects, free_port};
use quorumsql_harness::servers::PeerOptions;
use tempfile::TempDir;

const START_LIMIT: Duration = Duration::from_secs(20);

/// A running pooler; stopped on drop.
pub(crate) struct Pooler {
    /// The listener's port on 127.0.0.1.
    pub(crate) port: u16,
    pub(crate) process: Process,
    /// Holds the log.
    _directory: TempDir,
}

impl Pooler {
    /// Runs the shell's `command`, with the variables that `--pooler` describes.
    pub(crate) fn start(name: &str, command: &str, options: PeerOptions) -> anyhow::Result<Self> {
        let directory = TempDir::with_prefix("quorumsql-pooler-")?;
        let port = free_port();
        // Without `exec`, the shell's processor time would be measured instead of the pooler's.
        let script = format!(
            "export PORT={port} SERVER={} POOL={}; exec {command}",
            options.server, options.connections
        );
        let argv = ["sh", "-c", &script].map(String::from);
        let mut process = Process::start(name, None, &argv, &directory.path().join("log"));
        process.wait_ready(START_LIMIT, || connects(&format!("127.0.0.1:{port}")));
        Ok(Self {
            port,
            process,
            _directory: directory,
        })
    }
}
