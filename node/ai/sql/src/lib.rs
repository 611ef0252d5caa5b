//! Reading from targets: connections, the read-only check, descriptions of schemas, and the tools
//! that are made of them.
//!
//! Three things keep a call from writing, each by itself: the account (`account`), the read-only
//! transaction, and a connection that carries one statement at a time (both in `connection`).

mod account;
mod connection;
mod dialect;
pub(crate) mod key;
mod plan;
mod raw;
mod read_only;
mod rows;
mod schema;
pub(crate) mod time;
mod tools;

pub use account::Accounts;
pub use connection::{Connection, Syntax, Texts, Writer};
pub use dialect::is_schema_allowed;
pub use raw::{Cell, Page, ValueKind};
pub use read_only::{Statement, StatementKind, check_read_only};
pub(crate) use rows::from_hex;
pub use schema::{
    Check, Column, ForeignKey, Index, IndexColumn, Relationship, Routine, Schema, Table, TableKind,
    infer_relationships, list_schemas, read_schemas,
};
pub use tools::{KeyedTable, RESOURCES, RowReader, TOOLS};
