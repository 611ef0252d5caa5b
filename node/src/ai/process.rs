//! The worker's process, as its node sees it.

use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use quorumsql_host::process::own_program;
use serde_json::{Map, Value};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::{Child, ChildStderr, Command};
use tokio::sync::watch;

use crate::handover::channel::Channel;

/// Longer lines of its log are split.
const MAX_LINE_BYTES: u64 = 8 << 10;
/// The variables of the node's environment that the worker gets.
const INHERITED: [&str; 5] = [
    "LD_LIBRARY_PATH",
    "RUST_BACKTRACE",
    "SSL_CERT_DIR",
    "SSL_CERT_FILE",
    "TMPDIR",
];
/// How long the rest of its log may take after its end.
const LAST_WORDS_TIME: Duration = Duration::from_secs(1);
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// The end of a worker that has run for so long is no sign of a loop.
const STABLE: Duration = Duration::from_secs(10);

/// What only a new process can change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Launch {
    pub(super) addresses: Vec<String>,
    pub(super) threads: u32,
    pub(super) memory_mb: u64,
}

/// A running worker. Dropping it kills it.
pub(super) struct Process {
    pub(super) launch: Launch,
    pub(super) started: Instant,
    child: Child,
    /// Whether its log has told of a failed allocation. Closed at the end of the log.
    lacked_memory: watch::Receiver<bool>,
    /// The worker ends when this is closed, also by the node's death.
    _channel: Channel,
}

impl Process {
    /// Starts a worker in `directory` and lends it `listeners`.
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
            // The passwords of `env:NAME` are not for the worker.
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| INHERITED.iter().any(|one| name == one)))
            // Local models have threads of their own; rten would add one for each core.
            .env("RTEN_NUM_THREADS", "1")
            // Freed memory counts towards the limit until it is used again, and jemalloc uses it
            // again only within an arena.
            .env("_RJEM_MALLOC_CONF", "narenas:1")
            // Ctrl-C in the node's terminal is not for it either: it serves while the node drains.
            .process_group(0)
            .stdin(stdin)
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let (lack, lacked_memory) = watch::channel(false);
        if let Some(log) = child.stderr.take() {
            tokio::spawn(relay_log(log, lack));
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

    /// Waits for its end, and says how it has ended. Cancel-safe.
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

    /// Kills it, and waits until it has let go of its sockets and files.
    pub(super) async fn stop(mut self) {
        let _in_the_kernel = tokio::time::timeout(Duration::from_secs(1), self.child.kill()).await;
    }
}

/// The pause before the next start, after a worker that was started behind the pause `last`.
pub(super) fn back_off(last: Duration, ran_for: Duration) -> Duration {
    if ran_for >= STABLE {
        return FIRST_PAUSE;
    }
    (last * 2).clamp(FIRST_PAUSE, LONGEST_PAUSE)
}

async fn relay_log(log: ChildStderr, lacked_memory: watch::Sender<bool>) {
    let (mut log, mut line) = (BufReader::new(log), Vec::new());
    while let Ok(1..) = (&mut log)
        .take(MAX_LINE_BYTES)
        .read_until(b'\n', &mut line)
        .await
    {
        // What Rust prints before it aborts.
        if line.starts_with(b"memory allocation of ") {
            lacked_memory.send_replace(true);
        }
        relay_line(String::from_utf8_lossy(&line).trim_end());
        line.clear();
    }
}

/// What is no JSON is a panic, or the last words of a failed allocation.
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
