//! The installed unit under a real systemd, which is the first process of namespaces of its own.

use std::fs;
use std::process::Command;

use quorumsql_harness::own_file;
use quorumsql_harness::process::{Process, run};
use quorumsql_harness::wait::wait_for;

use crate::LIMIT;
use crate::machine::{Workspace, install, on_own_machine, quote, script};

pub(crate) struct Systemd {
    /// The parent of systemd. systemd ends with this process.
    unshare: Process,
    cgroup: String,
}

impl Systemd {
    /// `enter` is the command that takes a shell to the host.
    pub(crate) fn boot(workspace: &Workspace, enter: &[String]) -> Self {
        let mount = run(&["findmnt", "-fno", "TARGET", "-t", "cgroup2"]);
        let groups = own_file::read_to_string("/proc/self/cgroup").expect("the own cgroups");
        let own = groups.lines().find_map(|line| line.strip_prefix("0::"));
        let unique = workspace.path().file_name().expect("a name").display();
        let host = enter.last().map_or("", String::as_str);
        let own = own.expect("cgroup v2");
        let cgroup = format!("{}{own}/quorumsql{unique}{host}", mount.trim());
        let boot = format!(
            "mkdir {cgroup}; echo $$ > {cgroup}/cgroup.procs
            exec unshare --cgroup --ipc --uts --pid --kill-child --mount-proc bash -exc {}",
            quote(&script("boot"))
        );
        let unshare = workspace.start(enter, &boot);
        let mut systemd = Self { unshare, cgroup };
        let socket = format!("/proc/{}/root/run/systemd/private", systemd.unshare.pid());
        systemd
            .unshare
            .wait_ready(LIMIT, || fs::exists(&socket).unwrap_or(false));
        systemd
    }

    pub(crate) fn run(&self, workspace: &Workspace, commands: &str) {
        if let Err(output) = self.try_run(workspace, commands) {
            panic!("{output}");
        }
    }

    /// The error is what the commands have printed.
    pub(crate) fn try_run(&self, workspace: &Workspace, commands: &str) -> Result<(), String> {
        let process = format!("/proc/{}", self.unshare.pid());
        let enter = [
            "nsenter".into(),
            format!("--mount={process}/ns/mnt"),
            format!("--net={process}/ns/net"),
            format!("--uts={process}/ns/uts"),
            format!("--pid={process}/ns/pid_for_children"),
        ];
        workspace.run(&enter, commands)
    }
}

impl Drop for Systemd {
    fn drop(&mut self) {
        self.unshare.kill();
        wait_for("the cgroup to be removed", LIMIT, || {
            let _busy = Command::new("find")
                .args([&self.cgroup, "-type", "d", "-delete"])
                .output();
            !fs::exists(&self.cgroup).unwrap_or(false)
        });
    }
}

#[test]
fn systemd_runs_the_node_from_its_installation_to_its_removal() {
    on_own_machine(|workspace| {
        workspace.shell(&install());
        let systemd = Systemd::boot(workspace, &[]);
        let function = format!("install_package() {{ {}; }}\n", install());
        systemd.run(workspace, &(function + &script("service")));
    });
}

mod long {
    use super::{Systemd, install, on_own_machine, script};

    #[test]
    fn former_primaries_return_under_debians_own_units() {
        on_own_machine(|workspace| {
            workspace.shell(&script("servers"));
            workspace.shell(&install());
            Systemd::boot(workspace, &[]).run(workspace, &script("rejoin"));
        });
    }
}
