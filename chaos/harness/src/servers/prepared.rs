//! Data directories with accounts, initialised once per machine and then copied for each server.
//! Initialising takes seconds of processor time, and a run of all tests starts some hundred
//! servers.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;

use tempfile::TempDir;

use crate::process::run;

/// Copies the directory `data` that `make` creates to `to`. The original stays in `place`, and is
/// made anew when `program` or `contents` has changed.
pub(super) fn copy_data(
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
    (program, built, contents).hash(&mut hasher);
    let kept = place.join(format!("quorumsql-prepared-{:016x}", hasher.finish()));
    // Other test processes wait until the first process has made the original.
    let lock =
        File::create(kept.with_extension("lock")).expect("a temporary directory can be written");
    lock.lock().expect("a new file can be locked");
    if !kept.exists() {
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
    }
    drop(lock);
    let _copied = run(&["cp", "-a", "--sparse=always", &path(&kept), &path(to)]);
}

fn path(path: &Path) -> String {
    path.display().to_string()
}
