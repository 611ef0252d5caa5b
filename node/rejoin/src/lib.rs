//! The commands for database hosts. [`service`] brings a server back without an operator, and
//! [`rebuild`] has the steps that the service runs as the server's owner.
//!
//! `quorumsql rejoin` turns a stopped former PostgreSQL primary into a standby of the new primary.
//!
//! ```text
//! checks ─► archive ─► crash recovery ─► dry run ─► save ─► pg_rewind ─► restore ─► standby
//! ```
//!
//! Until `save` has ended, the server has all its data. From then on, the server cannot start as a
//! primary, and an interrupted run can be repeated.
#![forbid(unsafe_code)]

mod archive;
mod control;
mod data_directory;
mod discarded;
mod files;
mod obstacles;
mod own_files;
mod password_file;
mod programs;
pub mod rebuild;
mod rewind;
mod saved;
pub mod service;
mod settings;
mod shell;
mod source;
mod survey;
mod wal;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use clap::Args;
use quorumsql_config::ServerAddress;
use quorumsql_ctl::output::Format;
use serde_json::json;

use archive::Archive;
use data_directory::DataDirectory;
use discarded::Discarded;
use programs::Programs;
use rewind::Rewind;
use saved::{Plan, Saved};
use settings::Settings;
use source::Source;

/// `rejoin`
#[derive(Args, Debug)]
pub struct RejoinArgs {
    /// Data directory of the stopped server. Run the command as its owner.
    #[arg(long, value_name = "DIR")]
    pgdata: PathBuf,
    /// Directory of the server's programs, such as /usr/lib/postgresql/17/bin.
    #[arg(long, value_name = "DIR")]
    bindir: PathBuf,
    /// The new primary: the database server itself, not a quorumsql node.
    #[arg(long, value_name = "HOST:PORT", value_parser = source::parse_address)]
    #[arg(required_unless_present = "archive_only")]
    source: Option<ServerAddress>,
    /// The failover user. Its password comes from PGPASSWORD or ~/.pgpass.
    #[arg(long, value_name = "NAME", required_unless_present = "archive_only")]
    user: Option<String>,
    /// Further connection settings, such as 'sslmode=verify-full sslrootcert=/etc/ssl/db-ca.pem'.
    #[arg(long, value_name = "SETTINGS", value_parser = source::parse_options)]
    replication_options: Option<String>,
    /// Where configuration files, logs and WAL are kept during the rewind [default: the parent of --pgdata].
    #[arg(long, value_name = "DIR")]
    save_in: Option<PathBuf>,
    /// Only archives the WAL that an earlier rejoin had to keep. The server may run.
    #[arg(long, conflicts_with_all = ["source", "user"])]
    archive_only: bool,
    /// Given by the agent: the directory for copies of discarded WAL.
    #[arg(long, hide = true)]
    keep_in: Option<PathBuf>,
    /// Given by the agent: the cap of that directory.
    #[arg(long, hide = true, default_value_t = discarded::DEFAULT_MIB)]
    keep_mib: u32,
    /// Given by the agent: the timeline on which the cluster has opened the source.
    #[arg(long, hide = true)]
    source_timeline: Option<u32>,
    /// Given by the agent: only makes the checks, while the server may still run.
    #[arg(long, hide = true)]
    check_only: bool,
}

/// Runs `quorumsql rejoin`.
pub fn run(args: &RejoinArgs, output: Format) -> anyhow::Result<()> {
    let programs = Programs::new(&args.bindir)?;
    let (Some(address), Some(user)) = (&args.source, &args.user) else {
        return archive_kept(args, &programs, output);
    };
    let options = args.replication_options.as_deref().unwrap_or_default();
    let source = Source::new(address, user, options);
    let rewind = check(args, &programs, &source).context("nothing was changed")?;
    if args.check_only {
        return Ok(());
    }
    let saved = &rewind.saved;
    let is_repeated = rewind.data.is_rewinding();
    let plan = if is_repeated {
        saved.resume()?
    } else {
        rewind.prepare().context("the rewind has not begun")?
    };
    let discarded = rewind.discarded.as_ref().filter(|_| plan.end > plan.fork);
    let kept = discarded
        .map(|it| saved.keep_wal(&plan, it, rewind.segment_size))
        .transpose()?;
    rewind.complete(&plan, is_repeated).with_context(|| {
        format!(
            "the rewind is not complete, so do not start the server. Repeat the command, or rebuild \
             the server with pg_basebackup; its configuration files are in {}",
            saved.files().display()
        )
    })?;
    saved.remove()?;
    report(&rewind, &plan, kept.as_deref(), args, output)
}

/// Checks that the source can be this server's primary, and prepares the source.
fn check<'a>(
    args: &RejoinArgs,
    programs: &'a Programs,
    source: &'a Source<'a>,
) -> anyhow::Result<Rewind<'a>> {
    let data = DataDirectory::lock(&args.pgdata)?;
    programs.require_version(&data)?;
    if !args.check_only {
        programs.require_stopped(&data)?;
    }
    let control = programs.control(&data)?;
    let primary = source.inspect(programs)?;
    ensure!(
        primary.system_identifier == control.system_identifier,
        "{} belongs to another cluster: its system identifier is {}, and this server's is {}",
        primary.address,
        primary.system_identifier,
        control.system_identifier
    );
    // A writer that was restored has a fork of its own, after which writes were acknowledged.
    let expected_timeline = args.source_timeline.unwrap_or(primary.timeline);
    ensure!(
        primary.timeline == expected_timeline,
        "{} is on timeline {}, but the cluster has opened it on timeline {expected_timeline}",
        primary.address,
        primary.timeline
    );
    let rewind = Rewind {
        programs,
        source,
        primary,
        saved: Saved::new(&data, args.save_in.as_deref())?,
        data,
        discarded: (args.keep_in.clone()).map(|path| Discarded::new(path, args.keep_mib)),
        segment_size: control.segment_size,
    };
    if !rewind.data.is_rewinding() {
        let fork = rewind.fork(&control)?;
        ensure!(
            !data_directory::is_restored(rewind.data.path()),
            "the directory is a backup that has not been recovered: it has backup_label or recovery.signal"
        );
        // A crashed standby that is past the fork cannot be started for an orderly shutdown.
        let is_recovered_here = control.end > fork && !rewind.data.is_backup();
        let needs_shutdown = rewind.data.is_standby() && !args.check_only && !is_recovered_here;
        control.require_rewindable(needs_shutdown)?;
    }
    // This can take minutes, in which a server that still runs would write a checkpoint of its own.
    if !args.check_only {
        source.checkpoint(programs, rewind.primary.timeline)?;
    }
    Ok(rewind)
}

/// `--archive-only`
fn archive_kept(args: &RejoinArgs, programs: &Programs, output: Format) -> anyhow::Result<()> {
    let data = &DataDirectory::lock(&args.pgdata)?;
    ensure!(
        !data.is_rewinding(),
        "complete the interrupted rejoin first"
    );
    let kept = match archive::noticed(data) {
        Some(kept) => kept,
        None => Saved::new(data, args.save_in.as_deref())?.unarchived(data),
    };
    let count = archive::ready_in(&kept)?.len();
    let settings = &Settings::read(programs, data)?;
    Archive {
        data,
        settings,
        kept,
    }
    .push_kept()?;
    output.print(&json!({ "archived": count }), |_| {
        format!("archived WAL files: {count}\n")
    })
}

fn report(
    rewind: &Rewind<'_>,
    plan: &Plan,
    kept: Option<&Path>,
    args: &RejoinArgs,
    output: Format,
) -> anyhow::Result<()> {
    let fork = plan.fork;
    let end = plan.end;
    let timeline = plan.timeline;
    let source = &rewind.primary.address;
    let unarchived = archive::noticed(&rewind.data);
    let has_discarded = end > fork;
    let answer = json!({
        "source": source.to_string(),
        "old_timeline": timeline,
        "discarded_from": has_discarded.then(|| fork.to_string()),
        "discarded_to": has_discarded.then(|| end.to_string()),
        "discarded_commits": plan.commits,
        "unarchived_in": unarchived.as_ref().map(|path| path.to_string_lossy()),
    });
    let wal = format!("discarded the WAL of timeline {timeline} from {fork} to {end}");
    let discarded = match plan.commits {
        _ if !has_discarded => "discarded nothing".to_owned(),
        None => wal,
        Some(0) => format!("{wal}, with no commit"),
        Some(1) => format!("{wal}, with 1 commit"),
        Some(count) => format!("{wal}, with {count} commits"),
    };
    let kept = kept.map_or(String::new(), |path| {
        format!("; kept in {}", path.display())
    });
    let warning = unarchived.map_or(String::new(), |path| {
        format!("the archive lacks the WAL in {}: repair the archive, and run quorumsql rejoin --archive-only\n", path.display())
    });
    output.print(&answer, |_| {
        let pgdata = args.pgdata.display();
        format!("{discarded}{kept}\n{warning}{pgdata} is a standby of {source}: start the server\n")
    })
}
