//! Rotates the event, audit and slow logs, and prints binary event logs.

use std::io::{self, BufReader, BufWriter, Write as _};
use std::path::PathBuf;

use anyhow::Context as _;
use quorumsql_ctl::output::Format;
use quorumsql_dataplane::DataPlane;
use quorumsql_host::own_file;
use quorumsql_observe::logs::binary;
use tokio::signal::unix::{SignalKind, signal};

/// Starts new log files. As with the node's own log, the operator moves the old files away.
pub(crate) async fn rotate(dataplane: &DataPlane) {
    if !dataplane.rotate_logs().await {
        tracing::warn!("the disk is behind: event, audit or slow logs are still being written");
    }
}

/// Rotates the logs at each SIGUSR1, for as long as the process runs.
pub(crate) fn rotate_on_signal(dataplane: DataPlane) -> io::Result<()> {
    let mut signals = signal(SignalKind::user_defined1())?;
    quorumsql_tasks::spawn(async move {
        while signals.recv().await.is_some() {
            rotate(&dataplane).await;
        }
    });
    Ok(())
}

/// `quorumsql eventslog`: prints binary event logs.
pub(crate) fn print(files: &[PathBuf], output: Format) -> anyhow::Result<()> {
    let mut out = BufWriter::new(io::stdout().lock());
    for path in files {
        let mut print_file = || {
            let mut file = BufReader::new(own_file::open(path)?);
            while let Some(event) = binary::read(&mut file)? {
                match output {
                    Format::Text => writeln!(out, "{}", binary::describe(&event))?,
                    Format::Json => out.write_all(&binary::as_json(&event))?,
                }
            }
            out.flush()
        };
        match print_file() {
            // The reader, such as `head`, has closed the pipe.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => break,
            printed => printed.with_context(|| path.display().to_string())?,
        }
    }
    Ok(())
}
