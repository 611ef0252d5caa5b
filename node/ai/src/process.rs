//! Starts and watches the worker's process, and relays its log.

use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use quorumsql_basics::backoff::Backoff;
use quorumsql_host::process::own_program;
use serde_json::{Map, Value};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::{Child, ChildStderr, Command};
use tokio::sync::watch;

use quorumsql_host::channel::Channel;

/// Longer lines of the worker's log are split.
const MAX_LINE_BYTES: u64 = 8 << 10;
/// The variables of the node's environment that the worker gets.
const INHERITED: [&str; 5] = [
    "LD_LIBRARY_PATH",
    "RUST_BACKTRACE",
    "SSL_CERT_DIR",
    "SSL_CERT_FILE",
    "TMPDIR",
];
/// How long to wait for the rest of the log after the worker has ended.
const LAST_WORDS_TIME: Duration = Duration::from_secs(1);
/// The pauses before restarts of a worker that keeps ending.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(100),
    longest: Duration::from_secs(10),
};
/// A worker that ran at least this long is not in a crash loop.
const STABLE: Duration = Duration::from_secs(10);

/// The settings that only a new process can change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Launch {
    pub(super) addresses: Vec<String>,
    pub(super) threads: u32,
    pub(super) memory_mb: u64,
}

/// A running worker, which is killed on drop.
pub(super) struct Process {
    pub(super) launch: Launch,
    pub(super) started: Instant,
    child: Child,
    /// Whether the worker has logged a failed allocation. The channel closes at the end of the log.
    lacked_memory: watch::Receiver<bool>,
    /// The worker ends when this channel closes, which the node's death also causes.
    _channel: Channel,
}

impl Process {
    /// Starts a worker in `directory`, and passes `listeners` to the worker.
    pub(super) fn start(
        launch: Launch,
        directory: &Path,
        log_level: &str,
        listeners: &[(String, OwnedFd)],
    ) -> anyhow::Result<Self> {
        let (channel, stdin) = Channel::pair()?;
        let descriptors: Vec<_> = listeners.iter().map(|(_, one)| one.as_fd()).collect();
        channel.send(&(), &descriptors)?;
        let mut child = Command::from(own_program("ai-worker"))
            .arg(format!("--threads={}", launch.threads))
            .arg(format!("--memory-mb={}", launch.memory_mb))
            .arg(format!("--log-level={log_level}"))
            .current_dir(directory)
            // The worker must not see the passwords behind `env:NAME`.
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| INHERITED.iter().any(|one| name == one)))
            // Local models have their own threads; rten would add one thread for each core.
            .env("RTEN_NUM_THREADS", "1")
            // Freed memory counts towards the limit until reused, and jemalloc reuses memory only
            // within an arena.
            .env("_RJEM_MALLOC_CONF", "narenas:1")
            // Ctrl-C in the node's terminal must not reach the worker, which serves while the node
            // drains.
            .process_group(0)
            .stdin(stdin)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let (lack, lacked_memory) = watch::channel(false);
        if let Some(log) = child.stderr.take() {
            quorumsql_tasks::spawn(relay_log(log, lack));
        }
        let addresses = launch.addresses.join(";");
        tracing::info!(pid = child.id(), addresses, "ai-worker starts");
        Ok(Self {
            launch,
            started: Instant::now(),
            child,
            lacked_memory,
            _channel: channel,
        })
    }

    /// Waits for the worker to end, and returns how it ended. Cancel-safe.
    pub(super) async fn ended(&mut self) -> String {
        let how = match self.child.wait().await {
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        };
        let last_words = self.lacked_memory.wait_for(|lacked| *lacked);
        if let Ok(Ok(_)) = tokio::time::timeout(LAST_WORDS_TIME, last_words).await {
            let limit = self.launch.memory_mb;
            return format!("it ran out of memory; genai-memory_mb is {limit}");
        }
        how
    }

    /// Kills the worker, and waits until its sockets and files are released.
    pub(super) async fn stop(mut self) {
        let _in_the_kernel = tokio::time::timeout(Duration::from_secs(1), self.child.kill()).await;
    }
}

/// The pause before the next start. `last` is the pause that preceded the worker that has just
/// ended.
pub(super) fn back_off(last: Duration, ran_for: Duration) -> Duration {
    if ran_for >= STABLE {
        return BACKOFF.first;
    }
    BACKOFF.after(last)
}

async fn relay_log(log: ChildStderr, lacked_memory: watch::Sender<bool>) {
    let mut log = BufReader::new(log);
    let mut line = Vec::new();
    while let Ok(1..) = (&mut log)
        .take(MAX_LINE_BYTES)
        .read_until(b'\n', &mut line)
        .await
    {
        // Rust prints this line before it aborts on a failed allocation.
        if line.starts_with(b"memory allocation of ") {
            lacked_memory.send_replace(true);
        }
        relay_line(String::from_utf8_lossy(&line).trim_end());
        line.clear();
    }
}

/// Copies one line into the node's log. A line that is not JSON comes from a panic or a failed
/// allocation.
fn relay_line(line: &str) {
    let Ok(mut fields) = serde_json::from_str::<Map<String, Value>>(line) else {
        return tracing::error!("ai-worker: {line}");
    };
    let [_, _, level, message] = ["ts", "target", "level", "msg"].map(|key| fields.remove(key));
    let text = |value: Option<Value>| value.as_ref().and_then(Value::as_str).map(str::to_owned);
    let mut message = format!("ai-worker: {}", text(message).unwrap_or_default());
    message.extend(
        fields
            .iter()
            .map(|(name, value)| format!(" {name}={value}")),
    );
    match text(level).as_deref() {
        Some("ERROR") => tracing::error!("{message}"),
        Some("WARN") => tracing::warn!("{message}"),
        Some("INFO") => tracing::info!("{message}"),
        _ => tracing::debug!("{message}"),
    }
}
