//! Finds out whether the writer still has the WAL that a running PostgreSQL copy needs.

use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use anyhow::Context as _;
use quorumsql_host::own_file;
use quorumsql_topology::pgsql_status;
use quorumsql_topology::promotion::KeptWal;
use quorumsql_topology::status::Columns as _;
use serde::{Deserialize, Serialize};

use crate::data_directory::DataDirectory;
use crate::files;
use crate::programs::{NamedRow, Programs};
use crate::source::Source;
use crate::wal::{Lsn, Segment};

const REPLAY: &str = concat!(
    "SELECT in_recovery, current_setting('restore_command') <> '' AS has_archive, ",
    pgsql_status!(replayed, lsn, receiver),
    pgsql_status!(from),
    pgsql_status!(join_receiver)
);
/// The offset of `xlp_pageaddr` in the header of a page of WAL (`xlog_internal.h`).
const PAGE_ADDRESS_OFFSET: u64 = 8;

/// The part of the startup process's title that precedes a segment which the process has asked for
/// and not opened (`XLogFileRead` in `xlogrecovery.c`).
const WAITING_TITLE: &str = "waiting for ";

/// How far a running copy has come.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CatchUp {
    /// `None` if the copy does not answer, as before it has replayed the WAL of its backup.
    pub(crate) replayed: Option<Lsn>,
    /// The position from which the copy needs WAL that the writer has removed.
    pub(crate) removed: Option<Lsn>,
    /// The start of the segment that a copy which does not answer is waiting for.
    pub(crate) awaited: Option<Lsn>,
    /// The copy has a `restore_command`, which may still deliver that WAL.
    pub(crate) has_archive: bool,
    /// When a segment has last arrived in the copy's `pg_wal`, as a Unix time. PostgreSQL keeps each
    /// restored segment there (`KeepFileRestoredFromArchive`), which shows progress before the copy
    /// answers.
    pub(crate) wal_changed_at: Option<i64>,
}

/// A row of [`REPLAY`].
struct Replay {
    replayed: Lsn,
    received: Option<Lsn>,
    streams: bool,
    has_archive: bool,
}

pub(super) fn inspect(
    programs: &Programs,
    writer: &Source<'_>,
    copy: &Source<'_>,
    data_dir: &Path,
) -> anyhow::Result<CatchUp> {
    // Both servers move on, so the writer is asked first: WAL that was gone then is still gone.
    let sql = format!(
        "SELECT pg_size_bytes(current_setting('wal_segment_size')), ({})",
        KeptWal::OLDEST_SQL
    );
    let row = programs.query(&writer.conninfo(), &sql)?;
    let (segment_size, oldest) = row
        .trim()
        .split_once('|')
        .context("the primary lists no WAL")?;
    let segment_size: u64 = segment_size.parse()?;
    let oldest_segment = oldest.parse::<u64>()? / segment_size;

    let row = programs.query_row(&copy.conninfo(), REPLAY);
    let replay = row.ok().and_then(|row| Replay::read(&row));
    let has_archive = match &replay {
        Some(replay) => replay.has_archive,
        None => {
            let data = DataDirectory::lock(data_dir)?;
            programs.setting(&data, "restore_command")?.is_some()
        }
    };
    let pg_wal = data_dir.join("pg_wal");
    let awaited = match replay {
        Some(_) => None,
        None => awaited_segment(data_dir, segment_size)?,
    };
    let needed = match replay {
        Some(Replay { streams: true, .. }) => None,
        Some(Replay {
            replayed,
            received: Some(received),
            ..
        }) => Some(replayed.max(received)),
        // The copy still replays, and only its own files show where its WAL will end.
        Some(_) if has_archive => None,
        None if awaited.is_some() => awaited,
        _ => end_of_segments(&pg_wal, segment_size)?,
    };
    Ok(CatchUp {
        replayed: replay.map(|replay| replay.replayed),
        removed: needed.filter(|needed| needed.segment(segment_size) < oldest_segment),
        awaited,
        has_archive,
        wal_changed_at: last_arrival(&pg_wal, segment_size)?,
    })
}

impl Replay {
    fn read(row: &NamedRow) -> Option<Self> {
        let state = row.state();
        Some(Self {
            replayed: Lsn(state.replayed()?),
            received: state.lsn().map(Lsn),
            streams: state.is_streaming(),
            has_archive: state.0.flag("has_archive")?,
        })
    }
}

/// The segment that the server's startup process waits for. Before the server is consistent, only
/// the title of that process tells a lack of WAL from a long replay.
fn awaited_segment(data_dir: &Path, segment_size: u64) -> anyhow::Result<Option<Lsn>> {
    let data_dir = data_dir.canonicalize()?;
    let processes = Path::new("/proc");
    let awaited = files::names_in(processes)?.into_iter().find_map(|name| {
        let process = processes.join(name);
        let is_servers = process
            .join("cwd")
            .read_link()
            .is_ok_and(|cwd| cwd == data_dir);
        let title = is_servers
            .then(|| own_file::read(process.join("cmdline")))?
            .ok()?;
        segment_in_title(&String::from_utf8_lossy(&title), segment_size)
    });
    Ok(awaited)
}

fn segment_in_title(title: &str, segment_size: u64) -> Option<Lsn> {
    let (process, name) = title.split_once(WAITING_TITLE)?;
    let name = name.trim_end_matches(['\0', ' ']);
    let segment = Segment::of(name.as_ref(), segment_size)?;
    let is_startup = process.trim_end().ends_with(" startup");
    is_startup.then(|| Lsn::start_of(segment.number, segment_size))
}

/// The newest change time of a segment. A `restore_command` may keep the archive's modification
/// time, and may create another file at each attempt that fails.
fn last_arrival(pg_wal: &Path, segment_size: u64) -> anyhow::Result<Option<i64>> {
    let mut names = files::names_in(pg_wal)?;
    names.retain(|name| Segment::of(name, segment_size).is_some());
    let changed_at = |name| Some(pg_wal.join(name).metadata().ok()?.ctime());
    Ok(names.into_iter().filter_map(changed_at).max())
}

/// The end of the last segment in `pg_wal` that holds WAL.
fn end_of_segments(pg_wal: &Path, segment_size: u64) -> anyhow::Result<Option<Lsn>> {
    // A recycled file has the name of a future segment, and still its old content.
    let is_written = |name: &Path, segment: &Segment| {
        let mut address = [0; 8];
        let read = own_file::open(pg_wal.join(name))
            .and_then(|file| file.read_exact_at(&mut address, PAGE_ADDRESS_OFFSET));
        read.is_ok() && u64::from_ne_bytes(address) == segment.number * segment_size
    };
    let last = files::names_in(pg_wal)?.iter().rev().find_map(|name| {
        Segment::of(name, segment_size).filter(|segment| is_written(name, segment))
    });
    Ok(last.map(|segment| Lsn::start_of(segment.number + 1, segment_size)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_startup_process_that_waits_names_a_segment() {
        for (activity, expected) in [
            (
                "startup waiting for 00000002000000010000000A\0\0",
                Some("1/A000000"),
            ),
            (
                "15/main: startup waiting for 000000010000000000000005  ",
                Some("0/5000000"),
            ),
            ("startup recovering 000000010000000000000005", None),
            (
                "app demo [local] waiting for 000000010000000000000005",
                None,
            ),
        ] {
            let found = segment_in_title(&format!("postgres: {activity}"), 16 << 20);
            assert_eq!(found.map(|start| start.to_string()).as_deref(), expected);
        }
    }

    #[test]
    fn a_recycled_segment_is_no_part_of_the_wal() {
        const SIZE: u64 = 16 << 20;
        let pg_wal = tempfile::tempdir().unwrap();
        std::fs::write(pg_wal.path().join("RECOVERYXLOG"), "").unwrap();
        assert_eq!(last_arrival(pg_wal.path(), SIZE).unwrap(), None);
        for (name, content) in [(4, 4), (5, 5), (6, 3)] {
            let header = [[0; 8], (content * SIZE).to_ne_bytes()].concat();
            std::fs::write(pg_wal.path().join(format!("00000001{name:016X}")), header).unwrap();
        }
        let end = end_of_segments(pg_wal.path(), SIZE).unwrap();
        assert_eq!(end.unwrap().to_string(), "0/6000000");
        assert!(last_arrival(pg_wal.path(), SIZE).unwrap().is_some());
    }
}
