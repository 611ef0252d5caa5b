//! The service's own directory.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _, lchown};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use quorumsql_host::own_file;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::config::Config;
use super::host::Host;
use crate::data_directory::write_private;
use crate::files;

/// A file that exists from the service's first change until the server runs again.
const BEGUN: &str = "begun";
/// A file whose room lets a rebuild record its steps on a full disk.
const RESERVE: &str = "reserve";
const RESERVE_BYTES: usize = 256 << 10;
/// The mode that lets the server's owner reach the subdirectories that the owner is given.
const PASSABLE: u32 = 0o711;

pub(super) struct State(PathBuf);

impl State {
    pub(super) fn open(config: &Config) -> anyhow::Result<Self> {
        let path = &config.state_dir;
        create_passable(path).with_context(|| format!("cannot create {}", path.display()))?;
        let _exists_or_lacks_room = write_private(&path.join(RESERVE), &vec![1; RESERVE_BYTES]);
        Ok(Self(path.clone()))
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Waits for the step of another process to end. The lock lasts until the file is closed.
    pub(super) fn lock(&self) -> anyhow::Result<File> {
        let file = self.create("lock")?;
        file.lock().context("cannot lock the state directory")?;
        Ok(file)
    }

    pub(super) fn has_begun(&self) -> bool {
        self.path(BEGUN).exists()
    }

    pub(super) fn begin(&self) -> anyhow::Result<()> {
        self.create(BEGUN)?.sync_all()?;
        Ok(own_file::open(&self.0)?.sync_all()?)
    }

    pub(super) fn finish(&self) -> anyhow::Result<()> {
        fs::remove_file(self.path(BEGUN))?;
        Ok(own_file::open(&self.0)?.sync_all()?)
    }

    /// Reads a record. A missing one has the default value.
    pub(super) fn read<T: DeserializeOwned + Default>(&self, name: &str) -> anyhow::Result<T> {
        let path = self.path(name);
        let read = || match own_file::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => anyhow::Ok(T::default()),
            bytes => Ok(serde_json::from_slice(&bytes?)?),
        };
        read().with_context(|| format!("cannot read {}", path.display()))
    }

    /// Replaces a record atomically and durably, even on a full disk.
    pub(super) fn write(&self, name: &str, record: &impl Serialize) -> anyhow::Result<()> {
        self.write_if_room(name, record).or_else(|_| {
            files::remove(&self.path(RESERVE))?;
            self.write_if_room(name, record)
        })
    }

    fn write_if_room(&self, name: &str, record: &impl Serialize) -> anyhow::Result<()> {
        let path = self.path(name);
        let new = self.path("record.new");
        let write = || {
            files::remove(&new)?;
            write_private(&new, &serde_json::to_vec(record)?)?;
            fs::rename(&new, &path)?;
            anyhow::Ok(own_file::open(&self.0)?.sync_all()?)
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }

    /// Creates a subdirectory that belongs to the server's owner. The service writes nothing there.
    pub(super) fn owners_directory(&self, name: &str, host: &Host<'_>) -> anyhow::Result<PathBuf> {
        let path = self.path(name);
        let create = || {
            let mut builder = DirBuilder::new();
            builder.recursive(true).mode(0o700).create(&path)?;
            lchown(&path, Some(host.user), Some(host.group))
        };
        create().with_context(|| format!("cannot create {}", path.display()))?;
        Ok(path)
    }

    fn create(&self, name: &str) -> anyhow::Result<File> {
        let path = self.path(name);
        let mut options = OpenOptions::new();
        let file = options.append(true).create(true).mode(0o600).open(&path);
        file.with_context(|| format!("cannot write {}", path.display()))
    }
}

/// Creates the missing directories of `path`, whatever the umask.
pub(super) fn create_passable(path: &Path) -> io::Result<()> {
    if !path.exists() {
        path.parent().map_or(Ok(()), create_passable)?;
        fs::create_dir_all(path)?;
        fs::set_permissions(path, Permissions::from_mode(PASSABLE))?;
    }
    Ok(())
}
