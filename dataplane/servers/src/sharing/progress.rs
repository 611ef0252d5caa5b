//! Detects cheaply whether the stored code of a PostgreSQL database has changed, and builds the
//! query that reads only objects with code.
//!
//! Most defaults, checks and indexes call only harmless functions, and there may be 100,000 of
//! them. So a poll looks only at those whose row is newer than the last poll, and the few that
//! matter are remembered by OID. Likewise, a trigger is read only if its function has effects.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorumsql_wire::sql::stateful_pgsql_builtins;

use super::graph::READ_BY_STRING;
use super::sequences::{MAX_TABLES, Tables};

const POLL: &str = include_str!("pgsql/poll.sql");
const CARRIERS: &str = include_str!("pgsql/carriers.sql");
const OBJECTS: &str = include_str!("pgsql/objects.sql");

/// The most transactions between two polls. The ages of rows wrap around at twice as many.
const MAX_TRANSACTIONS: u64 = 1 << 30;
/// The reads after which all triggers are read. Each read follows a chain of triggers one step.
const MAX_ROUNDS: u32 = 3;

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
    /// The result of the last poll.
    fingerprint: String,
    /// The tables of the last poll; `None` if it has listed none.
    pub(super) tables: Option<Arc<Tables>>,
    /// The last read was whole, and no poll has found a change since.
    pub(super) is_current: bool,
}

impl Progress {
    /// The query whose one row goes to [`Self::note`].
    pub(super) fn poll(&self) -> String {
        // The built-in functions that matter in an expression.
        let builtins: Vec<_> = stateful_pgsql_builtins().chain(READ_BY_STRING).collect();
        self.fill(POLL)
            .replace("$carriers", &self.carriers())
            .replace("$tables", &MAX_TABLES.to_string())
            .replace("$horizon", &(self.horizon % (1 << 32)).to_string())
            .replace("$builtins", &format!("^({})", builtins.join("|")))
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
        let functions = list(&self.functions);
        let triggers = match self.rounds {
            MAX_ROUNDS.. => "true".into(),
            _ => format!("tgfoid IN (SELECT unnest('{{{functions}}}'::oid[]))"),
        };
        sql.replace("$expressions", &list(&self.expressions))
            .replace("$links", &self.has_links.to_string())
            .replace("$triggers", &triggers)
    }

    /// Takes the result of [`Self::poll`]. Returns `false` if the poll was meant for another state of
    /// the server, and must be repeated.
    pub(super) fn note(&mut self, row: &[String]) -> bool {
        let field = |index: usize| row.get(index).map_or("", String::as_str);
        let instance = field(0);
        let horizon = field(1).parse().unwrap_or(0_u64);
        let continues = instance == self.instance
            && (horizon.checked_sub(self.horizon)).is_some_and(|gap| gap < MAX_TRANSACTIONS);
        if self.horizon != 0 && !continues {
            *self = Self::default();
            return false;
        }
        (self.instance, self.horizon) = (instance.into(), horizon);
        self.expressions = (field(2).split(',').filter_map(|oid| oid.parse().ok())).collect();
        self.is_current &= self.fingerprint == field(3);
        self.fingerprint = field(3).into();
        self.tables = Tables::parse(field(4)).map(Arc::new);
        true
    }

    /// Notes that the objects were read. Returns `false` if the catalog `needs_links`, the carriers of
    /// `types` or the triggers of `functions`, and was read without them. The poll and the read must
    /// then be repeated.
    pub(super) fn note_read(
        &mut self,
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
        self.is_current = is_whole;
        is_whole
    }
}

/// The elements of an array of OIDs.
pub(super) fn list<'o>(oids: impl IntoIterator<Item = &'o u32>) -> String {
    let texts: Vec<_> = oids.into_iter().map(u32::to_string).collect();
    texts.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(progress: &mut Progress, row: [&str; 4]) -> bool {
        progress.note(&row.map(String::from))
    }

    #[test]
    fn a_poll_goes_on_from_the_last_one_unless_the_server_is_another() {
        for other in [["b", "900"], ["a", "700"], ["a", "2000000000"]] {
            let mut progress = Progress::default();
            assert!(progress.poll().contains("'0'::xid"));
            assert!(note(&mut progress, ["a", "800", "16500,16600", "x"]));
            assert!(!progress.is_current);
            assert!(progress.note_read(false, &BTreeSet::new(), &BTreeSet::new()));
            assert!(progress.poll().contains("'800'::xid"));
            assert!(progress.read().contains("{16500,16600}"));
            assert!(note(&mut progress, ["a", "801", "", "x"]) && progress.is_current);
            assert!(note(&mut progress, ["a", "802", "", "y"]) && !progress.is_current);
            assert!(!note(&mut progress, [other[0], other[1], "", "x"]));
            assert!(progress.poll().contains("'0'::xid"));
        }
    }

    #[test]
    fn a_catalog_with_implicit_code_is_read_again_with_its_links() {
        let mut progress = Progress::default();
        assert!(note(&mut progress, ["a", "800", "", "x"]));
        assert!(!progress.note_read(true, &BTreeSet::new(), &BTreeSet::new()));
        assert!(note(&mut progress, ["a", "800", "", "x"]) && !progress.is_current);
        assert!(progress.note_read(true, &BTreeSet::new(), &BTreeSet::new()));
    }
}
