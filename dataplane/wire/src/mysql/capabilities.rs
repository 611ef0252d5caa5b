//! Capability bits and server status bits.

use std::ops::{BitAnd, BitOr, Not};

/// Capability flags: MySQL's 32 bits, and MariaDB's extensions above them.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Default)]
pub struct Capabilities(pub u64);

impl Capabilities {
    /// `CLIENT_LONG_PASSWORD`, which MariaDB calls `CLIENT_MYSQL`. A server that clears the bit has
    /// MariaDB's extensions.
    pub const LONG_PASSWORD: Self = Self(1);
    /// Affected rows are the rows found.
    pub const FOUND_ROWS: Self = Self(1 << 1);
    /// Long column flags.
    pub const LONG_FLAG: Self = Self(1 << 2);
    /// The handshake response names a schema.
    pub const CONNECT_WITH_DB: Self = Self(1 << 3);
    /// `database.table.column` is not allowed.
    pub const NO_SCHEMA: Self = Self(1 << 4);
    /// Compression with zlib.
    pub const COMPRESS: Self = Self(1 << 5);
    /// ODBC behaviour.
    pub const ODBC: Self = Self(1 << 6);
    /// `LOAD DATA LOCAL INFILE`.
    pub const LOCAL_FILES: Self = Self(1 << 7);
    /// The session begins with `IGNORE_SPACE` in its `sql_mode`.
    pub const IGNORE_SPACE: Self = Self(1 << 8);
    /// Protocol 4.1.
    pub const PROTOCOL_41: Self = Self(1 << 9);
    /// `interactive_timeout` instead of `wait_timeout`.
    pub const INTERACTIVE: Self = Self(1 << 10);
    /// TLS.
    pub const SSL: Self = Self(1 << 11);
    /// No SIGPIPE.
    pub const IGNORE_SIGPIPE: Self = Self(1 << 12);
    /// Transactions, and status flags in responses.
    pub const TRANSACTIONS: Self = Self(1 << 13);
    /// An obsolete flag for protocol 4.1.
    pub const RESERVED: Self = Self(1 << 14);
    /// 4.1 authentication (also `RESERVED2`).
    pub const SECURE_CONNECTION: Self = Self(1 << 15);
    /// Several statements in one COM_QUERY.
    pub const MULTI_STATEMENTS: Self = Self(1 << 16);
    /// Several results to COM_QUERY.
    pub const MULTI_RESULTS: Self = Self(1 << 17);
    /// Several results to COM_STMT_EXECUTE.
    pub const PS_MULTI_RESULTS: Self = Self(1 << 18);
    /// Authentication plugins are named.
    pub const PLUGIN_AUTH: Self = Self(1 << 19);
    /// Connection attributes.
    pub const CONNECT_ATTRS: Self = Self(1 << 20);
    /// The authentication reply has a length-encoded length.
    pub const PLUGIN_AUTH_LENENC: Self = Self(1 << 21);
    /// Session state in OK packets.
    pub const SESSION_TRACK: Self = Self(1 << 23);
    /// A result set ends with OK instead of EOF and has no EOF after its columns.
    pub const DEPRECATE_EOF: Self = Self(1 << 24);
    /// Compression with zstd.
    pub const ZSTD: Self = Self(1 << 26);
    /// Options are remembered on reconnect.
    pub const REMEMBER_OPTIONS: Self = Self(1 << 31);
    /// `MARIADB_CLIENT_STMT_BULK_OPERATIONS`: COM_STMT_BULK_EXECUTE.
    pub const BULK: Self = Self(1 << 34);
    /// `MARIADB_CLIENT_EXTENDED_METADATA`: column definitions name types without a type code, such
    /// as JSON, UUID and INET6.
    pub const EXTENDED_METADATA: Self = Self(1 << 35);

    /// Both compression algorithms.
    pub const COMPRESSION: Self = Self::COMPRESS.with(Self::ZSTD);

    /// No capability.
    pub const NONE: Self = Self(0);

    /// The capabilities that a node offers, apart from TLS and compression. Some drivers skip
    /// features without PLUGIN_AUTH_LENENC and CONNECT_ATTRS. QUERY_ATTRIBUTES and
    /// OPTIONAL_RESULTSET_METADATA are left out, because they change how packets are parsed.
    pub const SERVER_DEFAULT: Self = Self(
        Self::LONG_PASSWORD.0
            | Self::FOUND_ROWS.0
            | Self::LONG_FLAG.0
            | Self::CONNECT_WITH_DB.0
            | Self::PROTOCOL_41.0
            | Self::INTERACTIVE.0
            | Self::IGNORE_SIGPIPE.0
            | Self::TRANSACTIONS.0
            | Self::RESERVED.0
            | Self::SECURE_CONNECTION.0
            | Self::MULTI_STATEMENTS.0
            | Self::MULTI_RESULTS.0
            | Self::PS_MULTI_RESULTS.0
            | Self::PLUGIN_AUTH.0
            | Self::CONNECT_ATTRS.0
            | Self::PLUGIN_AUTH_LENENC.0
            | Self::SESSION_TRACK.0
            | Self::DEPRECATE_EOF.0
            | Self::REMEMBER_OPTIONS.0,
    );

    /// Whether all bits of `other` are set.
    #[must_use]
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Adds the bits of `other`.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Removes the bits of `other`.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}

impl BitOr for Capabilities {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitAnd for Capabilities {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl Not for Capabilities {
    type Output = Self;

    fn not(self) -> Self {
        Self(!self.0)
    }
}

/// `SERVER_STATUS_*` bits of OK and EOF packets.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Status(pub u16);

impl Status {
    /// A transaction is open.
    pub const IN_TRANS: Self = Self(1);
    /// `autocommit` is on.
    pub const AUTOCOMMIT: Self = Self(2);
    /// Another result follows.
    pub const MORE_RESULTS: Self = Self(8);
    /// A cursor is open: the client's, or one in stored code that has run.
    pub const CURSOR_EXISTS: Self = Self(0x40);
    /// A cursor has reached its end. Only a response to COM_STMT_FETCH means the client's cursor.
    pub const LAST_ROW_SENT: Self = Self(0x80);
    /// The result holds the OUT parameters of a prepared CALL.
    pub const OUT_PARAMETERS: Self = Self(0x1000);
    /// `NO_BACKSLASH_ESCAPES` is in `sql_mode`.
    pub const NO_BACKSLASH_ESCAPES: Self = Self(0x200);
    /// `ANSI_QUOTES` is in `sql_mode`. Only MariaDB sets this flag.
    pub const ANSI_QUOTES: Self = Self(0x8000);
    /// The flags that tell how strings and names are quoted.
    pub const QUOTING_MODES: Self = Self::NO_BACKSLASH_ESCAPES.with(Self::ANSI_QUOTES);
    /// Session state data follow in this OK.
    pub const SESSION_STATE_CHANGED: Self = Self(0x4000);

    /// Whether all bits of `other` are set.
    #[must_use]
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Adds the bits of `other`.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Removes the bits of `other`.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}
