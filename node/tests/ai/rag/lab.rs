//! The lab's methods for retrieval.
//!
//! | what | names |
//! |---|---|
//! | servers | MariaDB 11.8, and PostgreSQL that can `CREATE EXTENSION vector` |
//! | accounts | `indexer` on MariaDB, which may read `demo` and the binary log |
//! | targets | `docs`: MariaDB, as `indexer`. `pg` may read the tables that come later, too |
//! | MCP users | `ann` has the scopes `rag` and `rag:admin`, `bob` has `rag` |

use quorumsql_harness::servers::{MariaDb, Postgres};
use serde_json::Value;

use crate::lab::Lab;

const CONFIGURATION: &str = "BEGIN; \
    INSERT INTO mcp_auth_profiles (auth_profile_id, db_username, db_password, default_schema) \
        VALUES ('indexer', 'indexer', 'indexer', 'demo'); \
    INSERT INTO mcp_target_profiles (target_id, protocol, hostgroup_id, auth_profile_id, timeout_ms) \
        VALUES ('docs', 'mysql', 20, 'indexer', 30000); \
    UPDATE mcp_users SET scopes = scopes || iif(name = 'ann', ' rag rag:admin', ' rag'); \
    SET genai-rag_enabled = true; SET genai-rag_timeout_ms = 30000; \
    LOAD MCP PROFILES TO RUNTIME; LOAD MCP USERS TO RUNTIME; LOAD GENAI VARIABLES TO RUNTIME; COMMIT";

pub(super) fn start(nodes: usize, environment: &[(&str, &str)]) -> Lab {
    let log = [
        "--log-bin=binlog",
        "--binlog-format=ROW",
        "--log-slave-updates",
    ];
    let lab = Lab::start_on(
        nodes,
        MariaDb::start_newer(1, &log),
        Postgres::start_with_pgvector(&[]),
        environment,
    );
    lab.on_mariadb(
        "CREATE USER indexer@'%' IDENTIFIED BY 'indexer'; GRANT SELECT ON demo.* TO indexer@'%'; \
         GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO indexer@'%'",
    );
    lab.on_postgres("ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT SELECT ON TABLES TO agent");
    lab.admin(1, CONFIGURATION);
    let sql = "SELECT effective FROM runtime_mcp_target_profiles WHERE target_id = 'docs'";
    for node in lab.nodes() {
        lab.await_rows(node, sql, &[&["1"]]);
    }
    lab
}

/// The INSERT of an object's values. Nested objects become JSON texts.
pub(super) fn insert(table: &str, row: &Value) -> String {
    let row = row.as_object().expect("an object");
    let literal = |value: &Value| match value {
        Value::Number(number) => number.to_string(),
        Value::String(text) => format!("'{}'", text.replace('\'', "''")),
        other => format!("'{}'", other.to_string().replace('\'', "''")),
    };
    let columns: Vec<_> = row.keys().cloned().collect();
    let values: Vec<_> = row.values().map(literal).collect();
    format!(
        "INSERT INTO {table} ({}) VALUES ({})",
        columns.join(", "),
        values.join(", ")
    )
}

impl Lab {
    /// Runs statements in the database `demo` of MariaDB.
    pub(super) fn on_mariadb(&self, sql: &str) {
        let _quiet = self
            .mariadb
            .root(&format!("SET NAMES utf8mb4; USE demo; {sql}"));
    }

    /// Runs statements in the database `demo` of PostgreSQL.
    pub(super) fn on_postgres(&self, sql: &str) {
        let _quiet = self.postgres.root("demo", sql);
    }

    /// Runs statements on the tables of the module RAG, and puts them in force on all nodes.
    pub(super) fn load_rag(&self, sql: &str) {
        self.admin(1, &format!("{sql}; LOAD RAG TO RUNTIME FORCE WAIT ALL"));
    }
}
