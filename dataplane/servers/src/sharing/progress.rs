//! Detects cheaply whether the stored code of a PostgreSQL database has changed, and builds the
//! query that reads only objects with code.
//!
//! Most defaults, checks and indexes call only harmless functions, and there may be 100,000 of
//! them. So a poll looks only at those whose row is newer than the last poll, and the few that
//! matter are remembered by OID. Likewise, a trigger is read only if its function has effects.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use quorumsql_wire::sql::stateful_pgsql_builtins;

use super::graph::READ_BY_STRING;

const POLL: &str = include_str!("pgsql/poll.sql");
const CARRIERS: &str = include_str!("pgsql/carriers.sql");
const OBJECTS: &str = include_str!("pgsql/objects.sql");

/// The most transactions between two polls. The ages of rows wrap around at twice as many.
const MAX_TRANSACTIONS: u64 = 1 << 30;
/// The reads after which all triggers are read. Each read follows a chain of triggers one step.
const MAX_ROUNDS: u32 = 3;

/// A regular expression for the names of the built-in functions that matter in an expression.
static BUILTINS: LazyLock<String> = LazyLock::new(|| {
    let names: Vec<_> = stateful_pgsql_builtins().chain(READ_BY_STRING).collect();
    format!("^({})", names.join("|"))
});

/// The results of a database's earlier polls.
#[derive(Clone, Default, Debug)]
pub(super) struct Progress {
    /// The server's start time and the database's OID.
    instance: String,
    /// The last poll has seen the rows of all transactions before this one. 0 = no poll yet.
    horizon: u64,
    /// The OIDs of the defaults, constraints and indexes that call code.
    expressions: Vec<u32>,
    /// Cascading keys and partitions are read too. They matter only if implicit code has effects.
    has_links: bool,
    /// The types whose carriers are read too, because code with effects stands behind them.
    types: BTreeSet<u32>,
    /// The functions whose triggers are read, because they have effects.
    functions: BTreeSet<u32>,
    /// The reads in a row that have shown the need for another.
    rounds: u32,
    /// The result of the poll before the last read.
    fingerprint: Option<String>,
}

/// The result of a poll.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Change {
    None,
    /// The poll was meant for another state of the server, and must be repeated.
    Unknown,
    /// The code has this new fingerprint.
    To(String),
}

impl Progress {
    /// The query whose one row goes to [`Self::note`].
    pub(super) fn poll(&self) -> String {
        self.fill(POLL)
            .replace("$carriers", &self.carriers())
            .replace("$horizon", &(self.horizon % (1 << 32)).to_string())
            .replace("$builtins", &BUILTINS)
    }

    /// The query for all objects with code.
    pub(super) fn read(&self) -> String {
        self.fill(OBJECTS)
    }

    /// The query for the types and tables that lead to the code of types.
    pub(super) fn carriers(&self) -> String {
        CARRIERS.replace("$types", &list(&self.types))
    }

    fn fill(&self, sql: &str) -> String {
        let triggers = if self.rounds >= MAX_ROUNDS {
            "true".into()
        } else {
            format!(
                "tgfoid IN (SELECT unnest('{{{}}}'::oid[]))",
                list(&self.functions)
            )
        };
        sql.replace("$expressions", &list(&self.expressions))
            .replace("$links", &self.has_links.to_string())
            .replace("$triggers", &triggers)
    }

    /// Takes the result of [`Self::poll`].
    pub(super) fn note(&mut self, row: &[String]) -> Change {
        let field = |index: usize| row.get(index).map_or("", String::as_str);
        let (instance, horizon) = (field(0), field(1).parse().unwrap_or(0_u64));
        let continues = instance == self.instance
            && (horizon.checked_sub(self.horizon)).is_some_and(|gap| gap < MAX_TRANSACTIONS);
        if self.horizon != 0 && !continues {
            *self = Self::default();
            return Change::Unknown;
        }
        (self.instance, self.horizon) = (instance.into(), horizon);
        self.expressions = (field(2).split(',').filter_map(|oid| oid.parse().ok())).collect();
        if self.fingerprint.as_deref() == Some(field(3)) {
            Change::None
        } else {
            Change::To(field(3).into())
        }
    }

    /// Notes that the objects were read. Returns `false` if the catalog `needs_links`, the carriers of
    /// `types` or the triggers of `functions`, and was read without them. The poll and the read must
    /// then be repeated.
    pub(super) fn note_read(
        &mut self,
        fingerprint: String,
        needs_links: bool,
        types: &BTreeSet<u32>,
        functions: &BTreeSet<u32>,
    ) -> bool {
        let is_whole = (self.has_links || !needs_links)
            && types.is_subset(&self.types)
            && (functions.is_subset(&self.functions) || self.rounds >= MAX_ROUNDS);
        self.has_links = needs_links;
        self.types.clone_from(types);
        self.functions.clone_from(functions);
        self.rounds = if is_whole { 0 } else { self.rounds + 1 };
        self.fingerprint = is_whole.then_some(fingerprint);
        is_whole
    }

    /// Whether a poll can confirm the last read.
    pub(super) fn has_fingerprint(&self) -> bool {
        self.fingerprint.is_some()
    }

    pub(super) fn require_read(&mut self) {
        self.fingerprint = None;
    }
}

/// The elements of an array of OIDs.
pub(super) fn list<'o>(oids: impl IntoIterator<Item = &'o u32>) -> String {
    oids.into_iter()
        .map(u32::to_string)
        .collect::<Vec<_>>()
        .join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(progress: &mut Progress, row: [&str; 4]) -> Change {
        progress.note(&row.map(String::from))
    }

    #[test]
    fn a_poll_goes_on_from_the_last_one_unless_the_server_is_another() {
        for other in [["b", "900"], ["a", "700"], ["a", "2000000000"]] {
            let mut progress = Progress::default();
            assert!(progress.poll().contains("'0'::xid"));
            let first = note(&mut progress, ["a", "800", "16500,16600", "x"]);
            assert_eq!(first, Change::To("x".into()));
            assert!(progress.note_read("x".into(), false, &BTreeSet::new(), &BTreeSet::new()));
            assert!(progress.poll().contains("'800'::xid"));
            assert!(progress.read().contains("{16500,16600}"));
            assert_eq!(note(&mut progress, ["a", "801", "", "x"]), Change::None);
            let change = note(&mut progress, [other[0], other[1], "", "x"]);
            assert_eq!(change, Change::Unknown);
            assert!(progress.poll().contains("'0'::xid"));
        }
    }

    #[test]
    fn a_catalog_with_implicit_code_is_read_again_with_its_links() {
        let mut progress = Progress::default();
        assert!(!progress.note_read("x".into(), true, &BTreeSet::new(), &BTreeSet::new()));
        let change = note(&mut progress, ["a", "800", "", "x"]);
        assert_eq!(change, Change::To("x".into()));
        assert!(progress.note_read("x".into(), true, &BTreeSet::new(), &BTreeSet::new()));
    }
}
