//! Finds the files of a MySQL or MariaDB server by its options, and replaces them.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use quorumsql_host::own_file;

use super::donor::Donor;
use super::options::Options;
use super::places::{Place, Plan, walk};
use super::{CloneAccount, Job, clone};
use crate::files;

/// The options that name a directory, each with the beginnings of the server's names there. Other
/// programs may have files in such a directory too.
const DIRECTORY_OPTIONS: [(&str, &[&str]); 5] = [
    (
        "innodb_data_home_dir",
        &["ibdata", "ibtmp", "ib_buffer_pool", "#ib_"],
    ),
    ("innodb_log_group_home_dir", &["ib_logfile", "#innodb_redo"]),
    ("innodb_undo_directory", &["undo_", "undo0", "undo1"]),
    ("innodb_doublewrite_dir", &["#ib_"]),
    ("aria_log_dir_path", &["aria_log"]),
];
/// The options that give the base name of a log.
const LOG_OPTIONS: [&str; 3] = ["log_bin", "relay_log", "relay_log_index"];
/// The data directory that is built into the packaged servers.
const DEFAULT_DATA_DIR: &str = "/var/lib/mysql";

/// The extensions of configuration files, keys and logs for people, which the copy gets too.
const OWN_EXTENSIONS: [&str; 8] = ["cnf", "pem", "crt", "key", "enc", "err", "log", "flag"];
/// The beginnings of names that have such an extension, but belong to the data. Without `auto.cnf`
/// the copy gets a new `server_uuid`, and so reuses no discarded GTID.
const DATA_PREFIXES: [&str; 5] = ["auto.cnf", "tc.log", "ddl_", "undo_", "backup-my.cnf"];

/// The server that is rebuilt.
pub(super) struct Server<'a> {
    pub(super) job: &'a Job,
    pub(super) program: &'a str,
    pub(super) options: Options,
}

impl<'a> Server<'a> {
    /// `command_line` is the server's program with its arguments.
    pub(super) fn new(job: &'a Job, command_line: &'a [String]) -> anyhow::Result<Self> {
        let (program, arguments) = command_line
            .split_first()
            .context("the server's program is not named")?;
        let server = Self {
            job,
            program,
            options: Options::read(program, arguments)?,
        };
        server.require_own_options()?;
        Ok(server)
    }

    /// Fails if the options are those of another server on this host, whose logs a rebuild would
    /// set aside.
    fn require_own_options(&self) -> anyhow::Result<()> {
        let data_dir = match self.path("datadir") {
            Some(path) => path,
            None if self.options.is_from_default_files && names_absolute_place(&self.options) => {
                PathBuf::from(DEFAULT_DATA_DIR)
            }
            None => return Ok(()),
        };
        ensure!(
            data_dir.canonicalize().ok() == self.job.data_dir.canonicalize().ok(),
            "{} has another datadir than `data_dir`: give it this server's options in the agent's file",
            self.program
        );
        Ok(())
    }

    /// The path that an option names. The server resolves a relative path in its data directory.
    fn path(&self, option: &str) -> Option<PathBuf> {
        Some(self.job.data_dir.join(self.options.value(option)?))
    }

    /// The base names of the logs that the options name.
    fn logs(&self) -> impl Iterator<Item = PathBuf> {
        LOG_OPTIONS.iter().filter_map(|option| self.path(option))
    }

    fn donor(&self, account: &'a CloneAccount) -> anyhow::Result<Donor<'a>> {
        Donor::inspect(&self.job.source()?, account, &self.options)
    }

    /// `account` is `None` if the host's command makes the copy.
    pub(super) fn survey(
        &self,
        binlog_index: &Path,
        account: Option<&'a CloneAccount>,
    ) -> anyhow::Result<Plan> {
        let mut places = Places::new(&self.job.data_dir, self.job.id)?;
        self.add_engine_directories(&mut places)?;
        self.add_innodb_directories(&mut places)?;
        add_linked_tables(&mut places)?;

        // The old data is the estimate of the copy. A copy has no logs yet, so those are added later.
        places.data.needed = places.data.bytes();
        for place in &mut places.others {
            place.needed = place.bytes();
        }
        if let Some(account) = account {
            let elsewhere: u64 = places.others.iter().map(|place| place.needed).sum();
            places.data.needed = self.donor(account)?.bytes.saturating_sub(elsewhere);
        }

        let data_dir = places.data.path.clone();
        for log in self.logs().chain([data_dir.join(binlog_index)]) {
            let prefix = format!("{}.", log.file_stem().unwrap_or_default().display());
            places.add(log.parent().unwrap_or(&data_dir), &[&prefix])?;
        }
        Ok(Plan {
            places: [vec![places.data], places.others].concat(),
            own_files: own_files(&data_dir),
            ..Plan::default()
        })
    }

    fn add_engine_directories(&self, places: &mut Places) -> anyhow::Result<()> {
        let system_files = self.options.value("innodb_data_file_path");
        ensure!(
            !system_files.is_some_and(|files| files.contains('/')),
            "innodb_data_file_path names a directory: use innodb_data_home_dir, or make the copy by hand"
        );
        for (option, prefixes) in DIRECTORY_OPTIONS {
            if let Some(directory) = self.path(option) {
                places.add(&directory, prefixes)?;
            }
        }
        Ok(())
    }

    /// Adds the directories of `innodb_directories`. A tablespace there can have any name, so the
    /// whole directory counts as the server's.
    fn add_innodb_directories(&self, places: &mut Places) -> anyhow::Result<()> {
        let list = self.options.value("innodb_directories").unwrap_or_default();
        for name in list.split_terminator(';') {
            let directory = places.data.path.join(name).canonicalize();
            let directory = directory.with_context(|| format!("cannot open {name}"))?;
            if directory.starts_with(&places.data.path) {
                continue;
            }
            let is_tablespace = |file: &PathBuf| has_extension(file, &["ibd", "ibu"]);
            ensure!(
                walk(&directory, |_| true).iter().all(is_tablespace),
                "{name} of innodb_directories has other files than tablespaces: move them away"
            );
            places.add(&directory, &[""])?;
        }
        Ok(())
    }

    /// Tries a clone, while the server still has its data.
    pub(super) fn try_clone(&self, account: &'a CloneAccount) -> anyhow::Result<()> {
        clone::try_out(self, &self.donor(account)?)
    }

    /// `account` is `None` if the host's command makes the copy.
    pub(super) fn copy(&self, account: Option<&'a CloneAccount>) -> anyhow::Result<()> {
        match account {
            Some(account) => clone::run(self, &self.donor(account)?)?,
            None => self.copy_by_command()?,
        }
        // The server does not create the directory of a log.
        for log in self.logs() {
            if let Some(directory) = log.parent() {
                files::create_private(directory)?;
            }
        }
        Ok(())
    }

    fn copy_by_command(&self) -> anyhow::Result<()> {
        let data_dir = &self.job.data_dir;
        self.job.run_command()?;
        ensure!(
            data_dir.join("mysql").is_dir(),
            "the host's command has made no data directory"
        );
        // The file would give the copy the `server_uuid` of its source.
        files::remove(&data_dir.join("auto.cnf"))?;
        self.restore_own_files()
    }

    /// Gives the copy the server's configuration files, keys and logs.
    pub(super) fn restore_own_files(&self) -> anyhow::Result<()> {
        let job = self.job;
        job.plan.copy_own_files(&job.saved_files(), &job.data_dir)
    }
}

/// The directories that a survey has found so far.
struct Places {
    data: Place,
    /// The directories outside the data directory.
    others: Vec<Place>,
    order_id: u64,
}

impl Places {
    fn new(data_dir: &Path, order_id: u64) -> anyhow::Result<Self> {
        Ok(Self {
            data: Place::new(data_dir, order_id)?,
            others: Vec::new(),
            order_id,
        })
    }

    /// Notes that the names in `directory` that begin with one of the `prefixes` are the server's.
    fn add(&mut self, directory: &Path, prefixes: &[&str]) -> anyhow::Result<()> {
        if !directory.try_exists()? {
            return Ok(());
        }
        let new = Place {
            prefixes: prefixes.iter().map(ToString::to_string).collect(),
            ..Place::new(directory, self.order_id)?
        };
        if new.path.starts_with(&self.data.path) {
            return Ok(());
        }
        match self.others.iter_mut().find(|known| known.path == new.path) {
            Some(known) => known.prefixes.extend(new.prefixes),
            None => self.others.push(new),
        }
        Ok(())
    }
}

/// Adds MariaDB's tables with a `DATA DIRECTORY`, each of which has its path in an `.isl` file.
fn add_linked_tables(places: &mut Places) -> anyhow::Result<()> {
    for file in walk(&places.data.path, |_| true) {
        if !has_extension(&file, &["isl"]) {
            continue;
        }
        let table = PathBuf::from(own_file::read_to_string(file)?.trim());
        if let (Some(directory), Some(name)) = (table.parent(), table.file_name()) {
            places.add(directory, &[&name.to_string_lossy()])?;
        }
    }
    Ok(())
}

/// Whether an option puts data or logs at an absolute path.
fn names_absolute_place(options: &Options) -> bool {
    let directories = DIRECTORY_OPTIONS.map(|(option, _)| option);
    let names = [&directories[..], &LOG_OPTIONS, &["innodb_directories"]].concat();
    let mut values = names.iter().filter_map(|name| options.value(name));
    values.any(|value| value.starts_with('/'))
}

/// The configuration files, keys and logs in a data directory, by relative path.
fn own_files(data_dir: &Path) -> Vec<PathBuf> {
    let all = walk(data_dir, |_| true);
    let names = all
        .iter()
        .filter_map(|file| file.strip_prefix(data_dir).ok());
    names
        .filter(|name| is_own(name))
        .map(Path::to_owned)
        .collect()
}

fn is_own(name: &Path) -> bool {
    let text = name.to_string_lossy();
    if DATA_PREFIXES.iter().any(|prefix| text.starts_with(prefix)) {
        return false;
    }
    if text.contains('/') {
        // RocksDB has its data in `*.log` files of a subdirectory.
        let has_own_extension =
            has_extension(name, &OWN_EXTENSIONS) && !has_extension(name, &["log"]);
        has_own_extension || text.starts_with(".ssh/")
    } else {
        // `mysqld.my` is the manifest that loads a keyring component.
        has_extension(name, &OWN_EXTENSIONS) || text.contains("keyring") || text == "mysqld.my"
    }
}

fn has_extension(file: &Path, extensions: &[&str]) -> bool {
    let extension = file.extension().unwrap_or_default();
    extensions.iter().any(|wanted| extension == *wanted)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::{Engine, Step};
    use super::*;

    #[test]
    fn only_absolute_paths_can_lead_to_the_default_servers_files() {
        let check = |line| names_absolute_place(&Options::of_line(line));
        assert!(check("--log-bin=/logs/bin "));
        assert!(!check("--log-bin=bin --socket=/a"));
    }

    #[test]
    fn the_survey_finds_files_outside_the_data_directory_and_spares_their_neighbours() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        let moved = [
            "data/auto.cnf",
            "data/ca.pem",
            "data/a/t.isl",
            "my logs/bin.000001",
            "my logs/ib_logfile0",
            "far/t.ibd",
        ];
        let others = ["my logs/bin.err", "far/u.ibd"];
        for name in moved.iter().chain(&others) {
            fs::create_dir_all(path(name).parent().unwrap()).unwrap();
            fs::write(path(name), path("far/t.ibd").to_str().unwrap()).unwrap();
        }
        let program = [
            "mysqld",
            "--no-defaults",
            "--log-bin=../my logs/bin.log",
            "--loose-innodb-log-group-home-dir=../my logs",
        ];
        let mut job = Job {
            step: Step::Survey,
            id: 1,
            plan: Plan::default(),
            server: "db-2:3306".into(),
            source: "db-1:3306".into(),
            data_dir: path("data"),
            work: root.path().into(),
            engine: Engine::Mysql {
                program: program.map(String::from).into(),
                binlog_index: path("my logs/bin.index"),
                account: None,
            },
            command: None,
        };
        let plan = job.survey().unwrap();
        assert_eq!(plan.own_files, [Path::new("ca.pem")]);
        plan.set_aside(&job.saved_files()).unwrap();
        assert!(moved.iter().all(|name| !path(name).exists()));
        assert!(others.iter().all(|name| path(name).exists()));
        for source in ["-x:1", "a b:1", "$a:1", ""] {
            job.source = source.into();
            assert!(job.survey().is_err(), "{source}");
        }
    }
}
