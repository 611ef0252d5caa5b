//! A statement without its literals and comments. Texts with the same skeleton have the same scan.
//!
//! Reading a text twice, for digest and class, is the largest cost of a statement. Most statements
//! differ from an earlier one only in numbers, strings and comments. A [`Skeleton`] removes these
//! in one cheap pass, so that the earlier [`StatementFacts`] can be reused.
//!
//! The pass handles only text whose literals and comments are easy to find, and have the same
//! digest whatever they hold. Any other text has no skeleton. Neither has a text with executable comments,
//! dollar quotes, or MySQL's variables and double quotes.

mod lists;
mod pass;
mod pieces;
mod stops;

#[cfg(test)]
mod properties;
#[cfg(test)]
pub(super) mod samples;
#[cfg(test)]
mod tests;

use self::pass::{Buffer, Pass};
use super::{Effects, ScanOptions, StatementClass, StatementFacts};

/// The most bytes of a skeleton before its lists are cut, without hints. Its text may be of any
/// length.
const MAX_SKELETON: usize = 1 << 16;

/// Stands for a number. No byte that is copied from the text equals a mark.
const NUMBER: u8 = 1;
/// Stands for a number with a fraction, where that may end a PostgreSQL type.
const FRACTION: u8 = 2;
/// Stands for a string.
const STRING: u8 = 3;
/// Stands for a PostgreSQL string that begins as a vector does.
const VECTOR: u8 = 4;
const BLOCK_COMMENT: u8 = 5;
const LINE_COMMENT: u8 = 6;
/// Ends the statement. The hints of its first comment follow.
const HINTS: u8 = 7;

/// The SQL dialect of a text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dialect {
    /// MySQL and MariaDB.
    Mysql,
    /// PostgreSQL.
    Pgsql,
}

/// The reason why a text has no skeleton.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NoSkeleton {
    /// Sessions read the text differently. [`Skeleton::read_in_session`] may succeed.
    NeedsSession,
    /// Only a full scan can read the text.
    NeedsScan,
}

/// The skeleton of the last text that was read, in a buffer of fixed size.
#[derive(Debug)]
pub struct Skeleton {
    dialect: Dialect,
    buffer: Box<Buffer>,
    length: usize,
}

impl Skeleton {
    /// Allocates the buffer.
    #[must_use]
    pub fn new(dialect: Dialect) -> Self {
        Self {
            dialect,
            buffer: Box::new([0; _]),
            length: 0,
        }
    }

    /// Reads a text whose SQL mode and encoding are not known. Takes linear time.
    #[inline]
    pub fn read(&mut self, sql: &[u8], options: &ScanOptions) -> Result<(), NoSkeleton> {
        self.fill(sql, options, false)
    }

    /// Reads a [plain](super::Encoding::plain) text in the SQL mode of `options`. The skeleton can
    /// be compared with those of all other sessions.
    pub fn read_in_session(&mut self, sql: &[u8], options: &ScanOptions) -> Result<(), NoSkeleton> {
        self.fill(sql, options, true)
    }

    /// The skeleton; empty after an error.
    #[must_use]
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.buffer[..self.length]
    }

    fn fill(
        &mut self,
        sql: &[u8],
        options: &ScanOptions,
        knows_session: bool,
    ) -> Result<(), NoSkeleton> {
        self.length = 0;
        let pass = Pass {
            sql,
            dialect: self.dialect,
            options,
            knows_session,
            has_cast: false,
            has_bracket: false,
            first_comment: None,
        };
        self.length = pass.run(&mut self.buffer)?;
        Ok(())
    }
}

impl StatementFacts {
    /// Whether every text with the same skeleton has these facts. That is not so for SET,
    /// `set_config()`, DO and the like, whose literals matter.
    #[must_use]
    pub fn is_of_skeleton(&self) -> bool {
        // The last two may be a `MysqlCommand::Select`, which depends on its alias and its LIMIT.
        let of_literals = Effects::SET_CONFIG
            | Effects::NAMES_SETTING
            | Effects::CONNECTION_ID
            | Effects::FOUND_ROWS;
        self.statements <= 1
            && matches!(
                self.class,
                StatementClass::Read
                    | StatementClass::LockingRead
                    | StatementClass::Write
                    | StatementClass::Transaction(_)
                    | StatementClass::Empty
            )
            && !self.effects.intersects(of_literals)
            && !self.reads_strings
            && self.changes.is_empty()
    }
}
