//! The cluster of `docs/start/three-nodes.md`, on hosts with apt and a systemd each.

use std::collections::BTreeMap;

use quorumsql_harness::cluster::SLOW_TIMINGS;
use quorumsql_harness::process::free_port;
use quorumsql_harness::servers::Postgres;

use crate::hosts::{self, Hosts};
use crate::machine::Workspace;
use crate::pages::Page;
use crate::systemd::Systemd;

pub(crate) const NODES: [&str; 3] = ["node1", "node2", "node3"];
/// The runbook of members adds this host.
const SPARE_NODE: &str = "node4";

/// The working directory on all hosts, which stands for copying files. Like root's home, it is
/// closed to the node's user.
pub(crate) const HOME: &str = "/var/cache/home";

/// The password of `app` and `postgres`.
pub(crate) const PASSWORD: &str = "secret";

pub(crate) struct Cluster<'a> {
    workspace: &'a Workspace,
    nodes: BTreeMap<&'static str, Systemd>,
    hosts: Hosts<'a>,
    pub(crate) primary: Postgres,
    _standby: Postgres,
}

impl<'a> Cluster<'a> {
    /// Boots the hosts and starts the databases; nothing is installed yet. `db1` forwards its MySQL
    /// port to `mysql_port`. Each node's host runs `before_boot` first.
    pub(crate) fn boot(workspace: &'a Workspace, mysql_port: u16, before_boot: &str) -> Self {
        let primary = Postgres::start(&[]);
        let accounts = format!(
            "DROP ROLE monitor; ALTER ROLE postgres PASSWORD '{PASSWORD}'; \
             CREATE ROLE app LOGIN PASSWORD '{PASSWORD}'"
        );
        let _created = primary.root("postgres", &accounts);
        let standby = primary.standby();
        let databases = [(mysql_port, primary.port), (free_port(), standby.port)];
        workspace.shell(&format!(
            "cp -a /var/lib/dpkg .; : > dpkg/triggers/File; mkdir -m 700 {HOME}"
        ));
        // systemd gets a /tmp of its own, which would hide the tools of a checkout there.
        workspace.shell(&format!("install -Dt {HOME}/bin \"$(command -v grpcurl)\""));
        let hosts = Hosts::start(workspace, databases);
        let boot = |name| {
            let own_files = format!(
                "cp -a dpkg /var/lib; rm -f /etc/hostname; echo {name} > /etc/hostname\n{before_boot}"
            );
            hosts.run(name, "the host", &own_files);
            let systemd = Systemd::boot(workspace, &hosts.enter(name));
            systemd.run(workspace, &prepare());
            (name, systemd)
        };
        let nodes = NODES.into_iter().chain([SPARE_NODE]).map(boot).collect();
        Self {
            workspace,
            nodes,
            hosts,
            primary,
            _standby: standby,
        }
    }

    /// Runs `commands` as root in a new shell on `host`. The error is what they have printed.
    pub(crate) fn try_run(&self, host: &str, commands: &str) -> Result<(), String> {
        // The variables stand for the passwords that the reader types at prompts.
        let script = format!(
            "export QUORUMSQL_APP_PASSWORD={PASSWORD} QUORUMSQL_DBA_PASSWORD={PASSWORD} \
             PGPASSWORD={PASSWORD} PATH=$PATH:{HOME}/bin; cd {HOME}\n{commands}"
        );
        match self.nodes.get(host) {
            Some(systemd) => systemd.try_run(self.workspace, &script),
            None => self.workspace.run(&self.hosts.enter(host), &script),
        }
    }

    pub(crate) fn run(&self, host: &str, commands: &str) {
        if let Err(output) = self.try_run(host, commands) {
            let journal = self.try_run(host, "journalctl -n 60; false").err();
            panic!("on {host}: {output}\n{}", journal.unwrap_or_default());
        }
    }

    /// Runs a block of the manual on the hosts that its first line names.
    pub(crate) fn run_block(&self, block: &str) {
        for host in hosts::named_in(block.lines().next().expect("a line")) {
            self.run(host, block);
        }
    }

    /// Leaves `package`, a pattern, as the only package in [`HOME`].
    pub(crate) fn provide(&self, package: &str) {
        self.run("laptop", &format!("rm -f ./*.deb; ln -s {package} ."));
    }

    /// Runs the ten commands but the first, which builds the package. `once_installed` is called
    /// after the second.
    pub(crate) fn form(&self, once_installed: impl FnOnce()) {
        let blocks = ten_commands();
        let [build, install, rest @ ..] = &blocks[..] else {
            panic!("{blocks:#?}")
        };
        assert!(build.ends_with("\ndeploy/debian/build\n"), "{build}");
        self.run_block(install);
        once_installed();
        for block in rest {
            self.run_block(&hosts::with_token_files(block));
        }
    }
}

/// The fenced blocks between a heading and the next third-level heading, without their languages.
pub(crate) fn blocks_after(page: &str, heading: &str) -> Vec<String> {
    let text = Page::read(page).text;
    let (_, rest) = text.split_once(heading).expect(heading);
    let section = rest.split("\n### ").next().expect("a section");
    let fenced = section.split("```").skip(1).step_by(2);
    let bodies = fenced.map(|block| block.split_once('\n').expect("a language").1);
    bodies.map(String::from).collect()
}

/// The page's blocks up to its part for MySQL, which must have ten commands, one on each line.
fn ten_commands() -> Vec<String> {
    let blocks = blocks_after("docs/start/three-nodes.md", "\n## Install\n");
    let commands: Vec<_> = blocks.iter().flat_map(|it| it.lines().skip(1)).collect();
    assert_eq!(commands.len(), 10, "{commands:#?}");
    let has_several = |line: &&str| line.contains([';', '|', '&', '(', '`']);
    assert!(!commands.iter().any(has_several), "{commands:#?}");
    blocks
}

/// Gives apt its directories, and the service the timings of a loaded machine. The runbooks start a
/// node more often in ten seconds than systemd allows by default.
fn prepare() -> String {
    let settings = [
        &SLOW_TIMINGS[..],
        &[("QUORUMSQL_DRAIN__INITIAL_WAIT", "0s")],
    ]
    .concat();
    let settings: Vec<_> = settings
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    format!(
        "mkdir -p /var/log/apt /var/lib/apt/lists/partial
        printf '[Unit]\\nStartLimitIntervalSec=0\\n[Service]\\nEnvironment={}\\n' \\
            > /run/units/quorumsql.service.d/sooner.conf",
        settings.join(" ")
    )
}
