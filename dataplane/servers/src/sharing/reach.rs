//! An index from names to the effects of the code that runs implicitly behind them.
//!
//! Statements and stored code are looked up alike: by the schemas and names in their text, and by
//! whether they read, write or define.

use std::collections::HashMap;

use quorumsql_wire::sql::{CodeEffects, NameKey, Names, Risk};

use super::object::{Object, Runs};

/// The code that a text may run.
#[derive(Clone, Debug, Default)]
pub(super) struct Reached {
    pub(super) effects: CodeEffects,
    /// The index of the object with the highest risk.
    pub(super) cause: Option<usize>,
}

impl Reached {
    pub(super) fn add(&mut self, other: &Self) {
        if other.effects.risk() > self.effects.risk() {
            self.cause = other.cause;
        }
        self.effects = std::mem::take(&mut self.effects).with(&other.effects);
    }
}

/// The code that one kind of statement reaches in one schema.
#[derive(Clone, Debug, Default)]
struct Level {
    /// The code that no name reveals.
    unnamed: Reached,
    named: HashMap<NameKey, Reached>,
    /// The code that counts for a text whose names are unknown.
    open: Reached,
    all: Reached,
}

impl Level {
    fn of(&self, keys: Option<&[NameKey]>) -> Reached {
        let Some(keys) = keys else {
            return self.open.clone();
        };
        let mut reached = self.unnamed.clone();
        // For most reads, names add nothing.
        if self.all.effects != reached.effects {
            let named = keys.iter().filter_map(|key| self.named.get(key));
            named.for_each(|code| reached.add(code));
        }
        reached
    }

    fn exceeds(&self, older: &Self) -> bool {
        let exceeds = |keys| self.of(keys).effects.exceed(&older.of(keys).effects);
        exceeds(Some(&[]))
            || (self.named.keys()).any(|key| exceeds(Some(std::slice::from_ref(key))))
    }
}

/// The implicit code of a database that has an effect on sessions, by schema and by [`Runs`].
#[derive(Clone, Debug, Default)]
pub(super) struct Reach(HashMap<Box<str>, [Level; 3]>);

impl Reach {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes that statements of the kind `runs` reach the code of `object`, if they have one of the
    /// names `behind`. With no names, all such statements do.
    pub(super) fn add(&mut self, object: &Object, behind: &[NameKey], runs: Runs, code: &Reached) {
        if code.effects == CodeEffects::default() {
            return;
        }
        for level in &mut self.0.entry(object.schema.clone()).or_default()[..=runs as usize] {
            level.all.add(code);
            for key in behind {
                level.named.entry(*key).or_default().add(code);
            }
            if behind.is_empty() {
                level.unnamed.add(code);
            }
            // A text with unknown names already counts as using every table.
            if behind.is_empty() || !object.is_vouched || code.effects.risk() >= Risk::Explicit {
                level.open.add(code);
            }
        }
    }

    /// Lets statements that have the name `word` reach all that statements of the kind `runs` can.
    pub(super) fn add_wildcard(&mut self, word: &str, runs: Runs) {
        let key = NameKey::of(word.as_bytes());
        let schemas = self.0.values_mut();
        for level in schemas.flat_map(|levels| &mut levels[..=runs as usize]) {
            level.named.entry(key).or_default().add(&level.open);
        }
    }

    /// Lets all code count for its whole schema, whatever a text names.
    pub(super) fn without_names(mut self) -> Self {
        for level in self.0.values_mut().flatten() {
            level.unnamed = level.all.clone();
            level.open = level.all.clone();
            level.named.clear();
        }
        self
    }

    /// The code that a text in `schema` (in lower case) reaches there and in the schemas that it
    /// names. An empty qualifier stands for all schemas.
    pub(super) fn of(
        &self,
        (schema, qualifiers): (&str, &[Box<str>]),
        names: &Names,
        runs: Runs,
    ) -> Reached {
        let mut reached = Reached::default();
        let add = |levels: &[Level; 3]| reached.add(&levels[runs as usize].of(names.keys()));
        if qualifiers.iter().any(|name| name.is_empty()) {
            self.0.values().for_each(add);
        } else {
            let named = qualifiers.iter().filter_map(|name| self.0.get(name));
            self.0.get(schema).into_iter().chain(named).for_each(add);
        }
        reached
    }

    /// The implicit code that `object` reaches, without the routines that it calls.
    pub(super) fn of_object(&self, object: &Object) -> Reached {
        let code = &object.code;
        let refreshes = |keys: &[NameKey]| keys.contains(&NameKey::of(b"refresh"));
        let runs = if code.effects.writes && code.names.keys().is_some_and(refreshes) {
            Runs::OnDdl
        } else if code.effects.writes || code.effects.suspects.has_dynamic_sql() {
            Runs::OnWrite
        } else {
            Runs::Always
        };
        self.of((&object.schema, &code.qualifiers), &code.names, runs)
    }

    /// The widest kind of statement that reaches a command which can pin a session in `schema`.
    pub(super) fn pins(&self, schema: &str) -> Option<Runs> {
        let levels = self.0.get(schema)?;
        let pins = |runs: &Runs| levels[*runs as usize].all.effects.risk() >= Risk::Explicit;
        [Runs::Always, Runs::OnWrite, Runs::OnDdl]
            .into_iter()
            .find(pins)
    }

    /// Whether any statement reaches more here than in `older`.
    pub(super) fn exceeds(&self, older: &Self) -> bool {
        let nothing = Default::default();
        self.0.iter().any(|(name, levels)| {
            let older = older.0.get(name).unwrap_or(&nothing);
            std::iter::zip(levels, older).any(|(level, older)| level.exceeds(older))
        })
    }
}
