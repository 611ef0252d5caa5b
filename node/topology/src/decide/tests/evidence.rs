//! The evidence that stops writes or lets them continue, and the alerts about that evidence.

use super::{AlertKind, Flavour, Phase, Stage, address, command, request};

const FAILED_OVER: &str = "move writer_down: a offline writer_down*, b writer follow_database";

#[test]
fn a_cleared_position_is_judged_by_what_came_before() {
    const MOVED: &str = "move follow_database: a quarantined diverged, b writer follow_database";
    for script in [
        // The binary log still has the transactions, or shows that they never came
        format!("a down at=9, b rw at=? logged=9 => {FAILED_OVER}"),
        "a down at=9, b rw at=? logged=8 => !no_writable_server !stale_data".into(),
        // The replica kept up, and applied the rest between two checks
        format!("a ro at=9, b rw at=? => {MOVED}"),
        // The replica was stopped, or made no progress
        "a at=9, b applying=0 =>
         a ro, b rw at=? => !no_writable_server !stale_data"
            .into(),
        "a at=9 =>
         =>
         a ro, b rw at=? => !no_writable_server !stale_data"
            .into(),
        // The replica was catching up: a switchover waits for that, a failover may not
        format!(
            "a at=9 =>
             b at=6 =>
             a ro, b rw at=? => {MOVED}"
        ),
        "a at=9 =>
         b at=6 =>
         a down, b rw at=? => !no_writable_server !stale_data"
            .into(),
        // The replica came back from a restart without its data
        "b down =>
         a down, b up rw at=? => !no_writable_server !stale_data"
            .into(),
        // The position was cleared long before the writer stopped
        "b at=? =>
         set later=1 =>
         a down, b rw => !no_writable_server !stale_data"
            .into(),
    ] {
        Stage::open(Flavour::Mysql).play(&script);
    }
}

#[test]
fn a_commit_that_waits_for_its_replica_is_not_missed() {
    for script in [
        format!(
            "a at=6 acked=5 =>
             a down, b rw => {FAILED_OVER}"
        ),
        "a at=7 acked=6 =>
         a down, b rw => !no_writable_server !stale_data"
            .into(),
    ] {
        Stage::open(Flavour::Mysql).play(&script);
    }
}

#[test]
fn a_former_primary_rejoins_a_quiet_database_on_its_timeline_only() {
    Stage::open(Flavour::Pgsql).play(&format!(
        "a down, b rw timeline=2, c from=b timeline=2 => {FAILED_OVER}
         a up ro from=b => quarantine diverged: a quarantined diverged*
         a timeline=2 => place follow_database: a reader follow_database
         b down, a rw timeline=3 => move writer_down: a writer follow_database, b offline writer_down*"
    ));
}

#[test]
fn only_a_writer_that_fails_counts_against_the_budget() {
    for (flavour, given, openings) in [
        (Flavour::Mysql, "a ro, b rw", 0),
        (Flavour::Mysql, "a ro down, b rw", 0),
        (Flavour::Mysql, "a votes=sss shut_down, b rw", 0),
        (Flavour::Mysql, "a down, b rw", 1),
        (Flavour::Pgsql, "a down shut_down, b rw timeline=2", 0),
        (Flavour::Pgsql, "a down, b rw timeline=2", 1),
        (Flavour::Galera, "a maintenance", 0),
        (Flavour::Galera, "a desync", 1),
        (Flavour::Group, "a ro primary=0, b rw", 0),
        (Flavour::Group, "a ro member=error, b rw", 1),
    ] {
        let mut stage = Stage::open(flavour);
        assert!(stage.step(given).contains("b writer"), "{given}");
        assert_eq!(stage.openings, openings, "{given}");
    }
}

#[test]
fn a_local_override_is_evidence() {
    const HELD: &str = "b rw overridden=100, c from=- => close operator: a quarantined two_writable*, \
        b reader two_writable !no_writable_server !ambiguous_writer !two_writable";
    for script in [
        // The hold outlasts the override and the leader, and ends with the old primary's writes
        format!(
            "{HELD}
             b overridden=000, set new_holder => !no_writable_server !ambiguous_writer !two_writable
             a ro from=b => open follow_database: a reader follow_database, b writer follow_database"
        ),
        // The old primary is not opened when the named server is lost
        format!(
            "{HELD}
             b down overridden=000 => !no_writable_server !two_writable"
        ),
        format!(
            "{HELD}
             FORCE b => open operator: b writer operator !two_writable"
        ),
        // With one writable server there is nothing to wait for
        "a down, b rw overridden=100 => move operator: a offline writer_down*, b writer follow_database"
            .into(),
        // An override that names the writer, or a server that took no writes
        "ab overridden=100 =>".into(),
    ] {
        Stage::open(Flavour::Mysql).play(&script);
    }
}

#[test]
fn a_replica_that_is_dead_stopped_or_mistyped_raises_an_alert() {
    for (flavour, fault, alert) in [
        (Flavour::Mysql, "c down", "!replica_down"),
        (Flavour::Mysql, "c votes=nnn", "!replica_down"),
        (Flavour::Mysql, "c applying=0", "!replica_stopped"),
        (Flavour::Pgsql, "c from=-", "!replica_stopped"),
        (Flavour::Galera, "c down", "!replica_down"),
        // No alert for planned work, for replication that the monitor may not see, or on shared
        // storage
        (Flavour::Mysql, "c down downtime", ""),
        (Flavour::Mysql, "c down offline_soft", ""),
        (Flavour::Mysql, "c from=?", ""),
        (Flavour::Mysql, "abc at=? from=-", ""),
    ] {
        let mut stage = Stage::open(flavour);
        assert!(!stage.step(fault).contains('!'), "{fault}");
        assert_eq!(stage.step("set later=2"), alert, "{fault}");
    }
}

#[test]
fn stale_data_gives_both_positions() {
    let mut stage = Stage::open(Flavour::Mysql);
    stage.step("a down at=9, b rw");
    let mut alerts = stage.plan().alerts.into_iter();
    let alert = alerts.find(|alert| alert.kind == AlertKind::StaleData);
    let ask = |text| {
        let Stage {
            domain,
            state,
            memory,
            ..
        } = &stage;
        request(
            domain,
            state,
            &stage.survey(),
            memory,
            &command(text).unwrap(),
        )
    };
    for text in [
        alert.unwrap().text,
        ask("PROMOTE b").unwrap_err().text,
        ask("FORCE b").unwrap().summary,
    ] {
        assert!(text.contains("had 0-1-9, b:1 has 0-1-5"), "{text}");
    }
}

#[test]
fn a_restored_cluster_opens_no_writer_that_may_have_been_replaced() {
    let restored = |flavour, servers: &str| {
        let mut stage = Stage::open(flavour);
        let first = stage.step(&format!("set restored new_holder, {servers}"));
        assert!(first.contains("!ambiguous_writer"), "{servers}: {first}");
        (0..5).for_each(|_| assert!(stage.step("").starts_with('!')));
        assert_eq!(stage.state.phase, Phase::Closed);
        stage
    };
    let opens = |mut stage: Stage, change: &str, writer: &str| {
        stage.step(change);
        assert_eq!(stage.state.phase, Phase::Open, "{change}");
        assert!(stage.state.writers().eq([&address(writer)]), "{change}");
    };
    let both = restored(Flavour::Mysql, "b rw, c from=b");
    opens(both.clone(), "a ro", "b");
    opens(both.clone(), "FORCE b", "b");
    opens(both.clone(), "FORCE a", "a");
    both.play("PROMOTE a => refused two_writable");
    let promoted = restored(Flavour::Pgsql, "b rw timeline=2");
    opens(promoted, "c from=b timeline=2", "b");
    // A replica may have been cut off together with a former primary.
    restored(Flavour::Pgsql, "b down");
    restored(Flavour::Mysql, "b from=- at=9");
    // The backup's primary may be the present one again.
    opens(
        restored(Flavour::Mysql, "a down, b rw, c from=b"),
        "FORCE b",
        "b",
    );
    // The replicas may have left for a server that the backup does not list.
    opens(
        restored(Flavour::Mysql, "b from=-, c from=-"),
        "FORCE a",
        "a",
    );
    opens(
        restored(Flavour::Mysql, "set delete=b delete=c"),
        "FORCE a",
        "a",
    );
    let silent = restored(Flavour::Mysql, "b down");
    opens(silent.clone(), "b up", "a");
    let mut given_up = silent;
    given_up.step("QUARANTINE b");
    opens(given_up, "", "a");
    restored(Flavour::Mysql, "b from=- at=9, c from=b");
    opens(Stage::open(Flavour::Pgsql), "set restored", "a");
}

#[test]
fn a_former_primary_that_is_listed_again_is_not_opened() {
    for command in ["", "QUARANTINE a"] {
        let mut stage = Stage::open(Flavour::Mysql).play(&format!("a down, b rw => {FAILED_OVER}"));
        stage.step(command);
        let members = stage.domain.members.clone();
        stage.step("set delete=a");
        stage.domain.members = members;
        for change in ["a up, b down", "", "", "", ""] {
            stage.step(change);
            assert!(stage.state.roles[&address("a")].latched, "{command}");
        }
    }
}

#[test]
fn a_restored_cluster_is_closed_until_its_writer_answers() {
    let stage = Stage::open(Flavour::Mysql).play("set restored new_holder, a votes=??? =>");
    assert_eq!(stage.state.phase, Phase::Closed);
    let confirmed = stage.clone().play("a up => place configured:");
    assert_eq!(confirmed.state.phase, Phase::Open);
    let mut replaced = stage;
    replaced.step("a down, b rw");
    assert_eq!(replaced.state.phase, Phase::Closed);
}
