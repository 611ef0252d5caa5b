//! Finds and judges a PostgreSQL server's old data, and makes a standby with `pg_basebackup`.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use quorumsql_host::own_file;

use super::Job;
use super::places::{Place, Plan, walk};
use super::slot::Slot;
use crate::archive::Archive;
use crate::data_directory::{self, AUTO_CONF, DataDirectory, write_private};
use crate::programs::{self, Programs};
use crate::saved::Saved;
use crate::settings::Settings;
use crate::source::{Primary, Source};
use crate::{files, own_files, wal};

const WAL: &str = "pg_wal";
const TABLESPACES: &str = "pg_tblspc";
/// The beginnings of the server's names in a linked `pg_wal`, which may also hold an archive.
const WAL_NAMES: [&str; 5] = ["000", "archive_status", "summaries", "xlogtemp", "RECOVERY"];

pub(super) struct Server<'a> {
    job: &'a Job,
    programs: Programs,
    source: Source<'a>,
    primary: Primary,
}

impl<'a> Server<'a> {
    pub(super) fn new(job: &'a Job, bindir: &Path, source: Source<'a>) -> anyhow::Result<Self> {
        let programs = Programs::new(bindir)?;
        let primary = source.inspect(&programs)?;
        Ok(Self {
            job,
            programs,
            source,
            primary,
        })
    }

    pub(super) fn survey(&self) -> anyhow::Result<Plan> {
        self.require_replication()?;
        if self.job.command.is_none() {
            self.slot().require_room()?;
        }
        let places = self.places()?;
        let root = &places[0].path;
        let data = DataDirectory::lock(root);
        let mut log_directory = None;
        if let Ok(data) = &data {
            self.require_not_source(data)?;
            let saved = Saved::new(data, Some(&self.job.work))?;
            if data.is_rewinding() && saved.files().exists() {
                saved.restore_files(data)?;
            }
            log_directory = Settings::read(&self.programs, data)
                .ok()
                .and_then(|it| it.log_directory);
        }
        let may_have_writes = data.as_ref().is_ok_and(|data| self.may_have_writes(data));
        let doubt = match data.and_then(|data| self.doubt(&data)) {
            Ok(doubt) => doubt.map(String::from),
            Err(_) if !root.join("base").exists() && !root.join(WAL).exists() => None,
            Err(error) => Some(format!("its origin is unknown ({error:#})")),
        };
        let own = walk(root, |name| !own_files::is_data(name))
            .into_iter()
            .filter_map(|path| {
                let name = path.strip_prefix(root).ok()?;
                (path.is_symlink() || own_files::is_own(name, log_directory.as_deref()))
                    .then(|| name.to_owned())
            });
        let own_files = own.collect();
        Ok(Plan {
            places,
            own_files,
            doubt,
            may_have_writes,
        })
    }

    fn require_replication(&self) -> anyhow::Result<()> {
        let mut psql = self.programs.command("psql");
        psql.args([
            "--no-psqlrc",
            "--no-password",
            "-c",
            "IDENTIFY_SYSTEM",
            "--dbname",
        ]);
        programs::run(psql.arg(self.source.conninfo() + " replication=true"))
            .map(drop)
            .with_context(|| format!("this host cannot replicate from {}", self.primary.address))
    }

    /// Guards against a `data_dir` that is the writer's, on a host with several servers.
    fn require_not_source(&self, data: &DataDirectory) -> anyhow::Result<()> {
        let is_alike = self
            .programs
            .control(data)
            .is_ok_and(|it| it.system_identifier == self.primary.system_identifier)
            && data.history(self.primary.timeline).is_ok();
        ensure!(
            !is_alike || data.is_standby() || self.programs.require_stopped(data).is_ok(),
            "the server in {} may be the cluster's primary itself; if it is not, stop it",
            data.path().display()
        );
        Ok(())
    }

    fn doubt(&self, data: &DataDirectory) -> anyhow::Result<Option<&'static str>> {
        let control = self.programs.control(data)?;
        let primary = &self.primary;
        if control.system_identifier != primary.system_identifier {
            return Ok(Some("it has another system identifier than the primary"));
        }
        let is_rival = !data.is_standby() && control.timeline == primary.timeline;
        // The control file shows a promotion only after the next checkpoint.
        let is_promoted = !data.is_standby()
            && files::names_in(&data.pg_wal())?.iter().any(|name| {
                wal::Segment::of(name, control.segment_size)
                    .is_some_and(|it| it.timeline > control.timeline)
            });
        let is_apart = is_rival || is_promoted || data_directory::is_restored(data.path());
        let Some(fork) =
            wal::fork(&data.history(control.timeline)?, &primary.history).filter(|_| !is_apart)
        else {
            return Ok(Some(
                "it was restored or promoted apart from the primary's timeline",
            ));
        };
        let settings = &Settings::read(&self.programs, data)?;
        let awaited = Archive {
            data,
            settings,
            kept: PathBuf::new(),
        }
        .awaited(&control, fork)?;
        Ok((!awaited.is_empty()).then_some("it has unarchived WAL"))
    }

    /// Whether a former primary may have commits after the fork. A rewind keeps a copy of those.
    fn may_have_writes(&self, data: &DataDirectory) -> bool {
        let has_none = || {
            let timeline = self.programs.control(data).ok()?.timeline;
            let fork = wal::fork(&data.history(timeline).ok()?, &self.primary.history)?;
            Some(self.programs.has_no_commit_after(data, timeline, fork))
        };
        !data.is_standby() && has_none() != Some(true)
    }

    /// The source's tablespaces: each link, and where it leads.
    fn tablespaces(&self) -> anyhow::Result<Vec<(PathBuf, PathBuf)>> {
        let sql = "SELECT oid, pg_tablespace_location(oid) FROM pg_tablespace";
        let rows = self.programs.query(&self.source.conninfo(), sql)?;
        let rows = rows.lines().filter_map(|row| row.split_once('|'));
        Ok(rows
            .filter(|(_, path)| path.starts_with('/'))
            .map(|(oid, path)| (Path::new(TABLESPACES).join(oid), path.into()))
            .collect())
    }

    fn places(&self) -> anyhow::Result<Vec<Place>> {
        let root = &self.job.data_dir;
        let id = self.job.id;
        let sql = "SELECT current_setting('server_version_num')::int / 10000";
        let version = self.programs.query(&self.source.conninfo(), sql)?;
        let linked = |link: PathBuf, path: &Path| {
            let prefixes = if link.starts_with(TABLESPACES) {
                vec![format!("PG_{}_", version.trim())]
            } else {
                Vec::from(WAL_NAMES.map(String::from))
            };
            anyhow::Ok(Place {
                prefixes,
                link: Some(link),
                ..Place::new(path, id)?
            })
        };
        let mut links = vec![PathBuf::from(WAL)];
        // Servers of different versions may share the directory of a tablespace.
        if !own_file::read_to_string(root.join("PG_VERSION"))
            .is_ok_and(|own| own.trim() != version.trim())
        {
            let names = files::names_in(&root.join(TABLESPACES)).unwrap_or_default();
            links.extend(names.iter().map(|name| Path::new(TABLESPACES).join(name)));
        }
        let mut places = vec![Place::new(root, id)?];
        for link in links {
            let path = root.join(&link);
            if path.is_symlink() && path.is_dir() {
                places.push(linked(link, &path)?);
            }
        }
        for (link, path) in self.tablespaces()? {
            if places.iter().all(|it| it.link.as_ref() != Some(&link)) {
                files::create_private(&path)
                    .with_context(|| format!("cannot create the tablespace {}", path.display()))?;
                add_tablespace(&mut places, linked(link, &path)?)?;
            }
        }
        for (name, size) in self.source.files(&self.programs)? {
            if !name.starts_with(WAL) {
                let at = places
                    .iter()
                    .position(|it| it.link.as_ref().is_some_and(|link| name.starts_with(link)));
                places[at.unwrap_or(0)].needed += size;
            }
        }
        Ok(places)
    }

    fn slot(&self) -> Slot<'_> {
        Slot::new(self.job.id, &self.programs, &self.source)
    }

    /// Makes the copy. Only a complete copy leaves its slot on the writer.
    pub(super) fn copy(&self) -> anyhow::Result<()> {
        let slot = self.slot();
        match slot.create() {
            // A restore can take its WAL from the archive.
            Err(error) if self.job.command.is_some() => writeln!(io::stderr(), "{error:#}")?,
            created => created?,
        }
        let outcome = self.fill_places();
        if outcome.is_err() {
            let _executor_drops_it_otherwise = slot.remove();
        }
        outcome
    }

    fn fill_places(&self) -> anyhow::Result<()> {
        let plan = &self.job.plan;
        let data = plan.data()?;
        if data.path.metadata()?.mode() & 0o027 != 0 {
            fs::set_permissions(&data.path, Permissions::from_mode(0o700))?;
        }
        if self.job.command.is_some() {
            self.job.run_command()?;
            return self.make_standby(&data.path);
        }
        self.base_backup()?;
        self.make_standby(&data.staging())?;
        for place in plan.places.iter().rev().filter(|it| it.staging().exists()) {
            if let Some(link) = place.link.as_ref().map(|link| data.staging().join(link)) {
                files::remove(&link)?;
                symlink(&place.path, link)?;
            }
            place.fill_from(&place.staging())?;
            files::remove(&place.staging())?;
        }
        Ok(())
    }

    /// Copies into subdirectories, because `pg_basebackup` refuses even `lost+found` in its target.
    fn base_backup(&self) -> anyhow::Result<()> {
        let plan = &self.job.plan;
        let place_of = |link: &Path| {
            plan.places
                .iter()
                .find(|it| it.link.as_deref() == Some(link))
        };
        let mut command = self.programs.command("pg_basebackup");
        command.args([
            "--no-password",
            "--checkpoint=fast",
            "--wal-method=stream",
            "--no-clean",
            "--no-manifest",
            "--no-sync",
        ]);
        command
            .arg("--dbname")
            .arg(self.source.conninfo() + " application_name=pg_basebackup");
        command.arg("--slot").arg(self.slot().name);
        command.arg("--pgdata").arg(plan.data()?.staging());
        if let Some(place) = place_of(WAL.as_ref()) {
            command.arg("--waldir").arg(place.staging());
        }
        for (link, path) in self.tablespaces()? {
            let place = place_of(&link).context(
                "the primary has a new tablespace: release the server, and order the rebuild again",
            )?;
            let [from, to] =
                [path, place.staging()].map(|it| it.to_string_lossy().replace('=', "\\="));
            command.arg(format!("--tablespace-mapping={from}={to}"));
        }
        programs::run(&mut command).map(drop)
    }

    /// Gives the copy in `path` the server's own files, and makes it a standby that confirms nothing.
    fn make_standby(&self, path: &Path) -> anyhow::Result<()> {
        let data = DataDirectory::lock(path)?;
        self.programs.require_version(&data)?;
        self.programs.require_stopped(&data)?;
        ensure!(
            self.programs.control(&data)?.system_identifier == self.primary.system_identifier,
            "the copy has another system identifier than {}",
            self.primary.address
        );
        let conf = path.join(AUTO_CONF);
        let restored = own_file::read(&conf)
            .ok()
            .filter(|_| self.job.command.is_some());
        self.job
            .plan
            .copy_own_files(&self.job.saved_files(), path)?;
        let merged = merge(
            &own_file::read(&conf).unwrap_or_default(),
            &restored.unwrap_or_default(),
        );
        // The file is a hard link to the old one.
        files::remove(&conf)?;
        write_private(&conf, &merged)?;
        files::remove(&path.join("recovery.signal"))?;
        self.source.make_standby(&data)
    }
}

/// Adds a tablespace that only the source names. Files that no link of this server leads to may be
/// those of another server on this host.
fn add_tablespace(places: &mut Vec<Place>, new: Place) -> anyhow::Result<()> {
    if let Some(known) = places.iter_mut().skip(1).find(|it| it.path == new.path) {
        known.link = new.link;
        return Ok(());
    }
    ensure!(
        !new.has_data(),
        "the primary has a tablespace in {}, where this host has files that the data directory does not link to: move them away",
        new.path.display()
    );
    places.push(new);
    Ok(())
}

/// The server's `own` settings without a recovery target, and the `restore_command` of a restore.
fn merge(own: &[u8], restored: &[u8]) -> Vec<u8> {
    let own = own
        .split(|it| *it == b'\n')
        .filter(|line| !line.starts_with(b"recovery_target"));
    let restored = restored
        .split(|it| *it == b'\n')
        .filter(|line| line.starts_with(b"restore_command"));
    own.chain(restored).collect::<Vec<_>>().join(&b'\n')
}
