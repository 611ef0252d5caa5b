//! Data directories of servers and nodes, initialised once per machine and then copied for each
//! test. Initialising takes up to seconds of processor time, and all tests together start hundreds.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;

use tempfile::TempDir;

use crate::process::run;

/// Copies the directory `data` that `make` creates to `to`. The original stays in `place`, and is
/// made anew when `program` or `contents` has changed.
pub(crate) fn copy_data(
    place: &Path,
    program: &Path,
    contents: &[&str],
    to: &Path,
    make: impl FnOnce() -> TempDir,
) {
    let built = fs::metadata(program).and_then(|program| program.modified());
    let built = built.unwrap_or_else(|error| {
        panic!(
            "{}: {error}; deploy/test --full installs it",
            program.display()
        )
    });
    let mut hasher = DefaultHasher::new();
    (program, contents, rustix::process::geteuid()).hash(&mut hasher);
    let kept = place.join(format!("quorumsql-prepared-{:016x}", hasher.finish()));
    // Other test processes wait until the first process has made the original.
    let lock = File::options()
        .create(true)
        .append(true)
        .open(kept.with_extension("lock"));
    let lock = lock.expect("a temporary directory can be written");
    lock.lock().expect("a new file can be locked");
    // The lock file has the time of the program that made the original. So a new build of the node
    // replaces the original, and does not add another.
    let made_by = lock.metadata().and_then(|lock| lock.modified()).ok();
    if made_by != Some(built) || !kept.exists() {
        let _absent = fs::remove_dir_all(&kept);
        let made = make();
        let unfinished = kept.with_extension("unfinished");
        let _absent = fs::remove_dir_all(&unfinished); // a killed run may have left it, and cp would copy into it
        let _copied = run(&[
            "cp",
            "-a",
            "--sparse=always",
            &path(&made.path().join("data")),
            &path(&unfinished),
        ]);
        fs::rename(unfinished, &kept).expect("a directory can be renamed");
        lock.set_modified(built).expect("the lock file is ours");
    }
    drop(lock);
    let _copied = run(&["cp", "-a", "--sparse=always", &path(&kept), &path(to)]);
}

fn path(path: &Path) -> String {
    path.display().to_string()
}
