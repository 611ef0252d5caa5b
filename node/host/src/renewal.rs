//! Follows certificates, keys and authorities that a platform renews without a signal.
//!
//! Files are compared by their metadata, behind symbolic links. That notices a rewrite, a rename,
//! and Kubernetes' exchange of the link `..data`, on every file system.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

/// The most files that are read from one directory.
pub const DIRECTORY_LIMIT: usize = 4096;
/// A file that has changed within this time may be half written, or ahead of its partner.
const SETTLING: Duration = Duration::from_secs(1);
/// The files under `DATA/tls` that `quorumsql client-certificate` writes.
const STAGED_FILES: [&str; 3] = ["server-cert.pem", "server-key.pem", "client-ca.pem"];
/// The paths of the system's CA bundle on Debian, Red Hat, SUSE and Alpine.
const SYSTEM_AUTHORITIES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/var/lib/ca-certificates/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The file with the system's certificate authorities.
pub fn system_authorities() -> Option<PathBuf> {
    let named = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    let mut known = named
        .into_iter()
        .chain(SYSTEM_AUTHORITIES.map(PathBuf::from));
    known.find(|path| path.is_file())
}

/// A value that was made from files. Files that cannot be used never replace the value.
pub struct Renewable<T> {
    paths: Vec<PathBuf>,
    value: Mutex<T>,
    /// Locked while the files are read, so that [`Self::get`] never waits for a disk.
    reading: Mutex<Reading>,
}

struct Reading {
    /// The [`Stamp::hash`] of the files that the value was made from.
    hash: u64,
    /// Why the present files are not in use.
    fault: Option<String>,
}

impl<T: Clone> Renewable<T> {
    /// Makes the first value. `paths` are the files and directories that `load` reads.
    ///
    /// # Errors
    /// The error of `load`.
    pub fn load<E>(paths: Vec<PathBuf>, load: impl FnOnce() -> Result<T, E>) -> Result<Self, E> {
        // The stamp comes first, so that a change during `load` is noticed later.
        let hash = Stamp::of(&paths).hash;
        Ok(Self {
            value: Mutex::new(load()?),
            reading: Mutex::new(Reading { hash, fault: None }),
            paths,
        })
    }

    /// Like [`Self::load`], for a value that can stand for unusable files too.
    pub fn new(paths: Vec<PathBuf>, load: impl FnOnce() -> T) -> Self {
        let Ok(new) = Self::load(paths, || Ok::<_, !>(load()));
        new
    }

    /// The value in force.
    pub fn get(&self) -> T {
        self.value.lock().clone()
    }

    /// Why the files on disk are not in use, if they were refused.
    pub fn fault(&self) -> Option<String> {
        self.reading.lock().fault.clone()
    }

    /// Calls `load` if the files have changed and come to rest, and returns whether there is a new
    /// value. Refused files are tried again at each call, because the cause may lie elsewhere, as
    /// in a lack of descriptors.
    pub fn renew<E: std::fmt::Display>(&self, load: impl FnOnce() -> Result<T, E>) -> bool {
        self.renew_at(SystemTime::now(), load)
    }

    fn renew_at<E: std::fmt::Display>(
        &self,
        now: SystemTime,
        load: impl FnOnce() -> Result<T, E>,
    ) -> bool {
        let mut reading = self.reading.lock();
        let stamp = Stamp::of(&self.paths);
        if stamp.hash == reading.hash {
            reading.fault = None;
            return false;
        }
        if !stamp.is_settled(now) {
            return false;
        }
        let loaded = load();
        // `load` may have read one file from before a change, and another from after it.
        if Stamp::of(&self.paths).hash != stamp.hash {
            return false;
        }
        match loaded {
            Ok(value) => {
                *self.value.lock() = value;
                *reading = Reading {
                    hash: stamp.hash,
                    fault: None,
                };
                tracing::info!(files = ?self.paths, "renewed TLS files are in force for new connections");
                true
            }
            Err(error) => {
                let fault = format!("{error:#}");
                if reading.fault.as_ref() != Some(&fault) {
                    tracing::error!(
                        "changed TLS files are refused, the former ones stay in use: {fault}"
                    );
                }
                reading.fault = Some(fault);
                false
            }
        }
    }

    /// Calls `load` on an operator's command, whether or not the files have changed.
    ///
    /// # Errors
    /// The error of `load`. The former value stays.
    pub fn reload<E>(&self, load: impl FnOnce() -> Result<T, E>) -> Result<(), E> {
        let mut reading = self.reading.lock();
        let hash = Stamp::of(&self.paths).hash;
        let value = load()?;
        *self.value.lock() = value;
        *reading = Reading { hash, fault: None };
        Ok(())
    }
}

impl<T> std::fmt::Debug for Renewable<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Renewable").field(&self.paths).finish()
    }
}

/// The metadata of some files. A missing file adds nothing.
#[derive(Default)]
struct Stamp {
    hash: u64,
    /// The newest change of a file, since 1970.
    changed: Duration,
}

impl Stamp {
    fn of(paths: &[PathBuf]) -> Self {
        let mut stamp = Self::default();
        for path in paths {
            match fs::read_dir(path) {
                Ok(entries) => {
                    let entries = entries.take(DIRECTORY_LIMIT).flatten();
                    entries.for_each(|entry| stamp.add(&entry.path()));
                }
                Err(_) => stamp.add(path),
            }
        }
        stamp
    }

    fn add(&mut self, path: &Path) {
        let Some(file) = fs::metadata(path).ok().filter(fs::Metadata::is_file) else {
            return;
        };
        if is_staged(path) {
            return;
        }
        // Unlike the time of modification, this time cannot be copied from another file.
        let changed = Duration::from_secs(file.ctime().unsigned_abs())
            + Duration::from_nanos(file.ctime_nsec().unsigned_abs());
        let mut hasher = DefaultHasher::new();
        (path, file.ino(), file.len(), changed).hash(&mut hasher);
        // A sum, because a directory lists its files in any order.
        self.hash = self.hash.wrapping_add(hasher.finish());
        self.changed = self.changed.max(changed);
    }

    /// A time far in the future counts as settled too, because a file server has its own clock.
    fn is_settled(&self, now: SystemTime) -> bool {
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
        now.abs_diff(self.changed) >= SETTLING
    }
}

/// Whether the file waits for a reload, so that clients can get a new authority before they are
/// shown its certificates. A link in the file's place leads to a file of the platform.
fn is_staged(path: &Path) -> bool {
    let has_name = STAGED_FILES
        .iter()
        .any(|name| path.ends_with(Path::new("tls").join(name)));
    let data_dir = path.parent().and_then(Path::parent);
    has_name && data_dir.is_some_and(|root| root.join("identity").exists()) && !path.is_symlink()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::own_file;

    fn read(path: &Path) -> Result<String, String> {
        let text = own_file::read_to_string(path).map_err(|error| error.to_string())?;
        Some(text)
            .filter(|text| text.ends_with('.'))
            .ok_or("half written".into())
    }

    fn later() -> SystemTime {
        SystemTime::now() + 2 * SETTLING
    }

    /// Writes `tls.crt` as the kubelet does.
    fn mount(root: &Path, version: &str, text: &str) {
        fs::create_dir(root.join(version)).unwrap();
        fs::write(root.join(version).join("tls.crt"), text).unwrap();
        symlink(version, root.join("..new")).unwrap();
        fs::rename(root.join("..new"), root.join("..data")).unwrap();
    }

    #[test]
    fn only_whole_files_at_rest_replace_the_value() {
        for watches_directory in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            let root = directory.path();
            let file = root.join("tls.crt");
            mount(root, "..1", "first.");
            symlink("..data/tls.crt", &file).unwrap();
            let watched = if watches_directory { root } else { &file };
            let value = Renewable::load(vec![watched.into()], || read(&file)).unwrap();
            assert!(!value.renew_at(later(), || read(&file)));

            mount(root, "..2", "sec");
            let written = UNIX_EPOCH + Stamp::of(&value.paths).changed;
            assert!(!value.renew_at(written, || read(&file)));
            assert_eq!(value.fault(), None);
            assert!(!value.renew_at(later(), || read(&file)));
            assert_eq!(value.fault().as_deref(), Some("half written"));

            mount(root, "..3", "third.");
            let overtaken = || read(&file).inspect(|_| mount(root, "..4", "fourth."));
            assert!(!value.renew_at(later(), overtaken));
            assert_eq!(value.get(), "first.");
            assert!(value.renew_at(later(), || read(&file)));
            assert_eq!((value.get(), value.fault()), ("fourth.".into(), None));
        }
    }

    #[test]
    fn the_built_in_certificate_waits_for_a_reload_unless_it_is_a_link() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let file = root.join("tls/server-cert.pem");
        fs::create_dir(root.join("tls")).unwrap();
        fs::write(root.join("identity"), "").unwrap();
        fs::write(&file, "first.").unwrap();
        let value = Renewable::load(vec![file.clone()], || read(&file)).unwrap();
        fs::write(&file, "second.").unwrap();
        assert!(!value.renew_at(later(), || read(&file)));
        value.reload(|| read(&file)).unwrap();
        assert_eq!(value.get(), "second.");

        mount(root, "..1", "third.");
        fs::remove_file(&file).unwrap();
        symlink(root.join("..data/tls.crt"), &file).unwrap();
        assert!(value.renew_at(later(), || read(&file)));
    }
}
