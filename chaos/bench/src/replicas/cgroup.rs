//! Caps the processor time of a server with a control group, of version 1 or 2.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use quorumsql_harness::own_file;

use crate::usage::children;

const ROOT_V1: &str = "/sys/fs/cgroup/cpu";
const ROOT_V2: &str = "/sys/fs/cgroup";
const PREFIX: &str = "quorumsql-bench-";
const QUOTA_V1: &str = "cpu.cfs_quota_us";
const MEMBERS: &str = "cgroup.procs";
/// A server that has used its share stands still for the rest of the period, so the period is short.
const PERIOD_MICROS: u32 = 10_000;

/// The control group of one server; removed on drop.
pub(super) struct Cgroup {
    path: PathBuf,
    is_v1: bool,
}

impl Cgroup {
    /// Moves a process and its children into a new group without a cap.
    pub(super) fn around(pid: u32) -> anyhow::Result<Self> {
        let is_v1 = Path::new(ROOT_V1).join(QUOTA_V1).exists();
        let root = Path::new(if is_v1 { ROOT_V1 } else { ROOT_V2 });
        remove_abandoned(root);
        let path = root.join(format!("{PREFIX}{pid}"));
        fs::create_dir(&path).with_context(|| format!("cannot create {}", path.display()))?;
        let group = Self { path, is_v1 };
        group
            .cap(None)
            .context("control groups need the controller `cpu`")?;
        group.write(MEMBERS, &pid.to_string())?;
        for child in children(pid) {
            let _may_have_ended = group.write(MEMBERS, &child.to_string());
        }
        Ok(group)
    }

    /// Allows so many percent of a core, or lifts the cap.
    pub(super) fn cap(&self, percent: Option<u16>) -> anyhow::Result<()> {
        let quota = percent.map(|percent| (u32::from(percent) * PERIOD_MICROS / 100).to_string());
        if self.is_v1 {
            self.write("cpu.cfs_period_us", &PERIOD_MICROS.to_string())?;
            return self.write(QUOTA_V1, quota.as_deref().unwrap_or("-1"));
        }
        let quota = quota.as_deref().unwrap_or("max");
        self.write("cpu.max", &format!("{quota} {PERIOD_MICROS}"))
    }

    fn write(&self, name: &str, value: &str) -> anyhow::Result<()> {
        let file = self.path.join(name);
        fs::write(&file, value).with_context(|| format!("cannot write {}", file.display()))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // Only an empty group can be removed.
        let members = own_file::read_to_string(self.path.join(MEMBERS)).unwrap_or_default();
        for pid in members.lines() {
            let _may_have_ended = fs::write(self.path.with_file_name(MEMBERS), pid);
        }
        if let Err(error) = fs::remove_dir(&self.path) {
            println!("cannot remove {}: {error}", self.path.display());
        }
    }
}

/// Removes the groups of a benchmark that was killed.
fn remove_abandoned(root: &Path) {
    for entry in fs::read_dir(root).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let pid = name.to_str().and_then(|name| name.strip_prefix(PREFIX));
        if pid.is_some_and(|pid| !Path::new("/proc").join(pid).exists()) {
            let _may_have_members = fs::remove_dir(entry.path());
        }
    }
}
