//! Sets up the log and the export of spans. No other module names opentelemetry.

mod filter;
mod json;
mod lines;
mod spans;

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use anyhow::Context as _;
use parking_lot::Mutex;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer};

use self::filter::directives;
pub(crate) use self::filter::normalize_level;
use self::json::JsonLines;
use self::lines::OneLine;
use self::spans::{ExportSettings, Lookup};
pub use self::spans::{
    Sampler, Span, SpanExport, SpanKind, SpanTree, Value, exporter_tls_fault, span_counts,
};
use crate::config::{LogFormat, LogSection, NodeConfig};

/// The handle for reopening the log file and for flushing spans at the end.
pub struct Telemetry {
    file: Option<LogFile>,
    spans: Option<(SpanExport, Sampler)>,
}

impl Telemetry {
    /// Installs the subscriber of a node's process. Call once.
    ///
    /// # Errors
    /// The log file cannot be opened, the level is no level, or `otel.endpoint` cannot be used.
    pub fn start(config: &NodeConfig) -> anyhow::Result<Self> {
        match start_spans(config) {
            // The environment variables may be meant for other programs, and must not prevent the
            // node's start.
            Err(error) if config.otel.endpoint.is_empty() => {
                let telemetry = Self::install(&config.log, None)?;
                tracing::error!("no traces are exported: {error:#}");
                Ok(telemetry)
            }
            spans => Self::install(&config.log, spans?),
        }
    }

    /// Installs the subscriber of a child process, which exports no spans.
    pub fn start_log(log: &LogSection) -> anyhow::Result<Self> {
        Self::install(log, None)
    }

    fn install(log: &LogSection, spans: Option<(SpanExport, Sampler)>) -> anyhow::Result<Self> {
        let filter = || {
            EnvFilter::try_new(directives(&log.level))
                .map_err(|error| anyhow::anyhow!("log.level: {error}"))
        };
        let file = if log.file.as_os_str().is_empty() {
            None
        } else {
            Some(LogFile::open(&log.file)?)
        };
        let writer = match &file {
            Some(file) => {
                let file = file.clone();
                BoxMakeWriter::new(move || file.clone())
            }
            None => BoxMakeWriter::new(io::stderr),
        };
        let lines = match log.format {
            LogFormat::Json => tracing_subscriber::fmt::layer()
                .event_format(OneLine(JsonLines))
                .with_writer(writer)
                .boxed(),
            LogFormat::Text => {
                let format = OneLine(tracing_subscriber::fmt::format());
                tracing_subscriber::fmt::layer()
                    .event_format(format)
                    .with_ansi(false)
                    .with_writer(writer)
                    .boxed()
            }
        };
        tracing_subscriber::registry()
            .with(spans.as_ref().map(|(export, _)| export.layer()))
            .with(lines.with_filter(filter()?))
            .with(Counted.with_filter(filter()?))
            .try_init()?;
        Ok(Self { file, spans })
    }

    /// Finds the errors that [`Self::start`] would return or log, without creating a file or
    /// sending anything.
    pub fn check(config: &NodeConfig) -> anyhow::Result<()> {
        let log = &config.log;
        if !log.file.as_os_str().is_empty() {
            check_writable(&log.file)
                .with_context(|| format!("log.file: cannot open {}", log.file.display()))?;
        }
        if let Some((export, _)) = start_spans(config)? {
            export.finish();
        }
        Ok(())
    }

    /// The exporter and the sampler for statements' spans; `None` if no spans are exported.
    pub fn spans(&self) -> Option<(SpanExport, Sampler)> {
        self.spans.clone()
    }

    /// Closes the log file and opens its path again, for log rotation.
    pub fn reopen(&self) {
        if let Some(Err(error)) = self.file.as_ref().map(LogFile::reopen) {
            tracing::error!(%error, "cannot reopen the log file; the old one stays in use");
        }
    }

    /// Sends the remaining spans, and waits at most two seconds.
    pub fn finish(&self) {
        if let Some((export, _)) = &self.spans {
            export.finish();
        }
    }
}

fn start_spans(config: &NodeConfig) -> anyhow::Result<Option<(SpanExport, Sampler)>> {
    let environment: Lookup<'_> = &|name| std::env::var(name).ok();
    let start = |settings: ExportSettings| {
        Ok((
            SpanExport::start(&settings, &config.node.name)?,
            settings.sampler,
        ))
    };
    ExportSettings::read(&config.otel, environment)
        .and_then(|settings| settings.map(start).transpose())
        .context(if config.otel.endpoint.is_empty() {
            "OTEL_EXPORTER_OTLP_ENDPOINT is set"
        } else {
            "otel.endpoint"
        })
}

/// Checks that this user can append to `file`, or create it.
fn check_writable(file: &Path) -> io::Result<()> {
    if file.is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    let place = if file.exists() {
        file.to_owned()
    } else {
        file.with_file_name(".")
    };
    Ok(rustix::fs::access(place, rustix::fs::Access::WRITE_OK)?)
}

/// A log file that can be reopened while writers hold it.
#[derive(Clone)]
struct LogFile {
    path: Arc<PathBuf>,
    file: Arc<Mutex<File>>,
}

impl LogFile {
    fn open(path: &Path) -> anyhow::Result<Self> {
        let file = Self::append(path)
            .map_err(|error| anyhow::anyhow!("cannot open log file {}: {error}", path.display()))?;
        Ok(Self {
            path: Arc::new(path.to_owned()),
            file: Arc::new(Mutex::new(file)),
        })
    }

    fn append(path: &Path) -> io::Result<File> {
        OpenOptions::new().create(true).append(true).open(path)
    }

    fn reopen(&self) -> io::Result<()> {
        *self.file.lock() = Self::append(&self.path)?;
        Ok(())
    }
}

impl Write for LogFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.lock().flush()
    }
}

/// Log messages by level, for `quorumsql_log_messages_total`: error, warn, info.
static MESSAGES: [AtomicU64; 3] = [AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0)];

/// How many messages of each level this process has logged.
pub fn message_counts() -> [(&'static str, u64); 3] {
    [("error", 0), ("warn", 1), ("info", 2)]
        .map(|(level, at): (&str, usize)| (level, MESSAGES[at].load(Ordering::Relaxed)))
}

/// Warnings and errors by file, line and module, for `stats_proxysql_message_metrics`.
pub static SITES: Mutex<BTreeMap<(&str, u32, &str), MessageSite>> = Mutex::new(BTreeMap::new());

/// The counts of the messages that one line of the source has logged.
pub struct MessageSite {
    /// Warning or error.
    pub level: Level,
    /// Messages since the process started.
    pub total: u64,
    /// The count since the last reset, and the times of the first and the last message.
    pub since_reset: Option<(u64, SystemTime, SystemTime)>,
}

struct Counted;

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Counted {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let at = match *event.metadata().level() {
            Level::ERROR => 0,
            Level::WARN => 1,
            Level::INFO => 2,
            _ => return,
        };
        MESSAGES[at].fetch_add(1, Ordering::Relaxed);
        let source = event.metadata();
        if let (Some(file), Some(line), level @ (Level::ERROR | Level::WARN)) =
            (source.file(), source.line(), *source.level())
        {
            let mut sites = SITES.lock();
            let now = SystemTime::now();
            let site = sites
                .entry((file, line, source.target()))
                .or_insert(MessageSite {
                    level,
                    total: 0,
                    since_reset: None,
                });
            site.total += 1;
            site.since_reset = Some(
                site.since_reset
                    .map_or((1, now, now), |(count, first, _)| (count + 1, first, now)),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::own_file;

    #[test]
    fn a_reopened_log_file_goes_on_under_its_path() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        let mut file = LogFile::open(&path).unwrap();
        file.write_all(b"before\n").unwrap();
        std::fs::rename(&path, directory.path().join("log.1")).unwrap();
        file.reopen().unwrap();
        file.write_all(b"after\n").unwrap();
        assert_eq!(own_file::read_to_string(&path).unwrap(), "after\n");
    }
}
