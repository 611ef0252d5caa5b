//! MariaDB and MySQL.

mod answers;
mod database;
mod dialogue;
mod grammar;

pub(crate) use database::{InMariaDb, InMysql9, MysqlFamily};
