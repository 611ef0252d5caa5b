//! Finds out whether a PostgreSQL standby is past the fork to the writer's timeline.
//!
//! While the standby runs, only the cluster's diagnosis knows how far it has replayed. Once the
//! standby is down, its control file tells, together with the history of the writer's timeline. A
//! standby fetches that history whenever it connects (`WalRcvFetchTimeLineHistoryFiles` in
//! `walreceiver.c`). So the service needs no record of why it has stopped a standby.

use std::io::{ErrorKind, Read as _};
use std::ops::RangeInclusive;
use std::path::Path;

use quorumsql_topology::promotion::ReplicaFault;
use quorumsql_topology::rejoin::{Fork, HostView, LocalServer, Standing};

use super::config::PgsqlSettings;
use super::host::Host;
use crate::control::Control;
use crate::wal::{self, History};
use crate::{files, programs};

/// The most bytes of a timeline's history file that are read. A promotion adds one line.
const MAX_HISTORY_BYTES: u64 = 1 << 20;

/// The fork that the standby is past, if any. Only promotions without `FORCE` have led through the
/// timelines `lossless`, which end with the writer's.
pub(super) fn passed_fork(
    host: &Host<'_>,
    settings: &PgsqlSettings,
    view: HostView,
    lossless: &RangeInclusive<u32>,
) -> anyhow::Result<Option<Fork>> {
    if !may_be_past_fork(view) {
        return Ok(None);
    }
    let writer_timeline = *lossless.end();
    let control = control(host, settings)?;
    let is_past = match view.server {
        LocalServer::Rewinding => true,
        LocalServer::Attachable => {
            control.timeline < writer_timeline && history(host, writer_timeline)?.is_some()
        }
        _ => has_left(host, &control, writer_timeline)?,
    };
    let fork = if lossless.contains(&control.timeline) {
        Fork::Lossless
    } else {
        Fork::Unproven
    };
    Ok(is_past.then_some(fork))
}

fn may_be_past_fork(view: HostView) -> bool {
    // A former primary has its own rules until it is a standby.
    let is_own_work = view.has_begun && view.standing == Some(Standing::Replica);
    match view.server {
        LocalServer::Attachable => view.fault == Some(ReplicaFault::PastFork),
        LocalServer::Down {
            has_crashed,
            starts_writable: false,
            ..
        } => has_crashed || view.has_begun,
        // A standby lacks `standby.signal` during the crash recovery before its rewind.
        LocalServer::Down { .. } | LocalServer::Rewinding => is_own_work,
        LocalServer::Busy | LocalServer::Frozen | LocalServer::Primary | LocalServer::Restored => {
            false
        }
    }
}

/// Whether a stopped standby is past a fork of the newest timeline that it knows. PostgreSQL refuses
/// to start such a standby ("requested timeline … does not contain minimum recovery point").
pub(super) fn cannot_start(host: &Host<'_>, settings: &PgsqlSettings) -> anyhow::Result<bool> {
    let names = files::names_in(&host.config.data_dir.join("pg_wal"))?;
    match names.iter().filter_map(|name| timeline_of(name)).max() {
        Some(newest) => has_left(host, &control(host, settings)?, newest),
        None => Ok(false),
    }
}

/// The timeline whose history the file `name` holds.
fn timeline_of(name: &Path) -> Option<u32> {
    let digits = name.to_str()?.strip_suffix(".history")?;
    u32::from_str_radix(digits, 16).ok()
}

/// Whether the data of a stopped standby has left the history of `timeline`.
fn has_left(host: &Host<'_>, control: &Control, timeline: u32) -> anyhow::Result<bool> {
    let own = history(host, control.timeline)?;
    let other = history(host, timeline)?;
    let fork = own
        .zip(other)
        .and_then(|(own, other)| wal::fork(&own, &other));
    Ok(fork.is_some_and(|fork| control.end > fork))
}

fn control(host: &Host<'_>, settings: &PgsqlSettings) -> anyhow::Result<Control> {
    let mut command = host.as_owner(settings.bindir.join("pg_controldata"));
    command.env("LC_ALL", "C").arg(&host.config.data_dir);
    Control::parse(&programs::run(&mut command)?)
}

/// `None` if the standby has not fetched the history of `timeline`.
fn history(host: &Host<'_>, timeline: u32) -> anyhow::Result<Option<History>> {
    let mut bytes = Vec::new();
    if let Some(path) = History::path(timeline) {
        let file = match host.open(&host.config.data_dir.join(path)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        file.take(MAX_HISTORY_BYTES).read_to_end(&mut bytes)?;
    }
    let text = String::from_utf8_lossy(&bytes);
    Ok(Some(History::parse(timeline, &text)))
}
