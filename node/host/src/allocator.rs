//! The statistics and the profiler of the program's allocator.
//!
//! Only the last crate of the build names jemalloc, and registers it here. So builds with and
//! without jemalloc share all other crates.

use std::path::Path;
use std::sync::OnceLock;

/// An allocator that can be inspected.
pub trait Allocator: Sync {
    /// The statistics in bytes, under the allocator's own names.
    fn figures(&self) -> Vec<(&'static str, u64)>;

    /// Starts sampling allocations with their stacks.
    fn start_profile(&self) -> Result<(), String>;

    /// Stops sampling, and writes the samples that are still allocated to `file`. Blocks.
    fn stop_profile(&self, file: &Path) -> Result<(), String>;
}

static REGISTERED: OnceLock<&dyn Allocator> = OnceLock::new();

/// Names the global allocator, at the start of the program.
pub fn register(allocator: &'static dyn Allocator) {
    REGISTERED.get_or_init(|| allocator);
}

/// The allocator's statistics. A build without jemalloc has none.
pub fn figures() -> Vec<(&'static str, u64)> {
    REGISTERED
        .get()
        .map_or_else(Vec::new, |allocator| allocator.figures())
}

/// See [`Allocator::start_profile`].
pub fn start_profile() -> Result<(), String> {
    profiler()?.start_profile()
}

pub(crate) fn stop_profile(file: &Path) -> Result<(), String> {
    profiler()?.stop_profile(file)
}

fn profiler() -> Result<&'static dyn Allocator, &'static str> {
    let allocator = REGISTERED.get().copied();
    allocator.ok_or("this build has no memory profiler; use `cargo build --release`")
}
