//! What a node takes of its machine.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fmt, fs};

use anyhow::Context as _;
use quorumsql_harness::own_file;

#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Footprint {
    pub(super) node: ProcessUse,
    /// The child process `ai-worker`.
    pub(super) worker: ProcessUse,
    pub(super) data_kib: u64,
}

#[derive(Clone, Copy, Default, Debug)]
pub(super) struct ProcessUse {
    pub(super) pid: u32,
    /// Resident memory without mapped files.
    pub(super) memory_kib: u64,
    pub(super) descriptors: usize,
}

impl Footprint {
    pub(super) fn read(pid: u32, data: &Path) -> anyhow::Result<Self> {
        Ok(Self {
            node: ProcessUse::read(pid)?,
            worker: ProcessUse::read(worker(pid)?)?,
            data_kib: allocated_kib(data),
        })
    }
}

impl fmt::Display for Footprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            node,
            worker,
            data_kib,
        } = self;
        write!(
            f,
            "{} + {} KiB of memory, {} + {} descriptors, {data_kib} KiB of data",
            node.memory_kib, worker.memory_kib, node.descriptors, worker.descriptors
        )
    }
}

impl ProcessUse {
    pub(super) fn read(pid: u32) -> anyhow::Result<Self> {
        let text = own_file::read_to_string(format!("/proc/{pid}/status"))?;
        let memory = text
            .lines()
            .find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next());
        Ok(Self {
            pid,
            memory_kib: memory.context("/proc does not tell RssAnon")?.parse()?,
            descriptors: fs::read_dir(format!("/proc/{pid}/fd"))?.count(),
        })
    }
}

fn worker(node: u32) -> anyhow::Result<u32> {
    let threads = fs::read_dir(format!("/proc/{node}/task"))?.flatten();
    let children: String = threads
        .flat_map(|thread| own_file::read_to_string(thread.path().join("children")))
        .collect();
    let worker = children.split_whitespace().find(|pid| {
        own_file::read_to_string(format!("/proc/{pid}/cmdline"))
            .is_ok_and(|line| line.contains("ai-worker"))
    });
    Ok(worker.context("the node has no ai-worker")?.parse()?)
}

/// A file that the node deletes meanwhile counts as empty.
fn allocated_kib(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .map(|entry| allocated_kib(&entry.path()))
            .sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.blocks() / 2),
    }
}
