//! Prepared statements whose tables change, and the state that executions leave behind.

use mysql_async::prelude::Queryable;
use mysql_async::{Column, Conn, OptsBuilder, Params, Row, Statement, Value};

use super::{close, direct_options, outcome};
use crate::support::{Proxy, run};

const SELECT: &str = "SELECT * FROM altered WHERE id = ?";

/// The changes of the table, in order.
const CHANGES: &[&str] = &[
    "ALTER TABLE altered ADD COLUMN name VARCHAR(9) DEFAULT 'new'",
    "ALTER TABLE altered MODIFY COLUMN id BIGINT UNSIGNED NOT NULL",
    "ALTER TABLE altered CHANGE COLUMN name other TEXT CHARACTER SET latin1",
    "ALTER TABLE altered DROP COLUMN other",
    "DROP TABLE altered",
    "CREATE TABLE altered (name CHAR(3), id INT PRIMARY KEY) AS SELECT 'abc' AS name, 1 AS id",
];

/// A statement that was prepared before a change of the table shows the new definition, as on a
/// direct connection. Three sessions share one server connection: the first has prepared the
/// statement, the second the same text earlier, and the third prepares after the change.
pub(crate) async fn definitions_are_fresh(proxy: &Proxy, server: u16) {
    let mut admin = uncached(direct_options(server)).await;
    admin
        .query_drop("CREATE TABLE altered (id INT)")
        .await
        .expect("the table is new");
    admin
        .query_drop("INSERT INTO altered VALUES (1)")
        .await
        .expect("a row goes in");
    let options = proxy.login_options("demo", "demo");
    let mut a = uncached(options.clone()).await;
    let mut b = uncached(options).await;
    let prepared = [
        prepare(&mut admin).await,
        prepare(&mut a).await,
        prepare(&mut b).await,
    ];
    let [of_admin, of_a, of_b] = prepared.map(|statement| statement.expect("the table is there"));
    for change in CHANGES {
        admin.query_drop(*change).await.expect("the table changes");
        let expected = execute(&mut admin, &of_admin).await;
        // The order matters: the first execution makes the server prepare anew, or gets the error.
        for (client, statement) in [(&mut a, &of_a), (&mut b, &of_b)] {
            assert_eq!(execute(client, statement).await, expected, "{change}");
        }
        for client in [&mut b, &mut a] {
            let direct = prepare(&mut admin).await;
            let through = prepare(client).await;
            assert_eq!(
                through.as_ref().map(definitions),
                direct.as_ref().map(definitions),
                "{change}"
            );
            if let (Ok(direct), Ok(through)) = (direct, through) {
                assert_eq!(
                    execute(client, &through).await,
                    execute(&mut admin, &direct).await,
                    "{change}"
                );
                client
                    .close(through)
                    .await
                    .expect("a statement can be closed");
                admin
                    .close(direct)
                    .await
                    .expect("a statement can be closed");
            }
        }
        assert_eq!(execute(&mut b, &of_b).await, expected, "{change}");
    }
    for client in [a, b, admin] {
        close(client).await;
    }
}

/// A client without a statement cache.
async fn uncached(options: OptsBuilder) -> Conn {
    Conn::new(options.stmt_cache_size(0))
        .await
        .expect("demo may log in")
}

async fn prepare(client: &mut Conn) -> Result<Statement, String> {
    client.prep(SELECT).await.map_err(|error| error.to_string())
}

fn definitions(statement: &Statement) -> Vec<String> {
    statement.columns().iter().map(definition).collect()
}

fn definition(column: &Column) -> String {
    let kind = column.column_type();
    let flags = column.flags();
    let table = column.org_table_str();
    let name = column.name_str();
    let charset = column.character_set();
    format!(
        "{table}.{name} {kind:?} {flags:?} {charset} {} {}",
        column.column_length(),
        column.decimals()
    )
}

/// Definitions and rows, or the error.
async fn execute(client: &mut Conn, statement: &Statement) -> String {
    match client.exec::<Row, _, _>(statement, (1,)).await {
        Ok(rows) => {
            let columns = rows
                .first()
                .map(|row| row.columns_ref().iter().map(definition).collect::<Vec<_>>());
            format!(
                "{columns:?} {:?}",
                rows.into_iter().map(Row::unwrap).collect::<Vec<_>>()
            )
        }
        Err(error) => error.to_string(),
    }
}

/// Statements in which the type of a parameter shows.
const TYPED: &[&str] = &[
    "SELECT ? + 1",
    "SELECT ?",
    "SELECT COALESCE(?, 1.5)",
    "SELECT ? FROM ten WHERE a = 1",
    "SELECT 1 FROM ten WHERE a = ?",
    "SELECT COUNT(*) FROM ten WHERE ? > 0",
    "SELECT CONCAT(?, 'x')",
    "SELECT ? > '2020-01-01'",
];

/// Executions of one text by two clients in turns: a number says whose, and with what.
const EXECUTIONS: &[&[(usize, Bound)]] = &[
    &[(0, Double), (1, Int)],
    &[(0, Int), (1, Double)],
    &[
        (0, Int),
        (1, Double),
        (0, Int),
        (1, Int),
        (0, Double),
        (0, Int),
    ],
    &[(0, Null), (1, Int), (0, Double), (1, Null), (0, Null)],
    &[(0, Text), (1, Null), (0, Int), (1, Int), (1, Text)],
    &[(0, UInt), (1, Int), (0, Int), (1, UInt)],
    &[(0, Date), (1, Text), (0, Text), (1, Date), (1, Int)],
    &[(0, BigText), (1, Text), (0, Int), (1, Int)],
    &[(0, Text), (1, BigText), (0, Text), (1, Int)],
    &[
        (0, Double),
        (0, Int),
        (1, Double),
        (1, UInt),
        (0, Double),
        (1, Int),
        (0, BigText),
    ],
    &[
        (0, Null),
        (0, Text),
        (1, Null),
        (1, Text),
        (0, Int),
        (1, Double),
        (0, Null),
    ],
    &[
        (0, Date),
        (0, Text),
        (1, Date),
        (1, Null),
        (0, Date),
        (1, Double),
        (0, Text),
    ],
    &[
        (0, Int),
        (1, Int),
        (0, Double),
        (1, Int),
        (1, Double),
        (1, Int),
        (0, Int),
    ],
];

#[derive(Clone, Copy, Debug)]
enum Bound {
    Null,
    Int,
    UInt,
    Double,
    Text,
    BigText,
    Date,
}
use Bound::{BigText, Date, Double, Int, Null, Text, UInt};

impl Bound {
    fn value(self) -> Value {
        match self {
            Self::Null => Value::NULL,
            Self::Int => Value::Int(1),
            Self::UInt => Value::UInt(u64::MAX),
            Self::Double => Value::Double(0.5),
            Self::Text => Value::from("7"),
            Self::BigText => Value::from("123456789012345678901234567890"),
            Self::Date => Value::Date(2024, 2, 29, 0, 0, 0, 0),
        }
    }
}

/// An execution uses the types of the bound values, whatever any client has bound to the text
/// before.
pub(crate) async fn types_are_ones_own(proxy: &Proxy, server: u16) {
    let mut wrong = Vec::new();
    let through = || async { uncached(proxy.login_options("demo", "demo")).await };
    let mut clients = [through().await, through().await];
    let mut direct = uncached(direct_options(server)).await;
    for sql in TYPED {
        for executions in EXECUTIONS {
            let mut statements = Vec::new();
            for client in &mut clients {
                statements.push(client.prep(*sql).await.expect("the statement is good"));
            }
            for (who, bound) in *executions {
                let fresh = direct.prep(*sql).await.expect("the statement is good");
                let expected = bind(&mut direct, &fresh, (bound.value(),)).await;
                // MySQL 9.6 describes a DATETIME with 6 decimals at first, and with the value's
                // decimals when the same statement runs again.
                let repeated = bind(&mut direct, &fresh, (bound.value(),)).await;
                direct
                    .close(fresh)
                    .await
                    .expect("a statement can be closed");
                let client = &mut clients[*who];
                let got = bind(client, &statements[*who], (bound.value(),)).await;
                // NULL is of every type.
                if got != expected && got != repeated && !matches!(bound, Bound::Null) {
                    wrong.push(format!("{sql} {executions:?}: {who} {bound:?}\n    through {got}\n    direct  {expected}"));
                }
                // Warnings would keep the connection.
                run(client, &["SELECT COUNT(*) FROM ten"]).await;
            }
            for (client, statement) in clients.iter_mut().zip(statements) {
                client
                    .close(statement)
                    .await
                    .expect("a statement can be closed");
            }
        }
    }
    for client in clients {
        close(client).await;
    }
    close(direct).await;
    assert!(wrong.is_empty(), "{}:\n{}", wrong.len(), wrong.join("\n"));
}

/// The definitions of the columns and the rows, or the error.
async fn bind(client: &mut Conn, statement: &Statement, values: impl Into<Params>) -> String {
    let outcome = async {
        let mut result = client.exec_iter(statement, values).await?;
        let columns: Vec<_> = result.columns_ref().iter().map(definition).collect();
        let rows: Vec<Row> = result.collect().await?;
        Ok::<_, mysql_async::Error>(format!(
            "{columns:?} {:?}",
            rows.into_iter().map(Row::unwrap).collect::<Vec<_>>()
        ))
    };
    outcome.await.unwrap_or_else(|error| error.to_string())
}

/// A text and what two clients do in turns: a statement, `prepare`, or `execute`.
type Turns = (&'static str, &'static [(usize, &'static str)]);

/// Clients that prepare the same text under different settings.
const SETTINGS: &[Turns] = &[
    (CHARSET, &first_sets("SET NAMES latin1")),
    (CHARSET, &second_sets("SET NAMES latin1")),
    (r#"SELECT "a" FROM (SELECT 1 AS a) AS x"#, ANSI_FIRST),
    (r#"SELECT "a" FROM (SELECT 1 AS a) AS x"#, ANSI_SECOND),
    ("SELECT 1 || 0, MAX (1)", ANSI_FIRST),
    ("SELECT 1 || 0, MAX (1)", ANSI_SECOND),
    (
        r"SELECT 'a\\b'",
        &first_sets("SET sql_mode = 'NO_BACKSLASH_ESCAPES'"),
    ),
    (
        r"SELECT 'a\\b'",
        &second_sets("SET sql_mode = 'NO_BACKSLASH_ESCAPES'"),
    ),
    (
        "SELECT MONTHNAME('2024-03-01'), DATE_FORMAT('2024-03-01', '%M')",
        GERMAN,
    ),
    (
        "SELECT GROUP_CONCAT(a) FROM ten",
        &[
            (0, "SET group_concat_max_len = 4"),
            (0, PREPARE),
            (1, PREPARE),
            (0, EXECUTE),
            (1, EXECUTE),
        ],
    ),
    ("SELECT a FROM ten", &first_sets("SET sql_select_limit = 1")),
    (
        "SELECT @@sql_mode, NOW() > '2020-01-01'",
        &[
            (0, "SET timestamp = 1"),
            (0, PREPARE),
            (1, PREPARE),
            (0, EXECUTE),
            (1, EXECUTE),
        ],
    ),
    (
        "SELECT FROM_UNIXTIME(1)",
        &first_sets("SET time_zone = '+03:00'"),
    ),
    // A table's name means what it meant then, whatever schema is in use later.
    (
        "SELECT DATABASE(), COUNT(*) FROM ids",
        &[
            (0, PREPARE),
            (0, "USE other"),
            (1, PREPARE),
            (0, EXECUTE),
            (1, EXECUTE),
            (0, EXECUTE),
        ],
    ),
];
const PREPARE: &str = "prepare";
const EXECUTE: &str = "execute";
const CHARSET: &str = "SELECT CHARSET('x'), COLLATION('x'), CONCAT('x', 1), @@collation_connection";
const ANSI_FIRST: &[(usize, &str)] = &first_sets("SET sql_mode = 'ANSI'");
const ANSI_SECOND: &[(usize, &str)] = &second_sets("SET sql_mode = 'ANSI'");
const GERMAN: &[(usize, &str)] = &first_sets("SET lc_time_names = 'de_DE'");

/// The first client runs `set`; then both prepare and execute.
const fn first_sets(set: &str) -> [(usize, &str); 6] {
    [
        (0, set),
        (0, PREPARE),
        (1, PREPARE),
        (0, EXECUTE),
        (1, EXECUTE),
        (0, EXECUTE),
    ]
}

/// The second client runs `set` when the first has prepared; then it prepares, and both execute.
const fn second_sets(set: &str) -> [(usize, &str); 6] {
    [
        (0, PREPARE),
        (1, set),
        (1, PREPARE),
        (0, EXECUTE),
        (1, EXECUTE),
        (0, EXECUTE),
    ]
}

/// A statement is prepared under the settings of the preparing client.
pub(crate) async fn settings_are_ones_own(proxy: &Proxy, server: u16) {
    let mut wrong = Vec::new();
    for turns in SETTINGS {
        let through = in_turns(|| proxy.login_options("demo", "demo"), turns).await;
        let direct = in_turns(|| direct_options(server), turns).await;
        if through != direct {
            wrong.push(format!(
                "{turns:?}\n    through {through:?}\n    direct  {direct:?}"
            ));
        }
    }
    assert!(
        wrong.is_empty(),
        "{} of {}:\n{}",
        wrong.len(),
        SETTINGS.len(),
        wrong.join("\n")
    );
}

async fn in_turns(options: impl Fn() -> OptsBuilder, (sql, turns): &Turns) -> Vec<String> {
    let mut clients = [uncached(options()).await, uncached(options()).await];
    let mut statements: [Option<Statement>; 2] = [None, None];
    let mut outcomes = Vec::new();
    for (who, what) in *turns {
        let client = &mut clients[*who];
        outcomes.push(match (*what, &statements[*who]) {
            (EXECUTE, None) => "not prepared".to_owned(),
            (EXECUTE, Some(statement)) => bind(client, statement, ()).await,
            (PREPARE, _) => match client.prep(*sql).await {
                Ok(statement) => {
                    let columns = format!("{:?}", definitions(&statement));
                    statements[*who] = Some(statement);
                    columns
                }
                Err(error) => error.to_string(),
            },
            (sql, _) => outcome(client, sql).await,
        });
        // Warnings would keep the connection.
        run(client, &["SELECT COUNT(*) FROM demo.ten"]).await;
    }
    for client in clients {
        close(client).await;
    }
    outcomes
}
