//! Offers the archive the WAL that a rejoin had to keep, until the archive has taken all of it.

use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use quorumsql_topology::rejoin::UNARCHIVED_NOTICE;

use super::config::PgsqlSettings;
use super::host::Host;
use super::pgsql;
use super::state::State;
use crate::saved::UNARCHIVED;

/// The pause after an attempt.
const PAUSE: Duration = Duration::from_secs(10);

/// Runs each attempt in the background, because a backlog can take long.
#[derive(Default)]
pub(super) struct Archiver {
    attempt: Option<Child>,
    ended: Option<Instant>,
}

impl Archiver {
    /// Begins an attempt if one is due. Its errors go to the service's log.
    pub(super) fn poll(
        &mut self,
        host: &Host<'_>,
        settings: &PgsqlSettings,
        state: &State,
    ) -> anyhow::Result<()> {
        if let Some(attempt) = &mut self.attempt {
            let Some(status) = attempt.try_wait()? else {
                return Ok(());
            };
            if status.success() {
                tracing::info!("no kept WAL awaits the archive any more");
            }
            (self.attempt, self.ended) = (None, Some(Instant::now()));
        }
        // A rebuild removes the notice, but not the kept files.
        let is_wanted = || {
            let names = state
                .path("work")
                .read_dir()
                .into_iter()
                .flatten()
                .flatten();
            names
                .map(|it| it.path())
                .any(|it| it.extension().is_some_and(|it| it == UNARCHIVED))
                || host.config.data_dir.join(UNARCHIVED_NOTICE).exists()
        };
        if self.ended.is_none_or(|ended| ended.elapsed() > PAUSE) && is_wanted() {
            let mut command = pgsql::local_command(host, settings, state)?;
            self.attempt = Some(
                command
                    .arg("--archive-only")
                    .stdout(Stdio::null())
                    .spawn()?,
            );
        }
        Ok(())
    }
}
