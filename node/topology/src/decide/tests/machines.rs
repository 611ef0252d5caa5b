//! Host names that move. The servers a, b and c begin as the machines A, B and C. A node withholds
//! writes on its own when a name has led to another machine.

use super::{Flavour, Stage};

fn stage(flavour: Flavour) -> Stage {
    Stage::open(flavour).play("a machines=AAA, b machines=BBB, c machines=CCC =>")
}

#[test]
fn nodes_that_reach_different_machines_do_not_both_write() {
    let mut stage = stage(Flavour::Mysql);
    for (script, withheld) in [
        // A node that has just started does not know that the name has moved
        ("a machines=XAA => !several_machines", "100"),
        ("set new_holder => !several_machines", "100"),
        // The majority takes the role along, once the last node has left the old machine
        (
            "a machines=XXA withheld=110 => close follow_database: a excluded new \
                | open follow_database: a writer follow_database !several_machines",
            "001",
        ),
        ("a machines=XXX =>", "000"),
    ] {
        stage = stage.play(script);
        assert_eq!(stage.servers[0].withheld(), withheld, "{script}");
    }
}

#[test]
fn the_machine_to_which_a_name_moves_must_have_the_writes() {
    for flavour in [Flavour::Mysql, Flavour::Pgsql] {
        stage(flavour).play(
            "a machines=XXX withheld=111 at=4 => close follow_database: a excluded new \
                !no_writable_server !stale_data
             a at=5 => open follow_database: a writer follow_database",
        );
    }
}

#[test]
fn a_restart_and_a_readers_name_that_rotates_take_no_decision() {
    let stage = stage(Flavour::Pgsql).play("a machines=XXX, b machines=BCB withheld=010 =>");
    assert_eq!(stage.servers[1].withheld(), "000");
}

#[test]
fn one_node_does_not_move_the_writer_while_the_others_are_silent() {
    let stage = stage(Flavour::Mysql).play("a machines=XAA withheld=100 votes=u?? =>");
    assert_eq!(stage.servers[0].withheld(), "100");
}

#[test]
fn a_frozen_domain_follows_its_writers_name() {
    let stage = stage(Flavour::Mysql).play("set frozen=1, a machines=XXX withheld=111 => !frozen");
    assert_eq!(stage.servers[0].withheld(), "000");
}

#[test]
fn names_that_swap_are_followed() {
    const PROMOTED: &str = "a down, b rw, c from=b => move writer_down: a offline writer_down*, b writer follow_database";
    for script in [
        // The promotion is seen first, then the writer's name moves, then the readers'
        format!(
            "{PROMOTED}
             a up machines=BBB withheld=111 => place follow_database: a reader follow_database
             b ro from=a machines=AAA withheld=111, c from=a => move follow_database: \
                a writer follow_database, b reader follow_database"
        ),
        // The readers' name moves first
        format!(
            "{PROMOTED}
             b ro from=a machines=AAA withheld=111 => close follow_database: b quarantined diverged \
                !no_writable_server
             a up machines=BBB withheld=111, c from=a => open follow_database: \
                a writer follow_database, b reader follow_database"
        ),
        // Both move before the promotion is seen
        "a machines=BBB withheld=111, b machines=AAA withheld=111 => close follow_database: \
            a excluded new | open follow_database: a writer follow_database"
            .into(),
    ] {
        let stage = stage(Flavour::Mysql).play(&script);
        assert_eq!(stage.servers[0].withheld(), "000", "{script}");
    }
}

#[test]
fn two_names_of_one_machine_are_not_two_writers() {
    Stage::new(Flavour::Pgsql).play(
        "ab rw machines=AAA => open follow_database: a writer follow_database, b reader configured, \
            c reader configured
         set later=60 =>",
    );
}
