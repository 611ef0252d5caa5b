//! Injects disk faults for tests, in debug builds only.
//!
//! The file `fault` beside the log is read before each flush. `errno 5` fails the flush with EIO. `delay 10000` makes
//! the flush last ten seconds, or until the file changes.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use super::backend::{Backend, BackendReader, MetaKey, Scanned};
use crate::own_file;

/// The environment variable that enables faults. Without the variable, a node never reads the file.
const ENABLED: &str = "QUORUMSQL_STORAGE_FAULTS";

/// The backend, with faults if this process is under test.
pub(super) fn wrap(backend: Box<dyn Backend>, directory: &Path) -> Box<dyn Backend> {
    if cfg!(test) || std::env::var_os(ENABLED).is_some() {
        return Box::new(Faulty {
            backend,
            control: directory.join("fault"),
        });
    }
    backend
}

struct Faulty {
    backend: Box<dyn Backend>,
    control: PathBuf,
}

impl Faulty {
    fn fail(&self) -> io::Result<()> {
        let begin = Instant::now();
        loop {
            let Ok(text) = own_file::read_to_string(&self.control) else {
                return Ok(());
            };
            match text
                .trim()
                .split_once(' ')
                .map(|(fault, value)| (fault, value.parse()))
            {
                Some(("errno", Ok(code))) => return Err(io::Error::from_raw_os_error(code)),
                Some(("delay", Ok(ms)))
                    if begin.elapsed() < Duration::from_millis(ms.unsigned_abs().into()) =>
                {
                    thread::sleep(Duration::from_millis(10)); // a part of the delay
                }
                _ => return Ok(()),
            }
        }
    }
}

impl Backend for Faulty {
    fn append(&mut self, entries: &[(u64, bytes::Bytes)]) -> io::Result<()> {
        self.backend.append(entries)
    }

    fn truncate_after(&mut self, index: Option<u64>) -> io::Result<()> {
        self.backend.truncate_after(index)
    }

    fn purge(&mut self, index: u64, most: usize) -> io::Result<usize> {
        self.backend.purge(index, most)
    }

    fn put_meta(&mut self, key: MetaKey, value: &[u8]) -> io::Result<()> {
        self.backend.put_meta(key, value)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.fail()?;
        self.backend.sync()
    }

    fn meta(&mut self, key: MetaKey) -> io::Result<Option<Vec<u8>>> {
        self.backend.meta(key)
    }

    fn scan(&mut self, from: u64, visit: &mut dyn FnMut(Scanned)) -> io::Result<()> {
        self.backend.scan(from, visit)
    }

    fn sync_strays(&mut self) -> io::Result<usize> {
        self.backend.sync_strays()
    }

    fn reader(&self) -> Arc<dyn BackendReader> {
        self.backend.reader()
    }
}
