//! Random numbers for spreading load and for sampling, never for secrets.

use std::cell::Cell;

use quorumsql_basics::random::SeededRandom;

/// Random bits from the operating system. Without them this returns a constant, which spreads load
/// worse but breaks nothing.
#[must_use]
pub fn random_u64() -> u64 {
    getrandom::u64().unwrap_or(0x9E37_79B9_7F4A_7C15)
}

/// One thread's [`SeededRandom`], which its tasks share. It makes no system call after its seed.
#[derive(Debug)]
pub struct Random(Cell<u64>);

impl Default for Random {
    fn default() -> Self {
        Self(Cell::new(random_u64()))
    }
}

impl Random {
    /// The next number.
    #[inline]
    pub fn draw(&self) -> u64 {
        let mut random = SeededRandom(self.0.get());
        let number = random.draw();
        self.0.set(random.0);
        number
    }
}
