//! `docs/start/three-nodes.md` as it is printed, on three hosts with apt and a systemd each.

use std::collections::BTreeMap;

use quorumsql_harness::cluster::SLOW_TIMINGS;
use quorumsql_harness::process::free_port;
use quorumsql_harness::servers::Postgres;

use crate::hosts::{self, Hosts};
use crate::machine::{PACKAGE, on_own_machine, script};
use crate::pages::Page;
use crate::systemd::Systemd;

const PAGE: &str = "docs/start/three-nodes.md";
const NODES: [&str; 3] = ["node1", "node2", "node3"];

/// Stands for the passwords that the reader types at prompts.
const PROMPTS: &str = "export QUORUMSQL_APP_PASSWORD=secret PGPASSWORD=secret\n";

/// The fenced blocks between a heading and the next third-level heading, without their languages.
fn blocks_after(page: &str, heading: &str) -> Vec<String> {
    let text = Page::read(page).text;
    let (_, rest) = text.split_once(heading).expect(heading);
    let section = rest.split("\n### ").next().expect("a section");
    let fenced = section.split("```").skip(1).step_by(2);
    let bodies = fenced.map(|block| block.split_once('\n').expect("a language").1);
    bodies.map(String::from).collect()
}

/// The page's blocks, which must have ten commands, one on each line.
fn ten_commands() -> Vec<String> {
    let blocks = blocks_after(PAGE, "\n## Install\n");
    let commands: Vec<_> = blocks.iter().flat_map(|it| it.lines().skip(1)).collect();
    assert_eq!(commands.len(), 10, "{commands:#?}");
    let has_several = |line: &&str| line.contains([';', '|', '&', '(', '`']);
    assert!(!commands.iter().any(has_several), "{commands:#?}");
    blocks
}

/// `node1` follows the install page first, and is configured before it gets its peers.
#[test]
fn ten_commands_lead_to_three_nodes_and_keep_the_single_node() {
    let blocks = ten_commands();
    on_own_machine(|workspace| {
        let primary = Postgres::start(&[]);
        let accounts = "DROP ROLE monitor; ALTER ROLE postgres PASSWORD 'secret'; \
                        CREATE ROLE app LOGIN PASSWORD 'secret'";
        let _created = primary.root("postgres", accounts);
        let standby = primary.standby();
        let databases = [primary.port, standby.port].map(|pgsql| (free_port(), pgsql));
        workspace.shell("cp -a /var/lib/dpkg .; : > dpkg/triggers/File");
        let hosts = Hosts::start(workspace, databases);
        let nodes = BTreeMap::from(NODES.map(|name| {
            hosts.run(
                name,
                "the host",
                &format!("cp -a dpkg /var/lib; rm -f /etc/hostname; echo {name} > /etc/hostname"),
            );
            (name, Systemd::boot(workspace, &hosts.enter(name)))
        }));
        let run = |host: &str, commands: &str| match nodes.get(host) {
            Some(systemd) => systemd.run(workspace, &format!("{PROMPTS}{commands}")),
            None => hosts.run(host, PAGE, &format!("{PROMPTS}{commands}")),
        };

        // `on_own_machine` has run the first command, with the binary under test.
        let [build, install, rest @ ..] = &blocks[..] else {
            panic!("{blocks:#?}")
        };
        assert!(build.ends_with("\ndeploy/debian/build\n"), "{build}");
        for node in hosts::named_in(install.lines().next().expect("a line")) {
            run(
                node,
                &format!("{}\nln -s {PACKAGE} .\n{install}", prepare()),
            );
        }
        let single_node = &blocks_after("docs/start/install.md", "### Start a first node")[0];
        run("node1", &format!("{single_node}{}", script("single")));

        for block in rest {
            let first_line = block.lines().next().expect("a line");
            if first_line.ends_with("twice") {
                // The hosts share /var/cache.
                for node in &NODES[1..] {
                    run("node1", &format!("{{ {block} }} > /var/cache/{node}.token"));
                }
                continue;
            }
            let block = block.replace("TOKEN", "$(cat /var/cache/$HOSTNAME.token)");
            for host in hosts::named_in(first_line) {
                run(host, &block);
            }
        }
        run("node3", &script("joined"));
    });
}

/// Gives apt its directories, and the service the timings of a loaded machine.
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
        printf '[Service]\\nEnvironment={}\\n' > /run/units/quorumsql.service.d/sooner.conf",
        settings.join(" ")
    )
}
