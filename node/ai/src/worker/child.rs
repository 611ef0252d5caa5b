//! `quorumsql ai-worker`: limits its own process, takes the node's sockets and runs the worker.

use std::io::Read as _;
use std::net::TcpListener;
use std::time::Duration;

use anyhow::Context as _;
use quorumsql_host::config::{LogFormat, LogSection};
use quorumsql_host::process;
use quorumsql_host::telemetry::Telemetry;

use crate::service::{NODE_SOCKET, WORKER_SOCKET};
use quorumsql_host::channel::Channel;

/// The nice value that lowers the worker's CPU priority below the node's.
const NICENESS: i32 = 10;

/// What a node tells its worker on the command line.
#[derive(clap::Args, Debug)]
pub struct WorkerArgs {
    /// `mcp-threads`.
    #[arg(long)]
    threads: usize,
    /// `genai-memory_mb`.
    #[arg(long)]
    memory_mb: u64,
    /// `[log] level`.
    #[arg(long)]
    log_level: String,
}

/// The path by which the worker reaches a socket in its working directory. The path of the data
/// directory may be too long for a socket's address.
pub(crate) fn socket_path(name: &str) -> String {
    format!("/proc/self/cwd/{name}")
}

/// Serves until the node ends.
pub fn run(args: &WorkerArgs) -> anyhow::Result<()> {
    // Lower the priority before threads start: each thread has its own priority, inherited at its
    // start.
    rustix::process::nice(NICENESS).context("cannot lower the priority")?;
    process::limit_memory(args.memory_mb << 20)?;
    // The node reads these lines and copies them into its own log.
    let log = LogSection {
        level: args.log_level.clone(),
        format: LogFormat::Json,
        file: "".into(),
    };
    let _telemetry = Telemetry::start_log(&log)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(args.threads.max(1))
        .thread_name("ai")
        .enable_all()
        .build()?;
    let served = runtime.block_on(async {
        let ((), sockets) = Channel::from_stdin()?.receive(Duration::MAX).await?;
        end_with_node()?;
        let listeners = sockets.into_iter().map(TcpListener::from).collect();
        let _absent = std::fs::remove_file(WORKER_SOCKET);
        let questions = tokio::net::UnixListener::bind(WORKER_SOCKET)
            .with_context(|| format!("cannot open {WORKER_SOCKET}"))?;
        super::serve(socket_path(NODE_SOCKET).into(), questions, listeners).await
    });
    runtime.shutdown_background();
    served
}

/// Ends the process when the node closes its end of standard input, whatever the other threads are
/// doing. A parent-death signal would not do: it also fires when only the thread that started this
/// process ends.
fn end_with_node() -> anyhow::Result<()> {
    rustix::io::ioctl_fionbio(std::io::stdin(), false)?;
    std::thread::Builder::new()
        .name("follow-node".into())
        .spawn(|| {
            let _closed = std::io::stdin().read_to_end(&mut Vec::new());
            std::process::exit(0)
        })?;
    Ok(())
}
