//! Statements that are prepared on one server connection, and what makes two the same.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use quorumsql_wire::mysql::params::ParameterKind;

use super::Product;
use super::settings::Variables;

/// Most statements that a connection keeps prepared; the least recently used one is closed for a new one.
const MAX_PREPARED: usize = 64;
/// Bytes of their texts beyond which the longest is closed for a new one.
const MAX_BYTES: usize = 1 << 20;

/// What makes two prepared statements the same on a server: names, literals and functions of a text are resolved when it is prepared. The
/// sessions of a worker share those that are equal.
#[derive(PartialEq, Eq, Debug)]
pub struct StatementText {
    /// Of the rest: what differs here differs.
    pub hash: u64,
    /// Text.
    pub sql: Box<[u8]>,
    /// Schema in which it was prepared.
    pub schema: Box<str>,
    /// Variables under which servers read it.
    pub variables: Arc<Variables>,
}

impl StatementText {
    /// Hashes once.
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

    /// A text that is prepared in schema `s`.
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

/// A client's statement, bound to values: what decides by which of a server's statements it can be executed.
#[derive(Debug)]
pub struct BoundStatement {
    /// The client's id of it.
    pub id: u32,
    /// What it is to servers.
    pub text: Arc<StatementText>,
    /// Kinds of its values.
    pub kinds: Vec<ParameterKind>,
}

#[derive(Debug)]
struct ServerStatement {
    text: Arc<StatementText>,
    id: u32,
    /// Kinds of the values with which it has been executed; empty = it has not, or they do not matter. MySQL, since 8.0.22, resolves the
    /// types of parameters by the first values, and anew when others come: `SELECT ? + 1` is an integer for 1, and a float for 1 behind 0.5.
    /// So no execution gets a statement that has had values of other kinds, whoever sent them.
    kinds: Vec<ParameterKind>,
    /// The client's id of the statement that has a cursor open: it alone may use this one, and nobody may close it. Such a connection belongs
    /// to one session.
    cursor: Option<u32>,
}

impl ServerStatement {
    /// Whether it has had no values but of these kinds. NULL is of every kind.
    fn fits(&self, kinds: &[ParameterKind]) -> bool {
        let fits = |(had, has): (&ParameterKind, &ParameterKind)| {
            had == has || [had, has].contains(&&ParameterKind::Null)
        };
        self.kinds.iter().zip(kinds).all(fits)
    }

    fn had(&mut self, kinds: &[ParameterKind]) {
        self.kinds.resize(kinds.len(), ParameterKind::Null);
        let unknown = self
            .kinds
            .iter_mut()
            .zip(kinds)
            .filter(|(had, _)| **had == ParameterKind::Null);
        unknown.for_each(|(had, kind)| *had = *kind);
    }
}

/// The statements, most recently used last.
#[derive(Debug)]
pub struct PreparedStatements {
    prepared: Vec<ServerStatement>,
    /// Types of parameters outlive an execution.
    keeps_types: bool,
}

impl PreparedStatements {
    /// Of a new connection. MariaDB resolves types at each execution.
    pub(crate) fn new(product: Product) -> Self {
        Self {
            prepared: Vec::new(),
            keeps_types: product == Product::Mysql,
        }
    }

    /// The hashes of their texts.
    pub fn keys(&self) -> impl Iterator<Item = u64> {
        self.prepared.iter().map(|prepared| prepared.text.hash)
    }

    /// Where a statement is that a client's may be executed by, as it was bound.
    fn position(&self, statement: &BoundStatement) -> Option<usize> {
        let serves = |prepared: &ServerStatement| {
            prepared.cursor.is_none()
                && prepared.text == statement.text
                && prepared.fits(&statement.kinds)
        };
        let own = self
            .prepared
            .iter()
            .position(|prepared| prepared.cursor == Some(statement.id));
        own.or_else(|| self.prepared.iter().rposition(serves))
    }

    /// Whether a client's statement can be executed at once.
    pub fn has(&self, statement: &BoundStatement) -> bool {
        self.position(statement).is_some()
    }

    /// The server's id of the statement by which a client's is to be executed; it becomes the most recently used. `None` = there is none.
    pub fn execute(&mut self, statement: &BoundStatement) -> Option<u32> {
        let at = self.position(statement)?;
        self.prepared[at..].rotate_left(1);
        let prepared = self.prepared.last_mut()?;
        if self.keeps_types {
            prepared.had(&statement.kinds);
        }
        Some(prepared.id)
    }

    /// A client has prepared this text anew: forgets the statements whose place that takes, and returns the server's ids of them.
    pub fn take(&mut self, text: &StatementText) -> Vec<u32> {
        self.shed(|prepared| *prepared.text == *text)
    }

    /// The server has too many: forgets all that can be closed. Returns the server's ids of them.
    pub fn take_all(&mut self) -> Vec<u32> {
        self.shed(|_| true)
    }

    fn shed(&mut self, is_spare: impl Fn(&ServerStatement) -> bool) -> Vec<u32> {
        let spare = self.prepared.extract_if(.., |prepared| {
            prepared.cursor.is_none() && is_spare(prepared)
        });
        spare.map(|prepared| prepared.id).collect()
    }

    /// Adds a statement. Returns the server's id of the one that must be closed for it.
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
        });
        closed
    }

    /// The execution of a client's statement, which was the last one here, has opened a cursor or has not.
    pub fn executed(&mut self, id: u32, cursor: bool) {
        if let Some(prepared) = self.prepared.last_mut() {
            prepared.cursor = cursor.then_some(id);
        }
    }

    /// The server's id of the statement with a client's open cursor.
    pub fn cursor(&self, id: u32) -> Option<u32> {
        self.prepared
            .iter()
            .find(|prepared| prepared.cursor == Some(id))
            .map(|prepared| prepared.id)
    }

    /// A client's cursor is closed.
    pub fn close_cursor(&mut self, id: u32) {
        self.prepared
            .iter_mut()
            .filter(|prepared| prepared.cursor == Some(id))
            .for_each(|prepared| prepared.cursor = None);
    }

    /// Forgets the statement with a client's open cursor. Returns the server's id.
    pub fn take_cursor(&mut self, id: u32) -> Option<u32> {
        let at = self
            .prepared
            .iter()
            .position(|prepared| prepared.cursor == Some(id))?;
        Some(self.prepared.remove(at).id)
    }

    /// The statement that was executed last serves nobody any more. Returns the server's id.
    pub fn forget_last(&mut self) -> Option<u32> {
        self.prepared.pop().map(|prepared| prepared.id)
    }

    /// The server has forgotten all (COM_RESET_CONNECTION).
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
        }
    }

    /// Executes a client's statement, which is prepared as `id` if need be.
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
    fn long_texts_do_not_pile_up() {
        let (mut prepared, long) = (
            PreparedStatements::new(Product::Mysql),
            vec![b' '; MAX_BYTES],
        );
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
            let (mut a, mut b) = (client("q"), client("q"));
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
        let (first, ansi) = (
            StatementText::new(b"q", "a", &variables("''")),
            variables("'ANSI'"),
        );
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
