//! jemalloc, with its statistics and its profiler. The demo is built without jemalloc.

pub(crate) use built::stop_profile;
pub use built::{figures, start_profile};

#[cfg(feature = "jemalloc")]
mod built {
    use std::os::unix::ffi::OsStrExt as _;
    use std::path::Path;

    use tikv_jemalloc_ctl::{Access, AsName as _, epoch};

    #[global_allocator]
    static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

    const IS_PROFILING: &str = "prof.active\0";

    /// The allocator's statistics in bytes, under jemalloc's names.
    pub fn figures() -> Vec<(&'static str, u64)> {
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

    /// Starts sampling allocations with their stacks.
    pub fn start_profile() -> Result<(), String> {
        IS_PROFILING
            .name()
            .write(true)
            .map_err(|_| "the profiler is off: start the node with _RJEM_MALLOC_CONF=prof:true,prof_active:false".into())
    }

    /// Stops sampling, and writes the samples that are still allocated to `file`. Blocks.
    pub(crate) fn stop_profile(file: &Path) -> Result<(), String> {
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

#[cfg(not(feature = "jemalloc"))]
mod built {
    /// Empty, because this build has no jemalloc.
    pub const fn figures() -> Vec<(&'static str, u64)> {
        Vec::new()
    }

    /// Always fails, because this build has no jemalloc.
    pub fn start_profile() -> Result<(), String> {
        Err("this is the demo's build, which has no memory profiler".into())
    }

    pub(crate) fn stop_profile(_: &std::path::Path) -> Result<(), String> {
        start_profile()
    }
}
