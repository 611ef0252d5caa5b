//! Galera and Group Replication.

use super::{Flavour, Stage};

#[test]
fn the_first_writer_of_galera() {
    for script in [
        // Equal weights: by address, not by who was asked last
        "abc weight=1, a at=9 => open follow_database: a backup surplus_writer, b backup surplus_writer, c writer follow_database",
        // The heaviest server belongs to another cluster
        "a cluster=y => open follow_database: a quarantined wrong_cluster, b writer follow_database, c backup surplus_writer \
            !wrong_cluster",
    ] {
        Stage::new(Flavour::Galera).play(script);
    }
}

#[test]
fn galera() {
    for script in [
        // A member of another cluster
        "a cluster=y => move wrong_cluster: a quarantined wrong_cluster, b writer follow_database !wrong_cluster
         a cluster=x => place surplus_writer: a backup surplus_writer",
        // Outside the primary component, or not ready
        "a primary=0 => move not_primary_component: a offline not_primary_component, b writer follow_database
         c ready=0 => place starting: c offline starting",
        // A member with an old view
        "bc view=8 size=2 =>
         => move stale_view: a offline stale_view, b writer follow_database
         abc view=9 size=3 => place surplus_writer: a backup surplus_writer",
        // A lost writer that wakes up with its old view does not return even for a moment
        "a down, bc view=8 size=2 => move writer_down: a offline writer_down, b writer follow_database
         a up =>
         => place stale_view: a offline stale_view",
        // Nor does a writer that wakes up before the others were seen in their new view
        "a down => move writer_down: a offline writer_down, b writer follow_database
         a up, bc age=500 =>
         bc age=0 view=8 size=2 =>
         abc view=9 size=3 => place surplus_writer: a backup surplus_writer",
        // A cluster that was bootstrapped again
        "abc view=1 =>
         =>",
        // Two components, also with the same number
        "c view=9 size=1, ab view=8 size=2 =>
         a rejects => !two_components
         c view=8 => !two_components
         SWITCHOVER b => refused two_components
         QUARANTINE c => quarantine operator: c quarantined operator*
         => move rejects_queries: a offline rejects_queries, b writer follow_database",
        // Members that reject queries are no last resort
        "abc rejects => close rejects_queries: a offline rejects_queries, b offline rejects_queries, c offline rejects_queries \
            !no_writable_server",
        // Desynced members are a last resort
        "a desync => move desynced: a offline desynced, b writer follow_database
         c state=2 donor_rejects => place donor: c offline donor
         b desync => place last_resort: b writer last_resort !last_resort
         a desync=0 => move desynced: a writer follow_database, b offline desynced",
        // Donors, and only a donor is left
        "ab state=2 =>
         a down => move writer_down: a offline writer_down, c writer follow_database
         c state=1 => move last_resort: b writer last_resort, c offline starting !last_resort
         b state=4 => place follow_database: b writer follow_database",
        // A donor may pass through Joined
        "a state=3 =>
         => move starting: a offline starting, b writer follow_database",
        // A long receive queue
        "a queue=11 => move queue_too_long: a offline queue_too_long, b writer follow_database
         a queue=6 =>
         a queue=5 => place surplus_writer: a backup surplus_writer",
        // A read-only writer, and fail_back
        "a ro => move writer_read_only: a reader writer_read_only, b writer follow_database
         a rw => place surplus_writer: a backup surplus_writer
         set fail_back=1, a weight=2 =>
         a weight=3 => move fail_back: a writer follow_database, b backup surplus_writer",
        // The last member that serves is read-only
        "bc down, a ro desync => close last_resort: a reader last_resort, b offline down, c offline down !no_writable_server !last_resort",
        // No reader is left
        "set writer_is_also_reader=2, bc down => place down: b offline down, c offline down !readers_empty",
        // The operator takes the writer's row offline
        "a offline_soft => move configured: a backup configured, b writer follow_database",
    ] {
        Stage::open(Flavour::Galera).play(script);
    }
}

#[test]
fn scripted_pxc_maintenance_drains_at_once() {
    // Maintenance does not wait for retry_down
    Stage::open(Flavour::Galera).play(
        "set retry_down=5, a maintenance => move maintenance: a offline maintenance, b writer follow_database
         a maintenance=0 => place surplus_writer: a backup surplus_writer",
    );
}

#[test]
fn members_that_give_no_facts_keep_their_roles() {
    // All members lock the monitor out
    Stage::open(Flavour::Galera).play(
        "abc votes=lll => !up_unknown !up_unknown !up_unknown
         bc up weight=9, set fail_back=1 => !up_unknown",
    );
}

#[test]
fn soft_faults_count_in_consecutive_rounds() {
    for script in [
        // A fault that comes and goes, one that stays, and the way back
        "set retry_down=3 retry_up=2, a desync =>
         a desync=0 =>
         a desync =>
         a desync=0 =>
         a desync =>
         =>
         => move desynced: a offline desynced, b writer follow_database
         a desync=0 =>
         => place surplus_writer: a backup surplus_writer",
        // A member is no candidate from its first bad round on
        "set retry_down=3, a down, b desync => move writer_down: a offline writer_down, c writer follow_database",
    ] {
        Stage::open(Flavour::Galera).play(script);
    }
}

#[test]
fn the_rules_of_the_pxc_scheduler_handler() {
    for script in [
        // DN2, DN3, UP4
        "c max_lag=8 desync queue=7 =>
         c queue=8 => place desynced: c offline desynced
         c queue=4 =>
         c queue=3 => place surplus_writer: c backup surplus_writer",
        // Segments
        "a down, b segment=1 => move writer_down: a offline writer_down, c writer follow_database
         set segment_policy=require, c down => close writer_down: c offline writer_down !no_writable_server
         set segment_policy=prefer => open follow_database: b writer follow_database",
        // Several writers
        "set max_writers=2 => open follow_database: b writer follow_database
         a down => move writer_down: a offline writer_down, c writer follow_database
         a up => place surplus_writer: a backup surplus_writer
         set max_writers=1 => close surplus_writer: c backup surplus_writer",
    ] {
        Stage::open(Flavour::Galera).play(script);
    }
}

#[test]
fn operators_name_the_writer_of_galera() {
    for script in [
        // The operator's choice outlasts fail_back
        "set fail_back=1, b state=2 =>
         SWITCHOVER b => refused donor
         SWITCHOVER c => move switchover: a backup surplus_writer, c writer switchover
         =>",
        // Out of a quarantine, with a fence
        "set minority_policy=fence_writes =>
         QUARANTINE c => quarantine operator: c quarantined operator*
         PROMOTE c => refused operator
         FORCE c => close operator: a backup surplus_writer | fence open operator: c writer operator",
    ] {
        Stage::open(Flavour::Galera).play(script);
    }
}

#[test]
fn group_replication() {
    for script in [
        // Writable outside the group
        "c rw member=offline => place not_viable: c offline not_viable",
        // A member of another group
        "c cluster=y => quarantine wrong_cluster: c quarantined wrong_cluster !wrong_cluster",
        // A primary without a majority
        "a unreachable=2 => close not_viable: a offline not_viable !no_writable_server",
        // A member with an old view
        "bc view=8 size=2, b rw => move stale_view: a offline stale_view, b writer follow_database
         c incarnation=2 =>
         => !two_components",
        // A switch is one decision
        "a ro primary=0 => !no_writable_server
         b rw => move writer_read_only: a reader writer_read_only, b writer follow_database",
        // The newest answer wins
        "a age=500, b rw => move follow_database: a reader follow_database, b writer follow_database",
        // A writable secondary
        "c ro=0 => place inconsistent: c offline inconsistent !inconsistent",
        // A failed check and a long queue change no role
        "a votes=???, c queue=99 =>",
        // Nothing is decided until the group has elected
        "a down => !no_writable_server
         SWITCHOVER b => refused writer_read_only
         bc view=8 size=2, b rw => move writer_down: a offline writer_down, b writer follow_database",
        // Multi-primary
        "abc rw single=0, set max_writers=2 => open follow_database: b writer follow_database, c backup surplus_writer",
        // A member without a row
        "abc view=8 size=4 => !unknown_member",
    ] {
        Stage::open(Flavour::Group).play(script);
    }
}

#[test]
fn members_that_are_not_online_are_offline() {
    // Rejected queries, and states other than ONLINE
    Stage::open(Flavour::Group).play(
        "c rejects => place rejects_queries: c offline rejects_queries
         c member=error => place not_viable: c offline not_viable
         c member=recovering => place starting: c offline starting",
    );
}

#[test]
fn every_candidate_has_its_reason() {
    let mut stage = Stage::open(Flavour::Galera);
    stage.change("a rejects, b downtime");
    let why = ["a", "b", "c"].map(|name| stage.candidate(name).why);
    assert_eq!(
        why,
        [
            "it rejects queries",
            "it is in maintenance mode (downtime)",
            "it is chosen: its own state fits the role"
        ]
    );
}

#[test]
fn only_another_writer_counts_against_the_budget() {
    let mut stage = Stage::open(Flavour::Galera);
    for (given, openings) in [
        ("abc rejects", 0),
        ("abc rejects=0", 0),
        ("a rejects", 1),
        ("SWITCHOVER c", 1),
    ] {
        stage.step(given);
        assert_eq!(stage.openings, openings, "{given}");
    }
}
