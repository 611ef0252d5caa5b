//! Statement text: digest, routing class and effects, in one call per statement.
//!
//! [`scan_mysql`] and [`scan_pgsql`] look at the bytes of a statement and fill a [`StatementFacts`]
//! that the session reuses, so that a statement costs no allocation. The *class and effects* come
//! from a lexer that reads the text as the server does. The *digest* has a pass of its own, which
//! follows ProxySQL's normalisation with its quirks, since users store its hashes.
//!
//! Statistics and logs show the digest text, and rules match it. So strings, quoted names and
//! comments end at the same byte for the digest and for the lexer, in the session's mode. Where the
//! lexer cannot tell values from code, the digest text ends, and [`other_readings`] has the rest.
//!
//! Nothing here fails or panics, whatever the bytes: text that is not understood is
//! [`StatementClass::Other`]. Nesting is counted, not recursed into; memory is bounded by
//! [`ScanOptions::max_query_length`].

mod bytes;
mod class;
mod code;
mod code_effects;
mod collapse;
mod earlier;
mod effects;
mod encoding;
mod fold;
mod hints;
mod keyword;
mod lexeme;
mod mysql;
mod names;
mod output;
mod passwords;
mod pgsql;
pub mod quote;
mod readings;
mod skeleton;
mod spooky;
mod strict;
mod suspects;
mod token;
mod values;
mod workload;

#[cfg(test)]
mod no_values;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod vectors;

pub use class::{StatementClass, Transaction};
pub use code::Code;
pub use code_effects::{CodeEffects, Risk};
pub use earlier::EarlierValues;
pub use effects::Effects;
pub use encoding::Encoding;
pub use fold::{Folded, fold};
pub use hints::Hints;
pub use lexeme::{Lexeme, LexemeKind, lexemes};
pub use mysql::{
    ACCESS_MODE, DistanceCall, DistanceFrom, ExecutedSets, FoundRows, ISOLATION, MysqlCommand,
    MysqlSet, NAMES, NAMES_COLLATE, NearestRows, Offset, SelectedDistance, SessionValue,
    SetStatements, SettingChanges, TableName, TemporaryTables, TlsVariable, Unsupported,
    UserAssignment, UserLiteral, inner_statement, is_mysql_builtin, local_files, lock_names,
    may_be_garbled, nearest_rows, optional_setting, read_mysql_code, reads_earlier_insert_id,
    scan_mysql, setting_literal, skipped_rows, temporary_tables, without_double_quoted,
};
pub use mysql::{
    PreparedCommand, PreparedSource, TextRisk, prepared_commands, user_variable_name,
    user_variables,
};
pub use names::{FIRST_USER_OID, NameKey, Names};
pub use pgsql::{
    ConfigCall, DefinedRoutine, Definition, Prelude, RESERVED_PREFIX, SessionChange, SettingValue,
    exclusive_database, is_pgsql_builtin, note_pgsql_call, note_pgsql_fields, read_pgsql_code,
    scan_pgsql, selects_into_table, stateful_pgsql_builtins,
};
pub use readings::other_readings;
pub use skeleton::{Dialect, NoSkeleton, Skeleton};
pub use spooky::spooky_hash64;
pub use strict::strict_digest;
pub use suspects::{Lifelong, Suspect, Suspects};
pub use workload::WorkloadClass;

/// How digests are made and strings are read; the `*-query_digests_*` variables.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScanOptions {
    /// `query_digests_lowercase`: ASCII lower case of everything that is copied.
    pub lowercase: bool,
    /// `query_digests_replace_null`: NULL becomes `?`.
    pub replace_null: bool,
    /// `query_digests_no_digits`: digits inside identifiers become `?`.
    pub no_digits: bool,
    /// `query_digests_keep_comment`: block comments stay.
    pub keep_comment: bool,
    /// `query_digests_grouping_limit`: longer lists of values are cut to this many.
    pub grouping_limit: usize,
    /// `query_digests_groups_grouping_limit`: longer lists of tuples are cut to this many; 0 = off.
    pub groups_grouping_limit: usize,
    /// `query_digests_max_query_length`: most bytes of digest text.
    pub max_query_length: usize,
    /// `query_digests_max_digest_length`: the most bytes of digest text that are hashed.
    pub max_digest_length: usize,
    /// Backslash escapes in plain strings: false under MySQL's NO_BACKSLASH_ESCAPES and
    /// PostgreSQL's `standard_conforming_strings=on`.
    pub backslash_escapes: bool,
    /// MySQL's `ANSI_QUOTES`: double quotes hold a name.
    pub ansi_quotes: bool,
}

impl ScanOptions {
    /// ProxySQL's defaults for MySQL.
    pub const MYSQL: Self = Self {
        lowercase: false,
        replace_null: false,
        no_digits: false,
        keep_comment: false,
        grouping_limit: 3,
        groups_grouping_limit: 10,
        max_query_length: 65_000,
        max_digest_length: 2048,
        backslash_escapes: true,
        ansi_quotes: false,
    };

    /// ProxySQL's defaults for PostgreSQL.
    pub const PGSQL: Self = Self {
        backslash_escapes: false,
        ..Self::MYSQL
    };

    /// The digest of a digest text.
    #[must_use]
    pub fn hash(&self, digest_text: &[u8]) -> u64 {
        spooky_hash64(&digest_text[..digest_text.len().min(self.max_digest_length)])
    }
}

/// The result of scanning one text. A session keeps one and refills it for each text.
#[derive(Clone, Debug, Default)]
pub struct StatementFacts {
    /// Normalised text: literals are `?`, blanks and comments folded.
    pub digest_text: Vec<u8>,
    /// `digest_text` may lack the end of the text: it has reached `max_query_length` or a misquoted
    /// password, or the text `is_uncertain`.
    pub is_cut: bool,
    /// From some byte on, the scan cannot tell values from code: a quote is stray or never closed,
    /// or a server may end a quote elsewhere. `digest_text` ends before that byte, with `...`.
    pub is_uncertain: bool,
    /// The SpookyHash of the first `max_digest_length` bytes of `digest_text`.
    pub digest: u64,
    /// Class of all statements together.
    pub class: StatementClass,
    /// Class of the first statement that is not empty.
    pub first: StatementClass,
    /// Effects of all statements together.
    pub effects: Effects,
    /// The number of statements that are not empty.
    pub statements: u32,
    /// A statement is a [`StatementClass::Write`], whatever `class` is. PostgreSQL: a statement is
    /// forbidden in a read-only transaction.
    pub writes: bool,
    /// A statement writes or takes locks, or is not understood, and no later one ends its
    /// transaction. Called functions do not count.
    pub leaves_locks: bool,
    /// PostgreSQL: a statement inserts rows or calls `nextval()` without RETURNING, so its client
    /// may ask for `lastval()` next.
    pub hides_ids: bool,
    /// The text has several statements, and each one [`StatementClass::changes_no_data`].
    pub is_harmless_mix: bool,
    /// A statement is [`StatementClass::Ddl`].
    pub has_ddl: bool,
    /// PostgreSQL: a statement makes a lasting table with `SELECT … INTO`.
    pub selects_into: bool,
    /// A statement ends a transaction, or prepares its end.
    pub ends: bool,
    /// A statement is a BEGIN, SET, RESET or USE.
    pub begins_or_sets: bool,
    /// MySQL: a statement is a query.
    pub selects: bool,
    /// MySQL: the value of `FOUND_ROWS()` after the text.
    pub found_rows: FoundRows,
    /// MySQL: the text reads the `FOUND_ROWS()` of an earlier text.
    pub needs_select: bool,
    /// MySQL: the text reads the `ROW_COUNT()` of an earlier text.
    pub needs_row_count: bool,
    /// MariaDB: the text reads `@@last_gtid`.
    pub needs_last_gtid: bool,
    /// MySQL: the text begins with the definition of a stored program. The scan cannot tell where
    /// its body ends, so `effects` include those of the body, which does not run now.
    pub defines_routine: bool,
    /// The text has a FROM or TABLE, and so may read a table.
    pub names_table: bool,
    /// The routines that cause [`Effects::CALLS_UNKNOWN`], in lower case, and for MySQL with their
    /// schema if the text names it. An empty name stands for a block, and for the names beyond the
    /// limit.
    pub calls: Vec<Box<str>>,
    /// The text is one statement, and all `calls` name vector functions, which only read.
    pub calls_only_vectors: bool,
    /// MySQL: the text searches an index of MyVector, which only the server that built it has.
    pub uses_local_index: bool,
    /// The workload class that the text shows. Of several statements, the lowest priority counts.
    pub workload: WorkloadClass,
    /// The scan has looked for code or names within a string.
    pub reads_strings: bool,
    /// MySQL: the names before a dot and after USE, in lower case. An empty name stands for the
    /// names beyond the limit.
    pub qualifiers: Vec<Box<str>>,
    /// The text's names, which tell what triggers, views and other stored code it can reach.
    pub names: Names,
    /// MySQL: a statement that the session can answer, or must follow.
    pub command: Option<Box<MysqlCommand>>,
    /// MySQL: the SETs of a multi-statement text, if the session can follow all of them.
    pub sets: Option<Box<SetStatements>>,
    /// PostgreSQL: the text's changes to its session, in order.
    pub changes: Vec<SessionChange>,
    /// PostgreSQL: the custom settings that `current_setting()` or SHOW reads, in lower case.
    pub read_settings: Vec<Box<str>>,
    /// PostgreSQL: the leading statements that only set parameters.
    pub prelude: Prelude,
    /// PostgreSQL: the state that the text's DO blocks may leave by themselves.
    pub suspects: Suspects,
    /// PostgreSQL: a `DO` block has a word that can begin state.
    pub needs_reset: bool,
    /// PostgreSQL: the text's changes to stored code.
    pub definition: Option<Box<Definition>>,
    /// The hints in the first comment.
    pub hints: Option<Box<Hints>>,
}

impl StatementFacts {
    /// An empty scan.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Forgets the last text, and keeps the buffers.
    fn clear(&mut self) {
        self.digest_text.clear();
        self.digest = 0;
        self.class = StatementClass::Empty;
        self.first = StatementClass::Empty;
        self.effects = Effects::NONE;
        self.statements = 0;
        self.writes = false;
        self.leaves_locks = false;
        self.hides_ids = false;
        self.has_ddl = false;
        self.selects_into = false;
        self.ends = false;
        self.is_harmless_mix = false;
        self.begins_or_sets = false;
        self.selects = false;
        self.found_rows = FoundRows::Unchanged;
        self.needs_select = false;
        self.needs_row_count = false;
        self.needs_last_gtid = false;
        self.defines_routine = false;
        self.names_table = false;
        self.calls.clear();
        self.calls_only_vectors = false;
        self.uses_local_index = false;
        self.workload = WorkloadClass::Oltp;
        self.reads_strings = false;
        self.qualifiers.clear();
        self.names.clear();
        self.command = None;
        self.sets = None;
        self.suspects = Suspects::default();
        self.needs_reset = false;
        self.definition = None;
        self.changes.clear();
        self.read_settings.clear();
        self.prelude = Prelude::default();
    }

    /// The text's first word, in capitals.
    #[must_use]
    pub fn verb(&self) -> String {
        let letters = self
            .digest_text
            .iter()
            .take_while(|byte| byte.is_ascii_alphabetic());
        letters
            .map(|byte| char::from(byte.to_ascii_uppercase()))
            .collect()
    }

    /// Completes the facts once the digest text and the class are known.
    fn finish(&mut self, options: &ScanOptions) {
        let is_about_data = self.statements == 1
            && matches!(self.class, StatementClass::Read | StatementClass::Write);
        let password = passwords::find(&self.digest_text, is_about_data);
        if let Some(start) = password {
            let end = self.digest_text[..start].trim_ascii_end().len();
            self.digest_text.truncate(end);
        }
        if self.is_uncertain || password.is_some() {
            // Without the mark, the text could have the digest of a harmless statement.
            self.digest_text.extend_from_slice(b" ...");
            self.digest_text.truncate(options.max_query_length);
            self.is_cut = true;
        }
        if (self.effects).intersects(Effects::AMBIGUOUS | Effects::EXECUTE_TEXT) {
            self.names.open();
        }
        self.digest = options.hash(&self.digest_text);
    }

    /// Whether the first statement begins a transaction.
    #[must_use]
    pub const fn begins(&self) -> bool {
        matches!(
            self.first,
            StatementClass::Transaction(Transaction::Begin { .. })
        )
    }

    /// Whether later statements depend on this text for their transaction, tables, role or
    /// settings.
    #[must_use]
    pub fn sets_context(&self) -> bool {
        let effects = Effects::XA
            | Effects::CHAIN
            | Effects::DISCARD_ALL
            | Effects::SET_CONFIG
            | Effects::TEMP_TABLE
            | Effects::LOCK_TABLES;
        let is_global = matches!(
            self.command.as_deref(),
            Some(MysqlCommand::Set(MysqlSet::Global))
        );
        self.begins_or_sets && !is_global || self.effects.intersects(effects)
    }

    /// Whether each statement [`StatementClass::changes_no_data`].
    #[must_use]
    pub const fn changes_no_data(&self) -> bool {
        self.is_harmless_mix || self.class.changes_no_data()
    }

    /// Adds one statement of the text.
    fn add(&mut self, class: StatementClass, effects: Effects) {
        if self.statements == 0 {
            self.first = class;
            self.class = class;
        } else {
            self.is_harmless_mix = self.changes_no_data() && class.changes_no_data();
            self.class = self.class.join(class);
            self.effects |= Effects::MULTI;
        }
        self.statements = self.statements.saturating_add(1);
        self.effects |= effects;
        self.begins_or_sets |= matches!(
            class,
            StatementClass::Transaction(Transaction::Begin { .. })
                | StatementClass::Set
                | StatementClass::Use
        );
        self.writes |= class == StatementClass::Write;
        self.leaves_locks = match class {
            StatementClass::Transaction(Transaction::Commit | Transaction::Rollback) => false,
            StatementClass::LockingRead
            | StatementClass::Write
            | StatementClass::Ddl
            | StatementClass::Call
            | StatementClass::Other => true,
            _ => self.leaves_locks,
        };
        self.has_ddl |= class == StatementClass::Ddl;
        self.ends |= matches!(
            class,
            StatementClass::Transaction(
                Transaction::Commit | Transaction::Rollback | Transaction::TwoPhase
            )
        );
    }
}
