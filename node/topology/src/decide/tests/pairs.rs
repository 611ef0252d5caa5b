//! Asynchronous pairs.

use super::{Flavour, Stage, Witness, address};

#[test]
fn the_first_writer_of_a_pair() {
    for script in [
        // The only writable server is opened
        "a ro, b rw => open follow_database: a reader follow_database, b writer follow_database, c reader configured",
        // Of several writable servers: the source of the others; else the configured writer
        "a from=b, b rw => open follow_database: a quarantined two_writable, b writer follow_database, c reader configured !two_writable",
        // However heavy a writable reader is
        "b rw weight=9, c from=- => open follow_database: a writer follow_database, b quarantined two_writable, c reader configured \
            !two_writable",
        // A server without a verdict is waited for, but not for ever
        "c votes=??? =>
         set later=5 => open follow_database: a writer follow_database, b reader configured, c reader configured",
        // A writable replica does not replace a configured writer that locks the monitor out
        "a votes=lll, b rw => !up_unknown
         set later=60 => !up_unknown
         QUARANTINE b => open operator: a writer configured, b quarantined operator*, c reader configured !up_unknown",
    ] {
        Stage::new(Flavour::Mysql).play(script);
    }
}

#[test]
fn mysql_pairs() {
    for script in [
        // A switchover; the old writer reads once it replicates
        "=>
         a ro, b rw => move follow_database: a quarantined diverged, b writer follow_database
         a from=b => place follow_database: a reader follow_database",
        // The old writer raises an alert only if it keeps not following
        "a ro, b rw => move follow_database: a quarantined diverged, b writer follow_database
         set later=10 => !diverged",
        // The writer turns read-only
        "a ro => !no_writable_server
         => close writer_read_only: a reader writer_read_only !no_writable_server
         a rw => open follow_database: a writer follow_database",
        // The writer is lost; the old primary returns and is never promoted
        "a down, b rw => move writer_down: a offline writer_down*, b writer follow_database
         a up => quarantine two_writable: a quarantined two_writable*, c quarantined diverged !two_writable
         c from=b => place follow_database: c reader follow_database !two_writable
         b down => !no_writable_server !two_writable
         b up at=9, a ro from=b, set retry_up=3 => quarantine diverged: a quarantined diverged*
         a at=6 =>
         => place follow_database: a reader follow_database",
        // The writer is lost and nobody is writable
        "a down => !no_writable_server
         a up =>",
        // The node that reaches the old writer is stopped first
        "a votes=udd, b rw =>
         => !writer_partially_visible
         set partial_visibility=majority => close writer_down: a offline writer_down \
            | fence open follow_database: a offline writer_down*, b writer follow_database, c quarantined diverged",
        // A second writable server
        "b rw => quarantine two_writable: b quarantined two_writable !two_writable
         => !two_writable
         => !two_writable
         => quarantine two_writable: b quarantined two_writable* !two_writable
         a ro => !no_writable_server !two_writable",
        // A second writable server during a switchover in the wrong order
        "b rw => quarantine two_writable: b quarantined two_writable !two_writable
         a ro from=b => move follow_database: a reader follow_database, b writer follow_database",
        // Two successors; the loser was seen writable
        "a down, bc rw => !no_writable_server !ambiguous_writer
         c ro => move writer_down: a offline writer_down*, b writer follow_database, c quarantined diverged",
        // The successor lacks transactions
        "a down at=6, b rw => !no_writable_server !stale_data
         b at=? => note 0-1-6 !no_writable_server !stale_data
         b at=6 => move writer_down: a offline writer_down*, b writer follow_database",
        // The check for missing transactions outlasts the old writer's role and row, and MariaDB's
        // own writes do not count
        "a down at=6, b rw replicated=5 => !no_writable_server !stale_data
         b at=9 => note 0-1-6 !no_writable_server !stale_data
         QUARANTINE a => close operator: a quarantined operator* !no_writable_server !stale_data
         set delete=a new_holder => !no_writable_server !stale_data
         b replicated=6 => open follow_database: b writer follow_database",
        // The check also outlasts a restart of the nodes that saw most, or of all nodes, even
        // before the promotion
        "a down at=7 => !no_writable_server
         a at=6 => note 0-1-7 !no_writable_server
         set new_holder, a at=?, b rw at=6 => !no_writable_server !stale_data",
        // Transactions are not missing if the last writer replicated them from this server
        "a down, b rw id=1 replicated=1 => move writer_down: a offline writer_down*, b writer follow_database",
        // A writer that refuses clients stays until another server is writable
        "a votes=sss =>
         set later=60 => !starting
         b rw => move writer_down: a offline writer_down*, b writer follow_database !starting",
        // A writer whose state cannot be read stays
        "a votes=lll, b rw => !up_unknown
         a votes=??d =>
         a up ro=? => !up_unknown",
        // Many writers, and back to one writer
        "set writers=many, b rw at=1 => open follow_database: b writer follow_database
         set writers=single => close two_writable: b quarantined two_writable* !two_writable",
        // A fact closes a writer only when a second node, or a lone node's second connection, has seen it
        "a ro from=b votes=ull, b rw => !no_writable_server !up_unknown
         set nodes=1, a confirmed=0 => !no_writable_server
         a confirmed => move follow_database: a reader follow_database, b writer follow_database",
        // Servers whose replication is invisible to the monitor
        "abc at=? from=-, a ro, b rw => move follow_database: a reader follow_database, b writer follow_database",
        // A server that the configuration bars
        "a down, b rw offline_soft, c rw rule=must_not => !no_writable_server",
        // The writer's row is deleted
        "set delete=a => close configured: a deleted !no_writable_server",
    ] {
        Stage::open(Flavour::Mysql).play(script);
    }
}

#[test]
fn postgresql() {
    for script in [
        // A server of another cluster
        "c cluster=y => quarantine wrong_cluster: c quarantined wrong_cluster !wrong_cluster
         a down, c rw timeline=9 => !no_writable_server !wrong_cluster",
        // For one node the writer's address leads to another cluster for a moment: its timeline is not adopted
        "a cluster=y timeline=9 votes=u?? =>
         a cluster=x timeline=1 up =>",
        // A new timeline and the return of the old one, with a primary that the standby knows by another name
        "a down, b rw timeline=2 => move writer_down: a offline writer_down*, b writer follow_database
         a up, c from=b => quarantine stale_timeline: a quarantined stale_timeline* !split_brain_database !stale_timeline
         a ro from=alias timeline=2 at=4 => quarantine diverged: a quarantined diverged*
         =>
         a at=6, b at=7 => place follow_database: a reader follow_database",
        // A successor on the writer's timeline that was seen in recovery after the writer was
        // opened
        "a down, b rw timeline=2 => move writer_down: a offline writer_down*, b writer follow_database
         b down, c rw timeline=2 => move writer_down: b offline writer_down*, c writer follow_database",
        // A successor on the writer's timeline that was not seen in recovery
        "ac down, b rw timeline=2 => move writer_down: a offline writer_down*, b writer follow_database
         b down, c up rw timeline=2 => !no_writable_server !ambiguous_writer",
        // A standby is promoted beside a healthy writer
        "b rw timeline=2 => quarantine two_writable: b quarantined two_writable !two_writable !split_brain_database
         c from=b => move stale_timeline: a quarantined stale_timeline*, b writer follow_database !split_brain_database !stale_timeline",
        // A copy that was split off long ago gets a standby
        "b rw timeline=2 => quarantine two_writable: b quarantined two_writable !two_writable !split_brain_database
         => !two_writable !split_brain_database
         => !two_writable !split_brain_database
         set later=30 => quarantine two_writable: b quarantined two_writable* !two_writable !split_brain_database
         c from=b => quarantine diverged: c quarantined diverged !two_writable !split_brain_database",
        // A writable server on the same timeline is not followed
        "b rw, c from=b => quarantine two_writable: b quarantined two_writable !two_writable",
        // Standbys are never made writers
        "a down, b from=-, c from=b => !no_writable_server",
        // default_transaction_read_only on the primary
        "a default_ro => !no_writable_server
         => close writer_read_only: a reader writer_read_only !no_writable_server
         a default_ro=0, set new_holder => open follow_database: a writer follow_database",
        // A standby is promoted while the writer is in crash recovery
        "a votes=sss =>
         b rw timeline=2 => move writer_down: a offline writer_down*, b writer follow_database",
    ] {
        Stage::open(Flavour::Pgsql).play(script);
    }
}

#[test]
fn a_writer_that_may_still_write_is_fenced_first() {
    for script in [
        // A writer that is down may still take writes
        "set minority_policy=fence_writes, a down, b rw => close writer_down: a offline writer_down \
            | fence open follow_database: a offline writer_down*, b writer follow_database",
        // A read-only writer needs no fence, but only a new probe proves that
        "set minority_policy=fence_writes, a ro from=b age=500, b rw => !no_writable_server
         a age=0 => move follow_database: a reader follow_database, b writer follow_database",
    ] {
        Stage::open(Flavour::Mysql).play(script);
    }
}

#[test]
fn freeze_downtime_and_budget_stop_automatic_changes() {
    for script in [
        // Frozen or inactive
        "set frozen=1, a down, b rw => !no_writable_server !frozen
         set frozen=0 active=0 => !no_writable_server
         PROMOTE b => move operator: a offline writer_down*, b writer operator",
        // Downtime
        "a downtime down, b rw =>",
        // Blocked: a writer that fails is not replaced
        "set blocked=1, a down, b rw => !no_writable_server !blocked",
        // Closing works, and so does opening the same server
        "set blocked=1, a ro => !no_writable_server !blocked
         => close writer_read_only: a reader writer_read_only !no_writable_server !blocked
         a rw => open follow_database: a writer follow_database !blocked",
    ] {
        Stage::open(Flavour::Mysql).play(script);
    }
}

#[test]
fn operators_name_the_writer_of_a_pair() {
    for script in [
        // Nothing is promoted in the database
        "PROMOTE a =>
         SWITCHOVER b => refused writer_read_only
         FORCE b => refused writer_read_only
         FORCE z => refused configured",
        // Missing transactions
        "a down at=6, b rw => !no_writable_server !stale_data
         PROMOTE b => refused stale_data
         FORCE b => move operator: a offline writer_down*, b writer operator",
        // Two writable servers, with a fence
        "set minority_policy=fence_writes, b rw, c from=- => quarantine two_writable: b quarantined two_writable !two_writable
         PROMOTE b => refused two_writable
         RELEASE b => refused two_writable
         FORCE b => close operator: a quarantined two_writable* | fence open operator: b writer operator !two_writable",
        // An operator's quarantine ends only by RELEASE
        "QUARANTINE c => quarantine operator: c quarantined operator*
         abc at=6 =>
         RELEASE c => place operator: c reader operator
         QUARANTINE a => close operator: a quarantined operator* !no_writable_server
         RELEASE a => place operator: a excluded new
         => open follow_database: a writer follow_database",
    ] {
        Stage::open(Flavour::Mysql).play(script);
    }
}

#[test]
fn operators_accept_another_history() {
    for script in [
        // A rebuilt database
        "c down, ab cluster=y => close wrong_cluster: a quarantined wrong_cluster, b quarantined wrong_cluster !no_writable_server \
            !wrong_cluster !wrong_cluster
         FORCE a => refused wrong_cluster
         ACCEPT IDENTITY => place operator: a excluded new, b excluded new
         => open follow_database: a writer follow_database, b reader follow_database",
        // Back to the old primary
        "a down, b rw timeline=2 => move writer_down: a offline writer_down*, b writer follow_database
         a up, b down, c from=- => quarantine stale_timeline: a quarantined stale_timeline* !no_writable_server !stale_timeline
         PROMOTE a => refused stale_timeline
         FORCE a => move operator: a writer operator, b offline writer_down*
         =>",
    ] {
        Stage::open(Flavour::Pgsql).play(script);
    }
}

#[test]
fn an_old_answer_of_the_writer_quarantines_nobody() {
    assert_eq!(
        Stage::open(Flavour::Mysql)
            .play("a age=500, b rw =>")
            .plan()
            .probe,
        [address("a")]
    );
}

#[test]
fn replicas_of_a_lost_writer_say_what_they_know() {
    let mut stage = Stage::open(Flavour::Pgsql).play("a down, b from=- => !no_writable_server");
    assert_eq!(
        ["a", "b", "c"].map(|name| stage.candidate(name).witness),
        [None, Some(Witness::Lost), Some(Witness::NoOpinion)]
    );
    stage.change("c at=6");
    assert_eq!(stage.candidate("c").witness, Some(Witness::Sees));
    assert_eq!(
        ["b", "c"].map(|name| stage.candidate(name).why),
        [
            "it is read-only",
            "it is read-only; it is the most advanced replica"
        ]
    );
}

#[test]
fn a_filtered_replica_is_never_called_the_most_advanced() {
    let mut stage = Stage::open(Flavour::Mysql).play("a down => !no_writable_server");
    stage.change("c at=6 filtered");
    let is_named = ["b", "c"].map(|name| stage.candidate(name).why.contains("most advanced"));
    assert_eq!(is_named, [true, false]);
}

#[test]
fn new_names_for_all_servers_do_not_bring_the_old_primary_back() {
    let mut stage = Stage::open(Flavour::Mysql);
    stage.step("a down, b rw");
    stage.state.roles = ["x", "y", "z"]
        .map(address)
        .into_iter()
        .zip(stage.state.roles.values().copied())
        .collect();
    stage.play("a up => !ambiguous_writer");
}
