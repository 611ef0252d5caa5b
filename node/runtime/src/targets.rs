//! The servers that the monitor probes, and the settings of each check. The targets are derived
//! from the committed rows and published when they change.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::tls::ServerTls;
use quorumsql_config::{
    HostgroupId, Password, PasswordRef, ProbeAccount, Protocol, ServerAddress, ServerStatus,
};
use quorumsql_topology::discovery::{LagLimit, SourceKind};
use quorumsql_topology::{CheckType, Domain, DomainId, DomainKind, ServerId};
use quorumsql_wire::sql::quote::mysql_identifier;

use super::Effective;
use super::source::{Committed, Side};
use crate::variable_map::VariableMap;

/// The default name of the monitor's account, and also its default password.
const DEFAULT_ACCOUNT: &str = "monitor";

/// Every member of a domain, and every other server that is not OFFLINE_HARD.
pub type Targets = HashMap<ServerId, Arc<Target>>;

/// A server to probe. A server in several hostgroups is one target.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Target {
    /// Protocol and address.
    pub server: ServerId,
    /// How the monitor's connection is protected.
    pub tls: ServerTls,
    /// The domains that the server belongs to.
    pub domains: Vec<DomainId>,
    /// `None` if the server is in no domain.
    pub role: Option<RoleCheck>,
    /// Whether the role check also asks about synchronous replication, as a managed domain needs, and
    /// a lone server after a restore.
    pub testifies: bool,
    /// Whether the server gets the lag check: a `max_replication_lag` or a breaker needs the lag,
    /// or no role check reads the lag.
    pub lag: bool,
    /// Set if the lag check reads Aurora's list of instances.
    pub aurora: Option<AuroraCheck>,
    /// No routing depends on the checks, so they end if the server has no account for them.
    pub is_optional: bool,
    /// The monitor is off. The server is only asked for its role by a node that needs proof of the
    /// writer.
    pub is_on_request: bool,
    /// The account and the schedules of the checks.
    pub settings: Arc<MonitorSettings>,
}

/// How a server is asked for Aurora's list of instances.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuroraCheck {
    /// The suffix that turns an instance's name into a host name.
    pub suffix: String,
    /// Replaces the schedule of the lag check.
    pub schedule: Schedule,
    /// Set only for a row of `mysql_aws_aurora_hostgroups`.
    pub lag_limit: Option<LagLimit>,
}

/// How a server is asked for its role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RoleCheck {
    /// Reads the variables that the pair's `check_type` names.
    ReadOnly(CheckType),
    /// Reads the `wsrep_*` status.
    Galera,
    /// Reads the tables of Group Replication.
    Group,
}

/// The variables `*-monitor_*` of one protocol.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MonitorSettings {
    /// The account with which the monitor logs in.
    pub account: Arc<ProbeAccount>,
    /// Who has chosen `account`.
    pub account_source: AccountSource,
    /// Schedule of the connect check.
    pub connect: Schedule,
    /// Schedule of the ping check.
    pub ping: Schedule,
    /// Schedule of the `read_only` check.
    pub read_only: Schedule,
    /// Schedule of the replication lag check.
    pub lag: Schedule,
    /// Schedule of the Galera check.
    pub galera: Schedule,
    /// Schedule of the Group Replication check.
    pub group: Schedule,
    /// `monitor_replication_lag_use_percona_heartbeat`, quoted.
    pub heartbeat: Option<String>,
    /// `monitor_replication_channels`; empty = all.
    pub channels: Vec<String>,
    /// `monitor_groupreplication_max_transactions_behind_count`.
    pub queue_count: usize,
    /// Whether the queue limit applies to read-only members, by
    /// `monitor_groupreplication_max_transactions_behind_for_read_only`.
    pub queue_limits_readers: bool,
    /// Whether the queue limit applies to writable members, by the same variable as
    /// `queue_limits_readers`.
    pub queue_limits_writers: bool,
    /// `failover-refused_count`.
    pub refused_count: u32,
    /// `shun_recovery_time_sec`.
    pub shun_recovery: Duration,
    /// The idle time after which servers close the monitor's connection. Set if
    /// `monitor_wait_timeout` is on.
    pub wait_timeout: Option<Duration>,
    /// How long rows stay in the `*_log` tables.
    pub history: Duration,
}

const CONNECT_INTERVAL_MS: u64 = 120_000;

/// Where the monitor's account comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AccountSource {
    /// The operator has set a name, a password, a reference or the interval of the connect check.
    Named,
    /// The variables have their defaults, so the account may or may not exist.
    Default,
    /// `monitor_username` is empty and no password is set. Only servers that cannot do without checks get the default name.
    Absent,
}

/// When one kind of check runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Schedule {
    /// The time between two checks of a server.
    pub interval: Duration,
    /// The part of the interval over which the servers are spread.
    pub window_percent: u32,
    /// The time limit of one check, including name resolution and login.
    pub timeout: Duration,
    /// The number of consecutive bad results that it takes to affect a server.
    pub tolerated: u32,
}

/// Derives the targets from the committed rows.
pub(crate) fn targets(effective: &Effective) -> Targets {
    let targets = [Protocol::Mysql, Protocol::Pgsql]
        .into_iter()
        .flat_map(|protocol| of_protocol(effective, protocol));
    targets
        .map(|(server, target)| (server, Arc::new(target)))
        .collect()
}

/// The monitor's account; `None` if the monitor is disabled, or if nothing needs an absent account.
pub(crate) fn monitor_account(
    committed: &Committed,
    protocol: Protocol,
) -> Option<Arc<ProbeAccount>> {
    let variables = &committed.variables;
    let is_enabled = variables.of(protocol).flag("monitor_enabled", true);
    let settings = MonitorSettings::read(variables, protocol);
    let has_domains = !committed.side(protocol).servers.domains.is_empty();
    let is_absent = settings.account_source == AccountSource::Absent && !has_domains;
    (is_enabled && !is_absent).then_some(settings.account)
}

impl Effective {
    /// The account of `*-executor_username`; `None` if that variable is empty.
    pub fn executor_account(&self, protocol: Protocol) -> Option<ProbeAccount> {
        let from = self.committed.variables.of(protocol);
        let user = from
            .text("executor_username")
            .filter(|user| !user.is_empty())?;
        Some(ProbeAccount {
            user: user.into(),
            password: from.text("executor_password").unwrap_or_default().into(),
            // Grants on functions apply to one database, so the executor always uses `postgres`.
            database: "postgres".into(),
        })
    }

    /// The TLS settings for the node's own connections to `server`. A server whose rows were
    /// deleted gets TLS if any server uses TLS.
    pub fn tls_in_use(&self, protocol: Protocol, server: &ServerAddress) -> ServerTls {
        let rows = &self.committed.side(protocol).servers.rows;
        let has_row = rows.iter().any(|row| row.address == *server);
        if rows
            .iter()
            .any(|row| row.use_ssl && (!has_row || row.address == *server))
        {
            self.tls_of(protocol, server)
        } else {
            ServerTls::DISABLE
        }
    }
}

fn of_protocol(effective: &Effective, protocol: Protocol) -> HashMap<ServerId, Target> {
    let committed = &effective.committed;
    let settings = Arc::new(MonitorSettings::read(&committed.variables, protocol));
    let domains = committed
        .domains
        .iter()
        .filter(|domain| domain.id.protocol == protocol);
    let domains: HashMap<_, &Domain> = domains
        .flat_map(|domain| domain.hostgroups().into_iter().map(move |id| (id, domain)))
        .collect();
    let watched = watched_for_lag(committed.side(protocol));
    let mut targets = HashMap::new();
    let mut needed = HashSet::new();
    for row in &committed.side(protocol).servers.rows {
        let domain = domains.get(&row.hostgroup);
        if domain.is_none() && row.status == ServerStatus::OfflineHard {
            continue;
        }
        let server = (protocol, row.address.clone());
        let needs_lag = row.max_replication_lag > 0 || watched.contains(&row.hostgroup);
        if domain.is_some() || needs_lag {
            needed.insert(server.clone());
        }
        let target = targets
            .entry(server.clone())
            .or_insert_with(|| Target::new(server, Arc::clone(&settings)));
        if row.use_ssl {
            target.tls = effective.server_tls[protocol.index()].of(&row.address);
        }
        let role = domain.map(|domain| match domain.kind {
            DomainKind::Pair(flags) => RoleCheck::ReadOnly(flags),
            DomainKind::Galera(_) => RoleCheck::Galera,
            DomainKind::GroupReplication(_) => RoleCheck::Group,
        });
        // Galera and Group Replication have queues instead, which the role check reads.
        target.lag |= (needs_lag || role.is_none() || settings.heartbeat.is_some())
            && matches!(role, None | Some(RoleCheck::ReadOnly(_)));
        target.role = target.role.or(role);
        target.testifies |=
            domain.is_some_and(|domain| domain.is_managed() || domain.members.len() == 1);
        target.domains.extend(
            domain
                .map(|domain| domain.id)
                .filter(|id| !target.domains.contains(id)),
        );
    }
    add_aurora_checks(committed, protocol, &mut targets);
    for (server, target) in &mut targets {
        target.is_optional = !needed.contains(server) && target.aurora.is_none();
    }
    if settings.account_source == AccountSource::Absent {
        targets.retain(|_, target| !target.is_optional);
    }
    if !(committed.variables.of(protocol)).flag("monitor_enabled", true) {
        targets.retain(|_, target| target.role.is_some());
        (targets.values_mut()).for_each(|target| target.is_on_request = true);
    }
    targets
}

/// Makes the servers of each Aurora source report their cluster's instances.
fn add_aurora_checks(
    committed: &Committed,
    protocol: Protocol,
    targets: &mut HashMap<ServerId, Target>,
) {
    let sources = committed.sources.iter();
    for source in sources.filter(|it| it.protocol == protocol && it.kind == SourceKind::Aurora) {
        let aurora = committed
            .domain_of(source)
            .and_then(|it| it.aurora.as_ref());
        for row in committed.rows_of(source) {
            let Some(target) = targets.get_mut(&(protocol, row.address.clone())) else {
                continue;
            };
            let usual = target.settings.lag;
            target.lag = true;
            target.aurora.get_or_insert_with(|| AuroraCheck {
                suffix: source.name.clone(),
                schedule: Schedule {
                    interval: source.interval,
                    timeout: aurora.map_or(usual.timeout, |it| it.timeout),
                    ..usual
                },
                lag_limit: aurora.map(|it| it.lag_limit),
            });
        }
    }
}

/// The hostgroups whose lag a breaker needs. Any member of a domain may become its reader.
fn watched_for_lag(side: &Side) -> Vec<HostgroupId> {
    let breakers = side.workload.iter().flat_map(|rows| &rows.breakers);
    let breakers = breakers.filter(|breaker| !breaker.lag_limit.is_zero());
    let mut watched: Vec<_> = breakers.flat_map(|it| it.protected.clone()).collect();
    for domain in &side.servers.domains {
        if watched.contains(&domain.id.writer) || watched.contains(&domain.reader) {
            watched.extend([domain.id.writer, domain.reader]);
        }
    }
    watched
}

impl Target {
    /// A server that is only pinged and connected to, without TLS.
    pub fn new(server: ServerId, settings: Arc<MonitorSettings>) -> Self {
        Self {
            server,
            tls: ServerTls::DISABLE,
            domains: Vec::new(),
            role: None,
            testifies: false,
            lag: false,
            aurora: None,
            is_optional: false,
            is_on_request: false,
            settings,
        }
    }
}

impl MonitorSettings {
    /// The default settings, overridden by `variables`, whose names omit the prefix `*-monitor_`.
    pub fn with(variables: &[(&str, &str)]) -> Self {
        let rows = variables
            .iter()
            .map(|(name, value)| (format!("mysql-monitor_{name}"), (*value).to_owned()));
        Self::read(&VariableMap::new(rows, []), Protocol::Mysql)
    }

    fn read(variables: &VariableMap, protocol: Protocol) -> Self {
        let from = variables.of(protocol);
        let text = |name: &str, default: &str| from.text(name).unwrap_or(default).to_owned();
        let schedule = |check: &str, interval, timeout, tolerated| Schedule {
            interval: from.millis(
                &format!("monitor_{check}_interval"),
                Duration::from_millis(interval),
            ),
            // Only PostgreSQL has these variables.
            window_percent: from.number(&format!("monitor_{check}_interval_window"), 100),
            timeout: from.millis(
                &format!("monitor_{check}_timeout"),
                Duration::from_millis(timeout),
            ),
            tolerated,
        };
        let role = |check, interval| {
            schedule(
                check,
                interval,
                800,
                from.number(&format!("monitor_{check}_max_timeout_count"), 3),
            )
        };
        let ping = schedule(
            "ping",
            8_000,
            1_000,
            from.number("monitor_ping_max_failures", 3),
        );
        let queue_limits: u8 = from.number(
            "monitor_groupreplication_max_transactions_behind_for_read_only",
            1,
        );
        let heartbeat = from
            .text("monitor_replication_lag_use_percona_heartbeat")
            .filter(|table| !table.is_empty());
        let user = text("monitor_username", DEFAULT_ACCOUNT);
        let password = text("monitor_password", DEFAULT_ACCOUNT);
        let reference = PasswordRef::of_variable(&text("monitor_password_ref", ""));
        let has_password = password != DEFAULT_ACCOUNT || reference.is_some();
        let connect = schedule("connect", CONNECT_INTERVAL_MS, 600, 1);
        // Whoever tunes the check of logins wants to see those that fail.
        let is_tuned = connect.interval != Duration::from_millis(CONNECT_INTERVAL_MS);
        let (user, account_source) = match user.as_str() {
            "" if has_password => (DEFAULT_ACCOUNT.into(), AccountSource::Named),
            "" => (DEFAULT_ACCOUNT.into(), AccountSource::Absent),
            DEFAULT_ACCOUNT if !has_password && !is_tuned => (user, AccountSource::Default),
            _ => (user, AccountSource::Named),
        };
        Self {
            account: Arc::new(ProbeAccount {
                user,
                password: Password::of(&password, reference.as_ref()),
                database: text("monitor_dbname", "postgres"),
            }),
            account_source,
            connect,
            ping,
            read_only: role("read_only", 1_000),
            lag: schedule(
                "replication_lag",
                10_000,
                1_000,
                from.number("monitor_replication_lag_count", 1),
            ),
            galera: role("galera_healthcheck", 5_000),
            group: role("groupreplication_healthcheck", 5_000),
            heartbeat: heartbeat.map(|table| {
                let table = table.replace('`', "");
                let parts: Vec<_> = table.split('.').map(mysql_identifier).collect();
                parts.join(".")
            }),
            channels: text("monitor_replication_channels", "")
                .split(',')
                .map(|name| name.trim().to_owned())
                .filter(|name| !name.is_empty())
                .collect(),
            queue_count: from.number("monitor_groupreplication_max_transactions_behind_count", 3),
            queue_limits_readers: queue_limits != 0,
            queue_limits_writers: queue_limits != 1,
            refused_count: variables.of_failover().number("refused_count", 2),
            shun_recovery: Duration::from_secs(from.number("shun_recovery_time_sec", 10)),
            wait_timeout: from
                .flag("monitor_wait_timeout", true)
                .then_some(ping.interval * 10),
            history: from.millis("monitor_history", Duration::from_secs(7_200)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::source::tests::state;
    use super::*;

    #[test]
    fn each_server_is_probed_once_unless_it_is_offline_hard_outside_domains() {
        let connection = state();
        connection
            .execute_batch(
                "INSERT INTO base_runtime_mysql_servers VALUES (7, 'a', 3306, 'ONLINE', 1, 100, 0, 0, ''), (20, 'b', 3306, 'OFFLINE_SOFT', 1, 100, 0, 0, ''),
                    (7, 'c', 3306, 'ONLINE', 1, 100, 0, 1, ''), (7, 'd', 3306, 'OFFLINE_HARD', 1, 100, 0, 0, '')",
            )
            .unwrap();
        let committed = Committed::default().refresh(&connection, 1).unwrap();
        let targets = targets(&Effective {
            committed: committed.into(),
            ..Effective::default()
        });
        let mut found: Vec<_> = targets
            .values()
            .map(|target| (&*target.server.1.host, target.role.is_some()))
            .collect();
        found.sort_unstable();
        assert_eq!(found, [("a", true), ("b", true), ("c", false)]);
    }

    #[test]
    fn the_heartbeat_table_is_never_more_than_a_name() {
        for (value, quoted) in [
            ("", None),
            ("percona.`beat`", Some("`percona`.`beat`")),
            ("a.b` UNION x", Some("`a`.`b UNION x`")),
        ] {
            assert_eq!(
                MonitorSettings::with(&[("replication_lag_use_percona_heartbeat", value)])
                    .heartbeat
                    .as_deref(),
                quoted
            );
        }
    }
}
