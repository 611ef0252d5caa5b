//! A shell for the tests, and a machine on which they can install the package.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use quorumsql_harness::cluster::{SLOW_TIMINGS, binary};
use quorumsql_harness::own_file;
use quorumsql_harness::process::Process;
use tempfile::TempDir;

use crate::LIMIT;
use crate::pages::repository;
use crate::sandbox::sandboxed;

/// Matches the package on a machine of [`on_own_machine`].
pub(crate) const PACKAGE: &str = "/var/cache/packages/quorumsql_*.deb";

/// `await COMMAND…` repeats the command until success.
const AWAIT: &str = r#"await() { set +x; until "$@"; do sleep 0.1; done; set -x; }"#;

/// A working directory that every user can write to.
pub(crate) struct Workspace(TempDir);

impl Workspace {
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o777)).expect("a mode");
        Self(directory)
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Starts `script` in a new shell. `enter` is the command that takes the shell to its host.
    pub(crate) fn start(&self, enter: &[String], script: &str) -> Process {
        let mut text = format!("cd {}\n{AWAIT}\n", self.path().display());
        for (name, value) in SLOW_TIMINGS {
            text += &format!("export {name}={value}\n");
        }
        text += &format!("set -x\n{script}");
        let log = tempfile::NamedTempFile::new_in(self.path()).expect("a log file");
        let (_, log) = log.keep().expect("a log file");
        let shell = ["bash".into(), "-ec".into(), text];
        Process::start("a shell", None, &[enter, &shell].concat(), &log)
    }

    /// Runs `script` to completion. The error has the output.
    pub(crate) fn run(&self, enter: &[String], script: &str) -> Result<(), String> {
        let mut shell = self.start(enter, script);
        match shell.wait_exit(LIMIT) {
            Some(0) => Ok(()),
            code => Err(format!("exit code {code:?}\n{}", shell.output())),
        }
    }

    /// Runs a script that must succeed, on this host.
    pub(crate) fn shell(&self, script: &str) {
        if let Err(output) = self.run(&[], script) {
            panic!("{output}");
        }
    }

    pub(crate) fn build_packages(&self, output: &str) {
        self.shell(&format!(
            "'{}' --quick --binary '{}' --output {output}",
            repository().join("deploy/debian/build").display(),
            binary().display()
        ));
    }
}

/// Runs `body` in a sandbox that has the [`PACKAGE`], not yet installed, and leaves the real machine as it was.
pub(crate) fn on_own_machine(body: impl FnOnce(&Workspace)) {
    sandboxed(|| {
        let workspace = Workspace::new();
        workspace.shell(&script("overlays"));
        workspace.build_packages("/var/cache/packages");
        body(&workspace);
    });
}

/// The command that installs or upgrades the package. The index of the man pages is left alone: it takes seconds.
pub(crate) fn install() -> String {
    format!("dpkg --no-triggers --install {PACKAGE}")
}

/// The text of a file in `scripts`.
pub(crate) fn script(name: &str) -> String {
    let file = repository().join(format!("node/tests/package/scripts/{name}.sh"));
    own_file::read_to_string(file).expect(name)
}

/// `text` as one word of a shell.
pub(crate) fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
