//! The tools on schemas and rows, on MariaDB, MySQL 9 and PostgreSQL.
//!
//! Each server gets a schema `shop` beside the lab's tables; MySQL 9 is the target `my9`.

mod accounts;
mod connections;
mod descriptions;
mod embedded;
mod limits;
mod read_only;
mod schemas;
mod sessions;
mod values;

use quorumsql_harness::servers::Mysql9;
use serde_json::{Value, json};

use crate::lab::Lab;

/// For all three servers. `[` and `]` enclose a quoted name.
const SHOP: &str = "\
    CREATE TABLE buyers (id INT PRIMARY KEY, name VARCHAR(40) NOT NULL UNIQUE); \
    CREATE TABLE sales (id INT PRIMARY KEY, buyer_id INT NOT NULL, city VARCHAR(20), \
        created_at DATE, CONSTRAINT sold_to FOREIGN KEY (buyer_id) REFERENCES buyers (id), \
        CONSTRAINT positive CHECK (id > 0)); \
    CREATE INDEX by_city ON sales (city, created_at); \
    CREATE TABLE [odd'; name] (id INT PRIMARY KEY, [from] VARCHAR(9), sale_id INT); \
    CREATE VIEW late_sales AS SELECT * FROM sales WHERE id > 990; \
    INSERT INTO buyers VALUES (1, 'Ann'), (2, 'Bo'), (3, 'Çem'); \
    INSERT INTO [odd'; name] VALUES (1, 'here', 1); \
    INSERT INTO sales WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000) \
        SELECT i, i % 3 + 1, CASE WHEN i <= 700 THEN 'Oslo' WHEN i <= 900 THEN 'Lima' END, \
        CASE WHEN i = 1 THEN DATE '2026-01-02' ELSE DATE '2026-02-03' END FROM n";

/// The lab, and MySQL 9 if that is under test.
struct Servers<'a> {
    lab: &'a Lab,
    mysql9: Option<Mysql9>,
}

#[has_steps]
pub(crate) fn check(lab: &mut Lab) {
    let servers = Servers { lab, mysql9: None };
    for target in ["my", "pg"] {
        servers.create_shop(target);
    }
    steps!(mariadb = check_tools(&servers, "my"));
    steps!(postgresql = check_tools(&servers, "pg"));
    step!(roles_on_mariadb = accounts::check_roles(&servers, "my"));
    step!(roles_on_postgresql = accounts::check_postgres(&servers));
    step!(late_account = accounts::check_late_account(&servers));
    servers.remove_targets();
    servers.root("my", "DROP DATABASE shop");
    servers.root("pg", "DROP SCHEMA shop CASCADE");
    step!(embedded::check(lab));
}

#[has_steps]
pub(crate) fn check_mysql_9(lab: &mut Lab) {
    let mysql9 = Mysql9::start(9, &[]);
    let _quiet = mysql9
        .root("CREATE USER agent@'%' IDENTIFIED BY 'agent'; GRANT SELECT ON demo.* TO agent@'%'");
    let sql = format!(
        "INSERT INTO mysql_servers (hostgroup_id, hostname, port) VALUES (90, '127.0.0.1', {}); \
         LOAD MYSQL SERVERS TO RUNTIME",
        mysql9.port
    );
    lab.admin(1, &sql);
    let mysql9 = Some(mysql9);
    let servers = Servers { lab, mysql9 };
    servers.add_target("my9", "my9", "agent", "comment = ''");
    servers.create_shop("my9");
    steps!(mysql_9 = check_tools(&servers, "my9"));
    step!(roles = accounts::check_roles(&servers, "my9"));
    servers.remove_targets();
    lab.admin(
        1,
        "DELETE FROM mysql_servers WHERE hostgroup_id = 90; LOAD MYSQL SERVERS TO RUNTIME",
    );
}

#[has_steps]
fn check_tools(servers: &Servers<'_>, target: &str) {
    steps!(schemas::check(servers, target));
    steps!(descriptions::check(servers, target));
    steps!(values::check(servers, target));
    steps!(read_only::check(servers, target));
    steps!(limits::check(servers, target));
    steps!(connections::check(servers, target));
    steps!(sessions::check(servers, target));
}

impl Servers<'_> {
    fn create_shop(&self, target: &str) {
        let sql = if target == "pg" {
            format!(
                "CREATE SCHEMA shop; SET search_path = shop; {}; COMMENT ON TABLE buyers IS 'who buys'; \
                 ANALYZE sales; GRANT USAGE ON SCHEMA shop TO agent; \
                 GRANT SELECT ON ALL TABLES IN SCHEMA shop TO agent",
                SHOP.replace(['[', ']'], "\"")
            )
        } else {
            format!(
                "SET NAMES utf8mb4; CREATE DATABASE shop CHARACTER SET utf8mb4; USE shop; {}; \
                 ALTER TABLE buyers COMMENT 'who buys'; ANALYZE TABLE sales; \
                 GRANT SELECT, SHOW VIEW ON shop.* TO agent@'%'",
                SHOP.replace(['[', ']'], "`")
            )
        };
        self.root(target, &sql);
    }

    /// Removes the targets and accounts that the lab did not have.
    fn remove_targets(&self) {
        self.lab.admin(
            1,
            "DELETE FROM mcp_target_profiles WHERE target_id NOT IN ('my', 'pg'); \
             DELETE FROM mcp_auth_profiles WHERE auth_profile_id <> 'agent'; \
             LOAD MCP PROFILES TO RUNTIME WAIT ALL",
        );
    }

    /// Adds or replaces the target `id` on the server of `like`. `account` is also the password.
    fn add_target(&self, id: &str, like: &str, account: &str, assignments: &str) {
        let protocol = if like == "pg" { "pgsql" } else { "mysql" };
        let hostgroup = if like == "my9" { 90 } else { 20 };
        let sql = format!(
            "BEGIN; REPLACE INTO mcp_auth_profiles (auth_profile_id, db_username, db_password, default_schema) \
                VALUES ('{account}', '{account}', '{account}', 'demo'); \
             REPLACE INTO mcp_target_profiles (target_id, protocol, hostgroup_id, auth_profile_id, timeout_ms) \
                VALUES ('{id}', '{protocol}', {hostgroup}, '{account}', 60000); \
             UPDATE mcp_target_profiles SET {assignments} WHERE target_id = '{id}'; \
             LOAD MCP PROFILES TO RUNTIME; COMMIT"
        );
        self.lab.admin(1, &sql);
    }

    /// Runs statements as the superuser of a target's server.
    fn root(&self, target: &str, sql: &str) -> String {
        let printed = match target {
            "my" => self.lab.mariadb.root(sql),
            "my9" => self.mysql9.as_ref().unwrap().root(sql),
            _ => self.lab.postgres.root("demo", sql),
        };
        printed.trim().to_owned()
    }

    /// Calls a tool, in the schema `shop` unless the arguments name another.
    fn try_call(&self, target: &str, tool: &str, mut arguments: Value) -> Result<Value, String> {
        arguments["target_id"] = target.into();
        if tool != "list_schemas" && arguments.get("schema").is_none() {
            arguments["schema"] = "shop".into();
        }
        self.lab.call(1, &self.lab.ann, tool, arguments)
    }

    #[track_caller]
    fn call(&self, target: &str, tool: &str, arguments: Value) -> Value {
        match self.try_call(target, tool, arguments.clone()) {
            Ok(result) => result,
            Err(error) => panic!("{target} {tool} {arguments}: {error}"),
        }
    }

    #[track_caller]
    fn run(&self, target: &str, arguments: Value) -> Value {
        self.call(target, "run_sql_readonly", arguments)
    }

    #[track_caller]
    fn rows(&self, target: &str, sql: &str) -> Value {
        self.run(target, json!({"sql": sql}))["rows"].take()
    }

    /// Asserts that a call fails with an error that begins with `expected`.
    #[track_caller]
    fn assert_refused(&self, target: &str, tool: &str, arguments: Value, expected: &str) {
        let outcome = self.try_call(target, tool, arguments.clone());
        let is_refused = outcome
            .as_ref()
            .is_err_and(|error| error.starts_with(expected));
        assert!(is_refused, "{target} {tool} {arguments}: {outcome:?}");
    }
}

/// The value at `pointer` in each item of `list`.
fn each(list: &Value, pointer: &str) -> Value {
    let items = list.as_array().unwrap_or_else(|| panic!("no list: {list}"));
    let found = items.iter().map(|item| item.pointer(pointer).cloned());
    found.map(Option::unwrap_or_default).collect()
}
