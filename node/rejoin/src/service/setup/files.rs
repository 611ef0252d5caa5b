//! The service's file, and the passwords and the CA beside it. Only their owner can read them.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, bail, ensure};
use quorumsql_host::own_file;
use tempfile::NamedTempFile;

use crate::service::state::create_passable;

const HEADER: &str = "# Written by quorumsql rejoin-setup. After an edit, restart the agent.\n\
    # All keys: /usr/share/doc/quorumsql/manual/reference/node-file.md#the-agents-file\n";
/// The permission bits of the group and of others.
const OPEN_TO_OTHERS: u32 = 0o077;

pub(super) struct ServiceFiles {
    path: PathBuf,
    text: String,
    /// The files that keys of the service's file name, with their content.
    attachments: Vec<(PathBuf, String)>,
}

/// How a file on the disk compares with the one to be written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Found {
    Nothing,
    Equal,
    /// The content is equal, but other users have access.
    Exposed,
    Different,
}

impl ServiceFiles {
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            path,
            text: HEADER.into(),
            attachments: Vec::new(),
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    pub(super) fn begin_section(&mut self, name: &str) {
        self.text += &format!("\n[{name}]\n");
    }

    pub(super) fn set(&mut self, key: &str, value: impl Into<toml::Value>) {
        self.text += &format!("{key} = {}\n", value.into());
    }

    pub(super) fn set_path(&mut self, key: &str, path: &Path) {
        self.set(key, path.display().to_string());
    }

    /// Sets `key` to the path of a file with `content`. The file is named like the service's, with
    /// `extension`, so that the services of one host share no file.
    pub(super) fn attach(&mut self, key: &str, extension: &str, content: String) {
        let path = self.path.with_extension(extension);
        self.set_path(key, &path);
        self.attachments.push((path, content));
    }

    /// Each file with its content and its present state. The service's file is last, so that it
    /// never names a file that is missing.
    fn compare(&self) -> anyhow::Result<Vec<(&Path, &str, Found)>> {
        let attachments = self.attachments.iter().map(|(path, text)| (path, text));
        let mut all = Vec::new();
        for (path, content) in attachments.chain([(&self.path, &self.text)]) {
            let found = find(path, content);
            let found = found.with_context(|| format!("cannot check {}", path.display()))?;
            all.push((path.as_path(), content.as_str(), found));
        }
        Ok(all)
    }

    /// Fails if a file with another content would be replaced without `may_overwrite`.
    pub(super) fn require_no_loss(&self, may_overwrite: bool) -> anyhow::Result<()> {
        let mut different = Vec::new();
        for (path, _, found) in self.compare()? {
            if found == Found::Different {
                different.push(path.display().to_string());
            }
        }
        ensure!(
            may_overwrite || different.is_empty(),
            "another content is in {}. To replace it, add --overwrite",
            different.join(" and ")
        );
        Ok(())
    }

    /// Says what [`Self::write`] would do.
    pub(super) fn describe(&self) -> anyhow::Result<Vec<String>> {
        let describe = |(path, _, found): (&Path, &str, Found)| {
            let verb = match found {
                Found::Nothing => "write",
                Found::Equal => "keep",
                Found::Exposed | Found::Different => "replace",
            };
            format!("would {verb} {}", path.display())
        };
        Ok(self.compare()?.into_iter().map(describe).collect())
    }

    /// Writes the files, and notes each in `done`. Returns whether any has changed.
    pub(super) fn write(&self, done: &mut Vec<String>) -> anyhow::Result<bool> {
        let directory = self.path.parent().context("--config names no file")?;
        let cannot_write = || format!("cannot write in {}", directory.display());
        // The service's own directory may be below this one.
        create_passable(directory).with_context(cannot_write)?;

        // All files are complete before the first takes its place, so a full disk changes none.
        let mut prepared = Vec::new();
        for (path, content, found) in self.compare()? {
            if found == Found::Equal {
                done.push(format!("kept {}, which is as it should be", path.display()));
            } else {
                let file = prepare(directory, content).with_context(cannot_write)?;
                prepared.push((path, file, found));
            }
        }
        let has_changed = !prepared.is_empty();
        for (path, file, found) in prepared {
            let name = path.display();
            let sentence = match found {
                // The operator's own keys are worth a copy; a former password is not.
                Found::Different if path == self.path => {
                    format!(
                        "replaced {name}; the former file is {}",
                        keep(path)?.display()
                    )
                }
                Found::Different => format!("replaced {name}"),
                Found::Exposed => format!("closed {name} to other users"),
                Found::Nothing | Found::Equal => format!("wrote {name}"),
            };
            file.persist(path).with_context(cannot_write)?;
            done.push(sentence);
        }
        own_file::open(directory)?.sync_all()?;
        Ok(has_changed)
    }
}

fn find(path: &Path, content: &str) -> anyhow::Result<Found> {
    let metadata = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Found::Nothing),
        metadata => metadata?,
    };
    if !metadata.is_file() {
        bail!("it is a link or no plain file: move it away");
    }
    let is_private = metadata.mode() & OPEN_TO_OTHERS == 0
        && metadata.uid() == rustix::process::geteuid().as_raw();
    let is_equal =
        metadata.len() == content.len() as u64 && own_file::read(path)? == content.as_bytes();
    Ok(match (is_equal, is_private) {
        (false, _) => Found::Different,
        (true, false) => Found::Exposed,
        (true, true) => Found::Equal,
    })
}

/// A temporary file has the mode 0600 from its creation.
fn prepare(directory: &Path, content: &str) -> std::io::Result<NamedTempFile> {
    let mut file = NamedTempFile::new_in(directory)?;
    file.write_all(content.as_bytes())?;
    file.as_file().sync_all()?;
    Ok(file)
}

/// Gives a file a second name, which no other file has.
fn keep(path: &Path) -> anyhow::Result<PathBuf> {
    let millis = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
    let copy = path.with_extension(format!("old-{millis}"));
    fs::hard_link(path, &copy).with_context(|| format!("cannot write {}", copy.display()))?;
    Ok(copy)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn files_are_private_and_another_content_is_replaced_only_on_request() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("etc/db.toml");
        let secret = root.path().join("etc/db.password");
        let files = |user: &str| {
            let mut files = ServiceFiles::new(path.clone());
            files.set("user", user);
            files.attach("password_file", "password", format!("of {user}"));
            files
        };
        let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o777;
        let hostile = "a\"'\n[b]";
        let first = files(hostile);
        assert!(first.write(&mut Vec::new()).unwrap());
        let table: toml::Table = own_file::read_to_string(&path).unwrap().parse().unwrap();
        assert_eq!(table["user"].as_str(), Some(hostile));
        assert_eq!([mode(&path), mode(&secret)], [0o600; 2]);
        assert!(!first.write(&mut Vec::new()).unwrap());

        fs::set_permissions(&secret, fs::Permissions::from_mode(0o644)).unwrap();
        first.require_no_loss(false).unwrap();
        first.write(&mut Vec::new()).unwrap();
        assert_eq!(mode(&secret), 0o600);

        let second = files("other");
        let refusal = second.require_no_loss(false).unwrap_err().to_string();
        assert!(refusal.contains("db.password and "), "{refusal}");
        let mut done = Vec::new();
        second.write(&mut done).unwrap();
        let (_, former) = done[1].split_once("the former file is ").unwrap();
        assert_eq!(own_file::read_to_string(former).unwrap(), first.text());

        fs::remove_file(&secret).unwrap();
        symlink(former, &secret).unwrap();
        assert!(second.require_no_loss(true).is_err());
    }
}
