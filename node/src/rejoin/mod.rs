//! `quorumsql rejoin`: turns a stopped former PostgreSQL primary into a standby of the new primary.
//!
//! ```text
//! checks ─► CHECKPOINT on the source ─► crash recovery ─► save ─► pg_rewind ─► restore ─► standby
//! ```
//!
//! Nothing in the data directory changes before the checks and the CHECKPOINT have passed. From
//! `save` on, the server cannot start as a primary, and an interrupted run can be repeated.

mod control;
mod data_directory;
mod discarded;
mod programs;
mod saved;
pub(crate) mod service;
mod source;
mod wal;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use clap::Args;
use quorumsql_config::ServerAddress;
use quorumsql_ctl::output::Format;
use serde_json::json;

use control::Control;
use data_directory::DataDirectory;
use discarded::Discarded;
use programs::Programs;
use saved::{Plan, Saved};
use source::{Primary, Source};

/// `rejoin`
#[derive(Args, Debug)]
pub(crate) struct RejoinArgs {
    /// Data directory of the stopped server. Run the command as its owner.
    #[arg(long, value_name = "DIR")]
    pgdata: PathBuf,
    /// Directory of the server's programs, such as /usr/lib/postgresql/17/bin.
    #[arg(long, value_name = "DIR")]
    bindir: PathBuf,
    /// The new primary: the database server itself, not a quorumsql node.
    #[arg(long, value_name = "HOST:PORT", value_parser = source::parse_address)]
    source: ServerAddress,
    /// The executor's account. Its password comes from PGPASSWORD or ~/.pgpass.
    #[arg(long, value_name = "NAME")]
    user: String,
    /// Further connection settings, such as 'sslmode=verify-full sslrootcert=/etc/ssl/db-ca.pem'.
    #[arg(long, value_name = "SETTINGS", value_parser = source::parse_options)]
    replication_options: Option<String>,
    /// Where the configuration files are kept during the rewind [default: the parent of --pgdata].
    #[arg(long, value_name = "DIR")]
    save_in: Option<PathBuf>,
    /// Given by the service: the directory for copies of discarded WAL.
    #[arg(long, hide = true)]
    keep_in: Option<PathBuf>,
    /// Given by the service: the cap of that directory.
    #[arg(long, hide = true, default_value_t = discarded::DEFAULT_MIB)]
    keep_mib: u32,
    /// Given by the service: only makes the checks, while the server may still run.
    #[arg(long, hide = true)]
    check_only: bool,
}

pub(crate) fn run(args: &RejoinArgs, output: Format) -> anyhow::Result<()> {
    let programs = Programs::new(&args.bindir)?;
    let options = args.replication_options.as_deref().unwrap_or_default();
    let source = Source::new(&args.source, &args.user, options);
    let (data, saved, primary) = check(args, &programs, &source).context("nothing was changed")?;
    if args.check_only {
        return Ok(());
    }
    let plan = if data.is_rewinding() {
        saved.resume()?
    } else {
        prepare(&programs, &data, &saved, &primary)?
    };
    let discarded = (args.keep_in.clone()).map(|path| Discarded::new(path, args.keep_mib));
    let kept = discarded.filter(|_| plan.end > plan.fork);
    let kept = kept.map(|it| saved.keep_wal(&plan, &it)).transpose()?;
    rewind(&programs, &data, &saved, &source, &plan).with_context(|| {
        format!(
            "the rewind is not complete, so do not start the server. Repeat the command, or rebuild \
             the server with pg_basebackup; its configuration files are in {}",
            saved.files().display()
        )
    })?;
    saved.remove()?;
    report(&plan, kept.as_deref(), args, output)
}

/// Runs every check that changes nothing, and makes the source write a checkpoint.
fn check(
    args: &RejoinArgs,
    programs: &Programs,
    source: &Source,
) -> anyhow::Result<(DataDirectory, Saved, Primary)> {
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
    if !data.is_rewinding() {
        require_newer(&primary, &control)?;
        control.require_rewindable(data.is_standby())?;
    }
    let saved = Saved::new(&data, args.save_in.as_deref())?;
    // pg_rewind reads the source's timeline from the last checkpoint. Without a new checkpoint,
    // pg_rewind would find nothing to rewind.
    source.checkpoint(programs)?;
    Ok((data, saved, primary))
}

fn require_newer(primary: &Primary, control: &Control) -> anyhow::Result<()> {
    ensure!(
        primary.timeline > control.timeline,
        "{} is on timeline {} and this server on timeline {}, so it was not promoted after this \
         server. Name the writer that SHOW FAILOVER STATUS shows; if this server has rejoined \
         already, start it",
        primary.address,
        primary.timeline,
        control.timeline
    );
    Ok(())
}

/// Recovers a crashed server, and saves the files that the rewind overwrites.
fn prepare(
    programs: &Programs,
    data: &DataDirectory,
    saved: &Saved,
    primary: &Primary,
) -> anyhow::Result<Plan> {
    let mut control = programs.control(data)?;
    if !control.is_shut_down() {
        programs.recover(data, &control)?;
        control = programs.control(data)?;
        // The control file of a server that crashed just after its promotion had an older timeline.
        require_newer(primary, &control)?;
    }
    let fork = wal::fork(&data.history(control.timeline)?, &primary.history)
        .context("the two servers have no timeline in common")?;
    let plan = Plan {
        timeline: control.timeline,
        fork,
        end: control.end,
        commits: programs.count_commits(data, control.timeline, fork, control.end),
        boot_id: saved::boot_id(),
    };
    saved.save(data, &plan, control.segment_size)?;
    data.begin_rewind()?;
    Ok(plan)
}

fn rewind(
    programs: &Programs,
    data: &DataDirectory,
    saved: &Saved,
    source: &Source,
    plan: &Plan,
) -> anyhow::Result<()> {
    // pg_rewind's last step writes the new timeline to the control file, so an unchanged timeline
    // means an unfinished rewind.
    if programs.control(data)?.timeline == plan.timeline {
        saved.restore_wal(data)?;
        programs.rewind(data, &source.conninfo())?;
    }
    saved.restore_files(data)?;
    let password = std::env::var("PGPASSWORD").ok();
    data.end_rewind(&source.primary_conninfo(password.as_deref()))
}

fn report(
    plan: &Plan,
    kept: Option<&Path>,
    args: &RejoinArgs,
    output: Format,
) -> anyhow::Result<()> {
    let (fork, end, timeline) = (plan.fork, plan.end, plan.timeline);
    let has_discarded = end > fork;
    let answer = json!({
        "source": args.source.to_string(),
        "old_timeline": timeline,
        "discarded_from": has_discarded.then(|| fork.to_string()),
        "discarded_to": has_discarded.then(|| end.to_string()),
        "discarded_commits": plan.commits,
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
    output.print(&answer, |_| {
        let (pgdata, source) = (args.pgdata.display(), &args.source);
        format!("{discarded}{kept}\n{pgdata} is a standby of {source}: start the server\n")
    })
}
