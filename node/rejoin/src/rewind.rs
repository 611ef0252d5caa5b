//! The steps that change the data directory.

use std::path::Path;

use anyhow::{Context as _, ensure};

use super::archive::Archive;
use super::control::Control;
use super::data_directory::DataDirectory;
use super::discarded::Discarded;
use super::files::{self, Sizes};
use super::obstacles::{self, Room};
use super::programs::Programs;
use super::saved::{self, Plan, Saved};
use super::settings::Settings;
use super::source::{Primary, Source};
use super::wal::{self, Lsn, Segment};
use super::{own_files, survey};

/// A stopped server, and a source that has passed the checks.
pub(super) struct Rewind<'a> {
    pub(super) programs: &'a Programs,
    pub(super) source: &'a Source<'a>,
    pub(super) primary: Primary,
    pub(super) data: DataDirectory,
    pub(super) saved: Saved,
    /// Where the service keeps the WAL after the fork.
    pub(super) discarded: Option<Discarded>,
    pub(super) segment_size: u64,
}

impl Rewind<'_> {
    /// The position at which the source has left this server's history. Fails unless the source was
    /// promoted after this server.
    pub(super) fn fork(&self, control: &Control) -> anyhow::Result<Lsn> {
        let primary = &self.primary;
        ensure!(
            primary.timeline > control.timeline,
            "{} is on timeline {} and this server on timeline {}, so it was not promoted after this \
             server. Name the primary that SHOW FAILOVER STATUS shows; if this server has rejoined \
             already, start it",
            primary.address,
            primary.timeline,
            control.timeline
        );
        let history = self.data.history(control.timeline)?;
        wal::fork(&history, &primary.history).with_context(|| {
            format!(
                "this server's timeline {} is not in the history of {}, so the server was restored or \
                 promoted apart from it. If its data is not wanted, rebuild it with pg_basebackup",
                control.timeline, primary.address
            )
        })
    }

    /// Does everything that leaves the server's data as it is, and saves what the rewind overwrites.
    pub(super) fn prepare(&self) -> anyhow::Result<Plan> {
        let programs = self.programs;
        let data = &self.data;
        let settings = Settings::read(programs, data)?;
        let mut control = programs.control(data)?;
        let archive = Archive {
            data,
            settings: &settings,
            kept: self.saved.unarchived(data),
        };
        // This comes first, because an operator may answer any refusal with a rebuild.
        archive.secure(&control, self.fork(&control)?)?;
        let source = self.source.files(programs)?;
        self.check_disks(&source, settings.log_directory.as_deref())?;
        if !control.is_shut_down() {
            data.without_standby_signal(|| programs.recover(data, &control))?;
            // The control file of a server that crashed just after its promotion had an older timeline.
            control = programs.control(data)?;
            archive.secure(&control, self.fork(&control)?)?;
        }
        let plan = self.plan(&settings, &control, &source)?;
        self.save(&plan, &source)?;
        data.begin_rewind()?;
        Ok(plan)
    }

    fn check_disks(&self, source: &Sizes, log_directory: Option<&Path>) -> anyhow::Result<()> {
        let root = self.data.path();
        let tree = files::tree(root)?;
        let own = own_files::among(&tree, log_directory);
        obstacles::require_permissions(root, &tree, &own, source)?;
        Room::for_rewind(root, &tree, source).require()
    }

    fn plan(&self, settings: &Settings, control: &Control, source: &Sizes) -> anyhow::Result<Plan> {
        const REMEDY: &str = "set restore_command, or rebuild the server with pg_basebackup";
        let programs = self.programs;
        let data = &self.data;
        let fork = self.fork(control)?;
        let restore_command = settings.restore_command.as_deref();
        let wal = source
            .keys()
            .filter_map(|name| name.strip_prefix("pg_wal").ok());
        let mut segments = wal.filter_map(|name| Segment::of(name, self.segment_size));
        ensure!(
            restore_command.is_some()
                || segments.any(|it| it.number == fork.segment(self.segment_size)),
            "{} has removed its WAL from {fork}, which this server must replay: {REMEDY}",
            self.primary.address
        );
        let lost_and_found =
            obstacles::take_lost_and_found(data.path(), &files::tree(data.path())?)?;
        let conninfo = self.source.conninfo();
        let redo = survey::run(
            programs,
            data,
            &conninfo,
            restore_command,
            self.saved.parent(),
        )
        .with_context(|| format!("a dry run has failed. If WAL is missing, {REMEDY}"))?;
        Ok(Plan {
            timeline: control.timeline,
            fork,
            end: control.end,
            commits: programs.count_commits(data, control.timeline, fork, control.end),
            boot_id: saved::boot_id(),
            redo,
            log_directory: settings.log_directory.clone(),
            lost_and_found,
            unarchived: Some(self.saved.unarchived(data)),
        })
    }

    /// Saves the server's own files and the WAL, if the rewind still has room afterwards.
    fn save(&self, plan: &Plan, source: &Sizes) -> anyhow::Result<()> {
        let root = self.data.path();
        let pg_wal = self.data.pg_wal();
        let size = self.segment_size;
        self.saved.remove()?;
        let mut tree = files::tree(root)?;
        let own = own_files::among(&tree, plan.log_directory.as_deref());
        let mut wal = files::names_in(&pg_wal)?;
        wal.retain(|name| plan.reads(name, size));

        tree.retain(|name, _| own.binary_search(name).is_err());
        let mut room = Room::for_rewind(root, &tree, source);
        room.add(self.saved.parent(), files::bytes_of(&wal, &pg_wal));
        if !obstacles::is_same_disk(root, self.saved.parent()) {
            room.add(self.saved.parent(), files::bytes_of(&own, root));
        }
        if let Some(discarded) = &self.discarded {
            let count = wal.iter().filter(|name| plan.discards(name, size)).count();
            room.add(
                &discarded.path(""),
                discarded.cap_bytes.min(count as u64 * size),
            );
        }
        room.require()?;
        self.saved.save(&self.data, plan, &own, &wal)
    }

    /// Runs pg_rewind, and makes the server a standby. Can be repeated after a failure at any point.
    pub(super) fn complete(&self, plan: &Plan, is_repeated: bool) -> anyhow::Result<()> {
        let programs = self.programs;
        let data = &self.data;
        let saved = &self.saved;
        let control = programs.control(data)?;
        // pg_rewind's last change writes the new timeline to the control file.
        if control.timeline == plan.timeline {
            self.remove_own_files(plan)?;
            saved.undo_growth(data)?;
            if is_repeated {
                self.prepare_again(plan, &control)?;
            }
            programs.rewind(data, &self.source.conninfo())?;
        } else {
            // pg_rewind may have ended before it had flushed its files.
            rustix::fs::sync();
        }
        self.remove_own_files(plan)?;
        saved.restore_files(data)?;
        saved.restore_common_wal(data, plan, self.segment_size)?;
        for name in &plan.lost_and_found {
            // The rewind may have removed the link to its tablespace.
            let path = data.path().join(name);
            if path.parent().is_some_and(Path::exists) {
                files::create_private(&path)?;
            }
        }
        let settings = Settings::read(programs, data)?;
        let kept = plan
            .unarchived
            .clone()
            .unwrap_or_else(|| saved.unarchived(data));
        let archive = Archive {
            data,
            settings: &settings,
            kept,
        };
        archive.end_rewind(plan.timeline, self.segment_size)?;
        self.source.write_record(programs);
        self.source.make_standby(data)
    }

    /// Puts back the WAL that a failed pg_rewind has emptied, and repeats the checks.
    fn prepare_again(&self, plan: &Plan, control: &Control) -> anyhow::Result<()> {
        self.saved.restore_wal(&self.data)?;
        ensure!(
            self.fork(control)? == plan.fork,
            "{} has another history than the source of the first attempt",
            self.primary.address
        );
        self.check_disks(&self.source.files(self.programs)?, None)
    }

    fn remove_own_files(&self, plan: &Plan) -> anyhow::Result<()> {
        let root = self.data.path();
        let own = own_files::among(&files::tree(root)?, plan.log_directory.as_deref());
        own.iter()
            .try_for_each(|name| files::remove(&root.join(name)))
    }
}
