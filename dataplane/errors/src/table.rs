//! The table of the node's own errors.
//!
//! A row has its class, MySQL's number and SQLSTATE, PostgreSQL's SQLSTATE, and its texts. `-`
//! means that no client of that protocol gets the error. The comment of a row is its entry in
//! `docs/reference/errors.md`; a row whose message says everything has none.
//!
//! Applications match codes and the beginnings of messages, so neither may change. The numbers
//! below 9000 are from MySQL's "Server Error Message Reference", 9001 to 9006 are ProxySQL's, and
//! the SQLSTATEs are from the appendix "PostgreSQL Error Codes".

use crate::node::{ErrorClass, Row};

macro_rules! optional {
    (-) => {
        None
    };
    ($code:expr) => {
        Some($code)
    };
}

macro_rules! node_errors {
    ($($section:literal {$(
        $(#[doc = $help:literal])*
        $name:ident: $class:ident, $mysql:tt, $pgsql:tt, $($text:literal)|+;
    )+})+) => {
        /// An error that the node itself sends to a client of a traffic port or an admin port.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum NodeError {$($(
            $(#[doc = concat!("`", $text, "`")])+
            $(#[doc = $help])*
            $name,
        )+)+}

        impl NodeError {
            pub(crate) const fn row(self) -> &'static Row {
                match self {$($(
                    Self::$name => &Row {
                        class: ErrorClass::$class,
                        mysql: optional!($mysql),
                        pgsql: optional!($pgsql),
                        texts: &[$($text),+],
                    },
                )+)+}
            }
        }

        /// The sections of the reference, with their rows and each row's comment.
        #[cfg(test)]
        pub(crate) const SECTIONS: &[(&str, &[(NodeError, &str)])] =
            &[$(($section, &[$((NodeError::$name, concat!($($help),*))),+])),+];
    };
}

node_errors! {
    "Login" {
        /// The password is wrong, or the user is not active in `runtime_*_users`. The log says if
        /// the client lacks the [required TLS, network or certificate](../configure/users.md).
        /// After `the stored password is a hash`, connect with TLS or store another format.
        WrongPassword: Rejected, (1045, "28000"), "28P01",
            "Access denied for user …" | "password authentication failed …" | "empty password …";
        /// An hba rule, a `backend_user`, an MCP target or missing TLS forbids the login.
        LoginRefused: Rejected, (1045, "28000"), "28000", "…";
        /// The user lookup fails, a cached password was outdated, or the node cannot verify
        /// certificates.
        AccountUnchecked: Outage, (9002, "HY000"), "57P03",
            "the account cannot be checked now; try again, or see the proxy's log for the reason";
        /// The block ends after 60 s.
        HostBlocked: Rejected, (1129, "HY000"), "28000", "… is blocked because of many failed logins";
        /// The node is at `*-max_connections`, or out of file descriptors. The log says which.
        TooManyConnections: Rejected, (1040, "08004"), "53300",
            "Too many connections" | "sorry, too many clients already";
        /// The user is at its `max_connections` on this node.
        UserLimit: Rejected, (1226, "42000"), "53300",
            "… has exceeded the 'max_user_connections' resource" | "too many connections for role …";
        SchemaLocked: Rejected, (1044, "42000"), -, "… the user has schema_locked";
        /// Its row in `pgsql_databases` is inactive.
        InactiveDatabase: Rejected, -, "3D000", "database … does not exist";
        /// See 1290 / 25006. Use another node.
        LoginFenced: Outage, -, "57P03", "… fenced on this node";
        BadHandshake: Rejected, (1043, "08S01"), -, "Bad handshake";
        InvalidStartupValue: Rejected, -, "22023", "invalid value for parameter …";
    }
    "No server connection" {
        /// For all of `*-connect_timeout_server_max`, no server was `ONLINE`, or the pool was full.
        /// The statement has not run. The cause, such as a failover or pinned sessions, follows the
        /// message, on PostgreSQL as its detail.
        ConnectTimeout: Outage, (9001, "HY000"), "08001",
            "Max connect timeout reached while reaching hostgroup …";
        /// The statement has not run. Check the network, TLS, a
        /// [changed server key](../configure/tls.md), the password hash and `init_connect`.
        ConnectFailed: Outage, (9002, "HY000"), "08001",
            "Max connect failure while reaching hostgroup …" | "…";
        /// A workload route has no server, or none that is current enough for MyVector's index. With
        /// `strong read refused`, the node cannot prove who is the primary: use another node.
        NoRoute: Outage, (9001, "HY000"), "08001", "…";
        /// Only in statistics: a connection attempt got no answer from the server.
        ServerUnreachable: Outage, (2002, "HY000"), "08001", "…";
    }
    "Lost connections and failover" {
        /// The server was lost, or the primary changed or is read-only. Nothing was committed, so
        /// send `ROLLBACK` and retry the transaction.
        RolledBack: Lost, (1213, "40001"), "40001", "transaction rolled back: …";
        /// **The write or `COMMIT` may have been committed**, so the node does not replay it.
        /// Reconnect, and retry only with a [unique request key](../operate/failover.md#repeat-a-write-safely): a
        /// duplicate key then shows that the first attempt was committed. MariaDB's client and C
        /// library show every 2013 of a node as 2027, `Received malformed packet`.
        OutcomeUnknown: Lost, (2013, "HY000"), "08007",
            "Lost connection to MySQL server during query"
            | "outcome of this transaction is unknown: the writer was lost before it answered"
            | "terminating connection: …";
        /// A read could not be retried: run it again. After any other statement, treat 2013 as above.
        ConnectionLost: Lost, (2013, "HY000"), "08006",
            "Lost connection to MySQL server during query"
            | "Lost connection to PostgreSQL server during query" | "…";
        /// A pinned session lost its connection. Reconnect.
        PinnedConnectionLost: Lost, (2013, "HY000"), "57P01",
            "Lost connection to MySQL server during query"
            | "connection to server lost together with connection state …";
        /// The statement has not run: the node has no contact with the leader, and
        /// [cannot prove who is the primary](../operate/follow-another-tool.md#split-brain-and-fencing).
        /// Use another node, or restore the quorum.
        Fenced: Outage, (1290, "HY000"), "25006", "… fenced on this node";
        /// The node is draining for a [restart](../operate/nodes.md), or the session was killed.
        /// Reconnect. After 1053, the statement has not run.
        Shutdown: Ordinary, (1053, "08S01"), "57P01",
            "Server shutdown in progress" | "terminating connection due to administrator command";
        /// The session cannot follow a change of its database, account or primary. Reconnect.
        MustReconnect: Ordinary, (1053, "08S01"), "57P01", "…";
        /// The node cannot read the server's catalog.
        TriggersUnchecked: Outage, (9001, "HY000"), "55P03",
            "the statement has not run: the triggers of this session's last write have not been \
             checked yet; try again, and see stats_*_sharing";
        TriggerStateLost: Lost, (1053, "08S01"), "57P01",
            "a trigger or routine has left session state on a server connection that has been lost \
             or reset since; connect again, and see stats_*_sharing";
        SettingLost: Rejected, -, "55000",
            "the statement has not run: dynamic SQL of this session may have set … on a server \
             connection that has been reset since; set it again, and it will be kept";
        InsertIdLost: Rejected, (1105, "HY000"), -,
            "the statement has not run: it may read LAST_INSERT_ID(), whose value was lost with a \
             server connection and is now 0"
            | "the statement has not run: LAST_INSERT_ID() cannot be read together with the row \
               count or the warnings of this INSERT; read the id alone";
        /// The session had to give its connection back. It keeps up to 64 warnings, for a plain
        /// `SHOW WARNINGS` only. Read them in a transaction.
        WarningsLost: Rejected, (1105, "HY000"), -,
            "the statement has not run: it reads the warnings of an earlier statement, whose server \
             connection this session no longer has";
        /// The server's global `autocommit` has changed, the node could not read it before the
        /// login, or the servers of the users' default hostgroups differ in it.
        AutocommitChanged: Rejected, (1105, "HY000"), -,
            "the statement has not run: the server's autocommit is not the one that this session was \
             told at its login; set autocommit, or connect again";
        /// The server's `sql_mode` or `standard_conforming_strings` is not what the client was told at its
        /// login, so the server would misread the statement's quotes or backslashes.
        QuotingChanged: Rejected, (1105, "HY000"), "57P03", "… connect again";
        /// Send `ROLLBACK`.
        FailedTransaction: Ordinary, (1105, "HY000"), "25P02",
            "current transaction is aborted, commands ignored until end of transaction block";
    }
    "Routing" {
        /// A [rule](../configure/query-rules.md) with `error_msg` matched: see `EXPLAIN RULES`. After
        /// `Firewall blocked this query`, `stats_*_firewall` has the digest. Also a tenant with
        /// `vector_enabled = 0`, or a `LOAD DATA LOCAL` file that the client has not named.
        Forbidden: Rejected, (1148, "42000"), "42501", "…";
        /// `*-routing_guard` is `reject`. Route the statement to the primary.
        RoutingGuard: Rejected, (1148, "42000"), "25006", "routing guard: …";
        /// The transaction began on a replica. Begin without `READ ONLY`.
        ReadOnlyTransaction: Ordinary, (1792, "25006"), "25006",
            "… in a READ ONLY transaction" | "… in a read-only transaction";
        /// A [pinned](../configure/servers.md#pinned-connections) session needs another hostgroup.
        /// Use a separate session, or change the rules.
        HostgroupLocked: Rejected, (9006, "Y0000"), "25000", "… connection is locked to hostgroup";
    }
    "Timeouts and limits" {
        /// A rule's `timeout` or `*-default_query_timeout` expired. On MySQL, a write gets 2013
        /// unless the server confirms that it was interrupted.
        QueryTimeout: Rejected, (1907, "70100"), "57014",
            "Query execution was interrupted, query_timeout exceeded";
        StatementTimeout: Rejected, (3024, "HY000"), "57014",
            "Query execution was interrupted, maximum statement execution time exceeded"
            | "canceling statement due to statement timeout";
        MariadbStatementTimeout: Rejected, (1969, "70100"), -,
            "Query execution was interrupted (max_statement_time exceeded)";
        /// `KILL QUERY` or a cancel request arrived.
        Canceled: Ordinary, (1317, "70100"), "57014",
            "Query execution was interrupted" | "canceling statement due to user request"
            | "canceled while …";
        /// A replication or `fast_forward` session was killed.
        DedicatedKilled: Ordinary, (1317, "70100"), "57P01", "… the session was killed";
        /// `pgsql-wait_timeout` expired. At this limit and the next two, a MySQL session is closed
        /// without a message.
        IdleTimeout: Ordinary, -, "57P05",
            "terminating connection due to idle-session timeout"
            | "… wait_timeout";
        /// `pgsql-max_transaction_idle_time` expired.
        IdleTransactionTimeout: Ordinary, -, "25P03",
            "terminating connection due to idle-in-transaction timeout"
            | "… max_transaction_idle_time";
        /// `pgsql-max_transaction_time` expired.
        TransactionTimeout: Rejected, -, "25P04",
            "terminating connection due to transaction timeout"
            | "… max_transaction_time";
        /// A [limit or circuit breaker](../configure/workload.md) refused the statement, which has
        /// not run.
        WorkloadLimited: Rejected, (9030, "HY000"), "57014", "Workload class … retry after …";
        /// Raise `*-max_allowed_packet`. A MySQL session ends.
        PacketTooLarge: Rejected, (1153, "08S01"), "54000",
            "Got a packet bigger than 'max_allowed_packet' bytes";
        /// A session may have 16,382 on MySQL and 10,000 on PostgreSQL, in 64 MiB of memory, or
        /// `*-max_allowed_packet` if that is more. Close unused ones.
        TooManyStatements: Rejected, (1461, "42000"), "54000",
            "Can't create more than max_prepared_stmt_count statements in this session"
            | "the session has too many prepared statements";
    }
    "Unsupported or invalid requests" {
        /// The message names the [limit](limits.md), such as a form of `KILL`, `FOUND_ROWS()` or
        /// [`DISTANCE()`](../ai/vector-search.md), a startup parameter that needs `SET`, or a rule's
        /// `OK_msg` in a batch.
        NotSupported: Rejected, (1235, "42000"), "0A000", "…";
        /// The node lacks this protocol command. Connect to the server directly.
        UnknownCommand: Rejected, (1047, "08S01"), -, "Unknown command …" | "…";
        LocalInfileDisabled: Rejected, (1047, "HY000"), -,
            "Unsupported 'LOAD DATA LOCAL INFILE' command: mysql-enable_load_data_local_infile is false";
        /// The client does not follow the protocol. Check the driver.
        Malformed: Rejected, (1835, "HY000"), "08P01", "Malformed communication packet" | "…";
        BadCompression: Rejected, (1157, "08S01"), -, "Couldn't uncompress …";
        WrongArguments: Rejected, (1210, "HY000"), -,
            "Incorrect arguments to mysqld_stmt_execute" | "Incorrect arguments to DISTANCE: …";
        /// `ai-worker` or the model is down or slow, retrieval is off, or the source has no vectors
        /// yet. Retry, or use another node.
        NoVectorIndex: Rejected, (1105, "HY000"), -, "DISTANCE() has no index to ask: …";
        /// A statement or startup parameter is not valid UTF-8.
        InvalidEncoding: Rejected, (1300, "HY000"), "22021", "…";
        UnknownSession: Rejected, (1094, "HY000"), "22023", "Unknown thread id: …";
        KillDenied: Rejected, (1095, "HY000"), -, "You are not owner of thread …";
        UnknownStatement: Rejected, (1243, "HY000"), "26000",
            "Unknown prepared statement handler …" | "prepared statement … does not exist";
        DuplicateStatement: Rejected, -, "42P05", "prepared statement … already exists";
        /// Prepare the statement again.
        StalePlan: Rejected, -, "0A000", "cached plan must not change result type";
        NoOpenCursor: Rejected, (1421, "HY000"), -, "… has no open cursor";
    }
    "Admin ports" {
        /// An SQL error. Despite the code, the login has not failed.
        AdminSql: Rejected, (1045, "28000"), "28000", "ProxySQL Admin Error: …";
        /// A command was refused. After `the cutover is refused` or `undone`, the
        /// [old database](../operate/database-upgrade.md) serves.
        AdminCommand: Rejected, (1045, "28000"), "P0001", "ProxySQL Admin Error: …";
        /// Use another [admin account](../configure/admin.md).
        LocalOnly: Rejected, (1040, "42000"), "08004", "… can only connect locally";
        /// The port requires TLS.
        TlsRequired: Rejected, (3159, "HY000"), -, "… insecure transport …";
        PasswordNeedsTls: Rejected, (2061, "HY000"), -, "… can only be checked over TLS";
        /// A stats account or an AI agent may only read.
        AdminRequired: Rejected, (1227, "42000"), "42501", "…";
        /// `configuration is read-only`: there is no quorum or leader, Raft has stopped on this node,
        /// or the node is a satellite. Nothing was changed. Check `quorumsql ctl status`.
        ConfigReadOnly: Outage, (1290, "HY000"), "25006", "…";
        /// **The change may still be applied.** Check the table or `SHOW CONFIG HISTORY` before you
        /// retry. A cutover goes on by itself: watch `SHOW FAILOVER STATUS`.
        ChangeUnknown: Outage, (1105, "HY000"), "08007", "no answer within … ms" | "…";
        /// Another connection changed the same rows, or `IF REVISION` failed. Read again and retry.
        RevisionConflict: Ordinary, (1213, "40001"), "40001", "revision conflict …" | "…";
        /// The node has too many changes or transactions.
        AdminBusy: Rejected, (1205, "HY000"), "53000", "… try again";
        /// SQLite's file is locked. Retry.
        AdminLocked: Rejected, (1205, "HY000"), "55P03", "database is locked";
        AdminTransactionDiscarded: Rejected, (1205, "HY000"), "25P03",
            "… was discarded to make room for another; ROLLBACK and start again";
        /// The statement ran too long or was killed, and had no effect.
        AdminInterrupted: Rejected, (3024, "HY000"), "57014", "… interrupted: …";
        /// Split the change or statement.
        ChangeTooLarge: Rejected, (1153, "08S01"), "54000", "… bytes exceeds …" | "…";
        AdminUnreadable: Rejected, (1153, "08S01"), "08P01", "the message cannot be read: …";
        /// A session may have 1,024 prepared statements, and four portals with unread rows.
        AdminTooManyStatements: Rejected, (1461, "42000"), "53400", "…";
        AdminTooManyParameters: Rejected, (1390, "HY000"), -, "too many parameters";
        AdminInvalidParameter: Rejected, -, "22P02", "invalid value for a parameter …";
        AdminUnknownPortal: Rejected, -, "34000", "portal … does not exist";
        /// A prepared statement has several statements.
        AdminSeveralStatements: Rejected, (1064, "42000"), "42601", "…";
        /// The message is PgBouncer's.
        PgbouncerCommand: Rejected, (1105, "HY000"), "08P01", "…";
        AdminUnsupported: Rejected, (1045, "28000"), "0A000",
            "Command not supported" | "Feature not supported";
        AdminUnsupportedKill: Rejected, (9003, "28000"), -, "Command not supported";
        AdminUnsupportedReset: Rejected, (1047, "28000"), "0A000",
            "… unsupported 'COM_RESET_CONNECTION' …";
        DollarQuoteSyntax: Rejected, (1064, "28000"), "42601", "… near '$$' …";
        /// This and the last are expected answers to a probe of the `mysql` client.
        DollarQuoteColumn: Rejected, (1054, "28000"), "42703", "Unknown column '$$' in 'field list'";
    }
}
