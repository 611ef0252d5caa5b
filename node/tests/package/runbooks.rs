//! The ten commands and the runbooks as they are printed, run by root with the package.

mod long;

use quorumsql_harness::process::free_port;

use crate::cluster::{Cluster, blocks_after};
use crate::machine::{PACKAGE, on_own_machine, script};
use crate::pages::{Block, LOST_MAJORITY, Page, Part, RUNBOOKS};

const LOSE_NODE: &str = "systemctl kill --signal KILL quorumsql; systemctl stop quorumsql
rm -r /var/lib/quorumsql";
const AWAIT_LOST_QUORUM: &str =
    "until quorumsql ctl status | grep '^read-only'; do sleep 0.2; done";

/// The blocks of a runbook. All are for a shell, since only `ctl` needs no password.
fn blocks(name: &str, part: Part) -> Vec<String> {
    let blocks = Page::read(name).part(part).blocks();
    assert!(!blocks.is_empty(), "{name} has no commands");
    let text = |block| match block {
        Block::Shell(text) => text,
        Block::Sql(text) => panic!("{name} has a block for the admin ports: {text}"),
    };
    blocks.into_iter().map(text).collect()
}

/// `node1` follows the install page first, and is configured before the peers join. Each block runs
/// in a new shell, and so can depend on no variable or function.
#[test]
fn ten_commands_lead_to_three_nodes_on_which_the_runbooks_work() {
    on_own_machine(|workspace| {
        let cluster = Cluster::boot(workspace, free_port(), "");
        cluster.provide(PACKAGE);
        cluster.form(|| {
            let single_node = &blocks_after("docs/start/install.md", "### Start a first node")[0];
            cluster.run("node1", &format!("{single_node}{}", script("single")));
        });
        cluster.run("node3", &script("joined"));

        for (name, part) in RUNBOOKS {
            if part == LOST_MAJORITY {
                cluster.run("node2", LOSE_NODE);
                cluster.run("node3", LOSE_NODE);
                cluster.run("node1", AWAIT_LOST_QUORUM);
            }
            for block in blocks(name, part) {
                cluster.run_block(&block);
            }
        }
        cluster.run("node3", &script("recovered"));
    });
}
