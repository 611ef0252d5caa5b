//! Tests kill -9 and power loss, for both log stores and for a whole node.
//!
//! A child process (the same test again) works on a directory, and writes the number of acknowledged operations to
//! the file `acks`. The operations follow from a seed, so the parent knows the expected content.
//!
//! kill -9 shows that nothing depends on the process's buffers. For power loss, `chaos/power/recorder.c` records every
//! call on the directory, and [`disk`] reconstructs the directory at some point of the recording.

mod disk;
mod kill;
mod log;
mod node;
mod power;

use std::{
    fs::File,
    io::Write,
    path::Path,
    process::{Child, Command, Stdio},
};

use crate::own_file;

/// Environment of a child: directory, log store, seed, number of operations.
const CHILD: [&str; 4] = [
    "CRASH_DIRECTORY",
    "CRASH_STORE",
    "CRASH_SEED",
    "CRASH_OPERATIONS",
];

/// The parameters of a child process.
struct Orders {
    directory: std::path::PathBuf,
    store: crate::LogStoreKind,
    seed: u64,
    operations: u64,
}

impl Orders {
    /// Reads the parameters from the environment; `None` if this process is not a child.
    fn read() -> Option<Self> {
        let [directory, store, seed, operations] = CHILD.map(|name| std::env::var(name).ok());
        Some(Self {
            directory: directory?.into(),
            store: if store? == "Sled" {
                crate::LogStoreKind::Sled
            } else {
                crate::LogStoreKind::Sqlite
            },
            seed: seed?.parse().ok()?,
            operations: operations?.parse().ok()?,
        })
    }

    /// Starts the calling test again as a child, in which [`Self::read`] finds these orders.
    fn start(&self, environment: &[(&str, &str)]) -> Child {
        let thread = std::thread::current();
        let test = thread.name().expect("a test's thread has its name");
        let values = [
            self.directory.display().to_string(),
            format!("{:?}", self.store),
            self.seed.to_string(),
            self.operations.to_string(),
        ];
        let log = File::create(self.directory.with_extension("output")).unwrap();
        Command::new(std::env::current_exe().unwrap())
            .args([test, "--exact", "--nocapture"])
            .envs(CHILD.iter().zip(values))
            .envs(environment.iter().copied())
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap()
    }

    fn output(&self) -> String {
        own_file::read_to_string(self.directory.with_extension("output")).unwrap_or_default()
    }
}

/// The file in which a child records its progress.
struct Acks(File);

impl Acks {
    fn create(directory: &Path) -> Self {
        Self(File::create(directory.join("acks")).unwrap())
    }

    /// Records that this many operations are acknowledged.
    fn say(&mut self, operations: u64) {
        self.0
            .write_all(format!("{operations}\n").as_bytes())
            .unwrap();
    }

    fn read(directory: &Path) -> Option<u64> {
        own_file::read_to_string(directory.join("acks"))
            .ok()?
            .lines()
            .last()?
            .parse()
            .ok()
    }
}
