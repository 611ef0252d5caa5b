//! A node with the demo's read/write split.
//!
//! A single server is both the writer and the reader, so reads and writes of a session use
//! different connections. With a replica, lag would decide which tests pass: the tests read other
//! sessions' writes at once, and change global variables on one server.

use quorumsql_harness::cluster::{Demo, PATIENT};

pub(crate) struct Node {
    pub(crate) demo: Demo,
}

impl Node {
    /// `protocol` is `mysql` or `pgsql`. The server must have the accounts `demo` and `monitor`.
    pub(crate) fn start(protocol: &str, server: &str, environment: &[(&str, &str)]) -> Self {
        let environment = [&PATIENT, environment].concat();
        let demo = Demo::start_with(1, &[&format!("--{protocol}"), server], &environment);
        let node = Self { demo };
        // Tests restart the server or make it read-only. A health check would see that by chance.
        let script = format!(
            "SET {protocol}-monitor_writer_is_also_reader = true;
             SET {protocol}-monitor_ping_interval = 86400000;
             SET {protocol}-monitor_connect_interval = 86400000;
             SET {protocol}-monitor_read_only_interval = 86400000;
             LOAD {protocol} VARIABLES TO RUNTIME"
        );
        node.demo.admin(1, &script);
        // Few reads of a suite repeat.
        let reuse = "SET pgsql-plan_reuse_threshold = 1; LOAD PGSQL VARIABLES TO RUNTIME";
        node.demo.admin(1, reuse);
        node
    }

    pub(crate) fn host(&self) -> String {
        self.demo.host(1)
    }
}
