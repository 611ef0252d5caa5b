use super::Management::{Managing, TakenOver, Watching, Yielded};
use super::*;

fn server(port: u16) -> ServerAddress {
    ServerAddress {
        host: "db".into(),
        port,
    }
}

/// Looks once a second, and returns the first change with its second. Each phase has a length and
/// a letter for each server, of which the first is the writer: `.` free, `c` claimed, `w` watched,
/// `s` a stranger's claim, `x` stopped, `?` silent. A capital is a session
/// that has been idle since the phase began.
fn first_change(management: Management, phases: &[(u64, &str)]) -> Option<(u64, Management)> {
    first_change_of(Watch::new(management, Instant::now()), phases)
}

fn first_change_of(mut watch: Watch, phases: &[(u64, &str)]) -> Option<(u64, Management)> {
    let began = watch.began;
    let rounds = phases
        .iter()
        .flat_map(|&(length, letters)| (0..length).map(move |age| (age, letters)));
    (0..).zip(rounds).find_map(|(second, (age, letters))| {
        let look = |letter: char| {
            let mark = match letter.to_ascii_lowercase() {
                'c' => Mark::Claims,
                'w' => Mark::Watches,
                's' => Mark::Stranger,
                'x' => return Look::Stopped,
                '?' => return Look::Unknown,
                _ => return Look::Sessions(Vec::new()),
            };
            let idle = Duration::from_secs(if letter.is_uppercase() { age } else { 0 });
            Look::Sessions(vec![ForeignSession {
                mark,
                host: "spare".into(),
                idle,
            }])
        };
        let now = began + Duration::from_secs(second);
        watch.observe((1..).map(server).zip(letters.chars().map(look)), now);
        Some((second, watch.next(Some(&server(1)), now)?))
    })
}

#[test]
fn a_copy_yields_to_an_executor_that_returns_within_the_watch() {
    for (letters, second) in [("ccc", 12), ("..c", 12)] {
        assert_eq!(
            first_change(Watching, &[(12, "..."), (60, letters)]),
            Some((second, Yielded)),
            "{letters}"
        );
    }
    assert_eq!(
        first_change(Yielded, &[(60, "ccc"), (19, "..."), (60, "ccc")]),
        None
    );
}

#[test]
fn a_copy_manages_only_if_enough_servers_answer() {
    for letters in ["...", "?..", "xx.", "x.", "www"] {
        assert_eq!(
            first_change(Watching, &[(60, letters)]),
            Some((20, Managing)),
            "{letters}"
        );
    }
    for letters in ["??.", ".?", "x?.", "xxx"] {
        assert_eq!(first_change(Watching, &[(60, letters)]), None, "{letters}");
    }
    assert_eq!(
        first_change(Watching, &[(30, "???"), (60, "...")]),
        Some((50, Managing))
    );
}

#[test]
fn the_connections_of_a_dead_host_delay_no_recovery() {
    assert_eq!(
        first_change(Watching, &[(10, "CCC"), (60, "...")]),
        Some((20, Managing))
    );
    assert_eq!(
        first_change(Yielded, &[(30, "ccc"), (10, "CCC"), (60, "...")]),
        Some((50, Managing))
    );
}

#[test]
fn an_incumbent_yields_only_to_a_cluster_that_holds_the_domain() {
    for letters in ["www", "..c", "???", "xxx"] {
        assert_eq!(first_change(Managing, &[(10, letters)]), None, "{letters}");
    }
    for letters in ["c..", ".cc", "?.c"] {
        assert_eq!(
            first_change(TakenOver, &[(1, letters)]),
            Some((0, Yielded)),
            "{letters}"
        );
    }
}

#[test]
fn a_strangers_claim_stops_only_a_cluster_that_has_not_begun() {
    let newcomer = |phases| first_change_of(Watch::of_newcomer(Instant::now()), phases);
    assert_eq!(newcomer(&[(1, "..s")]), Some((0, Yielded)));
    assert_eq!(newcomer(&[(5, "???"), (1, "sss")]), Some((5, Yielded)));
    assert_eq!(newcomer(&[(1, "..."), (60, "sss")]), None);
    for running in [Managing, TakenOver] {
        assert_eq!(first_change(running, &[(60, "sss")]), None);
    }
    // The stranger would manage too when it is back.
    assert_eq!(first_change(Yielded, &[(1, "sss"), (60, "...")]), None);
}
