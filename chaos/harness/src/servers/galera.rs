//! Three MariaDB servers that form a Galera cluster.

use std::fs;
use std::time::Duration;

use super::MariaDb;
use crate::cluster::own_net;
use crate::installed::debian_path;
use crate::process::free_port;
use crate::wait::wait_for;

/// Members notice the failure of one within 2 s, not 5, and do not wait for the earlier component after a restart of all.
const PROVIDER_OPTIONS: &str = "gcache.size=16M;evs.keepalive_period=PT0.5S;evs.suspect_timeout=PT2S;evs.inactive_timeout=PT6S;pc.recovery=false";

/// How long a member may take to answer, also behind a full copy.
const PATIENCE: Duration = Duration::from_secs(120);

/// A running Galera cluster.
#[derive(Debug)]
pub struct Galera {
    /// The members, with the server ids 1, 2 and 3.
    pub servers: [MariaDb; 3],
    /// The option that names all members.
    members: String,
}

impl Galera {
    /// Starts the cluster and returns when all members are synced.
    ///
    /// # Panics
    /// When galera-4 or rsync is not installed.
    #[must_use]
    pub fn start() -> Self {
        let net = own_net();
        let members = format!("--wsrep-cluster-address=gcomm://{net}.1,{net}.2,{net}.3");
        let servers = [1, 2, 3].map(|id| {
            let host = format!("{net}.{id}");
            let options = [
                "--binlog-format=ROW",
                "--innodb-autoinc-lock-mode=2",
                "--innodb-log-file-size=8M",
                "--wsrep-on=ON",
                &format!("--wsrep-provider={}", debian_path("/usr/lib/galera/libgalera_smm.so")),
                "--wsrep-sst-method=rsync",
                &format!("--wsrep-node-name=n{id}"),
                &format!("--wsrep-node-address={host}"),
                &format!("--wsrep-sst-receive-address=127.0.0.1:{}", free_port()),
                &format!("--wsrep-provider-options=gmcast.listen_addr=tcp://{host}:4567;ist.recv_addr={host}:4568;{PROVIDER_OPTIONS}"),
                if id == 1 { "--wsrep-cluster-address=gcomm://" } else { &members },
            ];
            let server = MariaDb::start(id, &options);
            wait_synced(&server);
            server.grant_for_failover();
            server
        });
        Self { servers, members }
    }

    /// The status variable `wsrep_NAME` of a member.
    #[must_use]
    pub fn status(&self, member: usize, name: &str) -> String {
        wait_for("a Galera member to tell its status", PATIENCE, || {
            status(&self.servers[member], name)
        })
    }

    /// Starts a member again and waits until the member is synced. A killed member gets a full copy
    /// from a donor.
    pub fn rejoin(&mut self, member: usize) {
        self.rejoin_with(member, &[]);
    }

    /// Like [`Self::rejoin`], with options such as `--wsrep-sst-donor=n1`.
    pub fn rejoin_with(&mut self, member: usize, extra: &[&str]) {
        self.servers[member].restart_with(&[&[self.members.as_str()], extra].concat());
        wait_synced(&self.servers[member]);
    }

    /// Starts a member again as the first of a new primary component. The member must have been the
    /// last to stop, or have passed [`Self::forget_state`].
    pub fn bootstrap(&mut self, member: usize, extra: &[&str]) {
        self.rejoin_with(
            member,
            &[&["--wsrep-cluster-address=gcomm://"], extra].concat(),
        );
    }

    /// Deletes the cluster id and position of a stopped member. The member then rejoins by a full
    /// copy, or bootstraps another cluster.
    ///
    /// # Panics
    /// When the member has no state.
    pub fn forget_state(&self, member: usize) {
        fs::remove_file(self.servers[member].data().join("grastate.dat"))
            .expect("a member has a state file");
    }
}

/// Returns `None` without an answer: a member closes client connections at a join and at a change
/// of view.
fn status(server: &MariaDb, name: &str) -> Option<String> {
    let row = server
        .try_root(&format!("SHOW GLOBAL STATUS LIKE 'wsrep_{name}'"))
        .ok()?;
    Some(
        row.split_once('\t')
            .map(|(_, value)| value.trim().to_owned())
            .unwrap_or_default(),
    )
}

fn wait_synced(server: &MariaDb) {
    let synced = || {
        (status(server, "local_state_comment")? == "Synced" && status(server, "ready")? == "ON")
            .then_some(())
    };
    wait_for("a Galera member to be synced", PATIENCE, synced);
}
