//! The hosts of the manual: each has its own name, network and system directories.
//!
//! The hosts are namespaces on a bridge inside the test's sandbox, and end with the sandbox.

use std::fs;

use quorumsql_harness::own_file;
use quorumsql_harness::process::Process;
use quorumsql_harness::wait::wait_for;

use super::{LIMIT, Workspace};

/// The last number of each host's address in 10.0.0.0/24.
const HOSTS: [(&str, u8); 6] = [
    ("node1", 1),
    ("node2", 2),
    ("node3", 3),
    ("node4", 4),
    ("lb", 10),
    ("laptop", 11),
];
/// Addresses of the bridge. The database servers listen only on the sandbox's loopback, so HAProxy
/// forwards the standard ports of these addresses there.
const DATABASES: [(&str, u8); 2] = [("db1", 21), ("db2", 22)];

/// The hosts that a block's first line names: `# on node2 and node3`, `-- on each node`.
pub(super) fn named_in(line: &str) -> Vec<&'static str> {
    let line = line.replace("each node", "node1 node2 node3");
    let named: Vec<_> = HOSTS
        .into_iter()
        .map(|(name, _)| name)
        .filter(|name| line.split([' ', ',']).any(|word| word == *name))
        .collect();
    assert!(
        line.trim_start_matches(['#', '-']).starts_with(" on ") && !named.is_empty(),
        "a block of a runbook begins with the hosts on which it runs, not with: {line}"
    );
    named
}

/// `commands`, changed to pass the join tokens that the reader copies by hand through files in the
/// hosts' shared directory. On a node that has run before, `init` prints no token.
pub(super) fn with_token_files(commands: &str) -> String {
    let create_tokens = "quorumsql token create > node3.token
        [ -s node2.token ] || quorumsql token create > node2.token";
    commands
        .replace("--advertise node1", "--advertise node1 > node2.token")
        .replace("quorumsql token create", create_tokens)
        .replace("TOKEN", "$(cat $HOSTNAME.token)")
}

pub(super) struct Hosts<'a> {
    workspace: &'a Workspace,
    /// For each of [`HOSTS`], a process that keeps the host's namespaces alive.
    holders: Vec<(&'static str, Process)>,
}

impl<'a> Hosts<'a> {
    /// `databases` has the MySQL and the PostgreSQL port of `db1` and of `db2`.
    pub(super) fn start(workspace: &'a Workspace, databases: [(u16, u16); 2]) -> Self {
        let addresses = [&HOSTS[..], &DATABASES].concat();
        let names: String = addresses
            .iter()
            .map(|(name, number)| format!("10.0.0.{number} {name}\n"))
            .collect();
        let write = |name, text: String| fs::write(workspace.path().join(name), text).expect(name);
        write("hosts", format!("127.0.0.1 localhost\n{names}"));

        let mut script = String::from("ip link add lan type bridge; ip link set lan up\n");
        let mut forwarder = String::from("global\n maxconn 500\ndefaults\n mode tcp\n");
        for ((_, number), (mysql, pgsql)) in DATABASES.into_iter().zip(databases) {
            script += &format!("ip address add 10.0.0.{number}/24 dev lan\n");
            for (standard, port) in [(3306, mysql), (5432, pgsql)] {
                forwarder += &format!(
                    "listen to{port}\n bind 10.0.0.{number}:{standard}\n server db 127.0.0.1:{port}\n"
                );
            }
        }
        write("forwarder.cfg", forwarder);
        script += "haproxy -D -f forwarder.cfg";
        workspace.run(&[], &script).expect("the network");

        let holders = HOSTS.map(|(name, number)| (name, start_host(workspace, name, number)));
        Self {
            workspace,
            holders: holders.into(),
        }
    }

    /// The process that keeps the namespaces of `host`.
    fn holder(&self, host: &str) -> u32 {
        let holder = self.holders.iter().find(|(name, _)| *name == host);
        holder.expect(host).1.pid()
    }

    /// The command that takes a shell to `host`.
    pub(super) fn enter(&self, host: &str) -> [String; 6] {
        let pid = self.holder(host).to_string();
        ["nsenter", "--net", "--mount", "--uts", "--target", &pid].map(String::from)
    }

    /// Runs `script`, which belongs to `page`, in a new shell on `host`.
    pub(super) fn run(&self, host: &str, page: &str, script: &str) {
        if let Err(output) = self.workspace.run(&self.enter(host), script) {
            let pid = self.holder(host);
            let log = own_file::read_to_string(format!(
                "/proc/{pid}/root/var/log/quorumsql/quorumsql.log"
            ));
            panic!(
                "{page}, on {host}: {output}\nthe node's log:\n{}",
                log.unwrap_or_default()
            );
        }
    }
}

fn start_host(workspace: &Workspace, name: &str, number: u8) -> Process {
    let unshare = ["unshare", "--net", "--mount", "--uts"].map(String::from);
    // The sandbox's first process is in the network that has the bridge.
    let script = format!(
        "hostname {name}
        cp -a /etc etc-{name}; cp --remove-destination hosts etc-{name}/hosts
        rm -rf etc-{name}/quorumsql; mount --bind etc-{name} /etc
        for directory in /run /var/lib /var/log; do mount -t tmpfs tmpfs $directory; done
        mkdir /run/quorumsql /var/log/quorumsql
        ip link add name eth0 type veth peer name {name} netns 1
        nsenter --net --target 1 ip link set dev {name} master lan up
        ip address add 10.0.0.{number}/24 dev eth0; ip link set eth0 up; ip link set lo up
        exec sleep infinity"
    );
    let mut holder = workspace.start(&unshare, &script);
    wait_for(name, LIMIT, || {
        assert!(holder.running(), "{}", holder.output());
        holder.output().contains("exec sleep")
    });
    holder
}
