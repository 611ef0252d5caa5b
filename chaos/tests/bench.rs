//! Parts of `quorumsql-chaos bench`, on real servers. All but the test of the scripted fleet run only
//! with `--long`.

use quorumsql_harness::cluster::{SLOW_TIMINGS, built};
use quorumsql_harness::process::run;

/// Cargo tells tests of no example.
fn program() -> String {
    let program = built("examples/quorumsql-chaos").expect("deploy/test builds the program");
    program.display().to_string()
}

/// Runs the program with slow timings of Raft, and returns its tables.
fn run_patiently(arguments: &str) -> String {
    run_with(arguments.split(' '))
}

/// Like [`run_patiently`], for arguments that may have blanks.
fn run_with<'a>(arguments: impl Iterator<Item = &'a str>) -> String {
    let output = std::process::Command::new(program())
        .args(arguments)
        .envs(SLOW_TIMINGS)
        // Cargo's variable would make the program build a node.
        .env_remove("CARGO")
        .output()
        .expect("the program starts");
    let [printed, progress] =
        [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    println!("{progress}{printed}");
    assert!(output.status.success());
    printed.into_owned()
}

/// The figures of a column in all tables, from the rows that have each of `labels` as a cell.
fn figures(output: &str, labels: &[&str], column: &str) -> Vec<f64> {
    let mut found = Vec::new();
    for table in output.split("\n\n") {
        let mut rows = (table.lines()).map(|line| Vec::from_iter(line.split('|').map(str::trim)));
        let heads = rows.next().unwrap_or_default();
        if let Some(place) = heads.iter().position(|head| *head == column) {
            let rows = rows.filter(|cells| labels.iter().all(|label| cells.contains(label)));
            found.extend(rows.flat_map(|cells| cells[place].replace(',', "").parse::<f64>()));
        }
    }
    found
}

#[test]
fn every_shape_is_timed() {
    let output = run_patiently(
        "bench shapes --cost time --clients 2 --rounds 2 --seconds 0.5 --without io_uring",
    );
    // PostgreSQL has six shapes that MySQL lacks.
    assert_eq!(figures(&output, &["node, epoll"], "CPU, µs").len(), 20 + 14);
}

#[test]
fn a_longer_statement_counts_more_instructions() {
    let output =
        run_patiently("bench shapes --cost instructions --shapes point,insert --protocol pgsql");
    let counts = figures(&output, &[], "Instructions");
    assert!(1000.0 < counts[0] && counts[0] < counts[1], "{counts:?}");
}

#[test]
fn point_selects_are_timed_beside_restores_and_exports() {
    let output = run_patiently("bench bulk --rounds 2 --without io_uring");
    assert_eq!(figures(&output, &["node, epoll"], "p99, ms").len(), 2 * 4);
    assert_eq!(
        figures(&output, &["node, epoll"], "One run, s").len(),
        2 * 3
    );
}

#[test]
fn capped_replicas_serve_no_read_that_is_too_stale_for_its_level() {
    let output = run_patiently("bench replicas --reads sums --clients 4 --rounds 2");
    for (level, column) in [
        ("strong", "Stale, other session"),
        ("strong", "Stale, same session"),
        ("session", "Stale, same session"),
    ] {
        assert_eq!(figures(&output, &[level], column), [0.0; 4], "{level}");
    }
    assert!(!output.contains("cannot remove"));
}

#[test]
fn the_servers_costs_are_counted_for_each_way() {
    let output = run_patiently("bench server-costs --transactions 160 --rounds 2");
    assert_eq!(figures(&output, &[], "Server's CPU, ms").len(), 5 * 3);
    let audited = |way, column| figures(&output, &["160 rows, audit trigger", way], column)[0];
    assert_eq!([audited("direct", "Statements")], [160.0]);
    assert!(audited("node", "Statements") > 160.0);
    assert!(audited("PgBouncer", "Logins") < audited("direct", "Logins"));
}

#[test]
fn plan_reuse_is_measured_for_each_way() {
    let output = run_patiently("bench plans --seconds 0.2 --rounds 2");
    assert_eq!(figures(&output, &[], "Server's CPU, µs").len(), 3 * 3 * 4);
}

#[test]
fn transactions_are_measured_in_each_cell_and_through_a_further_pooler() {
    let config = tempfile::NamedTempFile::new().unwrap();
    let relay = "listen sql\n bind \"127.0.0.1:$PORT\"\n server only \"127.0.0.1:$SERVER\"\n";
    std::fs::write(&config, relay).unwrap();
    let pooler = format!(
        "--pooler=relay=haproxy -db -n 100 -f {}",
        config.path().display()
    );
    let arguments = "bench transactions --seconds 0.5 --rounds 2".split(' ');
    let output = run_with(arguments.chain([&*pooler]));
    for way in ["PgBouncer", "relay", "node"] {
        assert_eq!(
            figures(&output, &[way], "Server's CPU, µs").len(),
            8,
            "{way}"
        );
    }
    assert_eq!(figures(&output, &["node", "PgBouncer"], "Rounds"), [2.0; 8]);
}

#[test]
fn pipelining_is_measured_in_each_cell() {
    let output = run_patiently("bench pipelining --seconds 0.2 --rounds 2");
    assert_eq!(figures(&output, &["node"], "Pipelined, %").len(), 2 * 6);
    assert_eq!(
        figures(&output, &["node, off"], "Pipelined, %"),
        [0.0; 2 * 6]
    );
}

#[test]
fn a_crowd_stays_through_loads_a_promotion_and_restarts() {
    let arguments = "bench idle-crowd --nodes 3 --node-clients 200 --seconds 0.1 --patience 120";
    let printed = run_patiently(arguments);
    assert!(printed.contains("All conditions hold"));
    assert!(printed.contains("### 600 clients on 3 nodes"));
}

#[test]
fn a_scripted_fleet_answers_the_monitor_and_fails_over() {
    let output = run_patiently(
        "bench fleet --fleet-servers 20 --managed-domains 0 --failovers 1 --seconds 0.1",
    );
    for column in [
        "at rest, % of a core",
        "RSS, MiB",
        "/metrics, ms",
        "one pair, s",
        "all pairs, s",
    ] {
        assert_eq!(figures(&output, &["20"], column).len(), 1, "{column}");
    }
    // A new statement of the monitor needs an answer in chaos/bench/src/fleet/servers.
    assert!(!output.contains("could not serve"));
}

#[test]
fn the_cutover_benchmark_goes_there_and_back_with_both_sizes() {
    let output = run_patiently("bench cutover --failovers 1");
    // The last columns count errors and lost writes.
    assert_eq!(output.replace(' ', "").matches("|0|0|\n").count(), 4);
}

#[test]
fn the_split_benchmark_sees_reads_on_replicas_and_what_they_cost_the_writer() {
    let program = program();
    let arguments = "bench split --clients 2 --delays 500 --rounds 2 --seconds 1".split(' ');
    let output = run(&Vec::from_iter([&*program].into_iter().chain(arguments)));
    println!("{output}");
    // The figures of a column in the rows of one way, for both protocols.
    let figures = |way: &str, column: &str| -> [f64; 2] {
        let figures = figures(&output, &[way], column);
        figures.try_into().expect("a figure for each protocol")
    };
    for share in figures("`eventual`", "Reads on the replica, %") {
        assert!(share > 90.0, "{share}");
    }
    for micros in figures("`strong`", "Added CPU, µs") {
        assert!(micros > 0.0, "{micros}");
    }
    assert_eq!(output.matches("The relay added").count(), 2);
}
