//! `quorumsql-chaos run` with every scenario in its short form, and `partition-by-hand.sh`.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorumsql_harness::cluster::{binary, built};
use quorumsql_harness::process::{Process, Signal, run};
use quorumsql_harness::wait::wait_for;
use quorumsql_harness::{admin, depth, own_file};
use tempfile::TempDir;

const BY_HAND: &str = include_str!("../partition-by-hand.sh");
/// Longer than `soak`, which adds the filling of the Raft log to its hour. The run's own limits are shorter.
const LIMIT: Duration = Duration::from_secs(105 * 60);

/// The nodes' `[raft]` sections. A heartbeat's interval is also its timeout, and debug builds on a busy machine miss the default.
const SLED: &str = "LOG_STORE=sled HEARTBEAT=400ms ELECTION_MIN=600ms ELECTION_MAX=1200ms";
const SQLITE: &str = "LOG_STORE=sqlite HEARTBEAT=1s ELECTION_MIN=1500ms ELECTION_MAX=3s";

/// The shortest scenario: toxiproxy resets the links between the nodes.
const ALONE: &str = "reset";
const ON_THREE_NODES: &str = "kill-all latency jitter bandwidth slicer silence one-way flapping database-links client-links kill \
    restart pause pause-in-fsync clock-jump full-disk slow-fsync cpu transfers mixed";
/// Left out to keep CI short. All but the last four vary or combine the faults of other scenarios.
const LONG_ONLY: [&str; 12] = [
    "restart",
    "database-links",
    "latency",
    "silence",
    "pause",
    "jitter",
    "flapping",
    "mixed",
    "bandwidth",
    "slicer",
    "slow-fsync",
    "cpu",
];
const ON_FIVE_NODES: &str = "split bridge kill-majority";

/// Allows one run at a time under `cargo test`, because two clusters of debug builds would starve
/// each other. nextest gives each test a process, and has the group `chaos` instead.
static TURN: Mutex<()> = Mutex::new(());

/// Cargo tells tests of no example.
fn program() -> String {
    let program = built("examples/quorumsql-chaos").expect("deploy/test builds the program");
    program.display().to_string()
}

struct Run {
    process: Process,
    directory: TempDir,
    _turn: MutexGuard<'static, ()>,
}

impl Run {
    fn start(raft: &str, arguments: &str) -> Self {
        Self::start_command("run", raft, &format!("{arguments} --seed 1"))
    }

    fn start_command(command: &str, raft: &str, arguments: &str) -> Self {
        let turn = TURN.lock();
        let directory =
            TempDir::with_prefix("quorumsql-scenarios-").expect("a temporary directory");
        let report = directory.path().join("report").display().to_string();
        let mut argv = vec!["env".to_owned()];
        argv.extend(environment(raft));
        argv.extend(
            [program().as_str(), command, "--report", &report]
                .into_iter()
                .chain(arguments.split_whitespace())
                .map(str::to_owned),
        );
        Self {
            process: Process::start(
                "quorumsql-chaos",
                None,
                &argv,
                &directory.path().join("output"),
            ),
            directory,
            _turn: turn,
        }
    }

    /// Waits for the exit with `code`, and returns what the run has printed.
    fn wait(&mut self, code: i32) -> String {
        let ended = self.process.wait_exit(LIMIT);
        let output = self.process.output();
        println!("{output}");
        self.directory.disable_cleanup(ended != Some(code));
        assert_eq!(
            ended,
            Some(code),
            "report and logs are kept in {}",
            self.directory.path().display()
        );
        output
    }

    /// Waits for the exit with `code`, and returns the report as Markdown and as HTML.
    fn finish(mut self, code: i32) -> [String; 2] {
        self.wait(code);
        ["report/report.md", "report/report.html"].map(|name| {
            own_file::read_to_string(self.directory.path().join(name)).expect("a report")
        })
    }
}

fn environment(raft: &str) -> impl Iterator<Item = String> {
    raft.split(' ')
        .map(|setting| format!("QUORUMSQL_RAFT__{setting}"))
}

/// A cell of the report's table of scenarios.
fn figure(report: &str, scenario: &str, column: &str) -> u64 {
    let row = |name| {
        report
            .lines()
            .find(|line| line.starts_with(&format!("| {name} ")))
            .expect("a row")
            .split('|')
            .map(str::trim)
    };
    let (_, cell) = row("scenario")
        .zip(row(scenario))
        .find(|(header, _)| *header == column)
        .expect("a column");
    cell.parse().expect("a number")
}

#[test]
fn all_invariants_hold_while_links_are_reset() {
    let [report, _] = Run::start(SLED, ALONE).finish(0);
    assert!(figure(&report, ALONE, "elections") > 0, "{report}");
}

#[test]
fn all_invariants_hold_on_three_nodes() {
    let scenarios: Vec<&str> = ON_THREE_NODES
        .split(' ')
        .filter(|scenario| depth(!LONG_ONLY.contains(scenario), true))
        .collect();
    let [report, page] = Run::start(SLED, &scenarios.join(" ")).finish(0);
    // The faults do reach the nodes.
    let electing = "kill-all one-way kill restart pause full-disk transfers".split(' ');
    for scenario in electing.filter(|scenario| scenarios.contains(scenario)) {
        assert!(figure(&report, scenario, "elections") > 0, "{scenario}");
    }
    for scenario in ["client-links", "kill"] {
        assert!(figure(&report, scenario, "client errors") > 0, "{scenario}");
    }
    for drawn in [
        "<rect class='leader'",
        "<rect class='fault'",
        "<path class='throughput'",
        "<path class='errors'",
    ] {
        assert!(page.contains(drawn), "{drawn}");
    }
}

#[test]
fn all_invariants_hold_on_five_nodes_with_the_log_in_sqlite() {
    // `a_lost_write_ends_the_run_with_1` has `bridge` too.
    let scenarios = depth("split kill-majority", ON_FIVE_NODES);
    Run::start(SQLITE, &format!("{scenarios} --nodes 5")).finish(0);
}

#[test]
fn clients_fare_no_worse_than_a_direct_witness() {
    let short = ["postgresql --faults monitor-limited+all-disks-pause --seconds 12 --tenants 30"];
    for arguments in depth(&short[..], &["postgresql", "mariadb"]) {
        let output = Run::start_command("witness", SQLITE, arguments).wait(0);
        assert!(output.contains("0 violations") && !output.contains("none of 0 "));
    }
}

#[test]
fn a_majority_works_and_no_read_is_stale_while_hosts_are_cut_apart() {
    let short = [
        "postgresql --replicas 1 --faults link:primary-replica@replica,isolate:primary@third --seconds 2",
    ];
    let long = [
        "postgresql --replicas 1 --minutes 5",
        "postgresql --other-tool --minutes 5",
        "postgresql --lose-quorum",
        "postgresql --lose-quorum --other-tool --minutes 2",
        "mariadb --lose-quorum",
        "mariadb --lose-quorum --other-tool --minutes 2",
        "postgresql --minutes 10",
        "mariadb --replicas 1 --minutes 5",
        "mariadb --minutes 10",
    ];
    for arguments in depth(&short[..], &long) {
        let output = Run::start_command("partitions", SLED, arguments).wait(0);
        assert!(output.contains("\n0 violations"), "{output}");
    }
}

#[test]
fn no_acknowledged_write_is_lost_in_a_managed_domain() {
    let all = [
        "postgresql",
        "postgresql --version 16",
        "postgresql --version 17",
        "postgresql --version 18",
        "mariadb",
        "mariadb --version 11.8",
        "mysql --version 8.0",
        "mysql --version 8.4",
    ];
    for (servers, seed) in depth(&all[..1], &all).iter().zip(1..) {
        let arguments = format!("{servers} --seed {seed} --rounds {}", depth(1, 6));
        let output = Run::start_command("promotion", SQLITE, &arguments).wait(0);
        let (first_round, _) = output.split_once("whole and quiet").expect("a round");
        // MySQL may refuse a failover after a stall.
        assert!(first_round.contains("replaced after") || servers.starts_with("mysql"));
        assert!(first_round.contains("no replica reaches the primary"));
        assert!(!output.contains("the primary changed in 0 "));
        assert!(!output.contains("clients gave up 0 "));
    }
}

const ALL_REBUILDS: &str = "rebuild,rebuild-failover,rebuild-full,rebuild-filling,rebuild-withdrawn,rebuild-empty,rebuild-new-host,rebuild-all,rebuild-itself";

fn play(servers: &str, actions: &str) -> String {
    Run::start_command(
        "promotion",
        SQLITE,
        &format!("{servers} --actions {actions}"),
    )
    .wait(0)
}

#[test]
fn postgresql_is_rebuilt_by_a_base_backup_and_by_pgbackrest() {
    let actions = depth("rebuild-new-host,rebuild-empty", ALL_REBUILDS);
    play("postgresql", actions);
}

#[test]
fn mariadb_is_rebuilt_by_the_example_command() {
    play("mariadb", depth("rebuild", ALL_REBUILDS));
}

/// CI causes these faults on simulated servers, and some in the tests of the hosts' service.
mod long {
    use super::play;

    const BROKEN: &str = "broken-connection,broken-applier,broken-log,broken-log-itself,broken-fork,broken-writable,broken-identity";

    #[test]
    fn each_broken_standby_is_named_and_mended() {
        play("postgresql", &format!("{BROKEN},broken-fork-crashed"));
    }

    #[test]
    fn each_broken_replica_is_named_and_mended() {
        play("mariadb", BROKEN);
        play("mysql", BROKEN);
    }
}

#[test]
fn mysql_is_rebuilt_after_each_failover_without_an_operator() {
    let failovers = vec!["rebuild-itself"; depth(1, 10)].join(",");
    let new_host = depth("", "rebuild-new-host,");
    let output = play("mysql", &format!("{new_host}{failovers}"));
    assert!(output.contains("an operator had to rebuild 0 servers"));
    if depth(false, true) {
        play("mysql", ALL_REBUILDS);
    }
}

#[test]
fn a_cutover_with_a_fault_leaves_one_side_open_with_every_write() {
    let trials = depth("fence:kill-source", "");
    let output = Run::start_command("cutover", SQLITE, trials).wait(0);
    assert!(output.contains("the follower is reported as broken"));
}

#[test]
fn every_scenario_is_tested_and_documented() {
    let help = run(&[program().as_str(), "run", "--help"]);
    let scenarios: BTreeSet<&str> = help
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- ")?.split_once(": "))
        .map(|(scenario, _description)| scenario)
        .collect();
    assert_eq!(
        scenarios,
        ON_THREE_NODES
            .split(' ')
            .chain(ON_FIVE_NODES.split(' '))
            .chain([ALONE])
            .collect()
    );
}

#[test]
fn a_lost_write_ends_the_run_with_1() {
    let mut run = Run::start(SLED, "bridge");
    let output = wait_for("the first scenario", LIMIT, || {
        assert!(run.process.running(), "{}", run.process.output());
        Some(run.process.output()).filter(|output| output.contains("== bridge"))
    });
    // Pause the run, so that the acknowledged rows are deleted before the final check.
    run.process.signal(Signal::STOP);
    let host = output
        .lines()
        .find_map(|line| line.strip_prefix("node1 is at "))
        .expect("an address");
    wait_for("the rows to be deleted", LIMIT, || {
        admin::run_blocking(host, "DELETE FROM mysql_query_rules")
    });
    run.process.signal(Signal::CONT);
    for report in run.finish(1) {
        assert!(
            report.contains("FAILED: ") && report.contains("BROKEN: on node 1: Lost("),
            "{report}"
        );
    }
}

#[test]
fn the_partition_by_hand_works() {
    let _turn = TURN.lock();
    let programs = TempDir::new().unwrap();
    let grpcurl = std::env::var("QUORUMSQL_GRPCURL")
        .expect("QUORUMSQL_GRPCURL names grpcurl; deploy/test sets it");
    for (name, program) in [("quorumsql", binary()), ("grpcurl", grpcurl.into())] {
        std::os::unix::fs::symlink(program, programs.path().join(name)).unwrap();
    }
    // In namespaces of its own the standard ports are free, and all processes end with the shell.
    let output = Command::new("env")
        .args(environment(SLED))
        .args([
            "timeout",
            "--signal=KILL",
            "300",
            "unshare",
            "--net",
            "--pid",
            "--mount-proc",
            "--kill-child",
            "bash",
            "-ec",
        ])
        .arg(format!(
            "exec 2>&1; ip link set lo up; PATH={}:$PATH\n{BY_HAND}",
            programs.path().display()
        ))
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    println!("{printed}");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let mut rest = &*printed;
    for expected in [
        "node3:6035",
        "no quorum, 1 of 3 voters",
        "refused, as it should be",
        "| with a slow link",
        "| without node 1",
    ] {
        rest = rest
            .split_once(expected)
            .unwrap_or_else(|| panic!("not printed, or not in this order: {expected}"))
            .1;
    }
}

/// In the long profile only.
mod soak {
    use super::{Run, SLED};

    #[test]
    fn an_hour_with_all_features_loses_nothing_and_levels_off() {
        let [report, _] = Run::start(SLED, "--all-features --without cpu --minutes 60").finish(0);
        for invariant in ["all features work throughout", "resources level off"] {
            assert!(report.contains(invariant), "{report}");
        }
    }
}
