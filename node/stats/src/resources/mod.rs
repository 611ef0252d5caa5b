//! The node's use of its machine, and the expiry of its certificates.

pub mod certificates;

use std::path::Path;
use std::time::{Duration, Instant};

use quorumsql_host::process::{cpu_time, descriptor_limit, memory_bytes};
use serde::{Deserialize, Serialize};

/// The node's use of its machine at one moment. A value is `None` if the system does not report it.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    /// Processor time since the previous reading; 100 is one core.
    pub cpu_percent: Option<u64>,
    /// The resident memory of the process.
    pub memory_bytes: Option<u64>,
    /// The file system of the data directory.
    pub disk: Option<Disk>,
    /// The open file descriptors.
    pub open_fds: Option<u64>,
    /// The limit of open files.
    pub max_fds: Option<u64>,
    /// The limit of open files that the configured connections need.
    pub needed_fds: u64,
}

/// The room on a file system, as far as the node's user may fill it.
#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Disk {
    /// The bytes that can still be written; 0 if no file can be created.
    pub free_bytes: u64,
    /// The size of the file system.
    pub size_bytes: u64,
    /// The size of `state.db`, which each snapshot copies.
    pub state_bytes: u64,
}

/// Reads [`Resources`], and remembers the processor time between two readings.
#[derive(Default)]
pub(crate) struct Meter(Option<(Instant, Duration)>);

impl Meter {
    /// Reads the resources. Blocks if the disk hangs.
    pub(crate) fn read(&mut self, data_dir: &Path, needed_fds: u64) -> Resources {
        let now = Instant::now();
        let used = cpu_time();
        let percent = |(before, used_before): (Instant, Duration)| {
            let busy = 100 * used.saturating_sub(used_before).as_micros();
            u64::try_from(busy.checked_div((now - before).as_micros())?).ok()
        };
        Resources {
            cpu_percent: self.0.replace((now, used)).and_then(percent),
            memory_bytes: memory_bytes("VmRSS"),
            disk: disk(data_dir),
            open_fds: open_descriptors(),
            max_fds: descriptor_limit(),
            needed_fds,
        }
    }
}

fn disk(data_dir: &Path) -> Option<Disk> {
    let system = rustix::fs::statvfs(data_dir).ok()?;
    // File systems that allocate inodes on demand report none at all.
    let lacks_inodes = system.f_files > 0 && system.f_favail == 0;
    let free_blocks = if lacks_inodes { 0 } else { system.f_bavail };
    let state = std::fs::metadata(data_dir.join("state.db"));
    (system.f_blocks > 0).then(|| Disk {
        free_bytes: free_blocks.saturating_mul(system.f_frsize),
        size_bytes: system.f_blocks.saturating_mul(system.f_frsize),
        state_bytes: state.map_or(0, |state| state.len()),
    })
}

/// The number of open file descriptors.
pub fn open_descriptors() -> Option<u64> {
    const DIRECTORY: &str = "/proc/self/fd";
    // Since Linux 6.2 the directory's size is the count, which takes no descriptor and no listing.
    match std::fs::metadata(DIRECTORY).ok()?.len() {
        0 => match std::fs::read_dir(DIRECTORY) {
            Ok(entries) => Some(entries.count() as u64),
            Err(error) if quorumsql_descriptors::is_shortage(&error) => descriptor_limit(),
            Err(_) => None,
        },
        count => Some(count),
    }
}
