//! Tests the whole monitor except its connections, on paused time, against scripted servers.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumsql_config::{HostgroupId, Protocol, ServerAddress};
use quorumsql_runtime::{MonitorSettings, RoleCheck, Target, Targets};
use quorumsql_servers::pool::{ConnectError, Fault, ServerError};
use quorumsql_topology::{
    CheckType, DomainId, GroupFacts, MysqlFacts, Observation, ServerFacts, ServerId, Vote,
};
use tokio::sync::watch;
use tokio::time::{Instant, advance, sleep};

use crate::Monitor;
use crate::board::Board;
use crate::check::{Cause, Check, CheckAnswer, Failure};
use crate::phase::Phase;
use crate::rounds::{self, Probe, Rounds};
use crate::task::AbortOnDrop;

const SECOND: Duration = Duration::from_secs(1);

fn targets(all: impl IntoIterator<Item = Target>) -> Arc<Targets> {
    Arc::new(
        all.into_iter()
            .map(|target| (target.server.clone(), Arc::new(target)))
            .collect(),
    )
}

#[derive(Clone)]
enum Reply {
    Says(ServerFacts),
    Fails(Failure),
    Silence,
    Panic,
}

fn read_only(flag: impl Into<Option<bool>>) -> Reply {
    Reply::Says(ServerFacts::Mysql(MysqlFacts {
        read_only: flag.into(),
        ..MysqlFacts::default()
    }))
}

fn socket(error: impl Into<io::Error>) -> Reply {
    Reply::Fails(ConnectError::Io(error.into()).into())
}

fn error(code: u16, sqlstate: &[u8; 5]) -> Reply {
    let error = ServerError {
        code,
        sqlstate: *sqlstate,
        message: "no".into(),
        raw: Vec::new(),
    };
    Reply::Fails(
        ConnectError::Server {
            error,
            fault: Fault::Server,
        }
        .into(),
    )
}

#[derive(Default)]
struct Script {
    /// The reply for each role check; the last reply repeats.
    replies: VecDeque<Reply>,
    /// `None` = the lag check hangs.
    lag: Option<u64>,
    /// The time that a pause of the node adds to each ping.
    pause: Duration,
    role_checks: usize,
    closes: usize,
}

impl Probe for Arc<Mutex<Script>> {
    async fn ask(&mut self, check: Check, _: Cause, _: Instant) -> Result<CheckAnswer, Failure> {
        let (reply, lag) = {
            let mut script = self.lock();
            let is_role = matches!(check, Check::Role(_));
            script.role_checks += usize::from(is_role);
            (
                if is_role && script.replies.len() > 1 {
                    script.replies.pop_front()
                } else {
                    script.replies.front().cloned()
                },
                script.lag,
            )
        };
        match (reply.expect("a reply"), check, lag) {
            (Reply::Silence, ..) | (_, Check::Lag, None) => std::future::pending().await,
            (Reply::Panic, ..) => panic!("on purpose"),
            (Reply::Fails(failure), ..) => Err(failure),
            (Reply::Says(facts), Check::Role(_), _) => Ok(CheckAnswer::Role(facts, None)),
            (_, Check::Ping, _) => Ok(CheckAnswer::Ping(
                Duration::from_micros(700) + self.lock().pause,
            )),
            (_, Check::Lag, lag) => Ok(CheckAnswer::Lag(lag)),
            (_, Check::Connect, _) => Ok(CheckAnswer::Connected),
        }
    }

    fn close(&mut self) {
        self.lock().closes += 1;
    }
}

/// A node's monitor with one domain, whose first server is writable. Servers are numbered by their ports.
struct Node {
    monitor: Monitor,
    servers: Vec<(ServerId, Arc<Mutex<Script>>)>,
    _targets: watch::Sender<Arc<Targets>>,
}

impl Node {
    async fn start(hosts: &[&str], variables: &[(&str, &str)]) -> Self {
        let node = Self::with_role(
            hosts,
            variables,
            Some(RoleCheck::ReadOnly(CheckType::ReadOnly)),
        );
        sleep(SECOND * 5 / 4).await;
        node
    }

    fn with_role(hosts: &[&str], variables: &[(&str, &str)], role: Option<RoleCheck>) -> Self {
        let server = |(port, host): (u16, &&str)| {
            let script = Script {
                replies: [read_only(port != 0)].into(),
                lag: Some(0),
                ..Script::default()
            };
            (
                (
                    Protocol::Mysql,
                    ServerAddress {
                        host: (*host).into(),
                        port,
                    },
                ),
                Arc::new(Mutex::new(script)),
            )
        };
        let servers: Vec<_> = (0..).zip(hosts).map(server).collect();
        let domains = Vec::from_iter(role.map(|_| DomainId {
            protocol: Protocol::Mysql,
            writer: HostgroupId(10),
        }));
        let plain = servers.iter().map(|(server, _)| {
            Target::new(server.clone(), MonitorSettings::with(variables).into())
        });
        let targets = watch::Sender::new(targets(plain.map(|target| Target {
            domains: domains.clone(),
            role,
            lag: true,
            ..target
        })));
        let scripts = servers.clone();
        let script = move |rounds: Rounds| {
            let script = Arc::clone(&scripts[usize::from(rounds.target.server.1.port)].1);
            AbortOnDrop::spawn(rounds::run(rounds, move || Arc::clone(&script)))
        };
        let board = (Arc::new(Board::new()), AbortOnDrop::spawn(async {}));
        Self {
            monitor: Monitor::start_with(
                targets.subscribe(),
                board,
                Phase::at(Duration::ZERO),
                script,
            )
            .0,
            servers,
            _targets: targets,
        }
    }

    fn script(&self, server: usize, replies: impl Into<VecDeque<Reply>>) {
        self.servers[server].1.lock().replies = replies.into();
    }

    fn sees(&self, server: usize) -> Observation {
        self.monitor
            .observation(&self.servers[server].0)
            .expect("it has been probed")
    }

    /// The first server's observation at the next report.
    async fn report(&self) -> Observation {
        self.monitor
            .reports()
            .recv()
            .await
            .expect("the monitor runs");
        self.sees(0)
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_cannot_keep_up_blames_no_server_until_it_can() {
    let node = Node::start(&["db", "db"], &[]).await;
    node.script(0, [Reply::Silence]);
    for _ in 0..100 {
        node.monitor.board.note_overload(Instant::now());
        sleep(SECOND / 2).await;
    }
    let seen = node.sees(0);
    assert!(node.monitor.is_behind());
    assert_eq!((seen.vote, seen.local.unreachable), (Vote::Abstain, None));
    sleep(SECOND * 20).await;
    assert!(!node.monitor.is_behind());
    assert_eq!(node.sees(0).vote, Vote::DownSilent);
}

#[tokio::test(start_paused = true)]
async fn votes_follow_from_the_last_probes() {
    use Vote::*;
    let refused = || socket(ErrorKind::ConnectionRefused);
    let denials = [
        (1045, b"28000"),
        (1142, b"42000"),
        (1227, b"42000"),
        (1040, b"08004"),
        (0, b"28P01"),
        (0, b"53300"),
        (1129, b"HY000"),
    ];
    let cases = [
        (vec![read_only(None)], vec![Up]),
        (vec![Reply::Silence], vec![Suspect, Suspect, DownSilent]),
        (
            vec![socket(ErrorKind::HostUnreachable)],
            vec![Suspect, Suspect, DownSilent],
        ),
        (vec![refused()], vec![Suspect, DownRefused]),
        (vec![Reply::Silence, read_only(true)], vec![Suspect, Up]),
        (
            vec![refused(), read_only(true), refused()],
            vec![Suspect, Up, Suspect, DownRefused],
        ),
        (vec![error(0, b"57P03")], vec![Starting]),
        (vec![error(1053, b"08S01")], vec![Starting]),
        (
            vec![socket(io::Error::other(
                "failed to lookup address information",
            ))],
            vec![Abstain],
        ),
        (vec![socket(rustix::io::Errno::MFILE)], vec![Abstain]),
    ];
    for (replies, votes) in cases
        .into_iter()
        .chain(denials.map(|(code, state)| (vec![error(code, state)], vec![UpUnknown; 2])))
    {
        let node = Node::start(&["a"], &[]).await;
        // Make the server a reader and let the search for a writer end, so that the search adds no
        // probes.
        node.script(0, [read_only(true)]);
        sleep(SECOND * 100).await;
        node.script(0, replies);
        for vote in &votes {
            let seen = node.report().await;
            assert_eq!(
                (
                    seen.vote,
                    seen.local.unreachable.is_some(),
                    seen.facts.is_some()
                ),
                (*vote, vote.is_down(), true),
                "{votes:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_bars_new_connections_keeps_the_open_ones() {
    for barred in [error(1129, b"HY000"), socket(ErrorKind::InvalidData)] {
        let node = Node::start(&["a"], &[]).await;
        node.script(0, [barred.clone()]);
        sleep(SECOND * 100).await;
        let seen = node.sees(0);
        assert_eq!((seen.vote, seen.local.unreachable), (Vote::UpUnknown, None));

        // No connection outlasts a restart of the server.
        let refused = socket(ErrorKind::ConnectionRefused);
        node.script(0, [refused.clone(), refused, barred]);
        sleep(SECOND * 100).await;
        assert!(node.sees(0).local.unreachable.is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn a_pause_of_the_node_is_no_latency_of_the_server() {
    let node = Node::start(&["a"], &[]).await;
    node.servers[0].1.lock().pause = SECOND * 5;
    sleep(SECOND * 100).await;
    assert_eq!(node.sees(0).local.latency_us, 700);
}

#[tokio::test(start_paused = true)]
async fn checks_go_on_after_a_panic() {
    let node = Node::start(&["a"], &[]).await;
    let refused = socket(ErrorKind::ConnectionRefused);
    node.script(
        0,
        [refused.clone(), refused, Reply::Panic, read_only(false)],
    );
    sleep(SECOND * 100).await;
    let seen = node.sees(0);
    assert_eq!((seen.vote, seen.local.unreachable), (Vote::Up, None));
}

#[tokio::test(start_paused = true)]
async fn read_only_max_timeout_count_says_when_a_silent_server_is_down() {
    for count in [1, 5] {
        let node = Node::start(
            &["a"],
            &[("read_only_max_timeout_count", &count.to_string())],
        )
        .await;
        node.script(0, [read_only(true)]);
        sleep(SECOND * 100).await;
        node.script(0, [Reply::Silence]);
        let asked = || node.servers[0].1.lock().role_checks;
        let before = asked();
        let mut unanswered = 0;
        while !node.sees(0).vote.is_down() {
            unanswered = asked() - before;
            sleep(SECOND / 10).await;
        }
        assert_eq!(
            (unanswered, node.sees(0).local.unreachable.is_some()),
            (count, true)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_runs_late_abstains_until_it_has_probed_again() {
    let hour = "3600000";
    let node = Node::start(
        &["a"],
        &[
            ("ping_interval", hour),
            ("replication_lag_interval", hour),
            ("connect_interval", hour),
        ],
    )
    .await;
    let (seen, ()) = tokio::join!(node.report(), advance(SECOND * 3));
    assert_eq!(
        (seen.vote, seen.local.unreachable, node.monitor.stats().late),
        (Vote::Abstain, None, 1)
    );
    assert_eq!(
        (node.report().await.vote, node.monitor.stats().late),
        (Vote::Up, 1)
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_that_reaches_no_host_abstains_for_all() {
    let node = Node::start(&["a", "a", "b", "c"], &[]).await;
    let votes = || [0, 1, 2, 3].map(|server| node.sees(server).vote);
    (0..4).for_each(|server| node.script(server, [Reply::Silence]));
    sleep(SECOND * 10).await;
    assert_eq!(votes(), [Vote::Abstain; 4]);
    assert!(node.sees(0).local.unreachable.is_some());
    // The probes that timed out while the node was cut off do not count against the other servers.
    node.script(3, [read_only(true)]);
    node.report().await;
    assert_eq!(
        votes(),
        [Vote::Suspect, Vote::Suspect, Vote::Suspect, Vote::Up]
    );
    sleep(SECOND * 10).await;
    assert_eq!(
        votes(),
        [
            Vote::DownSilent,
            Vote::DownSilent,
            Vote::DownSilent,
            Vote::Up
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn lag_counts_when_so_many_readings_in_a_row_are_over_the_limit() {
    let node = Node::start(&["a"], &[("replication_lag_count", "3")]).await;
    // The reading before the last is a failed check.
    for (lag, lags) in [5, 5, 1, 5, 5]
        .map(|lag| (Some(lag), false))
        .into_iter()
        .chain([(Some(5), true), (None, true), (Some(2), false)])
    {
        node.servers[0].1.lock().lag = lag;
        sleep(SECOND * 10).await;
        assert_eq!(node.sees(0).local.lags(2, 60), lags, "{lag:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_of_three_nodes_sees_a_change_within_a_third_of_the_interval() {
    let start = || Node::start(&["a", "b"], &[]);
    let nodes: [Node; 3] = tokio::join!(start(), start(), start()).into();
    nodes
        .iter()
        .enumerate()
        .for_each(|(rank, node)| node.monitor.set_rank(rank, 3));
    let mut times = Vec::new();
    for run in 0..1000 {
        sleep(SECOND * 2 + Duration::from_millis(run * 617 % 1000)).await;
        nodes
            .iter()
            .for_each(|node| node.script(1, [read_only(run % 2 == 1)]));
        let flipped = Instant::now();
        tokio::select! { _ = nodes[0].report() => {} _ = nodes[1].report() => {} _ = nodes[2].report() => {} }
        times.push(flipped.elapsed().as_millis());
    }
    let mean = times.iter().sum::<u128>() / 1000;
    let longest = times.into_iter().max();
    assert!(mean < 200 && longest < Some(350), "{mean} {longest:?}");
}

#[tokio::test(start_paused = true)]
async fn new_facts_are_confirmed_on_a_second_connection_and_the_next_writer_is_searched_for() {
    let node = Node::start(&["a", "b"], &[("read_only_interval", "3600000")]).await;
    let round = node.sees(0).round;
    let closes = node.servers[0].1.lock().closes;
    node.script(0, [read_only(true)]);
    node.monitor.probe_now(&node.servers[0].0);
    assert!(!node.report().await.confirmed && node.servers[0].1.lock().closes == closes + 1);
    sleep(SECOND * 25).await;
    assert_eq!((node.sees(0).confirmed, node.sees(0).round), (true, round));
    node.script(1, [read_only(false)]);
    sleep(SECOND / 4).await;
    assert_eq!(
        node.sees(1).fresh_facts().and_then(ServerFacts::read_only),
        Some(false)
    );
    let checks = node.servers[0].1.lock().role_checks;
    sleep(SECOND * 10).await;
    assert_eq!(
        node.servers[0].1.lock().role_checks,
        checks,
        "the search is over"
    );
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_requests_causes_twenty_probes_a_second() {
    let node = Node::start(&["a"], &[]).await;
    node.servers[0].1.lock().role_checks = 0;
    for _ in 0..1000 {
        node.monitor.probe_now(&node.servers[0].0);
        sleep(SECOND / 1000).await;
    }
    let checks = node.servers[0].1.lock().role_checks;
    assert!((20..=22).contains(&checks), "{checks}");
}

#[tokio::test(start_paused = true)]
async fn a_lag_check_that_hangs_does_not_stop_the_role_check() {
    let node = Node::start(
        &["a"],
        &[
            ("replication_lag_timeout", "600000"),
            ("replication_lag_interval", "100"),
        ],
    )
    .await;
    node.servers[0].1.lock().lag = None;
    for _ in 0..300 {
        sleep(SECOND / 10).await;
        assert_eq!(node.sees(0).vote, Vote::Up);
    }
    assert!(
        node.sees(0)
            .error
            .is_some_and(|error| error.contains("lag: timeout"))
    );
}

#[tokio::test(start_paused = true)]
async fn a_shunned_server_has_its_current_reason() {
    let node = Node::with_role(&["a"], &[("ping_interval", "1000")], None);
    sleep(SECOND / 20).await;
    for (reply, seconds, expected) in [
        (socket(ErrorKind::ConnectionRefused), 4, "refused"),
        (socket(ErrorKind::HostUnreachable), 2, "unreachable"),
        (read_only(true), 2, "answers again"),
    ] {
        node.script(0, [reply]);
        sleep(SECOND * seconds).await;
        let reason = node.sees(0).local.unreachable.expect("a shunned server");
        assert!(reason.contains(expected), "{reason}");
    }
}

#[tokio::test(start_paused = true)]
async fn missed_pings_shun_a_server_for_the_recovery_time() {
    let node = Node::with_role(&["a"], &[("ping_interval", "1000")], None);
    let up = read_only(true);
    let down = socket(ErrorKind::ConnectionRefused);
    node.script(0, [down.clone()]);
    sleep(SECOND / 20).await;
    assert!(
        node.sees(0).local.unreachable.is_some(),
        "nothing good is known of it"
    );
    let denied = error(1045, b"28000");
    for (step, (reply, seconds, shunned)) in [
        (&up, 1, false),
        (&down, 2, false),
        (&denied, 5, false),
        (&down, 2, false),
        (&down, 1, true),
        (&up, 9, true),
        (&up, 1, false),
    ]
    .into_iter()
    .enumerate()
    {
        node.script(0, [reply.clone()]);
        sleep(SECOND * seconds).await;
        assert_eq!(
            node.sees(0).local.unreachable.is_some(),
            shunned,
            "step {step}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_applier_queue_counts_after_three_rounds_and_after_six_on_read_only_members() {
    let node = Node::with_role(&["a"], &[], Some(RoleCheck::Group));
    sleep(SECOND / 20).await;
    for (read_only, rounds, expected) in [
        (true, 2, [0, 0]),
        (true, 1, [9, 0]),
        (true, 3, [9, 9]),
        (false, 1, [0, 0]),
    ] {
        node.script(
            0,
            [Reply::Says(ServerFacts::Group(GroupFacts {
                read_only,
                applier_queue: 9,
                ..GroupFacts::default()
            }))],
        );
        sleep(SECOND * 5 * rounds).await;
        assert_eq!(node.sees(0).local.applier_queue, expected);
    }
}
