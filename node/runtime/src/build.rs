//! Committed rows → the configuration of the data plane. Pure.

use std::sync::Arc;

use quorumsql_config::rules::RuleSet;
use quorumsql_config::{Protocol, ProtocolConfig, ReplicationPair, RuntimeConfig};
use rustls::{KeyLog, NoKeyLog};

use super::source::{Committed, Side};
use super::{attributes, variables};
use crate::tls::{Shown, TlsByServer, TlsForClients};

/// Whether patterns may backtrack, and `query_processor_iterations`.
type Engine = (bool, u32);

/// Compiled rules that can be kept while rows and engine stay the same.
#[derive(Clone, Default)]
pub(crate) struct CompiledRules {
    key: Option<(Arc<Vec<quorumsql_config::rules::RuleRow>>, Engine)>,
    rules: Arc<RuleSet>,
}

impl CompiledRules {
    /// The compiled form of `side`'s rules; the previous one if nothing changed.
    pub(crate) fn refresh(&mut self, side: &Side, engine: Engine) -> Result<Arc<RuleSet>, String> {
        let fresh = self
            .key
            .as_ref()
            .is_some_and(|(rows, known)| Arc::ptr_eq(rows, &side.rules) && *known == engine);
        if !fresh {
            self.rules = Arc::new(
                super::compile_rules(
                    side.rules.as_ref().clone(),
                    side.fast_routes.clone(),
                    engine,
                )?
                .0,
            );
            self.key = Some((side.rules.clone(), engine));
        }
        Ok(self.rules.clone())
    }
}

/// What one side's build leaves for the next.
#[derive(Clone, Default)]
pub(crate) struct Carried {
    rules: CompiledRules,
    servers: TlsByServer,
    clients: TlsForClients,
}

/// Builds both sides, and TLS towards their servers. `carried` comes from the last build; `shown` is what clients that ask for TLS get.
pub(crate) fn build(
    committed: &Committed,
    shown: Option<&Shown>,
    carried: &mut [Carried; 2],
) -> Result<(RuntimeConfig, [TlsByServer; 2]), String> {
    let [mysql_carried, pgsql_carried] = carried;
    let (mysql, to_mysql) = side(committed, Protocol::Mysql, shown, mysql_carried)?;
    let (pgsql, to_pgsql) = side(committed, Protocol::Pgsql, shown, pgsql_carried)?;
    let config = RuntimeConfig {
        index: committed.index,
        revision: committed.revision,
        mysql: Arc::new(mysql),
        pgsql: Arc::new(pgsql),
    };
    Ok((config, [to_mysql, to_pgsql]))
}

fn side(
    committed: &Committed,
    protocol: Protocol,
    shown: Option<&Shown>,
    carried: &mut Carried,
) -> Result<(ProtocolConfig, TlsByServer), String> {
    let side = committed.side(protocol);
    let from = committed.variables.of(protocol);
    let variables = variables::dataplane(&from, protocol);
    let config = ProtocolConfig {
        users: side.users.as_ref().clone(),
        accounts: Arc::new(super::accounts::with_settings(&side.accounts, &from)),
        rules: carried.rules.refresh(
            side,
            (variables.regex_backtracking, variables.rule_iterations),
        )?,
        firewall: Arc::clone(&side.firewall),
        workload: side.workload.clone(),
        pairs: side
            .servers
            .domains
            .iter()
            .map(|domain| ReplicationPair {
                writer: domain.id.writer,
                reader: domain.reader,
            })
            .collect(),
        hostgroups: attributes::resolve(&side.servers.attributes, &from, protocol),
        variables: Arc::new(variables),
        client_tls: shown
            .filter(|_| variables::offers_tls(&from))
            .map(|shown| carried.clients.refresh(&from, protocol, shown)),
        monitor: super::targets::monitor_account(&committed.variables, protocol),
    };
    let (generation, key_log): (u64, Arc<dyn KeyLog>) = match shown {
        Some(shown) => (shown.generation, shown.key_log.clone()),
        None => (0, Arc::new(NoKeyLog)),
    };
    carried
        .servers
        .refresh(&from, &side.servers.ssl_params, generation, &key_log);
    Ok((config, carried.servers.clone()))
}

#[cfg(test)]
mod tests {
    use quorumsql_config::HostgroupId;

    use super::super::source::tests::state;
    use super::*;

    #[test]
    fn committed_rows_become_users_and_pairs() {
        let committed = Committed::default().refresh(&state(), 1).unwrap();
        let (config, _) = build(&committed, None, &mut Default::default()).unwrap();
        assert_eq!((config.index, config.revision), (30, 3));
        assert_eq!(
            config.mysql.pairs,
            [ReplicationPair {
                writer: HostgroupId(10),
                reader: HostgroupId(20)
            }]
        );
        assert_eq!(
            config.mysql.users["demo"].default_hostgroup,
            HostgroupId(10)
        );
    }
}
