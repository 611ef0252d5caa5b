//! The data plane's interface to its logs, for the rest of the node.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use quorumsql_config::Protocol;
use quorumsql_config::logs::LogKind;
use quorumsql_io::ticker::micros;
use quorumsql_observe::logs::tail::{TailEvents, TailFilter, TooManyReaders};
use quorumsql_observe::logs::{
    AuditEvent, AuditRecord, LogStats, QueryEvent, SpanSettings, SpanSink, StatementSpan,
};

use super::DataPlane;

/// The longest wait for workers and the disk, during an operator's command or at shutdown.
const PATIENCE: Duration = Duration::from_secs(5);

impl DataPlane {
    /// Sets where log files are created. Only the first call has an effect.
    pub fn write_logs_to(&self, directory: PathBuf) {
        let _ = self.plane.shared.logs.directory.set(directory);
    }

    /// Sends sampled statements to `export` from now on. Workers call `export`, so it must not
    /// block. Only the first call has an effect.
    pub fn export_spans(
        &self,
        settings: SpanSettings,
        export: impl Fn(StatementSpan) + Send + Sync + 'static,
    ) {
        let sink = SpanSink::new(settings, Box::new(export));
        let _ = self.plane.shared.logs.spans.set(sink);
    }

    /// Writes the workers' buffered records and closes the files, so that the next records start
    /// new files. Returns `false` if the disk was too slow.
    pub async fn rotate_logs(&self) -> bool {
        let rotate = async {
            self.collect_logs().await;
            let writers = self.plane.shared.logs.writers();
            let closed: Vec<_> = writers.filter_map(|writer| writer.close_file()).collect();
            let mut is_done = true;
            for closed in closed {
                is_done &= closed.await.is_ok();
            }
            is_done
        };
        tokio::time::timeout(PATIENCE, rotate).await == Ok(true)
    }

    /// Takes the events out of the ring, in the order in which they ended, for `DUMP EVENTSLOG`.
    pub async fn take_events(&self, protocol: Protocol) -> Vec<QueryEvent> {
        // A busy worker's events stay for the next call.
        let _ = tokio::time::timeout(PATIENCE, self.collect_logs()).await;
        let mut events = self.plane.shared.logs.of(protocol).ring.lock().take();
        events.sort_by_key(|event| event.end_time);
        events
    }

    /// The statements that have ended since the last call of this reader.
    ///
    /// # Errors
    /// The reader is new, and there are too many.
    pub fn read_tail(&self, reader: u64, filter: TailFilter) -> Result<TailEvents, TooManyReaders> {
        self.plane.shared.logs.tail.read(reader, filter, micros())
    }

    /// The counters of a protocol's logs.
    #[must_use]
    pub fn log_stats(&self, protocol: Protocol) -> LogStats {
        self.plane.shared.logs.of(protocol).stats()
    }

    /// Adds a login on the admin port of `protocol` to that protocol's audit log.
    pub fn audit_admin_login(
        &self,
        protocol: Protocol,
        (session, user): (u32, &str),
        client: String,
        refusal: Option<&str>,
    ) {
        let config = self.config();
        let settings = config.side(protocol).variables.logs.as_deref();
        let Some(file) = settings.and_then(|settings| settings.file(LogKind::Audit)) else {
            return;
        };
        let record = AuditRecord {
            protocol,
            event: match refusal {
                None => AuditEvent::AdminConnect,
                Some(_) => AuditEvent::AdminConnectRefused,
            },
            session,
            user,
            schema: "",
            client,
            link: None,
            reason: refusal.unwrap_or_default(),
        };
        self.plane.shared.logs.audit(file, &record);
    }

    async fn collect_logs(&self) {
        let shared = &self.plane.shared;
        let mut answers = shared.ask(|ctx| ctx.logs.flush(u64::MAX)).await;
        while answers.recv().await.is_some() {}
    }

    pub(super) fn configure_logs(&self) {
        let config = self.config();
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            let settings = config.side(protocol).variables.logs.as_deref();
            self.plane.shared.logs.follow(protocol, settings);
        }
    }

    /// Waits until the workers' remaining records are written.
    pub(super) fn finish_logs(&self) {
        let logs = &self.plane.shared.logs;
        let began = Instant::now();
        while logs.writers().any(|writer| !writer.is_idle()) && began.elapsed() < PATIENCE {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}
