//! The errors of database servers that a node acts on.
//!
//! The numbers are from MySQL's "Server Error Message Reference" and "MariaDB Error Codes", and the
//! SQLSTATEs from the appendix "PostgreSQL Error Codes". Codes share a kind only if no caller needs
//! to tell them apart. A proxy on the way to a server, such as another node, sends some of them too.

macro_rules! server_errors {
    ($($(#[$doc:meta])+ $name:ident: [$($number:pat),*], [$($sqlstate:literal),*];)+) => {
        /// The meaning of a server's error number or SQLSTATE.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum ServerErrorKind {
            $($(#[$doc])+ $name,)+
            /// Any error that the node only passes on.
            Other,
        }

        impl ServerErrorKind {
            /// The kind of an error number of MySQL or MariaDB.
            #[must_use]
            pub const fn of_mysql(number: u16) -> Self {
                match number {
                    $($($number => Self::$name,)*)+
                    _ => Self::Other,
                }
            }

            /// The kind of a SQLSTATE of PostgreSQL.
            #[must_use]
            pub const fn of_pgsql(sqlstate: &[u8]) -> Self {
                match sqlstate {
                    $($($sqlstate => Self::$name,)*)+
                    _ => Self::Other,
                }
            }
        }
    };
}

server_errors! {
    /// The password is wrong, or the account does not exist.
    WrongPassword: [1045, 1698], [b"28P01"];
    /// `pg_hba.conf`, LDAP or PAM rejects the login, or the role is missing or may not log in.
    LoginRejected: [], [b"28000"];
    /// An operator or too many failed logins have locked the account. 4150 and 4151 are MariaDB's.
    AccountLocked: [3118, 3955, 4150, 4151], [];
    /// The password has expired, and the server refuses the login.
    PasswordExpired: [1862], [];
    /// The password has expired, and the server allows only a change of it.
    MustChangePassword: [1820], [];
    /// The server has aborted the connection, as it does when its own `init_connect` fails.
    ConnectionAborted: [1184], [];
    /// The account's authentication plugin is not loaded.
    PluginNotLoaded: [1524], [];
    /// The server has blocked this host for its connection errors.
    HostBlocked: [1129], [];
    /// The server has no account for this host.
    HostNotAllowed: [1130], [];
    /// `require_secure_transport` is on.
    TlsRequired: [3159], [];
    /// The server is at `max_connections`. PostgreSQL also reports a role's or database's limit so.
    TooManyConnections: [1040], [b"53300"];
    /// The account is at its limit of connections, or at an hourly limit.
    UserLimit: [1203, 1226], [];
    /// A message, such as the handshake, is malformed or too large.
    ProtocolViolation: [1043, 1153], [b"08P01"];
    /// Name resolution, a new thread or the network has failed, or a proxy has no server.
    ConnectionFailure: [1042, 1135, 1152, 1154..=1161, 2013, 9001, 9002], [b"08001", b"08006", b"08007"];
    /// A workload limit of a node has refused the statement.
    WorkloadLimited: [9030], [];
    /// Any other error of a client library or of a proxy.
    ProxyError: [2000..=2999, 9000..=9999], [];

    /// Galera is not ready, or the server is not available yet.
    NotReady: [1047, 3168], [];
    /// `offline_mode` is on.
    OfflineMode: [3032], [];
    /// MySQL or MariaDB is shutting down.
    ShuttingDown: [1053], [];
    /// MariaDB has killed the connection, after KILL or at a shutdown.
    ConnectionKilled: [1927], [];
    /// PostgreSQL ends the session: `pg_terminate_backend`, a shutdown, or the postmaster's death.
    Terminated: [], [b"57P01"];
    /// Another process of the server has crashed.
    Crashed: [], [b"57P02"];
    /// PostgreSQL is starting, recovering or shutting down.
    CannotConnectNow: [], [b"57P03"];
    /// The session's database was dropped.
    DatabaseDropped: [], [b"57P04"];
    /// A hook before the commit has failed, as in a member that has left its replication group.
    ReplicationHookFailed: [3100], [];

    /// KILL QUERY has stopped the statement.
    Interrupted: [1317], [];
    /// A cancel request or `statement_timeout` has stopped the statement.
    QueryCanceled: [], [b"57014"];
    /// MySQL's `max_execution_time` has expired.
    MaxExecutionTime: [3024], [];
    /// MariaDB's `max_statement_time` has expired.
    MaxStatementTime: [1969], [];
    /// A proxy's query timeout has expired.
    QueryTimeout: [1907], [];
    /// `idle_session_timeout` has expired.
    IdleSessionTimeout: [], [b"57P05"];
    /// `idle_in_transaction_session_timeout` or `transaction_timeout` has expired.
    TransactionTimeout: [], [b"25P03", b"25P04"];

    /// The account may not use the database.
    DatabaseDenied: [1044], [];
    /// The account lacks a privilege for a table, a column, or the tables under a view.
    TableDenied: [1142, 1143, 1345], [];
    /// The account may not run the routine, or may not know whether it exists.
    RoutineDenied: [1370], [];
    /// The account lacks a global privilege, such as `REPLICATION CLIENT`.
    GlobalPrivilegeDenied: [1227], [];
    /// The role is not granted to the account.
    RoleDenied: [1959, 3530], [];
    /// PostgreSQL's error for any missing privilege.
    InsufficientPrivilege: [], [b"42501"];
    /// The definer of a view has lost its rights, or is gone.
    InvalidDefiner: [1356, 1449], [];

    /// The database does not exist.
    UnknownDatabase: [1049], [b"3D000"];
    /// The session has no default schema.
    NoDatabaseSelected: [1046], [];
    /// The table does not exist.
    UnknownTable: [1146], [b"42P01"];
    /// `information_schema` lacks the table, as on an older server.
    UnknownSystemTable: [1109], [];
    /// The column does not exist.
    UnknownColumn: [1054], [b"42703"];
    /// The function, or PostgreSQL's operator, does not exist.
    UnknownFunction: [1305, 1630], [b"42883"];
    /// The system variable does not exist.
    UnknownVariable: [1193], [];
    /// The server cannot take a setting. MySQL: wrong arguments, an unknown collation, a disabled
    /// query cache. PostgreSQL: an invalid value, an invalid name, an undefined object.
    InvalidSetting: [1210, 1273, 1651], [b"22023", b"42602", b"42704"];
    /// An ambiguous function, a mismatch of types, an impossible cast, or a parameter without a type.
    TypeMismatch: [], [b"42725", b"42804", b"42846", b"42P08", b"42P18"];
    /// The statement cannot be parsed.
    SyntaxError: [1064], [b"42601"];
    /// The server lacks the feature.
    NotSupported: [1235], [b"0A000"];
    /// No prepared statement has the id or name.
    UnknownStatement: [1243], [b"26000"];
    /// A prepared statement has the name already.
    DuplicateStatement: [], [b"42P05"];
    /// The server is at `max_prepared_stmt_count`.
    TooManyStatements: [1461], [];
    /// KILL names no session.
    UnknownSession: [1094], [];

    /// An option of the server prevents the statement. The message names it, such as `--read-only`.
    OptionPreventsStatement: [1290], [];
    /// The storage engine runs in read-only mode.
    ReadOnlyMode: [1836], [];
    /// A write in a read-only transaction, which every transaction on a standby is.
    ReadOnlyTransaction: [1792], [b"25006"];
    /// An earlier statement of the transaction has failed.
    FailedTransaction: [], [b"25P02"];
    /// An object is not in the required state, as with "recovery is in progress".
    WrongObjectState: [], [b"55000"];
    /// A key, NOT NULL or CHECK constraint. PostgreSQL has [`SqlstateClass::Constraint`].
    ConstraintViolation: [1022, 1048, 1062, 1169, 1216, 1217, 1451, 1452, 1586, 3819, 4025], [];
    /// The transaction conflicts with another, or with a standby's recovery, and is rolled back.
    TransactionConflict: [1020, 1213, 3101], [b"40001"];
    /// MySQL has waited too long for a lock.
    LockWaitTimeout: [1205], [];
    /// PostgreSQL's `lock_timeout` or NOWAIT.
    LockNotAvailable: [], [b"55P03"];
    /// InnoDB has no room for more locks.
    LockTableFull: [1206], [];
    /// `LOCK INSTANCE FOR BACKUP` prevents the statement, such as the stop of an applier.
    LockedForBackup: [3857], [];
    /// An XA transaction has failed.
    XaFailure: [1401], [];
    /// A SIGNAL without an error number of its own.
    Signal: [1644], [];

    /// The server is out of memory.
    OutOfMemory: [1037, 1041], [];
    /// The session's sort buffer is too small.
    OutOfSortMemory: [1038], [];
    /// The disk is full.
    DiskFull: [1021], [b"53100"];
    /// The table is full: on disk, or a MEMORY table that a client has filled.
    TableFull: [1114], [];
    /// A file cannot be written.
    WriteFailed: [3, 1026], [];
    /// The storage engine, a commit, a rollback or the disk fails, or data is corrupt.
    StorageFailure: [1030, 1180, 1181], [b"58030", b"XX001", b"XX002"];
    /// A file is missing, such as a table's or a preloaded library.
    MissingFile: [], [b"58P01"];
    /// PostgreSQL's error without a code of its own.
    InternalError: [], [b"XX000"];

    /// The source cannot read its binary log from the requested position.
    BinlogUnreadable: [1236], [];
    /// The donor of a clone has another version.
    CloneVersionMismatch: [3864], [];
    /// The donor of a clone has a plugin that the recipient lacks.
    ClonePluginMismatch: [3870], [];
    /// The recipient's `max_allowed_packet` is too small for a clone.
    ClonePacketTooSmall: [3957], [];
    /// The server cannot restart itself for lack of a supervisor, and shuts down.
    RestartFailed: [3707], [];
}

impl ServerErrorKind {
    /// The SQLSTATE for an error of PostgreSQL that has none: a [`Self::ConnectionFailure`].
    pub const UNSTATED: [u8; 5] = *b"08006";

    /// The kind of an error of either protocol. PostgreSQL's errors have the `number` 0.
    #[must_use]
    pub const fn of(number: u16, sqlstate: &[u8]) -> Self {
        match number {
            0 => Self::of_pgsql(sqlstate),
            _ => Self::of_mysql(number),
        }
    }

    /// Whether the server refuses a login for its name, its password or the state of its account.
    #[must_use]
    pub const fn is_login_denied(self) -> bool {
        matches!(
            self,
            Self::WrongPassword | Self::LoginRejected | Self::AccountLocked | Self::PasswordExpired
        )
    }

    /// Whether the account cannot be used from this host until an operator acts.
    #[must_use]
    pub const fn is_account_unusable(self) -> bool {
        self.is_login_denied() || matches!(self, Self::MustChangePassword | Self::HostNotAllowed)
    }

    /// Whether the server refuses this host, whatever the account.
    #[must_use]
    pub const fn is_host_refused(self) -> bool {
        matches!(self, Self::HostBlocked | Self::HostNotAllowed)
    }

    /// Whether the server or the account has no room for another connection.
    #[must_use]
    pub const fn is_connection_limit(self) -> bool {
        matches!(self, Self::TooManyConnections | Self::UserLimit)
    }

    /// Whether the server is starting or stopping, or has ended the session.
    #[must_use]
    pub const fn is_unavailable(self) -> bool {
        matches!(
            self,
            Self::NotReady
                | Self::ShuttingDown
                | Self::ConnectionKilled
                | Self::Terminated
                | Self::Crashed
                | Self::CannotConnectNow
        )
    }

    /// Whether a GRANT would allow the statement.
    #[must_use]
    pub const fn is_privilege_missing(self) -> bool {
        matches!(
            self,
            Self::DatabaseDenied
                | Self::TableDenied
                | Self::RoutineDenied
                | Self::GlobalPrivilegeDenied
                | Self::RoleDenied
                | Self::InsufficientPrivilege
        )
    }

    /// Whether the table does not exist, or the account may not see it.
    #[must_use]
    pub const fn is_table_hidden(self) -> bool {
        matches!(
            self,
            Self::UnknownDatabase | Self::UnknownTable | Self::DatabaseDenied | Self::TableDenied
        )
    }

    /// Whether the function does not exist, or the account may not know whether it does.
    #[must_use]
    pub const fn is_function_hidden(self) -> bool {
        matches!(self, Self::UnknownFunction | Self::RoutineDenied)
    }
}

/// The first two characters of a SQLSTATE, which both protocols take from the SQL standard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SqlstateClass {
    /// Connection exception. In answer to a statement, PostgreSQL may mean a foreign server.
    Connection,
    /// Integrity constraint violation.
    Constraint,
    /// Invalid authorization specification.
    Authorization,
    /// Transaction rollback: a deadlock, or a serialization failure.
    Rollback,
    /// A syntax error, an unknown name or a missing privilege.
    SyntaxOrAccess,
    /// MySQL's SIGNAL or PL/pgSQL's RAISE. The servers use these classes for little else.
    Raised,
    /// Insufficient resources.
    Resources,
    /// Object not in prerequisite state.
    ObjectState,
    /// Operator intervention: a cancel, a timeout or a shutdown.
    Intervention,
    /// An error of the operating system, or of the server's configuration file.
    System,
    /// Internal error.
    Internal,
    /// The error has no SQLSTATE, as when the postmaster cannot start a process.
    Missing,
    /// Any other class.
    Other,
}

impl SqlstateClass {
    /// The class of `sqlstate`.
    #[must_use]
    pub fn of(sqlstate: &[u8]) -> Self {
        match sqlstate.first_chunk() {
            Some(b"08") => Self::Connection,
            Some(b"23") => Self::Constraint,
            Some(b"28") => Self::Authorization,
            Some(b"40") => Self::Rollback,
            Some(b"42") => Self::SyntaxOrAccess,
            Some(b"45" | b"P0") => Self::Raised,
            Some(b"53") => Self::Resources,
            Some(b"55") => Self::ObjectState,
            Some(b"57") => Self::Intervention,
            Some(b"58" | b"F0") => Self::System,
            Some(b"XX") => Self::Internal,
            Some(_) => Self::Other,
            None => Self::Missing,
        }
    }
}
