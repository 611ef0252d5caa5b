//! Three MySQL 9 servers that form a single-primary group.

use std::time::Duration;

use super::Mysql9;
use crate::process::free_port;
use crate::wait::{equal, wait_for};

/// Runs on each member outside the binary log, because the group refuses a member with local
/// transactions.
const PREPARE: &str = "SET sql_log_bin = 0; GRANT SELECT ON performance_schema.* TO monitor@'%'; RESET BINARY LOGS AND GTIDS; \
    CHANGE REPLICATION SOURCE TO SOURCE_USER = 'demo', SOURCE_PASSWORD = 'demo' FOR CHANNEL 'group_replication_recovery'";

/// A running group.
#[derive(Debug)]
pub struct GroupReplication {
    /// The members, with the server ids 1, 2 and 3. The first begins as the primary.
    pub servers: [Mysql9; 3],
}

impl GroupReplication {
    /// Starts the group and returns when all members are ONLINE. A member that is restarted stays outside until [`Self::join`].
    ///
    /// # Panics
    /// When the group does not start.
    #[must_use]
    pub fn start() -> Self {
        let addresses = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
        let servers = std::array::from_fn(|index| {
            let options = [
                "--performance-schema=ON",
                &Mysql9::plugin_dir(),
                "--plugin-load-add=group_replication.so",
                "--report-host=127.0.0.1",
                "--group-replication-group-name=aaaaaaaa-bbbb-cccc-dddd-eeeeeeeeeeee",
                "--group-replication-start-on-boot=OFF",
                "--group-replication-recovery-get-public-key=ON",
                "--group-replication-member-expel-timeout=0",
                &format!("--group-replication-local-address={}", addresses[index]),
                &format!("--group-replication-group-seeds={}", addresses.join(",")),
            ];
            let server = Mysql9::start(index as u32 + 1, &options);
            let _prepared = server.root(PREPARE);
            server
        });
        let group = Self { servers };
        let _on = group.servers[0].root("SET GLOBAL group_replication_bootstrap_group = ON");
        group.join(0);
        let _off = group.servers[0].root("SET GLOBAL group_replication_bootstrap_group = OFF");
        group.join(1);
        group.join(2);
        group
    }

    /// Joins a running member to the group, and waits until the member is ONLINE.
    pub fn join(&self, member: usize) {
        let _started = self.servers[member].root("START GROUP_REPLICATION");
        wait_for("a member to be ONLINE", Duration::from_secs(120), || {
            equal(self.own(member, "MEMBER_STATE"), "ONLINE")
        });
    }

    /// A column of a member's own row of `replication_group_members`.
    #[must_use]
    pub fn own(&self, member: usize, column: &str) -> String {
        let sql = format!(
            "SELECT {column} FROM performance_schema.replication_group_members WHERE MEMBER_ID = @@server_uuid"
        );
        // A member that learns of its expulsion ends all sessions.
        let value = wait_for(&sql, Duration::from_secs(60), || {
            self.servers[member].try_root(&sql).ok()
        });
        value.trim().to_owned()
    }
}
