//! jemalloc, with its statistics and its profiler. The demo and the first tier of the tests are
//! built without jemalloc.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use quorumsql_host::allocator::Allocator;
use tikv_jemalloc_ctl::{Access, AsName as _, epoch};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const IS_PROFILING: &str = "prof.active\0";

pub(crate) struct Jemalloc;

impl Allocator for Jemalloc {
    fn figures(&self) -> Vec<(&'static str, u64)> {
        let read = |name| {
            Access::<usize>::read(format!("stats.{name}\0").name())
                .ok()
                .map(|bytes| (name, bytes as u64))
        };
        // jemalloc refreshes its statistics only when the epoch advances.
        let names = epoch::advance().map(|_| {
            [
                "allocated",
                "resident",
                "active",
                "mapped",
                "metadata",
                "retained",
            ]
        });
        names.into_iter().flatten().filter_map(read).collect()
    }

    fn start_profile(&self) -> Result<(), String> {
        IS_PROFILING
            .name()
            .write(true)
            .map_err(|_| "the profiler is off: start the node with _RJEM_MALLOC_CONF=prof:true,prof_active:false".into())
    }

    fn stop_profile(&self, file: &Path) -> Result<(), String> {
        if IS_PROFILING.name().update(false) != Ok(true) {
            return Err("no profile is being taken: PROXYSQL MEMPROFILE START begins one".into());
        }
        // The crate accepts only `'static` strings.
        let name: &'static [u8] = [file.as_os_str().as_bytes(), b"\0"].concat().leak();
        "prof.dump\0"
            .name()
            .write(name)
            .map_err(|_| format!("cannot write {}", file.display()))
    }
}
