//! Reads the committed RUNTIME rows, and builds only the modules that have changed. A module that
//! cannot be built becomes a [`ModuleFault`] and does not block other modules.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use quorumsql_config::whitelist::Whitelist;
use quorumsql_config::workload::WorkloadConfig;
use quorumsql_config::{Accounts, Protocol, User};
use quorumsql_store::command::{TableRows, Value};
use quorumsql_store::discovery::MODULE as DISCOVERY;
use quorumsql_store::tables::{MCP_PROFILES, ModuleDescription, Schema};
use quorumsql_topology::discovery::Source;
use quorumsql_topology::{Domain, DomainId};
use rusqlite::Connection;

use super::attributes::AttributeRows;
use super::domains::Policies;
use super::jobs::{self, Job};
use super::mcp::{Mcp, RuleCheck};
use super::routes::{self, ProgramRoute};
use super::rows::{self, ServerRow};
use super::tls::params::SslParams;
use crate::faults::{ModuleFault, Substitute};
use crate::modules::{Module, split_name};
use crate::rules::Rules;
use crate::scope::RowIndex;
use crate::variable_map::VariableMap;
use crate::{aurora, discovery};

/// Why the committed configuration cannot be applied at all.
#[derive(thiserror::Error, Debug)]
pub(crate) enum SourceError {
    /// SQLite failed to read the tables.
    #[error("cannot read the committed configuration: {0}")]
    Sqlite(#[from] rusqlite::Error),
    /// A row that does not parse.
    #[error("committed configuration: {0}")]
    Row(String),
}

/// Parsed rows of one protocol.
#[derive(Clone, Debug, Default)]
pub struct Side {
    pub servers: Arc<Servers>,
    pub users: Arc<HashMap<String, Arc<User>>>,
    /// The accounts before the login variables are applied.
    pub(crate) accounts: Arc<Accounts>,
    pub rules: Rules,
    pub(crate) firewall: Arc<Whitelist>,
    /// `None` if the module WORKLOAD has no active row for this protocol.
    pub(crate) workload: Option<Arc<WorkloadConfig>>,
}

/// Module `… SERVERS`.
#[derive(Clone, Debug, Default)]
pub struct Servers {
    /// Column names of `*_servers`.
    pub columns: Vec<String>,
    pub rows: Vec<ServerRow>,
    /// All tables of the module, as the operator wrote them.
    pub tables: Vec<TableRows>,
    /// The domains, still with the default policy.
    pub(super) domains: Vec<Domain>,
    pub(super) index: RowIndex,
    pub(super) attributes: AttributeRows,
    pub(super) ssl_params: SslParams,
}

/// The parsed RUNTIME configuration, as it applies to this node.
#[derive(Clone, Debug, Default)]
pub struct Committed {
    /// Log index of the last entry that changed RUNTIME or overrides.
    pub index: u64,
    pub revision: u64,
    pub mysql: Side,
    pub pgsql: Side,
    pub variables: Arc<VariableMap>,
    /// The domains of both protocols, ordered by id.
    pub domains: Arc<Vec<Domain>>,
    pub(super) policies: Policies,
    /// Where the leader discovers servers.
    pub sources: Vec<Source>,
    pub jobs: Vec<Job>,
    pub routes: Vec<ProgramRoute>,
    pub mcp: Arc<Mcp>,
    /// The value of `index` at which `mcp` was last found changed.
    pub mcp_index: u64,
    /// This node's rows of `node_overrides`, and the cluster's pauses. `variables` includes these
    /// values.
    pub overrides: Vec<(String, String)>,
    /// The log index of each module's last change.
    indexes: HashMap<String, u64>,
    /// The rows in force of each small module.
    small: BTreeMap<&'static str, Arc<Vec<TableRows>>>,
    /// The modules that are not in force as they are committed.
    pub faults: Vec<ModuleFault>,
    check_mcp_rules: Option<RuleCheck>,
}

impl Committed {
    /// The state before the first refresh.
    pub(crate) fn new(check_mcp_rules: RuleCheck) -> Self {
        Self {
            check_mcp_rules: Some(check_mcp_rules),
            ..Self::default()
        }
    }

    /// The domain with this id.
    pub fn domain(&self, id: DomainId) -> Option<&Domain> {
        let at = self.domains.binary_search_by_key(&id, |domain| domain.id);
        self.domains.get(at.ok()?)
    }

    /// Reads the committed configuration, and reuses the parts of `self` whose module has not
    /// changed.
    pub(crate) fn refresh(
        &self,
        connection: &Connection,
        node_id: u64,
    ) -> Result<Self, SourceError> {
        // A single transaction reads all tables at the same log index.
        let transaction = connection.unchecked_transaction()?;
        let indexes = module_indexes(&transaction)?;
        let (index, revision) = transaction.query_row(
            "SELECT runtime_index, runtime_revision FROM raft_meta WHERE id = 1",
            [],
            |row| Ok((unsigned(row.get(0)?), unsigned(row.get(1)?))),
        )?;
        let is_changed = |module: &ModuleDescription| {
            (self.indexes.get(module.name))
                .is_none_or(|before| indexes.get(module.name) != Some(before))
        };
        let mut next = Self {
            index,
            revision,
            overrides: node_overrides(&transaction, node_id)?,
            indexes: indexes.clone(),
            ..self.clone()
        };
        // A node's id is the log index of its join. Builds from before that index only replayed
        // history, and never served clients.
        let has_served = self.index >= node_id;
        let modules = &Schema::newest().modules;
        let of_variables = modules
            .iter()
            .filter(|module| module.variable_prefix.is_some());
        let is_stored = |module: &&ModuleDescription| indexes.contains_key(module.name);
        let mut variables_changed = next.overrides != self.overrides;
        for module in of_variables
            .filter(is_stored)
            .filter(|module| is_changed(module))
        {
            next.rebuild(&transaction, module, has_served)?;
            variables_changed = true;
        }
        if variables_changed {
            next.variables = next.variables_under([])?;
        }
        let is_servers =
            |module: &&ModuleDescription| matches!(split_name(module.name), (Some(_), "SERVERS"));
        let of_tables = modules
            .iter()
            .filter(|module| module.variable_prefix.is_none());
        let (of_servers, others): (Vec<&ModuleDescription>, Vec<&ModuleDescription>) =
            of_tables.filter(is_stored).partition(is_servers);
        for module in others.into_iter().filter(|module| is_changed(module)) {
            next.rebuild(&transaction, module, has_served)?;
        }
        for module in of_servers {
            if is_changed(module) || next.lacks_policies() != self.lacks_policies() {
                next.rebuild(&transaction, module, has_served && !next.lacks_policies())?;
            }
        }
        next.faults.sort_by_key(|fault| fault.module);
        next.parse_small_modules(&transaction)?;
        next.follow_variables()?;
        transaction.finish()?;
        Ok(next)
    }

    /// Makes the next refresh read the modules with faults again.
    pub(super) fn forget_faulty_modules(&mut self) {
        for fault in &self.faults {
            self.indexes.remove(fault.module);
        }
    }

    /// Overrides variables with `local`, which replaces the `local` of an earlier call.
    pub(super) fn override_variables(
        &mut self,
        local: impl Iterator<Item = (String, String)>,
    ) -> Result<(), SourceError> {
        self.variables = self.variables_under(local)?;
        self.follow_variables()
    }

    /// The parsed rows of `protocol`.
    pub fn side(&self, protocol: Protocol) -> &Side {
        match protocol {
            Protocol::Mysql => &self.mysql,
            Protocol::Pgsql => &self.pgsql,
        }
    }

    /// Whether `module` cannot be built, and has no previous build to fall back on.
    pub(crate) fn is_out_of_service(&self, module: &str) -> bool {
        let mut faults = self.faults.iter();
        faults.any(|fault| fault.module == module && fault.substitute == Substitute::Nothing)
    }

    /// Whether the failover policies cannot be built. The default policy is no substitute: a domain
    /// would lose its fencing and its executor.
    fn lacks_policies(&self) -> bool {
        self.is_out_of_service("FAILOVER") || self.is_out_of_service("FAILOVER VARIABLES")
    }

    /// Builds the committed rows of `module`, or else notes the fault and installs a substitute.
    fn rebuild(
        &mut self,
        connection: &Connection,
        module: &ModuleDescription,
        has_served: bool,
    ) -> Result<(), SourceError> {
        let name = module.name;
        let mut tables = existing_tables(connection, module.tables)?;
        for table in &mut tables {
            table.rows.retain(|row| module.owns(row.first()));
            // Tables from before discovery hold these rows without effect, until they are migrated.
            if table.table == aurora::TABLE {
                let is_in_force = self.indexes.contains_key(DISCOVERY);
                table.rows.retain(|_| is_in_force);
            }
        }
        let was_closed =
            |fault: &ModuleFault| fault.module == name && fault.substitute != Substitute::Previous;
        let has_previous = has_served && !self.faults.iter().any(was_closed);
        self.faults.retain(|fault| fault.module != name);
        let compiled = self.check_mcp_rules.map_or(Ok(()), |check| check(&tables));
        let built =
            compiled.and_then(|()| Module::build(name, &tables, &self.variables, &mut Vec::new()));
        let reason = match built {
            Ok(Module::Servers(_, servers))
                if !servers.domains.is_empty() && self.lacks_policies() =>
            {
                "its failover domains have no policy, as FAILOVER or its variables cannot be built"
                    .into()
            }
            Ok(built) => {
                self.install(name, built);
                return Ok(());
            }
            Err(reason) => reason,
        };
        let substitute = Substitute::choose(name, has_previous);
        if substitute != Substitute::Previous {
            let closed =
                Module::closed(name, &tables, &self.variables).map_err(SourceError::Row)?;
            self.install(name, closed);
        }
        self.faults.push(ModuleFault {
            module: name,
            index: self.indexes.get(name).copied().unwrap_or_default(),
            reason,
            substitute,
        });
        Ok(())
    }

    fn install(&mut self, name: &'static str, module: Module) {
        let sides = [&mut self.mysql, &mut self.pgsql];
        match module {
            Module::Servers(protocol, servers) => {
                sides[protocol.index()].servers = Arc::new(servers)
            }
            Module::Users(protocol, users) => {
                sides[protocol.index()].users = Arc::new(users.by_name);
                sides[protocol.index()].accounts = Arc::new(users.accounts);
            }
            Module::Rules(protocol, rules) => sides[protocol.index()].rules = rules,
            Module::Firewall(protocol, whitelist) => {
                sides[protocol.index()].firewall = Arc::new(whitelist)
            }
            Module::Workload([mysql, pgsql]) => {
                (self.mysql.workload, self.pgsql.workload) = (mysql, pgsql)
            }
            Module::Rows(tables) => drop(self.small.insert(name, Arc::new(tables))),
        }
    }

    fn parse_small_modules(&mut self, connection: &Connection) -> Result<(), SourceError> {
        let tables = |module: &str| self.small.get(module).cloned().unwrap_or_default();
        let failover = tables("FAILOVER");
        let scheduler = tables("SCHEDULER");
        let restapi = tables("RESTAPI");
        let sources = discovery::parse(&tables(DISCOVERY)).map_err(SourceError::Row)?;
        let of_mcp = [MCP_PROFILES, "MCP USERS", "MCP QUERY RULES", "RAG"].map(tables);
        let of_mcp: Vec<_> = of_mcp.iter().flat_map(|tables| tables.to_vec()).collect();
        self.policies = Policies::parse(&failover, &self.variables).map_err(SourceError::Row)?;
        let domains = self
            .mysql
            .servers
            .domains
            .iter()
            .chain(&self.pgsql.servers.domains);
        let domains = domains.map(|domain| self.policies.apply(domain, &self.variables));
        let mut domains: Vec<Domain> = domains.collect();
        self.sources = discovery::in_force(sources, &mut domains);
        self.domains = Arc::new(domains);
        self.jobs = jobs::parse(&scheduler).map_err(SourceError::Row)?;
        self.routes = routes::parse(&restapi).map_err(SourceError::Row)?;
        let targets_index = self.indexes.get(MCP_PROFILES).copied().unwrap_or_default();
        let mut mcp = Mcp::read(connection, &of_mcp, &self.variables, targets_index)?;
        mcp.switch_off_without(|module| self.is_out_of_service(module));
        if mcp != *self.mcp {
            (self.mcp, self.mcp_index) = (Arc::new(mcp), self.index);
        }
        Ok(())
    }

    fn follow_variables(&mut self) -> Result<(), SourceError> {
        (self.mysql.rules.follow(Protocol::Mysql, &self.variables))
            .and_then(|()| self.pgsql.rules.follow(Protocol::Pgsql, &self.variables))
            .map_err(SourceError::Row)
    }

    /// Merges the cluster's variables, this node's overrides and `local`. The later source wins.
    fn variables_under(
        &self,
        local: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Arc<VariableMap>, SourceError> {
        let tables = self.small.values().flat_map(|tables| tables.iter());
        let mut cluster = Vec::new();
        for table in tables.filter(|table| table.table == "global_variables") {
            cluster.extend(rows::variables(table).map_err(SourceError::Row)?);
        }
        let overrides = self.overrides.iter().cloned().chain(local);
        Ok(Arc::new(VariableMap::new(cluster, overrides)))
    }
}

/// Converts an index or a revision, which SQLite stores as a signed integer.
fn unsigned(value: i64) -> u64 {
    u64::try_from(value).unwrap_or_default()
}

fn module_indexes(connection: &Connection) -> Result<HashMap<String, u64>, rusqlite::Error> {
    let mut statement = connection.prepare("SELECT module, runtime_index FROM module_state")?;
    let rows = statement.query_map([], |row| {
        Ok((row.get::<_, String>(0)?, unsigned(row.get(1)?)))
    })?;
    rows.collect()
}

fn node_overrides(
    connection: &Connection,
    node_id: u64,
) -> Result<Vec<(String, String)>, rusqlite::Error> {
    let mut statement = connection.prepare(
        "SELECT name, value FROM node_overrides WHERE node_id IN (?1, ?2) ORDER BY name",
    )?;
    let ids = [node_id, quorumsql_store::pauses::ALL_NODES];
    let rows = statement.query_map(ids.map(|id| i64::try_from(id).unwrap_or(i64::MAX)), |row| {
        Ok((row.get(0)?, row.get(1)?))
    })?;
    rows.collect()
}

/// Reads the tables in `names` that exist. A cluster that has not finalized an upgrade lacks the
/// newest tables.
pub(crate) fn existing_tables(
    connection: &Connection,
    names: &[&str],
) -> Result<Vec<TableRows>, rusqlite::Error> {
    let mut lookup =
        connection.prepare("SELECT 1 FROM sqlite_schema WHERE name = 'base_runtime_' || ?1")?;
    let mut tables = Vec::new();
    for name in names {
        if lookup.exists([name])? {
            let is_servers = matches!(*name, "mysql_servers" | "pgsql_servers");
            let key = if is_servers { "1, 2, 3" } else { "1, 2" };
            tables.push(table(connection, name, key)?);
        }
    }
    Ok(tables)
}

/// Reads the RUNTIME rows of the table `name`, ordered by `key`.
fn table(connection: &Connection, name: &str, key: &str) -> Result<TableRows, rusqlite::Error> {
    let mut statement =
        connection.prepare(&format!("SELECT * FROM base_runtime_{name} ORDER BY {key}"))?;
    let columns: Vec<String> = statement.column_names().map(str::to_owned).collect();
    let width = columns.len();
    let rows = statement.query_map([], |row| {
        (0..width)
            .map(|at| row.get_ref(at).map(Value::from_sql_lossy))
            .collect::<Result<Vec<Value>, _>>()
    })?;
    Ok(TableRows {
        table: name.to_owned(),
        columns,
        rows: rows.collect::<Result<_, _>>()?,
    })
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A `state.db` with the tables that are read here, reduced to the columns that matter.
    pub(crate) fn state() -> Connection {
        let connection = Connection::open_in_memory().unwrap();
        for name in ["mysql", "pgsql"] {
            let schema = if name == "mysql" {
                ("default_schema,", "schemaname")
            } else {
                ("", "database")
            };
            connection
                .execute_batch(&format!(
                    "CREATE TABLE base_runtime_{name}_servers (hostgroup_id INT, hostname VARCHAR, port INT, status VARCHAR, weight INT, max_connections INT, max_latency_ms INT, use_ssl INT, comment VARCHAR);
                     CREATE TABLE base_runtime_{name}_replication_hostgroups (writer_hostgroup INT, reader_hostgroup INT, check_type VARCHAR, comment VARCHAR);
                     CREATE TABLE base_runtime_{name}_users (username, password, active, use_ssl, default_hostgroup, {} transaction_persistent, frontend, backend, max_connections, attributes);
                     CREATE TABLE base_runtime_{name}_query_rules (rule_id INTEGER PRIMARY KEY, active, username, {}, flagIN DEFAULT 0, client_addr, proxy_addr, proxy_port, digest, match_digest, match_pattern, negate_match_pattern DEFAULT 0, re_modifiers, flagOUT, destination_hostgroup, error_msg, OK_msg, multiplex, timeout, apply DEFAULT 0);",
                    schema.0, schema.1
                ))
                .unwrap();
        }
        connection
            .execute_batch(
                "CREATE TABLE base_runtime_global_variables (variable_name, variable_value);
                 CREATE TABLE node_overrides (node_id, name, value, author, \"index\");
                 CREATE TABLE raft_meta (id, runtime_index, runtime_revision);
                 INSERT INTO raft_meta VALUES (1, 30, 3);
                 CREATE TABLE module_state (module PRIMARY KEY, runtime_revision, runtime_index);
                 INSERT INTO module_state VALUES ('MYSQL SERVERS', 3, 30), ('MYSQL QUERY RULES', 2, 20), ('MYSQL USERS', 0, 0), ('PGSQL SERVERS', 0, 0),
                    ('PGSQL USERS', 0, 0), ('PGSQL QUERY RULES', 0, 0), ('MYSQL VARIABLES', 1, 10), ('PGSQL VARIABLES', 1, 10), ('ADMIN VARIABLES', 1, 10);
                 INSERT INTO base_runtime_mysql_servers VALUES (10, 'a', 3306, 'ONLINE', 1, 100, 0, 0, 'first');
                 INSERT INTO base_runtime_mysql_replication_hostgroups VALUES (10, 20, 'read_only', '');
                 INSERT INTO base_runtime_mysql_query_rules (rule_id, active, match_digest, destination_hostgroup, apply) VALUES (1, 1, '^SELECT', 20, 1);
                 INSERT INTO base_runtime_mysql_users VALUES ('demo', 'demo', 1, 0, 10, NULL, 1, 1, 1, 10, '');
                 INSERT INTO base_runtime_global_variables VALUES ('mysql-max_connections', '5');
                 INSERT INTO node_overrides VALUES (7, 'mysql-max_connections', '6', 'admin', 1);",
            )
            .unwrap();
        connection
    }

    #[test]
    fn only_changed_modules_are_read_again() {
        let connection = state();
        let first = Committed::default().refresh(&connection, 1).unwrap();
        assert_eq!(
            (
                first.revision,
                first.mysql.servers.rows.len(),
                first.mysql.users.len()
            ),
            (3, 1, 1)
        );
        assert_eq!(first.variables.get("mysql-max_connections"), Some("5"));
        // In production, rows never change without their module's index. Here such a change shows
        // which modules are read.
        connection
            .execute_batch("DELETE FROM base_runtime_mysql_servers; DELETE FROM base_runtime_mysql_query_rules; UPDATE module_state SET runtime_index = 31 WHERE module = 'MYSQL QUERY RULES'; UPDATE raft_meta SET runtime_index = 31, runtime_revision = 4")
            .unwrap();
        let second = first.refresh(&connection, 1).unwrap();
        assert!(
            Arc::ptr_eq(&first.mysql.servers, &second.mysql.servers)
                && Arc::ptr_eq(&first.variables, &second.variables)
        );
        assert_eq!(
            (second.mysql.rules.rows.len(), second.index, second.revision),
            (0, 31, 4)
        );
    }

    #[test]
    fn overrides_of_this_node_win_and_are_noticed() {
        let connection = state();
        let node = Committed::default().refresh(&connection, 7).unwrap();
        assert_eq!(node.variables.get("mysql-max_connections"), Some("6"));
        connection
            .execute_batch("DELETE FROM node_overrides")
            .unwrap();
        assert_eq!(
            node.refresh(&connection, 7)
                .unwrap()
                .variables
                .get("mysql-max_connections"),
            Some("5")
        );
    }

    fn load(connection: &Connection, module: &str, sql: &str) {
        let moved = format!(
            "{sql}; UPDATE raft_meta SET runtime_index = runtime_index + 1;
             REPLACE INTO module_state SELECT '{module}', 1, runtime_index FROM raft_meta"
        );
        connection.execute_batch(&moved).unwrap();
    }

    #[test]
    fn a_module_that_cannot_be_built_keeps_what_the_node_has_served_or_else_nothing() {
        let connection = state();
        let first = Committed::default().refresh(&connection, 1).unwrap();
        load(
            &connection,
            "MYSQL SERVERS",
            "UPDATE base_runtime_mysql_servers SET status = 'UP'",
        );
        load(
            &connection,
            "MYSQL USERS",
            "DELETE FROM base_runtime_mysql_users",
        );
        let running = first.refresh(&connection, 1).unwrap();
        assert_eq!(
            running.faults[0].to_string(),
            "MYSQL SERVERS cannot be built: mysql_servers (10, a, 3306): status `UP` is no status; \
             its previous rows stay in force"
        );
        let started = Committed::default().refresh(&connection, 1).unwrap();
        let joining = first.refresh(&connection, 40).unwrap();
        for (node, servers) in [(&running, 1), (&started, 0), (&joining, 0)] {
            let side = &node.mysql;
            assert_eq!((side.servers.rows.len(), side.users.len()), (servers, 0));
        }
        load(
            &connection,
            "MYSQL SERVERS",
            "UPDATE base_runtime_mysql_servers SET status = 'ONLINE'",
        );
        let mended = started.refresh(&connection, 1).unwrap();
        assert_eq!(
            (mended.mysql.servers.rows.len(), mended.faults.len()),
            (1, 0)
        );
    }

    #[test]
    fn a_local_override_must_be_valid_and_fit_the_rules() {
        let connection = state();
        let rule = "UPDATE base_runtime_mysql_query_rules SET match_digest = 'a(?!b)'";
        load(&connection, "MYSQL QUERY RULES", rule);
        let committed = Committed::default().refresh(&connection, 1).unwrap();
        for (name, value, is_accepted) in [
            ("mysql-query_processor_regex", "2", false),
            ("pgsql-query_processor_regex", "2", true),
            ("pgsql-proxy_protocol_networks", "nowhere", false),
        ] {
            let change = crate::LocalChange::Variable {
                name: name.into(),
                value: value.into(),
            };
            let resolved = change.resolve(&committed, Schema::newest());
            assert_eq!(resolved.is_ok(), is_accepted, "{name}");
        }
    }

    #[test]
    fn domains_are_not_served_without_their_policies() {
        let connection = state();
        let broken = "CREATE TABLE base_runtime_failover_domains AS SELECT 'mysql' protocol, 10 writer_hostgroup, 'yes' active";
        load(&connection, "FAILOVER", broken);
        let started = Committed::default().refresh(&connection, 1).unwrap();
        assert!(started.mysql.servers.rows.is_empty() && started.domains.is_empty());
        assert!(!started.is_out_of_service("PGSQL SERVERS"));
        load(
            &connection,
            "FAILOVER",
            "DELETE FROM base_runtime_failover_domains",
        );
        let mended = started.refresh(&connection, 1).unwrap();
        assert_eq!((mended.domains.len(), mended.faults.len()), (1, 0));
    }

    #[test]
    fn an_invalid_user_is_neither_admitted_nor_looked_up() {
        let connection = state();
        let first = Committed::default().refresh(&connection, 1).unwrap();
        let rows = "UPDATE base_runtime_mysql_users SET use_ssl = 'yes', frontend = 1;
            INSERT INTO base_runtime_mysql_users VALUES ('*', '', 1, 0, 10, NULL, 1, 1, 1, 10, '')";
        load(&connection, "MYSQL USERS", rows);
        let side = first.refresh(&connection, 1).unwrap().mysql;
        assert_eq!(Vec::from_iter(side.users.keys()), ["*"]);
        assert!(side.accounts.names.contains("demo"));
    }
}
