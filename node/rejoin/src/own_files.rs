//! The files in a data directory that belong to one server instead of its cluster: configuration,
//! keys and logs. pg_rewind would replace them with the source's.

use std::path::{Path, PathBuf};

use super::data_directory::COMMAND_LINE;
use super::files::Tree;

const EXTENSIONS: [&str; 9] = [
    "conf", "crt", "key", "pgpass", "pem", "crl", "log", "csv", "json",
];
/// The names that PostgreSQL's manual uses for logs, and the list of the current logs.
const LOGS: [&str; 5] = ["log", "pg_log", "logfile", "serverlog", "current_logfiles"];

/// The server's own files in `tree`. `log_directory` is relative to the data directory.
pub(super) fn among(tree: &Tree, log_directory: Option<&Path>) -> Vec<PathBuf> {
    let own = tree.iter().filter(|(name, metadata)| {
        let is_named = metadata.is_file() && is_own(name, log_directory);
        (is_named || metadata.is_symlink()) && !is_data(name)
    });
    own.map(|(name, _)| name.clone()).collect()
}

pub(super) fn is_own(name: &Path, log_directory: Option<&Path>) -> bool {
    let extension = name.extension().unwrap_or_default();
    let mut logs = LOGS.iter().map(Path::new).chain(log_directory);
    name == Path::new(COMMAND_LINE)
        || name.ends_with("pgpass")
        || name.ends_with(".pgpass")
        || EXTENSIONS.iter().any(|it| extension == *it)
        || logs.any(|log| name.starts_with(log))
}

/// Whether `name` is in one of the directories that PostgreSQL manages.
pub(super) fn is_data(name: &Path) -> bool {
    match &*name.iter().next().unwrap_or_default().to_string_lossy() {
        "base" | "global" | "pg_logical" => true,
        top => top.starts_with("pg_") && !top.contains('.') && !top.contains("log"),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::files;

    #[test]
    fn configuration_keys_and_logs_are_a_servers_own_files_and_data_is_not() {
        let root = tempfile::tempdir().unwrap();
        let own = [
            ".pgpass",
            "a/b/Mon",
            "conf.d/a.conf",
            "pg_hba.conf",
            "pg_log/a.gz",
            "postmaster.opts",
            "quorumsql.pgpass",
            "server.key",
        ];
        let others = [
            "PG_VERSION",
            "backup_label",
            "base/x.conf",
            "pg_logical/a.log",
        ];
        for name in own.iter().chain(&others) {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        let found = among(&files::tree(root.path()).unwrap(), Some(Path::new("a/b")));
        assert_eq!(found, own.map(PathBuf::from));
    }
}
