//! Core files and memory profiles of the running process, in `dumps/` of the data directory.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _, Seek as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{self, Command, Stdio};
use std::time::UNIX_EPOCH;

use parking_lot::Mutex;
use rustix::process::{PTracer, getpid, set_ptracer};

use crate::allocator;
use crate::process::memory_bytes;

/// The disk space that a core file must leave free for the Raft log and `state.db`.
const SPARE_BYTES: u64 = 512 << 20;

/// Only one debugger can trace a process.
static DUMPING: Mutex<()> = Mutex::new(());

/// The directory of dumps. Only the node's account can enter, because a core file holds passwords,
/// keys and clients' data.
#[derive(Clone, Debug)]
pub struct Dumps(PathBuf);

/// A core file's name from an admin account. The name has no character that a path, gdb or gzip
/// would interpret.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CoreName(String);

impl CoreName {
    /// Checks `name`; `None` if it is not a safe name for a dump.
    pub fn new(name: &str) -> Option<Self> {
        let is_plain = name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        (is_plain && name.len() <= 100 && name.starts_with(|c: char| c.is_ascii_alphanumeric()))
            .then(|| Self(name.into()))
    }
}

impl Dumps {
    /// Dumps go below `data_dir`.
    pub fn new(data_dir: &Path) -> Self {
        Self(data_dir.join("dumps"))
    }

    /// Makes gdb write a core file. The whole process is stopped meanwhile. Blocks.
    pub fn core(&self, name: Option<CoreName>, is_compressed: bool) -> Result<PathBuf, String> {
        let _alone = DUMPING
            .try_lock()
            .ok_or("another core file is being written")?;
        let name = name.map_or_else(|| stamped("core"), |name| name.0);
        let file = self.place(&name)?;
        let compressed = self.place(&format!("{name}.gz"))?;
        self.check_room()?;
        // Create the file first with a private mode, which gdb keeps. `dumps` may be a link to a
        // directory that others can read.
        File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&file)
            .map_err(|error| format!("{}: {error}", file.display()))?;
        // With Yama, the kernel lets a child trace its parent only if the parent allows it.
        let _no_yama = set_ptracer(PTracer::ProcessID(getpid()));
        let dumped = self.run(
            "gdb",
            &[
                "--nx",
                "--batch",
                "--readnever",
                "-p",
                &process::id().to_string(),
                "-ex",
                &format!("gcore {name}"),
            ],
        );
        let _no_yama = set_ptracer(PTracer::None);
        let written = match dumped {
            Ok(()) if is_compressed => self.run("gzip", &["--fast", &name]).map(|()| compressed),
            dumped => dumped.map(|()| file.clone()),
        };
        written.inspect_err(|_| drop(fs::remove_file(&file)))
    }

    /// Checks the free space first: gdb reports success on a full disk, and a full disk stops
    /// consensus.
    fn check_room(&self) -> Result<(), String> {
        let disk = rustix::fs::statvfs(&self.0)
            .map_err(|error| format!("{}: {error}", self.0.display()))?;
        let free = disk.f_bavail * disk.f_frsize;
        let needed = memory_bytes("VmSize").unwrap_or_default() + SPARE_BYTES;
        if free < needed {
            return Err(format!(
                "a core file needs {} MiB in {}, and {} are free",
                needed >> 20,
                self.0.display(),
                free >> 20
            ));
        }
        Ok(())
    }

    /// Ends the memory profile, and returns the profile's path. Blocks.
    pub fn memory_profile(&self) -> Result<PathBuf, String> {
        let file = self.place(&stamped("heap"))?;
        allocator::stop_profile(&file).map(|()| file)
    }

    fn place(&self, name: &str) -> Result<PathBuf, String> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.0)
            .map_err(|error| format!("{}: {error}", self.0.display()))?;
        let file = self.0.join(name);
        if file.exists() {
            Err(format!("{} exists", file.display()))
        } else {
            Ok(file)
        }
    }

    /// Runs `program`, whose messages become the error. The messages go through a file, because
    /// nobody could empty a pipe while this process is stopped.
    fn run(&self, program: &str, arguments: &[&str]) -> Result<(), String> {
        let complaint = || -> io::Result<Option<String>> {
            let mut errors = tempfile::tempfile_in(&self.0)?;
            let mut text = String::new();
            let mut command = Command::new(program);
            command
                .args(arguments)
                .current_dir(&self.0)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(errors.try_clone()?);
            let status = command.status()?;
            errors.rewind()?;
            errors.take(1024).read_to_string(&mut text)?;
            Ok((!status.success())
                .then(|| format!("{program} has failed ({status}): {}", text.trim())))
        };
        complaint()
            .unwrap_or_else(|error| {
                Some(format!(
                    "cannot run {program}, which must be installed: {error}"
                ))
            })
            .map_or(Ok(()), Err)
    }
}

fn stamped(kind: &str) -> String {
    format!(
        "{kind}.{}.{}",
        process::id(),
        UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()
    )
}
