//! Finds the mistakes that show only across rows or tables. `LOAD` and `ctl apply` warn of them, and
//! `ctl setup` and `ctl doctor` report them in the same words.
//!
//! This file finds the query rules that another setting switches off. The data plane decides that for
//! each statement (`quorumsql_policy::pipeline::cache`). No statement is known here, so only causes
//! that hold for all reads of a rule and a user are named.

mod cause;
mod domains;
mod routes;
mod split;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use quorumsql_config::rules::{Multiplex, RuleRow};
use quorumsql_config::{ANY_NAME, HostgroupId, Protocol, ReadConsistency, User, UserSharing};
use quorumsql_documents::{Document, stored};
use quorumsql_store::command::{ReadTable, TableRows, Value};
use quorumsql_store::tables::Schema;

use self::cause::Cause;
pub use self::split::SPLIT_COMMENT;
use crate::row::{Row, each};
use crate::rows;
use crate::variable_map::{VariableMap, prefix};

/// The most rules with a `cache_ttl` that are examined.
const MAX_RULES: usize = 200;
/// The most users that are examined for a rule without a `username`.
const MAX_USERS: usize = 1000;

// Modules, without the protocol's prefix.
const RULES: &str = "QUERY RULES";
const USERS: &str = "USERS";
const VARIABLES: &str = "VARIABLES";
const SERVERS: &str = "SERVERS";
/// The tables that define failover domains, without the protocol's prefix.
const DOMAIN_TABLES: [&str; 4] = [
    "replication_hostgroups",
    "galera_hostgroups",
    "group_replication_hostgroups",
    "aws_aurora_hostgroups",
];
/// A module of both protocols.
const FAILOVER: &str = "FAILOVER";

/// A mistake in the tables.
#[derive(Debug)]
pub struct Conflict {
    /// Names the rows and the effect.
    pub message: String,
    /// How to correct the mistake.
    pub remedy: String,
    /// Clients or failovers fail, so `ctl doctor` fails too.
    pub is_error: bool,
    /// The mistake concerns automatic failover.
    pub is_of_promotion: bool,
}

impl Conflict {
    fn new(message: String, remedy: impl Into<String>) -> Self {
        Self {
            message,
            remedy: remedy.into(),
            is_error: false,
            is_of_promotion: false,
        }
    }

    fn into_error(self) -> Self {
        Self {
            is_error: true,
            ..self
        }
    }

    /// The warning that a `LOAD` gives.
    pub fn warning(&self) -> String {
        format!("{}. {}", self.message, self.remedy)
    }
}

/// The rules and users that one cause affects.
#[derive(Default)]
struct Affected<'a> {
    rules: BTreeSet<i64>,
    /// Empty if the cause does not depend on the user.
    users: BTreeSet<&'a str>,
}

/// One protocol's tables.
#[derive(Clone, Copy)]
struct Tables<'a> {
    protocol: Protocol,
    read: &'a ReadTable<'a>,
}

/// The settings on which the query cache depends.
struct Settings<'a> {
    /// The rules that match every SELECT, in the order of evaluation.
    general_rules: Vec<&'a RuleRow>,
    is_strong_by_default: bool,
    has_cache: bool,
    multiplexes: bool,
    /// The hostgroups with `multiplex = 0`.
    unshared_hostgroups: Vec<HostgroupId>,
    /// The rows of `pgsql_pools` that have a `pool_mode`.
    pools: Vec<Pool>,
}

struct Pool {
    user: String,
    database: String,
    is_session_mode: bool,
}

/// All conflicts among one protocol's tables in `document`.
#[must_use]
pub fn all(protocol: Protocol, document: &Document) -> Vec<Conflict> {
    let read = &|_: &str, table: &str| table_of(document, table);
    find(Tables { protocol, read }, |_| true)
}

/// A table of `document`, with the defaults of the columns that its rows leave out.
fn table_of(document: &Document, name: &str) -> Option<TableRows> {
    let table = Schema::newest().table(name)?;
    let rows = if name == "global_variables" {
        let variables = document.variables.clone().into_iter();
        let row = |(name, value)| vec![Value::Text(name), Value::Text(value)];
        variables.map(row).collect()
    } else {
        stored::complete(table, document.tables.get(name)?).ok()?
    };
    Some(TableRows {
        table: name.into(),
        columns: table.column_names(),
        rows,
    })
}

/// The warnings about the conflicts in which one of the `loaded` modules has a part.
pub(crate) fn warnings(loaded: &[&str], read: &ReadTable<'_>) -> Vec<String> {
    let of_protocol = |protocol| {
        let tables = Tables { protocol, read };
        find(tables, |module| loaded.contains(&&*tables.module(module)))
    };
    [Protocol::Mysql, Protocol::Pgsql]
        .into_iter()
        .flat_map(of_protocol)
        .map(|conflict| conflict.warning())
        .collect()
}

/// Tables with an invalid row count as empty: other checks name that row.
fn find(tables: Tables<'_>, is_loaded: impl Fn(&str) -> bool) -> Vec<Conflict> {
    let mut found = domains::find(tables, &is_loaded);
    found.extend(routes::find(tables, &is_loaded));
    found.extend(split::find(tables, &is_loaded));
    found.extend(rules_without_effect(tables, is_loaded));
    found
}

fn rules_without_effect(tables: Tables<'_>, is_loaded: impl Fn(&str) -> bool) -> Vec<Conflict> {
    if ![RULES, USERS, VARIABLES, SERVERS]
        .into_iter()
        .any(&is_loaded)
    {
        return Vec::new();
    }
    let (rules, _) = tables
        .table(RULES, "query_rules")
        .and_then(|table| rows::rules(&table, tables.protocol).ok())
        .unwrap_or_default();
    // There may be very many users, so read them only if a conflict is possible.
    let may_be_bypassed = (is_loaded(RULES) || is_loaded(USERS))
        && rules.iter().any(|rule| named(&rule.username).is_some());
    if !may_be_bypassed && !rules.iter().any(caches) {
        return Vec::new();
    }
    let mut users = tables
        .table(USERS, "users")
        .and_then(|table| rows::users(&table).ok())
        .unwrap_or_default();
    users.sort_by_key(|user| user.read_consistency != Some(ReadConsistency::Strong));
    let found = causes(&Settings::read(tables, &rules), &rules, &users);
    found
        .into_iter()
        .filter(|(cause, _)| is_loaded(RULES) || is_loaded(cause.module()))
        .map(|(cause, affected)| cause.describe(tables.protocol, &affected))
        .collect()
}

/// `users` begins with those whose own consistency is strong, which the cap must not cut off.
fn causes<'a>(
    settings: &Settings<'_>,
    rules: &[RuleRow],
    users: &'a [User],
) -> BTreeMap<Cause, Affected<'a>> {
    let mut found = BTreeMap::<_, Affected<'a>>::new();
    let mut add = |cause, rule: &RuleRow, user: Option<&'a User>| {
        let affected = found.entry(cause).or_default();
        affected.rules.insert(rule.rule_id);
        affected.users.extend(user.map(|user| user.name.as_str()));
    };
    let by_name: BTreeMap<_, _> = users.iter().map(|user| (&*user.name, user)).collect();
    let user_of = |rule: &RuleRow| by_name.get(named(&rule.username)?).copied();
    for rule in rules {
        // The routing check of `ctl doctor` reports a bypassed split.
        let is_split = matches_all_selects(rule) && rule.destination_hostgroup.is_some();
        let bypassing = user_of(rule).filter(|user| user.options.fast_forward);
        if bypassing.is_some() && !is_split {
            add(Cause::FastForward, rule, bypassing);
        }
    }
    for rule in rules.iter().filter(|rule| caches(rule)).take(MAX_RULES) {
        let own_user = user_of(rule);
        if let Some(cause) = settings.obstacle(rule, own_user) {
            add(cause, rule, own_user);
            continue;
        }
        let served = match named(&rule.username) {
            Some(_) => own_user.map_or(&[][..], std::slice::from_ref),
            None => &users[..users.len().min(MAX_USERS)],
        };
        for user in served.iter().filter(|user| !user.options.fast_forward) {
            if let Some(cause) = settings.strong_source(rule, user) {
                add(cause, rule, Some(user));
            }
        }
    }
    found
}

impl Tables<'_> {
    fn module(self, name: &str) -> String {
        if name == FAILOVER {
            return name.into();
        }
        format!("{} {name}", prefix(self.protocol).to_ascii_uppercase())
    }

    /// The advice to run an admin `statement`, and to load `module`.
    fn advise(self, module: &str, statement: &str) -> String {
        let module = self.module(module);
        format!("In quorumsql ctl sql: {statement}; LOAD {module} TO RUNTIME")
    }

    /// Like [`Self::rows`], for this protocol's rows of a table that both protocols share.
    fn shared_rows<T>(
        self,
        module: &str,
        name: &str,
        parse: impl Fn(Row<'_>) -> Option<T>,
    ) -> Vec<T> {
        let parse_own = |row: Row<'_>| {
            let is_own = row.text("protocol")? == prefix(self.protocol);
            Ok(is_own.then(|| parse(row)).flatten())
        };
        let parsed = (self.read)(module, name).and_then(|table| each(&table, parse_own).ok());
        parsed.into_iter().flatten().flatten().collect()
    }

    /// The writer and the reader hostgroup of each row of the tables with these names.
    fn pairs(self, names: &[&str]) -> Vec<[u32; 2]> {
        let pair = |row: Row<'_>| {
            let writer = row.number("writer_hostgroup").ok()?;
            Some([writer, row.number("reader_hostgroup").ok()?])
        };
        let of_table = |name: &&str| self.rows(SERVERS, name, pair);
        names.iter().flat_map(of_table).collect()
    }

    /// The table `PREFIX_name`.
    fn table(self, module: &str, name: &str) -> Option<TableRows> {
        let name = format!("{}_{name}", prefix(self.protocol));
        (self.read)(&self.module(module), &name)
    }

    /// The rows of the table `PREFIX_name` for which `parse` has a value.
    fn rows<T>(self, module: &str, name: &str, parse: impl Fn(Row<'_>) -> Option<T>) -> Vec<T> {
        let table = self.table(module, name);
        let parsed = table.and_then(|table| each(&table, |row| Ok(parse(row))).ok());
        parsed.into_iter().flatten().flatten().collect()
    }

    fn variables(self) -> VariableMap {
        let table = (self.read)(&self.module(VARIABLES), "global_variables");
        let pair = |row: Row<'_>| Ok((row.text("variable_name")?, row.text("variable_value")?));
        let pairs = table.and_then(|table| each(&table, pair).ok());
        VariableMap::new(pairs.unwrap_or_default(), [])
    }
}

impl<'a> Settings<'a> {
    fn read(tables: Tables<'_>, rules: &'a [RuleRow]) -> Self {
        let variables = tables.variables();
        let variables = variables.of(tables.protocol);
        Self {
            general_rules: rules
                .iter()
                .filter(|rule| matches_all_selects(rule))
                .collect(),
            is_strong_by_default: variables.text("read_consistency") == Some("strong"),
            has_cache: variables.number("query_cache_size_MB", 1_u64) > 0,
            multiplexes: variables.flag("multiplexing", true),
            unshared_hostgroups: tables.rows(SERVERS, "hostgroup_attributes", |row| {
                let id = row.number("hostgroup_id").ok()?;
                (row.flag("multiplex") == Ok(false)).then_some(HostgroupId(id))
            }),
            pools: tables.rows(USERS, "pools", |row| {
                Some(Pool {
                    user: row.text("username").ok()?,
                    database: row.text("database").ok()?,
                    is_session_mode: row.text("pool_mode").ok()? == "session",
                })
            }),
        }
    }

    /// The general rules that match all reads of `rule` by the user of this name.
    fn covering(
        &self,
        rule: &RuleRow,
        user: Option<&str>,
    ) -> impl DoubleEndedIterator<Item = &'a RuleRow> {
        self.general_rules.iter().copied().filter(move |general| {
            rule.flag_in == 0
                && named(&general.username).is_none_or(|name| Some(name) == user)
                && named(&general.schemaname)
                    .is_none_or(|name| Some(name) == named(&rule.schemaname))
        })
    }

    /// What keeps `rule` from caching, apart from read consistency. `user` is the user that the
    /// rule names.
    fn obstacle(&self, rule: &RuleRow, user: Option<&User>) -> Option<Cause> {
        let mut covering = self.covering(rule, named(&rule.username));
        let last = covering.find(|general| general.apply && general.rule_id < rule.rule_id);
        if let Some(last) = last {
            return Some(Cause::EarlierRule(last.rule_id));
        }
        let is_sticky = rule.multiplex.is_none() && rule.actions.sticky_conn == Some(true);
        if !self.has_cache {
            Some(Cause::NoCacheSize)
        } else if rule.actions.gtid_from_hostgroup.is_some() {
            Some(Cause::Column("gtid_from_hostgroup"))
        } else if rule.multiplex == Some(Multiplex::Pin) {
            Some(Cause::Column("multiplex"))
        } else if is_sticky {
            Some(Cause::Column("sticky_conn"))
        } else if user.is_some_and(|user| user.sharing == UserSharing::Never) {
            Some(Cause::NeverShares)
        } else {
            self.unshared_connections(rule, user)
        }
    }

    /// What makes all sessions of `rule` keep their connections.
    fn unshared_connections(&self, rule: &RuleRow, user: Option<&User>) -> Option<Cause> {
        let covers = |own: &str, of_rule| own == ANY_NAME || Some(own) == named(of_rule);
        let overlaps = |own: &str, of_rule| covers(own, of_rule) || named(of_rule).is_none();
        // A `pool_mode` overrides the variable and the hostgroup.
        let has_shared_pool = self.pools.iter().any(|pool| {
            !pool.is_session_mode
                && overlaps(&pool.user, &rule.username)
                && overlaps(&pool.database, &rule.schemaname)
        });
        let has_session_pool = self.pools.iter().any(|pool| {
            pool.is_session_mode
                && covers(&pool.user, &rule.username)
                && covers(&pool.database, &rule.schemaname)
        });
        if has_shared_pool {
            None
        } else if has_session_pool {
            Some(Cause::SessionPool)
        } else if !self.multiplexes {
            Some(Cause::NoMultiplexing)
        } else {
            let default = user.map(|user| user.default_hostgroup);
            let hostgroup = (self.deciding_rule(rule, named(&rule.username), |rule| {
                rule.destination_hostgroup
            }))
            .map(|(_, hostgroup)| hostgroup)
            .or(default)?;
            (self.unshared_hostgroups.contains(&hostgroup))
                .then_some(Cause::UnsharedHostgroup(hostgroup.0))
        }
    }

    /// The id and the value of the last rule that sets `column` for all reads of `rule` by `user`.
    fn deciding_rule<T>(
        &self,
        rule: &RuleRow,
        user: Option<&str>,
        column: impl Fn(&RuleRow) -> Option<T>,
    ) -> Option<(i64, T)> {
        let value = |rule: &RuleRow| Some((rule.rule_id, column(rule)?));
        let covering = || self.covering(rule, user).rev();
        let mut later = covering().filter(|other| other.rule_id > rule.rule_id && !rule.apply);
        let mut earlier = covering().filter(|other| other.rule_id < rule.rule_id);
        later
            .find_map(value)
            .or_else(|| value(rule))
            .or_else(|| earlier.find_map(value))
    }

    /// What makes the reads of `rule` by `user` strong, if they are.
    fn strong_source(&self, rule: &RuleRow, user: &User) -> Option<Cause> {
        let of_rules = self.deciding_rule(rule, Some(&user.name), |rule| rule.read_consistency);
        match (of_rules, user.read_consistency) {
            (Some((id, ReadConsistency::Strong)), _) => Some(Cause::StrongRule(id)),
            (None, Some(ReadConsistency::Strong)) => Some(Cause::StrongUser),
            (None, None) if self.is_strong_by_default => Some(Cause::StrongVariable),
            _ => None,
        }
    }
}

/// The name in a rule's `username` or `schemaname`; `None` if the column matches any name.
fn named(column: &Option<String>) -> Option<&str> {
    column.as_deref().filter(|name| !name.is_empty())
}

fn caches(rule: &RuleRow) -> bool {
    rule.actions.cache_ttl.is_some_and(|ttl| ttl > 0)
}

/// Whether `rule` matches every SELECT of its users and schemas, as the rule of a split does. Knows
/// only the usual patterns, such as `.`, `^SELECT .*` and `^[( ]*(SELECT|WITH)`.
fn matches_all_selects(rule: &RuleRow) -> bool {
    let matches_all = |pattern: &Option<String>| {
        let pattern = pattern.as_deref().unwrap_or_default();
        let pattern = pattern.trim_start_matches(['^', '[', '(', ' ', ']', '*', '.']);
        let pattern = pattern.trim_end_matches(['.', '*', '+', ' ']);
        let is_choice = pattern.starts_with("SELECT|") && pattern.ends_with(')');
        ["", "SELECT"].contains(&pattern) || is_choice && pattern.matches(')').count() == 1
    };
    rule.flag_in == 0
        && rule.flag_out.is_none()
        && rule.flag_outs.is_empty()
        && !rule.negate_match_pattern
        && rule.digest.is_none()
        && rule.client_addr.is_none()
        && rule.proxy_addr.is_none()
        && rule.proxy_port.is_none()
        && matches_all(&rule.match_digest)
        && matches_all(&rule.match_pattern)
}
