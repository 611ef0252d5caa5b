//! What clients suffer: full pools, refused logins, failing statements and open breakers.

use quorumsql_config::Protocol;

use crate::PROTOCOLS;
use crate::problems::finding::Severity::{Critical, Warning};
use crate::problems::finding::{Finding, Kind, Severity, Subject, prefix, product};
use crate::problems::observations::{
    BreakerState, ClientActivity, LimitState, Observations, PoolState, WINDOW,
};

/// So many failures within the window are no accident. libpq tries a mistyped password twice.
const REPEATED: u64 = 3;
/// So many failures within the window are a program's, not a person's.
const MANY: u64 = 10;

pub(super) fn findings(seen: &Observations) -> Vec<Finding> {
    let (node, mut all) = (seen.node.name.as_str(), Vec::new());
    let recently = format!("On {node} in the last {} s", WINDOW.as_secs());
    for pool in &seen.pools {
        let server = seen.server(pool.protocol, &pool.address);
        if server.is_none_or(|server| server.answers != Some(false)) {
            all.extend(full_pool(pool, node));
        }
        all.extend(refused_by_server(pool, &recently));
    }
    for limit in &seen.limits {
        // Logins that hang on a dead server fill a limit too, and a higher one would not help.
        let lacks_server = (seen.empty_hostgroups.iter())
            .any(|it| it.protocol == Protocol::Pgsql && Some(it.id) == limit.row.hostgroup);
        if !lacks_server {
            all.extend(full_limit(limit, node));
        }
    }
    for (protocol, clients) in PROTOCOLS.into_iter().zip(&seen.clients) {
        all.extend(refused_by_node(protocol, clients, &recently));
        let failing = unserved(protocol, clients, &recently);
        all.extend(failing.or_else(|| rejected(protocol, clients, &recently)));
    }
    all.extend(seen.breakers.iter().map(|it| open_breaker(it, node)));
    all
}

fn severity(is_critical: bool) -> Severity {
    if is_critical { Critical } else { Warning }
}

fn subject(pool: &PoolState) -> Subject {
    Subject::Pool(pool.protocol, pool.hostgroup, pool.address.clone())
}

/// A queue that moves is a warning. One that stands still, or in which clients time out, is critical.
fn full_pool(pool: &PoolState, node: &str) -> Option<Finding> {
    let has_failures = pool.failed_waits > 0 && pool.used >= pool.max_connections;
    if pool.queued == 0 && !has_failures {
        return None;
    }
    let (prefix, is_critical) = (prefix(pool.protocol), pool.is_stuck || has_failures);
    let harm = if has_failures {
        "wait and time out"
    } else {
        "wait"
    };
    let holders = if pool.is_stuck {
        " Open transactions, pinned sessions or slow statements hold all of them."
    } else {
        ""
    };
    Some(Finding {
        summary: format!(
            "The connection pool of {} server {} is full: clients {harm}.",
            product(pool.protocol),
            subject(pool)
        ),
        cause: format!(
            "On {node}, {} connections are in use, max_connections is {}, and the queue has {} \
             waiting.{holders}",
            pool.used, pool.max_connections, pool.queued
        ),
        action: format!(
            "stats_{prefix}_connection_holders shows who holds the connections: KILL idle \
             transactions and slow statements. If the server can take more, raise max_connections \
             in {prefix}_servers."
        ),
        ..Finding::new(Kind::PoolFull, severity(is_critical), subject(pool))
    })
}

/// Like [`full_pool`], for a limit of `pgsql_pools`, which has its own queue.
fn full_limit(limit: &LimitState, node: &str) -> Option<Finding> {
    let row = &limit.row;
    let has_failures = limit.recent_timeouts > 0 && row.held >= row.max;
    if row.queued == 0 && !has_failures {
        return None;
    }
    let is_critical = limit.is_stuck || has_failures;
    let harm = if has_failures {
        "wait and time out"
    } else {
        "wait"
    };
    let subject = Subject::Limit(row.hostgroup, row.name.clone());
    Some(Finding {
        summary: format!("The {subject} is reached: PostgreSQL clients {harm}."),
        cause: format!(
            "On {node}, {} connections are open, {} is {}, and the queue has {} waiting.",
            row.held, row.column, row.max, row.queued
        ),
        action: format!(
            "stats_pgsql_connection_holders shows who holds the connections: KILL idle \
             transactions and slow statements. If the server can take more, raise {} in \
             pgsql_pools.",
            row.column
        ),
        ..Finding::new(Kind::PoolFull, severity(is_critical), subject)
    })
}

fn refused_by_server(pool: &PoolState, recently: &str) -> Option<Finding> {
    let is_critical = pool.refused >= REPEATED && pool.opened == 0;
    (pool.refused > 0).then(|| Finding {
        summary: format!(
            "{} server {} refuses logins: statements that need a new connection fail.",
            product(pool.protocol),
            subject(pool)
        ),
        cause: format!(
            "{recently}, {} of {} logins were refused. The last error: {}.",
            pool.refused,
            pool.refused + pool.opened,
            pool.last_error
        ),
        action: format!(
            "Compare the user's password in {}_users with the server's, and check {}. If the \
             server has too many connections, lower max_connections here or raise its own limit.",
            prefix(pool.protocol),
            match pool.protocol {
                Protocol::Mysql => "the hosts of its account",
                Protocol::Pgsql => "pg_hba.conf",
            }
        ),
        ..Finding::new(
            Kind::ServerLoginsRefused,
            severity(is_critical),
            subject(pool),
        )
    })
}

/// Wrong passwords are critical only while no client gets through: anybody can cause them.
fn refused_by_node(
    protocol: Protocol,
    clients: &ClientActivity,
    recently: &str,
) -> Option<Finding> {
    let (refused, over_limit) = (clients.refused_logins, clients.logins_over_limit);
    if refused < REPEATED && over_limit == 0 {
        return None;
    }
    let is_critical = over_limit >= REPEATED || refused >= MANY && clients.statements == 0;
    let prefix = prefix(protocol);
    let action = if over_limit > 0 {
        format!(
            "stats_{prefix}_users shows who has the connections. Shrink that application's pool, \
             or raise {prefix}-max_connections or the user's max_connections."
        )
    } else {
        format!(
            "Compare the application's user and password with runtime_{prefix}_users. The node's \
             log names each client under \"client refused\"."
        )
    };
    Some(Finding {
        summary: format!("Logins of {} clients are refused.", product(protocol)),
        cause: format!(
            "{recently}, refused logins: {refused}, of them over a connection limit: {over_limit}. \
             The last was {}.",
            clients.last_refused_login
        ),
        action,
        ..Finding::new(
            Kind::LoginsRefused,
            severity(is_critical),
            Subject::Clients(protocol),
        )
    })
}

/// Sound statements that fail are critical from one in twenty.
fn unserved(protocol: Protocol, clients: &ClientActivity, recently: &str) -> Option<Finding> {
    let failed = clients.outages + clients.abandoned;
    let is_critical = failed >= REPEATED && failed * 20 >= clients.statements;
    let last = match clients.outages {
        0 => "Their clients gave up waiting for a server connection".into(),
        _ => format!("The last got {}", clients.last_outage),
    };
    (failed > 0).then(|| Finding {
        summary: format!(
            "{} statements fail because no server serves them.",
            product(protocol)
        ),
        cause: format!(
            "{recently}, {failed} of {} failed. {last}.",
            clients.statements.max(failed)
        ),
        action: format!(
            "Mend the problems of hostgroups, pools and servers in this list first. \
             stats_{}_errors has the servers' errors, and the node's log its own.",
            prefix(protocol)
        ),
        ..Finding::new(
            Kind::StatementsFailing,
            severity(is_critical),
            Subject::Clients(protocol),
        )
    })
}

/// Statements that are wrong, forbidden or too slow are a problem from one in four.
fn rejected(protocol: Protocol, clients: &ClientActivity, recently: &str) -> Option<Finding> {
    let failed = clients.rejections;
    (failed >= MANY && failed * 4 >= clients.statements).then(|| Finding {
        summary: format!("Many {} statements are rejected or time out.", product(protocol)),
        cause: format!(
            "{recently}, {failed} of {} failed. The last got {}.",
            clients.statements.max(failed),
            clients.last_rejection
        ),
        action: format!(
            "stats_{}_errors and `quorumsql ctl tail --errors` show which. Look for a recent change \
             of the application, the schema, the grants, the query rules or the workload limits.",
            prefix(protocol)
        ),
        ..Finding::new(Kind::StatementsFailing, Warning, Subject::Clients(protocol))
    })
}

fn open_breaker(breaker: &BreakerState, node: &str) -> Finding {
    let subject = Subject::Breaker(breaker.protocol, breaker.id.clone());
    Finding {
        summary: format!("{subject} is open: statements of low priority are refused."),
        cause: format!(
            "On {node} it is at level {}: {}.",
            breaker.level, breaker.reason
        ),
        action: "Relieve the protected hostgroup; the breaker then closes by itself. See \
                 stats_workload_breakers."
            .into(),
        ..Finding::new(Kind::BreakerOpen, Warning, subject)
    }
}
