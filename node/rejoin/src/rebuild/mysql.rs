//! Finds the files of a MySQL or MariaDB server by its options, and replaces them.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use quorumsql_host::own_file;

use super::places::{Place, Plan, walk};
use super::{CloneAccount, Job, clone};
use crate::{files, programs};

/// The options that name a directory, each with the beginnings of the server's names there.
const DIRECTORIES: [(&str, &[&str]); 5] = [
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
const LOGS: [&str; 3] = ["log_bin", "relay_log", "relay_log_index"];
/// The data directory that is built into the packaged servers.
const DEFAULT_DATA_DIR: &str = "/var/lib/mysql";
const OWN_EXTENSIONS: [&str; 8] = ["cnf", "pem", "crt", "key", "enc", "err", "log", "flag"];
/// Files with such extensions that belong to the data. A new `server_uuid` reuses no discarded GTID.
const NOT_OWN: [&str; 5] = ["auto.cnf", "tc.log", "ddl_", "undo_", "backup-my.cnf"];

pub(super) struct Server<'a> {
    pub(super) job: &'a Job,
    pub(super) program: &'a str,
    /// The options of the files and of the command line, with `_` in their names.
    pub(super) options: Vec<(String, Option<String>)>,
}

impl<'a> Server<'a> {
    pub(super) fn new(job: &'a Job, words: &'a [String]) -> anyhow::Result<Self> {
        let (program, given) = words
            .split_first()
            .context("the server's program is not named")?;
        let (files, others): (Vec<_>, Vec<_>) = given
            .iter()
            .map(String::as_str)
            .partition(|it| it.starts_with("--defaults-") || *it == "--no-defaults");
        let reads_default_files = files.is_empty();
        let mut printed = String::new();
        if !files.contains(&"--no-defaults") {
            printed = programs::run(
                Command::new(program)
                    .args(files)
                    .arg("--print-defaults")
                    .stdin(Stdio::null()),
            )?;
        }
        let options = parse(&format!(
            " {} {}",
            printed.lines().nth(1).unwrap_or_default(),
            others.join(" ")
        ));
        let server = Self {
            job,
            program,
            options,
        };
        // The options of another server would lead to that server's logs.
        let is_own = |path: PathBuf| path.canonicalize().ok() == job.data_dir.canonicalize().ok();
        let implied = (reads_default_files && names_other_places(&printed))
            .then(|| PathBuf::from(DEFAULT_DATA_DIR));
        ensure!(
            server.path("datadir").or(implied).is_none_or(is_own),
            "{program} has another datadir than `data_dir`: give it this server's options in the service's file"
        );
        Ok(server)
    }

    fn value(&self, name: &str) -> Option<&str> {
        self.options
            .iter()
            .rfind(|(it, _)| it == name)?
            .1
            .as_deref()
    }

    fn path(&self, name: &str) -> Option<PathBuf> {
        Some(self.job.data_dir.join(self.value(name)?))
    }

    pub(super) fn survey(
        &self,
        binlog_index: &Path,
        account: Option<&CloneAccount>,
    ) -> anyhow::Result<Plan> {
        let mut places = vec![Place::new(&self.job.data_dir, self.job.id)?];
        self.add_tables(&mut places)?;
        for place in &mut places {
            place.needed = place.bytes();
        }
        let root = places[0].path.clone();
        for log in LOGS
            .iter()
            .filter_map(|name| self.path(name))
            .chain([root.join(binlog_index)])
        {
            let prefix = format!("{}.", log.file_stem().unwrap_or_default().display());
            self.add(&mut places, log.parent().unwrap_or(&root), &[&prefix])?;
        }
        if let Some(account) = account {
            let elsewhere: u64 = places[1..].iter().map(|it| it.needed).sum();
            places[0].needed =
                clone::check_donor(&self.job.source()?, account)?.saturating_sub(elsewhere);
        }
        let own = walk(&root, |_| true)
            .into_iter()
            .filter_map(|path| Some(path.strip_prefix(&root).ok()?.to_owned()));
        Ok(Plan {
            places,
            own_files: own.filter(|name| is_own(name)).collect(),
            doubt: None,
        })
    }

    /// Adds the places outside the data directory that hold tables or their logs.
    fn add_tables(&self, places: &mut Vec<Place>) -> anyhow::Result<()> {
        let root = places[0].path.clone();
        let has_extension = |path: &Path, all: &[&str]| {
            all.iter()
                .any(|it| path.extension().is_some_and(|own| own == *it))
        };
        let system = self.value("innodb_data_file_path").unwrap_or_default();
        ensure!(
            !system.contains('/'),
            "innodb_data_file_path names a directory: use innodb_data_home_dir, or make the copy by hand"
        );
        for (name, prefixes) in DIRECTORIES {
            self.path(name)
                .map_or(Ok(()), |path| self.add(places, &path, prefixes))?;
        }
        for directory in self
            .value("innodb_directories")
            .unwrap_or_default()
            .split_terminator(';')
        {
            let path = root
                .join(directory)
                .canonicalize()
                .with_context(|| format!("cannot open {directory}"))?;
            let is_innodbs = path.starts_with(&root)
                || walk(&path, |_| true)
                    .iter()
                    .all(|it| has_extension(it, &["ibd", "ibu"]));
            ensure!(
                is_innodbs,
                "{directory} of innodb_directories has other files than tablespaces: move them away"
            );
            self.add(places, &path, &[""])?;
        }
        // MariaDB notes the path of a table with a DATA DIRECTORY in such a file.
        for link in walk(&root, |_| true)
            .iter()
            .filter(|it| has_extension(it, &["isl"]))
        {
            let path = PathBuf::from(own_file::read_to_string(link)?.trim());
            if let Some((directory, name)) = path.parent().zip(path.file_name()) {
                self.add(places, directory, &[&name.to_string_lossy()])?;
            }
        }
        Ok(())
    }

    fn add(
        &self,
        places: &mut Vec<Place>,
        directory: &Path,
        prefixes: &[&str],
    ) -> anyhow::Result<()> {
        if !directory.try_exists()? {
            return Ok(());
        }
        let prefixes = prefixes.iter().map(ToString::to_string).collect();
        let new = Place {
            prefixes,
            ..Place::new(directory, self.job.id)?
        };
        if !new.path.starts_with(&places[0].path) {
            match places.iter_mut().find(|it| it.path == new.path) {
                Some(known) => known.prefixes.extend(new.prefixes),
                None => places.push(new),
            }
        }
        Ok(())
    }

    pub(super) fn copy(&self, account: Option<&CloneAccount>) -> anyhow::Result<()> {
        let job = self.job;
        let restore_own_files = || job.plan.copy_own_files(&job.saved_files(), &job.data_dir);
        if let Some(account) = account {
            clone::initialize(self)?;
            restore_own_files()?;
            clone::run(self, account)?;
        } else {
            job.run_command()?;
            ensure!(
                job.data_dir.join("mysql").is_dir(),
                "the host's command has made no data directory"
            );
            files::remove(&job.data_dir.join("auto.cnf"))?;
            restore_own_files()?;
        }
        for log in LOGS.iter().filter_map(|name| self.path(name)) {
            log.parent().map_or(Ok(()), files::create_private)?;
        }
        Ok(())
    }
}

/// Splits options that each follow a blank. `--print-defaults` quotes nothing.
fn parse(line: &str) -> Vec<(String, Option<String>)> {
    let option = |text: &str| {
        let (name, value) = text
            .split_once('=')
            .map_or((text, None), |(name, value)| (name, Some(value)));
        (
            name.replace('-', "_")
                .trim_start_matches("loose_")
                .to_owned(),
            value.map(String::from),
        )
    };
    line.split(" --")
        .skip(1)
        .map(str::trim)
        .map(option)
        .collect()
}

/// Whether the output of `--print-defaults` puts data or logs at an absolute path.
fn names_other_places(printed: &str) -> bool {
    let options = parse(&printed.replace('\n', " "));
    options.iter().any(|(name, value)| {
        let name = name.as_str();
        let is_place = name == "innodb_directories"
            || LOGS.contains(&name)
            || DIRECTORIES.iter().any(|(it, _)| *it == name);
        is_place && value.as_deref().is_some_and(|it| it.starts_with('/'))
    })
}

/// Whether a file of the data directory is configuration, a key or a log for people. RocksDB has
/// its data in `*.log` files of a subdirectory.
fn is_own(name: &Path) -> bool {
    let (text, extension) = (name.to_string_lossy(), name.extension().unwrap_or_default());
    let is_top = !text.contains('/');
    let is_named =
        OWN_EXTENSIONS.iter().any(|it| extension == *it) && (is_top || extension != "log");
    let is_special =
        text.starts_with(".ssh/") || is_top && (text.contains("keyring") || text == "mysqld.my");
    (is_named || is_special) && !NOT_OWN.iter().any(|it| text.starts_with(it))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::{Engine, Step};
    use super::*;

    #[test]
    fn only_absolute_paths_can_lead_to_the_default_servers_files() {
        assert!(names_other_places("arguments:\n--log-bin=/logs/bin \n"));
        assert!(!names_other_places("arguments:\n--log-bin=bin --socket=/a"));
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
        assert!(
            moved.iter().all(|it| !path(it).exists()) && others.iter().all(|it| path(it).exists())
        );
        for source in ["-x:1", "a b:1", "$a:1", ""] {
            job.source = source.into();
            assert!(job.survey().is_err(), "{source}");
        }
    }
}
