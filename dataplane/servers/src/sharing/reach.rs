//! An index from names to the effects of the code that runs implicitly behind them.
//!
//! Statements and stored code are looked up alike: by the schemas and names in their text, and by
//! whether they read, write or define.

use std::collections::HashMap;

use quorumsql_wire::sql::{NameKey, Names};

use super::object::{CodeEffects, Object, Risk, Runs};

/// The implicit code that a text may run.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Reached {
    pub(super) effects: CodeEffects,
    /// The index of the object with the highest risk.
    pub(super) cause: Option<u32>,
}

impl Reached {
    pub(super) fn with(self, other: &Self) -> Self {
        let is_worse = other.effects.risk() > self.effects.risk();
        Self {
            cause: if is_worse { other.cause } else { self.cause },
            effects: self.effects.with(&other.effects),
        }
    }
}

/// The code that each kind of statement reaches, indexed by [`Runs`].
#[derive(Clone, Debug, Default)]
struct Levels([Reached; 3]);

impl Levels {
    fn add(&mut self, runs: Runs, reached: &Reached) {
        for known in &mut self.0[..=runs as usize] {
            *known = std::mem::take(known).with(reached);
        }
    }

    fn at(&self, runs: Runs) -> &Reached {
        &self.0[runs as usize]
    }
}

#[derive(Clone, Debug, Default)]
struct SchemaReach {
    /// The code that no name reveals.
    unnamed: Levels,
    named: HashMap<NameKey, Levels>,
    /// The code that counts for a text whose names are unknown.
    open: Levels,
    all: Levels,
}

impl SchemaReach {
    fn of(&self, keys: Option<&[NameKey]>, runs: Runs) -> Reached {
        let (all, unnamed) = (self.all.at(runs), self.unnamed.at(runs));
        match keys {
            None => self.open.at(runs).clone(),
            // Names add nothing, as for most reads.
            Some(_) if all.effects == unnamed.effects => unnamed.clone(),
            Some(keys) => keys
                .iter()
                .filter_map(|key| self.named.get(key))
                .fold(unnamed.clone(), |known, levels| known.with(levels.at(runs))),
        }
    }
}

/// The implicit code of a database that has an effect on sessions, by schema.
#[derive(Clone, Debug, Default)]
pub(super) struct Reach(HashMap<Box<str>, SchemaReach>);

impl Reach {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes that statements of the kind `runs` reach this code in `schema`, if they have one of
    /// the names `behind`. With no names, all such statements do.
    pub(super) fn add(&mut self, schema: &str, behind: &[NameKey], runs: Runs, reached: &Reached) {
        if reached.effects == CodeEffects::default() {
            return;
        }
        self.add_named(schema, behind, runs, reached);
        let schema = self.0.entry(schema.into()).or_default();
        schema.open.add(runs, reached);
        if behind.is_empty() {
            schema.unnamed.add(runs, reached);
        }
    }

    /// Like [`Self::add`], but only for the statements that show one of the names.
    pub(super) fn add_named(
        &mut self,
        schema: &str,
        behind: &[NameKey],
        runs: Runs,
        reached: &Reached,
    ) {
        if reached.effects == CodeEffects::default() {
            return;
        }
        let schema = self.0.entry(schema.into()).or_default();
        schema.all.add(runs, reached);
        for key in behind {
            schema.named.entry(*key).or_default().add(runs, reached);
        }
    }

    /// Lets statements that have the name `word` reach all that statements of the kind `runs` can.
    pub(super) fn add_wildcard(&mut self, word: &str, runs: Runs) {
        for schema in self.0.values_mut() {
            let levels = schema
                .named
                .entry(NameKey::of(word.as_bytes()))
                .or_default();
            for level in Runs::ALL.into_iter().filter(|level| *level <= runs) {
                levels.add(level, schema.open.at(level));
            }
        }
    }

    /// The index for a catalog that cannot be kept current: a table may get another name, so all
    /// code counts for its whole schema.
    pub(super) fn without_names(&self) -> Self {
        let widened = self.0.iter().map(|(name, SchemaReach { all, .. })| {
            let schema = SchemaReach {
                unnamed: all.clone(),
                named: HashMap::new(),
                open: all.clone(),
                all: all.clone(),
            };
            (name.clone(), schema)
        });
        Self(widened.collect())
    }

    /// The code that a text in `schema` (in lower case) reaches there and in the schemas that it
    /// names. An empty qualifier stands for all schemas.
    pub(super) fn of(
        &self,
        (schema, qualifiers): (&str, &[Box<str>]),
        names: &Names,
        runs: Runs,
    ) -> Reached {
        let add = |known: Reached, schema: &SchemaReach| known.with(&schema.of(names.keys(), runs));
        if qualifiers.iter().any(|name| name.is_empty()) {
            return self.0.values().fold(Reached::default(), add);
        }
        std::iter::once(schema)
            .chain(qualifiers.iter().map(|name| &**name))
            .filter_map(|name| self.0.get(name))
            .fold(Reached::default(), add)
    }

    /// The implicit code that `object` reaches, without the routines that it calls.
    pub(super) fn of_object(&self, object: &Object) -> Reached {
        let code = &object.code;
        let refreshes = |keys: &[NameKey]| keys.contains(&NameKey::of(b"refresh"));
        let runs = if code.writes && code.names.keys().is_some_and(refreshes) {
            Runs::OnDdl
        } else if code.writes || code.is_dynamic() {
            Runs::OnWrite
        } else {
            Runs::Always
        };
        self.of((&object.schema, &code.qualifiers), &code.names, runs)
    }

    /// The widest kind of statement that reaches a command which can pin a session in `schema`.
    pub(super) fn pins(&self, schema: &str) -> Option<Runs> {
        let all = &self.0.get(schema)?.all;
        Runs::ALL
            .into_iter()
            .rfind(|runs| all.at(*runs).effects.risk() >= Risk::Explicit)
    }

    /// Whether any statement reaches more here than in `older`.
    pub(super) fn exceeds(&self, older: &Self) -> bool {
        let nothing = SchemaReach::default();
        self.0.iter().any(|(name, schema)| {
            let older = older.0.get(name).unwrap_or(&nothing);
            let exceeds = |keys: Option<&[NameKey]>| {
                Runs::ALL.into_iter().any(|runs| {
                    (schema.of(keys, runs).effects).exceed(&older.of(keys, runs).effects)
                })
            };
            exceeds(Some(&[])) || schema.named.keys().any(|key| exceeds(Some(&[*key])))
        })
    }
}
