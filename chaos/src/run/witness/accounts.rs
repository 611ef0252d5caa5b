//! The statements that break one of the cluster's accounts on the servers, and that repair it.

use quorumsql_harness::client::Protocol;

use super::faults::Fault;

pub(super) struct AccountFault {
    pub(super) user: &'static str,
    pub(super) begin: String,
    pub(super) end: String,
}

impl AccountFault {
    pub(super) fn of(fault: Fault, protocol: Protocol) -> Option<Self> {
        let (user, host, limit) = match fault {
            Fault::MonitorLocked
            | Fault::MonitorExpired
            | Fault::MonitorLimited
            | Fault::MonitorUngranted => ("monitor", "192.0.2.%", 3),
            _ => ("executor", "%", 1),
        };
        let account = protocol.pick(format!("{user}@'{host}'"), user.into());
        let alter = |mysql: [&str; 2], pgsql: [&str; 2]| {
            protocol
                .pick(mysql, pgsql)
                .map(|clause| format!("ALTER USER {account} {clause}"))
        };
        let [begin, end] = match fault {
            Fault::MonitorLocked | Fault::ExecutorLocked => {
                alter(["ACCOUNT LOCK", "ACCOUNT UNLOCK"], ["NOLOGIN", "LOGIN"])
            }
            Fault::MonitorExpired | Fault::ExecutorExpired => alter(
                ["PASSWORD EXPIRE", &format!("IDENTIFIED BY '{user}'")],
                ["VALID UNTIL '2000-01-01'", "VALID UNTIL 'infinity'"],
            ),
            Fault::MonitorLimited | Fault::ExecutorLimited => alter(
                [
                    &format!("WITH MAX_USER_CONNECTIONS {limit}"),
                    "WITH MAX_USER_CONNECTIONS 0",
                ],
                [&format!("CONNECTION LIMIT {limit}"), "CONNECTION LIMIT -1"],
            ),
            Fault::MonitorUngranted | Fault::ExecutorUngranted => {
                let grants = protocol.pick(
                    "REPLICA MONITOR, BINLOG MONITOR, PROCESS, TRIGGER ON *.*",
                    "pg_monitor",
                );
                [
                    format!("REVOKE {grants} FROM {account}"),
                    format!("GRANT {grants} TO {account}"),
                ]
            }
            _ => return None,
        };
        Some(Self { user, begin, end })
    }
}
