//! The statements prepared on one server connection, and the rules for reusing them across
//! sessions.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Weak};

use quorumsql_wire::mysql::params::ParameterKind;

use super::Product;
use super::settings::{Variables, bytes_of};

/// The most statements that a connection keeps prepared. Beyond that, a new statement evicts the
/// least recently used one.
const MAX_PREPARED: usize = 64;
/// If a connection's statement texts exceed this many bytes, a new statement evicts the longest.
const MAX_BYTES: usize = 1 << 20;

/// The identity of a prepared statement on a server: its text, schema and variables.
///
/// A server resolves names, literals and functions when it prepares the text, so all three must
/// match. The sessions of a worker share equal values.
#[derive(PartialEq, Eq, Debug)]
pub struct StatementText {
    /// A hash of the other fields, so that unequal statements compare quickly.
    pub hash: u64,
    /// The SQL text.
    pub sql: Box<[u8]>,
    /// The schema in which the client prepared the text.
    pub schema: Box<str>,
    /// The session variables under which servers parse the text.
    pub variables: Arc<Variables>,
}

impl StatementText {
    /// Computes the hash once.
    pub fn new(sql: &[u8], schema: &str, variables: &Arc<Variables>) -> Self {
        let mut hasher = DefaultHasher::new();
        (sql, schema, variables).hash(&mut hasher);
        Self {
            hash: hasher.finish(),
            sql: sql.into(),
            schema: schema.into(),
            variables: Arc::clone(variables),
        }
    }

    /// The bytes of memory that the text would take if it shared nothing.
    pub fn memory(&self) -> usize {
        size_of::<Self>() + self.sql.len() + self.schema.len() + bytes_of(&self.variables)
    }

    /// For tests: `sql` prepared in schema `s`, without variables.
    #[cfg(any(test, feature = "test-util"))]
    pub fn of(sql: &[u8]) -> Arc<Self> {
        Arc::new(Self::new(sql, "s", &Arc::default()))
    }
}

impl Hash for StatementText {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.hash.hash(state);
    }
}

/// A client's statement with the kinds of its bound values. Together they decide which server-side
/// statement may execute it.
#[derive(Debug)]
pub struct BoundStatement {
    /// The statement id that the client uses.
    pub id: u32,
    /// The text to prepare on servers.
    pub text: Arc<StatementText>,
    /// The kinds of the bound values.
    pub kinds: Vec<ParameterKind>,
    /// Lives until the client closes the statement, which connections on any worker can see.
    pub open: Arc<()>,
}

#[derive(Debug)]
struct ServerStatement {
    text: Arc<StatementText>,
    id: u32,
    /// The kinds of the values in earlier executions; empty if there were none or they do not
    /// matter.
    ///
    /// Since 8.0.22, MySQL derives parameter types from the first values and again when other kinds
    /// come: `SELECT ? + 1` with 1 is an integer, but a float after an execution with 0.5. So no
    /// execution reuses a statement that any session has run with other kinds.
    kinds: Vec<ParameterKind>,
    /// The client's id of the statement that has a cursor open here. Only that statement may use
    /// this entry, and the entry is never evicted. Such a connection is pinned to one session.
    cursor: Option<u32>,
    /// [`BoundStatement::open`] of the client's statement that has last used this one.
    user: Weak<()>,
}

impl ServerStatement {
    /// Whether earlier executions had only values of these kinds. NULL matches every kind.
    fn fits(&self, kinds: &[ParameterKind]) -> bool {
        let fits = |(had, has): (&ParameterKind, &ParameterKind)| {
            had == has || [had, has].contains(&&ParameterKind::Null)
        };
        self.kinds.iter().zip(kinds).all(fits)
    }

    fn record_kinds(&mut self, kinds: &[ParameterKind]) {
        self.kinds.resize(kinds.len(), ParameterKind::Null);
        let unknown = self
            .kinds
            .iter_mut()
            .zip(kinds)
            .filter(|(had, _)| **had == ParameterKind::Null);
        unknown.for_each(|(had, kind)| *had = *kind);
    }
}

/// The statements prepared on a connection, most recently used last.
#[derive(Debug)]
pub struct PreparedStatements {
    prepared: Vec<ServerStatement>,
    /// The server keeps parameter types from one execution to the next.
    keeps_types: bool,
}

impl PreparedStatements {
    /// An empty set for a new connection. MariaDB resolves parameter types at each execution.
    pub(crate) fn new(product: Product) -> Self {
        Self {
            prepared: Vec::new(),
            keeps_types: product == Product::Mysql,
        }
    }

    /// The hashes of the prepared texts.
    pub fn keys(&self) -> impl Iterator<Item = u64> {
        self.prepared.iter().map(|prepared| prepared.text.hash)
    }

    /// The index of a server-side statement that may execute the client's `statement`.
    fn position(&self, statement: &BoundStatement) -> Option<usize> {
        let serves = |prepared: &ServerStatement| {
            prepared.cursor.is_none()
                && prepared.text == statement.text
                && prepared.fits(&statement.kinds)
        };
        let own = self.cursor_position(statement.id);
        own.or_else(|| self.prepared.iter().rposition(serves))
    }

    /// Whether a client's statement can be executed without preparing it first.
    pub fn has(&self, statement: &BoundStatement) -> bool {
        self.position(statement).is_some()
    }

    /// Returns the server's id of a statement that may execute the client's, and marks it as most
    /// recently used. `None` means that the text must be prepared first.
    pub fn execute(&mut self, statement: &BoundStatement) -> Option<u32> {
        let at = self.position(statement)?;
        self.prepared[at..].rotate_left(1);
        let prepared = self.prepared.last_mut()?;
        prepared.user = Arc::downgrade(&statement.open);
        if self.keeps_types {
            prepared.record_kinds(&statement.kinds);
        }
        Some(prepared.id)
    }

    /// Removes the statements with this text, which a client has prepared again, and those that
    /// their last client has closed: they count against the `max_prepared_stmt_count` of the whole
    /// server. Returns the server's ids to close. Statements with an open cursor stay.
    pub fn take(&mut self, text: &StatementText) -> Vec<u32> {
        self.remove_where(|prepared| *prepared.text == *text || prepared.user.strong_count() == 0)
    }

    /// Removes all statements without an open cursor, for a server that has too many. Returns the
    /// server's ids to close.
    pub fn take_all(&mut self) -> Vec<u32> {
        self.remove_where(|_| true)
    }

    fn remove_where(&mut self, is_spare: impl Fn(&ServerStatement) -> bool) -> Vec<u32> {
        let spare = self.prepared.extract_if(.., |prepared| {
            prepared.cursor.is_none() && is_spare(prepared)
        });
        spare.map(|prepared| prepared.id).collect()
    }

    /// Adds a statement. Returns the server's id of the evicted statement, which must be closed.
    /// The statement counts as closed until it is executed or [claimed](Self::claim_last).
    pub fn add(&mut self, text: Arc<StatementText>, id: u32) -> Option<u32> {
        let length = |at: usize| self.prepared[at].text.sql.len();
        let mut spare = (0..self.prepared.len()).filter(|at| self.prepared[*at].cursor.is_none());
        let place = if spare.clone().map(length).sum::<usize>() > MAX_BYTES {
            spare.max_by_key(|at| length(*at))
        } else {
            spare.next().filter(|_| self.prepared.len() >= MAX_PREPARED)
        };
        let closed = place.map(|at| self.prepared.remove(at).id);
        self.prepared.push(ServerStatement {
            text,
            id,
            kinds: Vec::new(),
            cursor: None,
            user: Weak::new(),
        });
        closed
    }

    /// Keeps the statement that was added last for the client that has prepared it.
    pub fn claim_last(&mut self, statement: &BoundStatement) {
        if let Some(last) = (self.prepared.last_mut()).filter(|last| last.text == statement.text) {
            last.user = Arc::downgrade(&statement.open);
        }
    }

    /// Records whether the last execution, of the client's statement `id`, opened a cursor.
    pub fn executed(&mut self, id: u32, cursor: bool) {
        if let Some(prepared) = self.prepared.last_mut() {
            prepared.cursor = cursor.then_some(id);
        }
    }

    /// The server's id of the statement on which the client's statement `id` has a cursor open.
    pub fn cursor(&self, id: u32) -> Option<u32> {
        Some(self.prepared[self.cursor_position(id)?].id)
    }

    fn cursor_position(&self, id: u32) -> Option<usize> {
        let has_cursor = |prepared: &ServerStatement| prepared.cursor == Some(id);
        self.prepared.iter().position(has_cursor)
    }

    /// Records that the cursor of the client's statement `id` is closed.
    pub fn close_cursor(&mut self, id: u32) {
        self.prepared
            .iter_mut()
            .filter(|prepared| prepared.cursor == Some(id))
            .for_each(|prepared| prepared.cursor = None);
    }

    /// Removes the statement on which the client's statement `id` has a cursor open. Returns the
    /// server's id.
    pub fn take_cursor(&mut self, id: u32) -> Option<u32> {
        let at = self.cursor_position(id)?;
        Some(self.prepared.remove(at).id)
    }

    /// Removes the statement that was executed last, so that it is not reused. Returns the server's
    /// id.
    pub fn forget_last(&mut self) -> Option<u32> {
        self.prepared.pop().map(|prepared| prepared.id)
    }

    /// Removes all statements, as COM_RESET_CONNECTION does on the server.
    pub(crate) fn clear(&mut self) {
        self.prepared = Vec::new();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use quorumsql_wire::mysql::params::ParameterKind::{Double, Int, Null, Text};

    use super::*;

    fn client(sql: &str) -> BoundStatement {
        thread_local! {
            static LAST: Cell<u32> = const { Cell::new(0) };
        }
        LAST.set(LAST.get() + 1);
        BoundStatement {
            id: LAST.get(),
            text: StatementText::of(sql.as_bytes()),
            kinds: Vec::new(),
            open: Arc::default(),
        }
    }

    /// Executes a client's statement, and first prepares it as `id` if necessary.
    fn execute(
        registry: &mut PreparedStatements,
        client: &mut BoundStatement,
        kinds: &[ParameterKind],
        id: u32,
    ) -> u32 {
        client.kinds = kinds.to_vec();
        registry.execute(client).unwrap_or_else(|| {
            registry.add(Arc::clone(&client.text), id);
            registry.execute(client).expect("it is there now")
        })
    }

    #[test]
    fn closed_statements_do_not_pile_up() {
        let mut registry = PreparedStatements::new(Product::Mariadb);
        let mut open = client("open");
        assert_eq!(execute(&mut registry, &mut open, &[], 1), 1);
        assert_eq!(execute(&mut registry, &mut client("closed"), &[], 2), 2);
        assert_eq!(registry.take(&client("next").text), [2]);
        assert!(registry.has(&open));
    }

    #[test]
    fn long_texts_do_not_pile_up() {
        let mut prepared = PreparedStatements::new(Product::Mysql);
        let long = vec![b' '; MAX_BYTES];
        let texts = [b"short", &long[..], &long[..], b"other", b"third"]
            .into_iter()
            .zip(1..);
        let closed: Vec<_> = texts
            .map(|(sql, id)| prepared.add(StatementText::of(sql), id))
            .collect();
        assert_eq!(closed, [None, None, Some(2), Some(3), None]);
    }

    #[test]
    fn the_least_recently_used_is_closed_for_a_new_one() {
        let mut registry = PreparedStatements::new(Product::Mariadb);
        let clients: Vec<_> = (0..=MAX_PREPARED)
            .map(|number| client(&number.to_string()))
            .collect();
        for (number, client) in clients[..MAX_PREPARED].iter().enumerate() {
            assert_eq!(registry.add(Arc::clone(&client.text), number as u32), None);
            registry.claim_last(client);
        }
        assert_eq!(registry.execute(&clients[0]), Some(0));
        let more = Arc::clone(&clients[MAX_PREPARED].text);
        assert_eq!(registry.add(Arc::clone(&more), 1000), Some(1));
        assert!(!registry.has(&clients[1]));
        assert_eq!(registry.take(&more), [1000], "the same text again");
        assert_eq!(registry.add(more, 1001), None);
        assert_eq!(registry.execute(&clients[MAX_PREPARED]), Some(1001));
        assert_eq!(registry.forget_last(), Some(1001));
        assert_eq!(registry.execute(&clients[MAX_PREPARED]), None);
        registry.clear();
        assert_eq!(registry.execute(&clients[0]), None);
    }

    #[test]
    fn a_statement_serves_values_of_the_same_kinds() {
        for (product, others) in [(Product::Mysql, [2, 3]), (Product::Mariadb, [1, 1])] {
            let mut registry = PreparedStatements::new(product);
            let mut clients = [client("q"), client("q")];
            for (who, kinds, id) in [
                (0, [Null, Int], 1),
                (1, [Text, Int], 1),
                (1, [Double, Int], others[0]),
                (0, [Text, Null], 1),
                (0, [Text, Double], others[1]),
                (0, [Double, Int], others[0]),
                (1, [Text, Int], 1),
            ] {
                assert_eq!(
                    execute(&mut registry, &mut clients[who], &kinds, id),
                    id,
                    "{product:?} {kinds:?}"
                );
            }
        }
    }

    #[test]
    fn a_cursor_belongs_to_one_statement_and_stays_open() {
        for product in [Product::Mysql, Product::Mariadb] {
            let mut registry = PreparedStatements::new(product);
            let mut a = client("q");
            let mut b = client("q");
            assert_eq!(execute(&mut registry, &mut a, &[Int], 1), 1);
            registry.executed(a.id, true);
            assert_eq!(execute(&mut registry, &mut b, &[Int], 2), 2);
            assert_eq!(
                (registry.cursor(a.id), registry.cursor(b.id)),
                (Some(1), None)
            );
            for number in 10..200 {
                assert_ne!(
                    registry.add(client(&number.to_string()).text, number),
                    Some(1)
                );
            }
            assert_eq!(
                (registry.take_all().len(), registry.take_all().len()),
                (MAX_PREPARED - 1, 0)
            );
            assert_eq!(execute(&mut registry, &mut a, &[Int], 3), 1);
            assert_eq!(
                (registry.take_cursor(a.id), registry.cursor(a.id)),
                (Some(1), None)
            );
        }
    }

    #[test]
    fn a_text_under_another_setting_is_another_statement() {
        let variables = |mode: &str| Arc::new(Variables::from([("sql_mode", mode.to_owned())]));
        let first = StatementText::new(b"q", "a", &variables("''"));
        let ansi = variables("'ANSI'");
        assert_eq!(first, StatementText::new(b"q", "a", &variables("''")));
        for (sql, schema, variables) in [
            (b"r", "a", &variables("''")),
            (b"q", "b", &variables("''")),
            (b"q", "a", &ansi),
        ] {
            assert_ne!(first, StatementText::new(sql, schema, variables));
        }
    }
}
