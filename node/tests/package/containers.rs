//! Runs the commands of containers as processes, each with its own user, name, address and mounts.
//!
//! The programs come from this machine, not from the images.

use std::fs;

use quorumsql_harness::cluster::SLOW_TIMINGS;
use quorumsql_harness::own_file;
use quorumsql_harness::process::Process;
use quorumsql_harness::wait::wait_for;
use serde_json::Value;

use crate::LIMIT;
use crate::machine::{Workspace, install, quote};
use crate::pages::repository;

/// Where the volumes are.
pub(crate) const VOLUMES: &str = "/run/volumes";

const PATH: &str = "/usr/local/bin:/usr/bin:/usr/sbin:/usr/lib/postgresql/15/bin";

/// The instructions of the container file's last stage.
pub(crate) struct Image(String);

impl Image {
    /// Makes this machine like the image, and adds a network for containers.
    pub(crate) fn build(workspace: &Workspace) -> Self {
        let file = repository().join("deploy/container/Containerfile");
        let text = own_file::read_to_string(file).expect("the container file");
        let stage = text.rsplit("\nFROM ").next().expect("a stage");
        let image = Self(stage.replace("\\\n", ""));
        // The first RUN creates the user. The second needs a mirror, so dpkg stands in for it.
        workspace.shell(&format!(
            "userdel -f quorumsql || true; {}; {}
            ip link add lan type bridge; ip address add 10.0.0.254/24 dev lan; ip link set lan up
            rm -f /etc/hosts; echo 127.0.0.1 localhost > /etc/hosts; mkdir {VOLUMES}",
            image.instruction("RUN"),
            install()
        ));
        image
    }

    fn instruction(&self, name: &str) -> &str {
        let mut lines = self.0.lines();
        let found = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        found.expect(name)
    }

    /// The JSON array that ends an instruction.
    pub(crate) fn command(&self, name: &str) -> Vec<String> {
        let text = self.instruction(name);
        let array = &text[text.find('[').expect("the exec form")..];
        serde_json::from_str(array).expect(name)
    }

    /// A container of this image, with `arguments` in place of its CMD if there are any.
    pub(crate) fn container(&self, name: &str, arguments: &Value) -> Container {
        let arguments = words(arguments).unwrap_or_else(|| self.command("CMD"));
        Container {
            name: name.into(),
            user: self.instruction("USER").into(),
            command: [self.command("ENTRYPOINT"), arguments].concat(),
            environment: vec![self.instruction("ENV").into()],
            ..Container::default()
        }
    }
}

/// The texts of a JSON array; `None` for null.
pub(crate) fn words(array: &Value) -> Option<Vec<String>> {
    serde_json::from_value(array.clone()).expect("texts")
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("no text: {value}"))
}

pub(crate) fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// Points `name` at 10.0.0.`number`, as the DNS of an engine does.
pub(crate) fn publish(name: &str, number: u8) {
    let hosts = own_file::read_to_string("/etc/hosts").expect("the hosts");
    let others = hosts
        .lines()
        .filter(|line| line.split(' ').nth(1) != Some(name));
    let others: String = others.map(|line| format!("{line}\n")).collect();
    fs::write("/etc/hosts", format!("{others}10.0.0.{number} {name}\n")).expect("the hosts");
}

pub(crate) struct Mount {
    pub(crate) source: String,
    pub(crate) target: String,
    pub(crate) read_only: bool,
}

#[derive(Default)]
pub(crate) struct Container {
    pub(crate) name: String,
    /// `USER` or `USER:GROUP`.
    pub(crate) user: String,
    pub(crate) command: Vec<String>,
    /// `NAME=VALUE`
    pub(crate) environment: Vec<String>,
    pub(crate) mounts: Vec<Mount>,
    pub(crate) read_only: bool,
}

pub(crate) enum Network {
    /// At 10.0.0.N.
    Own(u8),
    /// Shares the network of the process with this id.
    Shared(u32),
}

impl Container {
    pub(crate) fn start(&self, workspace: &Workspace, network: &Network) -> Process {
        let mut script = format!("hostname {}\n", self.name);
        let enter = match network {
            Network::Own(number) => {
                script += &format!(
                    "ip link add name eth0 type veth peer name host{number} netns 1
                    nsenter --net --target 1 ip link set dev host{number} master lan up
                    ip address add 10.0.0.{number}/24 dev eth0; ip link set eth0 up; ip link set lo up\n"
                );
                "unshare --net --mount --uts".into()
            }
            Network::Shared(pid) => format!("nsenter --net --target {pid} unshare --mount --uts"),
        };
        // A mount point that is made in the real root directory would stay there.
        script +=
            "set +x; mkdir -p /run/root; mount -t tmpfs -o mode=755 tmpfs /run/root; cd /run/root
            cp -d /{bin,sbin,lib,lib64} . || true; mkdir -m 1777 tmp
            for name in usr etc var proc sys dev; do mkdir $name; mount --rbind /$name $name; done
            mount -t tmpfs tmpfs dev/shm\n";
        for mount in &self.mounts {
            let source = quote(&mount.source);
            let target = &mount.target;
            let mode = if mount.read_only { "ro" } else { "rw" };
            script += &format!("mkdir -p .{target}; mount --bind -o {mode} {source} .{target}\n");
        }
        if self.read_only {
            script += "for name in . usr etc var; do mount -o remount,bind,ro $PWD/$name; done\n";
        }
        script += &format!("set -x; exec chroot . {}", self.as_its_user(&self.command));
        let enter: Vec<_> = enter.split(' ').map(String::from).collect();
        let mut process = workspace.start(&enter, &script);
        wait_for(&self.name, LIMIT, || {
            let is_running = process.running();
            let output = process.output();
            let has_started = output.contains("+ exec chroot");
            assert!(is_running || has_started, "{output}");
            has_started
        });
        process
    }

    /// Runs a further command in the container, as `docker exec` does.
    pub(crate) fn exec(
        &self,
        workspace: &Workspace,
        process: &Process,
        command: &[String],
    ) -> Result<(), String> {
        let pid = process.pid();
        let command = self.as_its_user(command);
        let script =
            format!("nsenter --net --mount --uts --target {pid} chroot /run/root {command}");
        workspace.run(&[], &script)
    }

    fn as_its_user(&self, command: &[String]) -> String {
        let own_group = format!("$(id -g {})", self.user);
        let (user, group) = self
            .user
            .split_once(':')
            .unwrap_or((&self.user, &own_group));
        let timings = SLOW_TIMINGS.map(|(name, value)| format!("{name}={value}"));
        let words = timings.iter().chain(&self.environment).chain(command);
        let words: Vec<_> = words.map(|word| quote(word)).collect();
        format!(
            "setpriv --reuid {user} --regid {group} --clear-groups --no-new-privs env -i PATH={PATH} {}",
            words.join(" ")
        )
    }
}
