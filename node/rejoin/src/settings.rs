//! The settings of the server that a rejoin depends on.

use std::path::{Path, PathBuf};

use super::data_directory::DataDirectory;
use super::programs::Programs;

pub(super) struct Settings {
    /// `archive_mode`; `None` if the configuration file was not found.
    pub(super) archive_mode: Option<String>,
    /// `None` also with an `archive_library`, which only the server can call.
    pub(super) archive_command: Option<String>,
    pub(super) restore_command: Option<String>,
    /// `log_directory` as a relative path, if it is below the data directory.
    pub(super) log_directory: Option<PathBuf>,
}

impl Settings {
    pub(super) fn read(programs: &Programs, data: &DataDirectory) -> anyhow::Result<Self> {
        let value = |name| programs.setting(data, name);
        let is_found = value("config_file")?.is_some_and(|file| Path::new(&file).is_file());
        let has_library = value("archive_library")?.is_some();
        let below_data = |directory: String| {
            let path = data.path().join(directory).canonicalize().ok()?;
            let relative = path.strip_prefix(data.path()).ok()?;
            (path != data.path()).then(|| relative.to_owned())
        };
        Ok(Self {
            archive_mode: value("archive_mode")?.filter(|mode| is_found || mode != "off"),
            archive_command: value("archive_command")?.filter(|_| !has_library),
            restore_command: value("restore_command")?,
            log_directory: value("log_directory")?.and_then(below_data),
        })
    }
}
