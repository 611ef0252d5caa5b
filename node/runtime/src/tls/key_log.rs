//! `admin-ssl_keylog_file`: secrets of TLS sessions with clients and servers, for tools that decrypt captures.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use rustix::fs::OFlags;

/// This process's key log, in the NSS format. Only handshakes write to the file.
#[derive(Debug)]
pub struct KeyLogFile {
    /// The data directory: relative paths are below it, and nothing is written elsewhere.
    directory: PathBuf,
    on: AtomicBool,
    open: Mutex<Open>,
}

#[derive(Debug, Default)]
struct Open {
    /// The variable's value that was last acted upon.
    value: String,
    /// The file that is being written.
    file: Option<(PathBuf, File)>,
    /// Why the file that `value` names could not be opened.
    failure: Option<io::Error>,
}

impl KeyLogFile {
    /// Creates a key log that is switched off.
    pub fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            on: AtomicBool::new(false),
            open: Mutex::default(),
        }
    }

    /// Applies the variable's `value`; an empty value switches the log off. If the file cannot be
    /// opened, the previous file stays in use and an error is logged.
    pub fn follow(&self, value: &str) {
        let mut open = self.open.lock();
        if open.value == value {
            return;
        }
        value.clone_into(&mut open.value);
        open.failure = None;
        if value.is_empty() {
            open.file = None;
            tracing::info!("TLS session secrets are no longer written");
        } else {
            let path = self.directory.join(value);
            match append(&self.directory, &path) {
                Ok(file) => {
                    tracing::warn!(path = %path.display(), "TLS session secrets are written: whoever reads the file can decrypt captures");
                    open.file = Some((path, file));
                }
                Err(error) => {
                    tracing::error!(path = %path.display(), %error, "admin-ssl_keylog_file cannot be opened and changes nothing");
                    open.failure = Some(error);
                }
            }
        }
        self.on.store(open.file.is_some(), Ordering::Relaxed);
    }

    /// The warning for a `LOAD ADMIN VARIABLES` if the variable names a file that could not be
    /// opened.
    pub fn warning(&self) -> Option<String> {
        let open = self.open.lock();
        let failure = open.failure.as_ref()?;
        let instead = match &open.file {
            Some((path, _)) => format!("TLS session keys still go to {}", path.display()),
            None => "No TLS session keys are logged".into(),
        };
        Some(format!(
            "admin-ssl_keylog_file: this node cannot write {}: {failure}. {instead}. Name another file below {}",
            self.directory.join(&open.value).display(),
            self.directory.display()
        ))
    }

    /// Reopens the file, for log rotation.
    pub fn reopen(&self) {
        let Some((path, file)) = &mut self.open.lock().file else {
            return;
        };
        match append(&self.directory, path) {
            Ok(fresh) => *file = fresh,
            Err(error) => {
                tracing::error!(path = %path.display(), %error, "cannot reopen the TLS key log; the old file stays in use")
            }
        }
    }
}

/// Opens a new file or an existing key log below `directory`. An admin account chooses the path for
/// every node, so the path must not reach any other file, even through links.
fn append(directory: &Path, path: &Path) -> io::Result<File> {
    let refused = |reason: &str| io::Error::new(io::ErrorKind::PermissionDenied, reason);
    let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(refused("it names no file"));
    };
    let folder = folder.canonicalize()?;
    if !folder.starts_with(directory.canonicalize()?) {
        return Err(refused("it is not below the data directory"));
    }
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let file = OpenOptions::new()
        .read(true)
        .create(true)
        .append(true)
        .mode(0o600)
        .custom_flags(flags)
        .open(folder.join(name))?;
    let mut beginning = Vec::new();
    (&file).take(16).read_to_end(&mut beginning)?;
    let labels = ["CLIENT_", "SERVER_", "EXPORTER_", "EARLY_"];
    if beginning.is_empty()
        || labels
            .iter()
            .any(|label| beginning.starts_with(label.as_bytes()))
    {
        Ok(file)
    } else {
        Err(refused("the file holds something else"))
    }
}

impl rustls::KeyLog for KeyLogFile {
    fn log(&self, label: &str, client_random: &[u8], secret: &[u8]) {
        let mut line = String::from(label);
        for part in [client_random, secret] {
            line.push(' ');
            HEXLOWER.encode_append(part, &mut line);
        }
        line.push('\n');
        if let Some((path, file)) = &mut self.open.lock().file
            && let Err(error) = file.write_all(line.as_bytes())
        {
            tracing::warn!(path = %path.display(), %error, "cannot write the TLS key log");
        }
    }

    fn will_log(&self, _label: &str) -> bool {
        self.on.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_host::own_file;
    use std::fs;

    use rustls::KeyLog as _;

    use super::*;

    #[test]
    fn lines_go_where_the_variable_says() {
        let directory = tempfile::tempdir().unwrap();
        let log = KeyLogFile::new(directory.path().to_owned());
        log.log("CLIENT_RANDOM", &[1], &[2]);
        assert!(!log.will_log(""));
        log.follow("keys");
        assert!(log.will_log(""));
        log.log("CLIENT_RANDOM", &[1, 255], &[2]);
        assert_eq!(log.warning(), None);
        log.follow("/nonexistent/keys");
        assert!(log.warning().unwrap().contains("keys still go to"));
        log.log("SERVER_TRAFFIC_SECRET_0", &[3], &[4]);
        fs::rename(
            directory.path().join("keys"),
            directory.path().join("keys.1"),
        )
        .unwrap();
        log.reopen();
        log.log("EXPORTER_SECRET", &[5], &[6]);
        log.follow("");
        assert_eq!(log.warning(), None);
        log.log("CLIENT_RANDOM", &[7], &[8]);
        assert!(!log.will_log(""));
        let read = |name| own_file::read_to_string(directory.path().join(name)).unwrap();
        assert_eq!(
            read("keys.1"),
            "CLIENT_RANDOM 01ff 02\nSERVER_TRAFFIC_SECRET_0 03 04\n"
        );
        assert_eq!(read("keys"), "EXPORTER_SECRET 05 06\n");
    }

    #[test]
    fn nothing_is_written_outside_the_data_directory_nor_to_its_other_files() {
        let outside = tempfile::tempdir().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let inside = |name: &str| directory.path().join(name);
        fs::write(inside("identity"), "cluster_id = c").unwrap();
        fs::create_dir(inside("logs")).unwrap();
        std::os::unix::fs::symlink(outside.path(), inside("out")).unwrap();
        std::os::unix::fs::symlink(outside.path().join("link"), inside("link")).unwrap();
        let absolute = outside.path().join("absolute").display().to_string();
        let up = format!("../{}/up", outside.path().file_name().unwrap().display());
        for refused in [
            &*absolute,
            &up,
            "out/through",
            "link",
            "identity",
            "logs",
            "/dev/null",
            "..",
        ] {
            let log = KeyLogFile::new(directory.path().to_owned());
            log.follow(refused);
            assert!(!log.will_log("") && log.warning().is_some(), "{refused}");
        }
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
        assert_eq!(
            own_file::read_to_string(inside("identity")).unwrap(),
            "cluster_id = c"
        );
        let log = KeyLogFile::new(directory.path().to_owned());
        log.follow(&inside("logs/keys").display().to_string());
        log.log("CLIENT_RANDOM", &[1], &[2]);
        log.reopen();
        log.log("CLIENT_RANDOM", &[3], &[4]);
        assert_eq!(
            own_file::read_to_string(inside("logs/keys")).unwrap(),
            "CLIENT_RANDOM 01 02\nCLIENT_RANDOM 03 04\n"
        );
    }
}
