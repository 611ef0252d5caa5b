//! Builds the data plane's configuration from the committed rows.

use std::sync::Arc;

use quorumsql_config::{Protocol, ProtocolConfig, ReplicationPair, RuntimeConfig};
use rustls::{KeyLog, NoKeyLog};

use super::source::Committed;
use super::{attributes, variables};
use crate::tls::{Shown, TlsByServer, TlsForClients};
use crate::variable_map::prefix;

/// The TLS settings of one protocol, kept between builds so that unchanged files are not read
/// again.
#[derive(Clone, Default)]
pub(crate) struct Carried {
    pub(crate) servers: TlsByServer,
    pub(crate) clients: TlsForClients,
}

/// Builds the configuration of both protocols, and the TLS settings for their servers. `carried`
/// comes from the previous build, and `shown` holds the certificate for clients.
pub(crate) fn build(
    committed: &Committed,
    shown: Option<&Shown>,
    carried: &mut [Carried; 2],
) -> (RuntimeConfig, [TlsByServer; 2]) {
    let [mysql_carried, pgsql_carried] = carried;
    let (mysql, to_mysql) = side(committed, Protocol::Mysql, shown, mysql_carried);
    let (pgsql, to_pgsql) = side(committed, Protocol::Pgsql, shown, pgsql_carried);
    let config = RuntimeConfig {
        index: committed.index,
        revision: committed.revision,
        mysql: Arc::new(mysql),
        pgsql: Arc::new(pgsql),
    };
    (config, [to_mysql, to_pgsql])
}

fn side(
    committed: &Committed,
    protocol: Protocol,
    shown: Option<&Shown>,
    carried: &mut Carried,
) -> (ProtocolConfig, TlsByServer) {
    let side = committed.side(protocol);
    let from = committed.variables.of(protocol);
    let variables = variables::dataplane(&from, protocol);
    // Admit no user while the variables are unreadable: a default could switch a protection off.
    let module = format!("{} VARIABLES", prefix(protocol).to_ascii_uppercase());
    let users = (!committed.is_out_of_service(&module)).then(|| side.users.as_ref());
    let config = ProtocolConfig {
        users: users.cloned().unwrap_or_default(),
        accounts: Arc::new(super::accounts::with_settings(&side.accounts, &from)),
        rules: Arc::clone(&side.rules.compiled),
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
        monitor: super::targets::monitor_account(committed, protocol),
    };
    let (generation, key_log): (u64, Arc<dyn KeyLog>) = match shown {
        Some(shown) => (shown.generation, shown.key_log.clone()),
        None => (0, Arc::new(NoKeyLog)),
    };
    carried
        .servers
        .refresh(&from, &side.servers.ssl_params, generation, &key_log);
    (config, carried.servers.clone())
}

#[cfg(test)]
mod tests {
    use quorumsql_config::HostgroupId;

    use super::super::source::tests::state;
    use super::*;

    #[test]
    fn committed_rows_become_users_and_pairs() {
        let committed = Committed::default().refresh(&state(), 1).unwrap();
        let (config, _) = build(&committed, None, &mut Default::default());
        assert_eq!((config.index, config.revision), (30, 3));
        assert_eq!(
            *config.mysql.pairs,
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
