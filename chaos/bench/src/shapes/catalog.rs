//! The statements that applications send, and their tables.

use clap::ValueEnum;

use crate::load;
use crate::rig::{Protocol, Way};

/// The rows of the tables that are read, and of a `COPY`.
pub(super) const ROWS: usize = 20_000;
/// The file that [`Shape::CopyIn`] sends, in the clients' working directory.
pub(super) const ROWS_FILE: &str = "rows.tsv";
const POINT_SELECT: &str = "SELECT n FROM item WHERE id = :id";
const INSERT: &str = "INSERT INTO sink VALUES (:id, 'a', 1)";
const TAGS: &str = "action='show',controller='orders'";

/// A kind of request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Shape {
    /// A point select.
    Point,
    /// A point select on a new connection.
    Login,
    /// An ORM's select of 1.5 kB.
    Orm,
    /// The ORM's select with a constant comment.
    Comment,
    /// The ORM's select with a new trace id in each comment.
    Trace,
    /// An IN list of 1,000 numbers.
    InList,
    /// A vector of 1,536 numbers.
    Vector,
    /// An INSERT of 500 rows.
    Insert,
    /// An update of one row.
    Update,
    /// BEGIN, a point select, an insert and COMMIT.
    Transaction,
    /// A result of 100 rows.
    Page,
    /// A result of 20,000 rows.
    Table,
    /// A result with a value of 1 MB.
    Value,
    /// COPY FROM STDIN or LOAD DATA LOCAL of 20,000 rows.
    CopyIn,
    /// COPY TO STDOUT of 20,000 rows (PostgreSQL).
    CopyOut,
    /// The shape point as an unnamed statement of the extended protocol (PostgreSQL).
    ExtendedPoint,
    /// The shape orm in the extended protocol.
    ExtendedOrm,
    /// The shape comment in the extended protocol.
    ExtendedComment,
    /// The shape transaction in the extended protocol.
    ExtendedTransaction,
    /// A pipeline of 50 inserts in the extended protocol.
    Batch,
}

impl Shape {
    /// The name in `--shapes` and in the tables.
    pub(super) fn name(self) -> String {
        let value = self.to_possible_value().expect("no shape is hidden");
        value.get_name().into()
    }

    pub(super) fn is_extended(self) -> bool {
        matches!(
            self,
            Self::ExtendedPoint
                | Self::ExtendedOrm
                | Self::ExtendedComment
                | Self::ExtendedTransaction
                | Self::Batch
        )
    }

    pub(super) fn exists_in(self, protocol: Protocol) -> bool {
        let is_pgsql_only = self.is_extended() || self == Self::CopyOut;
        protocol == Protocol::Pgsql || !is_pgsql_only
    }

    /// Whether a request moves hundreds of kilobytes.
    pub(super) fn is_bulky(self) -> bool {
        matches!(
            self,
            Self::Table | Self::Value | Self::CopyIn | Self::CopyOut
        )
    }

    /// Whether the requests make the table `sink` grow by megabytes in a second.
    pub(super) fn fills_sink(self) -> bool {
        matches!(self, Self::Insert | Self::CopyIn | Self::Batch)
    }

    /// The statements of one request. `:id` stands for a random key, and `:trace` for 16 random digits.
    pub(super) fn statements(self, protocol: Protocol) -> Vec<String> {
        let orm = orm_select(protocol);
        let statement = match self {
            Self::Point | Self::Login | Self::ExtendedPoint => POINT_SELECT.into(),
            Self::Orm | Self::ExtendedOrm => orm,
            Self::Comment | Self::ExtendedComment => format!("{orm} /*{TAGS}*/"),
            Self::Trace => {
                format!("{orm} /*{TAGS},traceparent='00-5bd66ef5095369c7:trace-:trace-01'*/")
            }
            Self::InList => {
                let numbers = list(1000, ", ", |i| (scatter(i) % 1_000_000).to_string());
                format!("SELECT count(*) FROM item WHERE id = :id AND n IN ({numbers})")
            }
            Self::Vector => {
                let number = |i| format!("{:.8}", f64::from(scatter(i)) / 1e10 - 0.2);
                let numbers = list(1536, ",", number);
                format!("SELECT length('[{numbers}]') FROM item WHERE id = :id")
            }
            Self::Insert => format!("{INSERT}, {}", sink_values(499)),
            Self::Update => "UPDATE item SET n = n + 1 WHERE id = :id".into(),
            Self::Transaction | Self::ExtendedTransaction => {
                return ["BEGIN", POINT_SELECT, INSERT, "COMMIT"]
                    .map(String::from)
                    .into();
            }
            Self::Page => "SELECT * FROM item WHERE id >= :id ORDER BY id LIMIT 100".into(),
            Self::Table => "SELECT * FROM item".into(),
            Self::Value => "SELECT repeat('0123456789abcdef', 65536)".into(),
            Self::CopyIn => match protocol {
                Protocol::Mysql => format!("LOAD DATA LOCAL INFILE '{ROWS_FILE}' INTO TABLE sink"),
                Protocol::Pgsql => format!("\\copy sink FROM '{ROWS_FILE}'"),
            },
            Self::CopyOut => "\\copy item TO '/dev/null'".into(),
            Self::Batch => return vec![INSERT.into(); 50],
        };
        vec![statement]
    }
}

fn orm_select(protocol: Protocol) -> String {
    let columns = list(40, ", ", |i| format!("`shop_order`.`attribute_number_{i}`"));
    let sql = format!("SELECT {columns} FROM `shop_order` WHERE `shop_order`.`id` = :id LIMIT 21");
    match protocol {
        Protocol::Mysql => sql,
        Protocol::Pgsql => sql.replace('`', "\""),
    }
}

/// Rows of the table `sink`, for an `INSERT`.
pub(crate) fn sink_values(rows: usize) -> String {
    list(rows, ", ", |i| format!("({i}, 'name {i}', {})", i * 7))
}

/// Rows of the table `sink`, for a `COPY`.
pub(crate) fn sink_lines(rows: usize) -> String {
    list(rows, "", |i| format!("{i}\tname {i}\t{}\n", i * 7))
}

fn list(length: usize, separator: &str, item: impl Fn(usize) -> String) -> String {
    Vec::from_iter((0..length).map(item)).join(separator)
}

/// A number that looks random, and is the same in every run.
fn scatter(index: usize) -> u32 {
    (index as u32).wrapping_mul(2_654_435_761)
}

/// Makes the tables. `direct` must lead straight to the server.
pub(crate) fn prepare(protocol: Protocol, direct: &Way) -> anyhow::Result<()> {
    let columns = list(40, ", ", |i| format!("attribute_number_{i} int DEFAULT 7"));
    let (numbers, analyze) = match protocol {
        Protocol::Mysql => (format!("seq_1_to_{ROWS}"), "ANALYZE TABLE"),
        Protocol::Pgsql => (format!("generate_series(1, {ROWS}) seq"), "VACUUM ANALYZE"),
    };
    let script = format!(
        "CREATE TABLE shop_order (id int PRIMARY KEY, {columns}); \
         CREATE TABLE item (id int PRIMARY KEY, name varchar(40), n int); \
         CREATE TABLE sink (id int, name varchar(40), n int); \
         INSERT INTO shop_order (id) SELECT seq FROM {numbers}; \
         INSERT INTO item SELECT seq, md5(concat(seq)), seq FROM {numbers}; \
         {analyze} shop_order, item"
    );
    load::run_script(protocol, direct, &script)
}

/// Removes the rows that have been written to the table `sink`.
pub(crate) fn empty_sink(protocol: Protocol, direct: &Way) -> anyhow::Result<()> {
    load::run_script(protocol, direct, "TRUNCATE sink")
}
