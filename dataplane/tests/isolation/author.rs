//! The helpers with which both grammars write random steps.

use quorumsql_basics::random::SeededRandom;

use crate::checks::marker;
use crate::script::Step;
use crate::statements::{Effect, Statement, is_left_out};

/// Writes what one client does from a login to the end of its connection. Only the dice decide, never an answer.
pub(crate) struct Author<'a> {
    pub(crate) client: usize,
    pub(crate) dice: &'a mut SeededRandom,
    /// Number of the row that was made last.
    pub(crate) rows: &'a mut u64,
    pub(crate) table: &'static [Statement],
    pub(crate) steps: Vec<Step>,
}

impl Author<'_> {
    pub(crate) fn step(&mut self, message: impl Into<String>) {
        self.steps.push(Step::new(self.client, message));
    }

    /// Several messages in one write.
    pub(crate) fn write(&mut self, messages: Vec<String>) {
        self.steps.push(Step {
            client: self.client,
            is_hasty: false,
            messages,
        });
    }

    /// Adds a step that other clients do not wait for.
    pub(crate) fn hasty(&mut self, message: impl Into<String>) {
        self.steps.push(Step {
            is_hasty: true,
            ..Step::new(self.client, message)
        });
    }

    /// Sends the start of a query; the rest comes with what the client does next. `verb` is the
    /// protocol's name for a query in a script.
    pub(crate) fn half(&mut self, verb: &str) {
        let text = self.text();
        let count = self.dice.below(30);
        self.step(format!("half {count} {verb} {text}"));
    }

    /// Writes the episode behind its login: up to 24 acts, and one of four ways to leave.
    pub(crate) fn finish(mut self, act: fn(&mut Author<'_>), verb: &str) -> Vec<Step> {
        for _ in 0..self.dice.below(25) {
            act(&mut self);
        }
        match self.dice.below(4) {
            0 => self.step("drop"),
            1 => {
                self.half(verb);
                self.step("drop");
            }
            2 => {
                let text = self.text();
                self.hasty(format!("{verb} {text}"));
                self.step("drop");
            }
            _ => self.step("quit"),
        }
        self.steps
    }

    /// A random statement, with a row number and a value filled in.
    pub(crate) fn text(&mut self) -> String {
        let statement = self.choose(|_| true);
        self.filled(statement)
    }

    pub(crate) fn filled(&mut self, statement: &Statement) -> String {
        statement
            .text
            .replace('#', &self.row(statement).to_string())
            .replace('~', &self.value(statement))
    }

    pub(crate) fn choose(&mut self, fits: impl Fn(&Statement) -> bool) -> &'static Statement {
        let fitting: Vec<_> = self
            .table
            .iter()
            .filter(|statement| fits(statement) && !is_left_out(statement.text))
            .collect();
        let mut at = self
            .dice
            .below(fitting.iter().map(|statement| statement.often).sum());
        for statement in &fitting {
            if at < statement.often {
                return statement;
            }
            at -= statement.often;
        }
        unreachable!("the weights are those that were summed")
    }

    /// A new row where one is made, else one of the last.
    pub(crate) fn row(&mut self, statement: &Statement) -> u64 {
        let makes = |effects: &[Effect]| effects.contains(&Effect::Insert);
        let first = self.client as u64 * 1_000_000;
        if makes(statement.does) || statement.fails.iter().any(|(_, effects)| makes(effects)) {
            *self.rows += 1;
            first + *self.rows
        } else {
            first + self.rows.saturating_sub(self.dice.below(4) as u64)
        }
    }

    pub(crate) fn value(&mut self, statement: &Statement) -> String {
        self.dice
            .of(statement.values)
            .replace("ME", &marker(self.client))
    }
}
