//! Liveness: a single writable server is opened whenever no acknowledged write is missing. A
//! simulated failover manager moves the primary at random, in every way that loses nothing.

use quorumsql_basics::random::SeededRandom;

use super::properties::pick_word;
use super::{Flavour, Stage, address};

const NAMES: [&str; 3] = ["a", "b", "c"];
/// The default of `failover-openings_max`.
const BUDGET: usize = 5;

/// The databases, and a leader that watches them.
struct Drill {
    stage: Stage,
    flavour: Flavour,
    dice: SeededRandom,
    primary: &'static str,
    position: u64,
    timeline: u32,
    failures: usize,
    story: String,
}

impl Drill {
    fn step(&mut self, given: &str) {
        // Block the domain as the state machine does, though one opening earlier.
        self.stage.state.blocked = self.stage.openings >= BUDGET;
        let outcome = self.stage.step(given);
        self.story += &format!("\n{given} => {outcome}");
    }

    /// Writes that reach all servers, or none on a quiet database.
    fn write(&mut self) {
        self.position += self.dice.of(&[0, 0, 1, 7]);
        let at = self.position;
        self.step(&format!("abc at={at} acked=?"));
    }

    /// Picks the way in which the primary ends. Failures stay within the budget.
    fn end_of_primary(&mut self) -> String {
        let at = self.position;
        let next = self.position + 1;
        let ways = "read_only shutdown offline_mode crash waiting_commit";
        match (pick_word(&mut self.dice, ways).as_str(), self.flavour) {
            ("read_only", Flavour::Mysql) => "ro".into(),
            ("offline_mode", _) => "votes=sss shut_down".into(),
            (way @ ("crash" | "waiting_commit"), flavour) if self.failures < BUDGET => {
                self.failures += 1;
                if way == "waiting_commit" && flavour == Flavour::Mysql {
                    format!("down at={next} acked={at}")
                } else {
                    "down".into()
                }
            }
            _ => "down shut_down".into(),
        }
    }

    fn move_primary(&mut self) {
        let old = self.primary;
        let others: Vec<_> = NAMES.into_iter().filter(|name| *name != old).collect();
        let first = self.dice.below(2);
        let new = others[first];
        let other = others[1 - first];
        let end = self.end_of_primary();
        self.timeline += 1;
        let at = self.position;
        let timeline = self.timeline;
        let clears =
            self.flavour == Flavour::Mysql && pick_word(&mut self.dice, "keeps clears") == "clears";
        let cleared = if clears { " at=?" } else { "" };
        let promotion = format!("{new} rw timeline={timeline}{cleared}");
        if pick_word(&mut self.dice, "together apart") == "apart" {
            self.step(&format!("{old} {end}"));
            self.step(&promotion);
        } else {
            self.step(&format!("{old} {end}, {promotion}"));
        }
        let writers: Vec<_> = self.stage.state.writers().cloned().collect();
        assert_eq!(writers, [address(new)], "{}", self.story);
        self.primary = new;
        self.step(&format!(
            "{old}{other} up ro from={new} timeline={timeline} shut_down=0, abc at={at} acked=?"
        ));
    }
}

#[test]
fn the_one_writable_server_is_opened_when_nothing_acknowledged_is_missing() {
    for flavour in [Flavour::Mysql, Flavour::Pgsql] {
        for seed in 0..30 {
            let mut drill = Drill {
                stage: Stage::open(flavour),
                flavour,
                dice: SeededRandom(seed),
                primary: "a",
                position: 5,
                timeline: 1,
                failures: 0,
                story: format!("{flavour:?}, seed {seed}"),
            };
            let policy = pick_word(&mut drill.dice, "serve_last_known fence_writes");
            drill.step(&format!(
                "set minority_policy={policy}, a machines=AAA, b machines=BBB, c machines=CCC"
            ));
            for _ in 0..12 {
                if pick_word(&mut drill.dice, "same same new") == "new" {
                    drill.step("set new_holder");
                }
                drill.write();
                drill.move_primary();
            }
        }
    }
}
