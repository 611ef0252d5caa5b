//! The problems that clients meet: full pools, refused logins, failing statements and open
//! breakers.

use std::time::Duration;

use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_observe::stats::LoginFailureKind;
use quorumsql_observe::stats::client_errors::RefusalCause;
use quorumsql_observe::stats::inventory::SessionRow;

use super::decay::{expired, lack_of_descriptors};
use super::failover::{STALLS, alert_of};
use super::{agents, locks, passwords};
use crate::PROTOCOLS;
use crate::problems::finding::Severity::{Critical, Warning};
use crate::problems::finding::{Cause, Finding, Kind, Severity, Subject, prefix, product};
use crate::problems::observations::{
    BreakerState, ClientActivity, LimitState, Observations, PoolState, WINDOW,
};
use crate::resources::certificates::CertificateUse;

/// This many failures within the window are no accident. libpq tries a mistyped password twice.
const REPEATED: u64 = 3;
/// This many failures within the window come from a program, and not from a person.
const MANY: u64 = 10;
/// A statement of this age may be waiting for a lock.
const MAY_WAIT: Duration = Duration::from_millis(500);
/// How long a server's death or a change of the writer explains errors.
const EVENT_WINDOW: Duration = WINDOW.saturating_add(Duration::from_secs(5));

/// `others` are this node's findings about nodes, domains and servers.
pub(super) fn findings(seen: &Observations, others: &[Finding]) -> Vec<Finding> {
    let node = seen.node.name.as_str();
    let recently = format!("On {node} in the last {} s", WINDOW.as_secs());
    let mut all = pools(seen, &recently);
    all.extend(seen.breakers.iter().map(|it| open_breaker(it, node)));
    for (protocol, clients) in PROTOCOLS.into_iter().zip(&seen.clients) {
        let own = others.iter().chain(&all);
        let own = Vec::from_iter(own.filter(|it| it.subject.protocol() == Some(protocol)));
        let logins = refused_by_node(protocol, clients, &recently).map(|finding| Finding {
            causes: causes_of_refusals(seen, protocol, &own),
            ..finding
        });
        let mut causes = causes_of_outages(seen, &own);
        causes.extend(unreadable_passwords(seen, protocol));
        let unserved = unserved(protocol, clients, !causes.is_empty(), &recently);
        let unserved = unserved.map(|mut finding| {
            if has_only_full_pools(seen, protocol, &own) {
                finding.summary = format!(
                    "{} statements time out while they wait for a free server connection.",
                    product(protocol)
                );
            }
            causes.extend(stalls(seen, protocol, None));
            Finding { causes, ..finding }
        });
        let breakers = own.iter().filter(|it| it.kind == Kind::BreakerOpen);
        let rejected = rejected(protocol, clients, &recently).map(|finding| Finding {
            causes: breakers.map(|it| it.as_cause()).collect(),
            ..finding
        });
        all.extend(logins.into_iter().chain(unserved.or(rejected)));
    }
    all
}

fn pools(seen: &Observations, recently: &str) -> Vec<Finding> {
    let node = seen.node.name.as_str();
    let mut all = Vec::new();
    for pool in &seen.pools {
        let server = seen.server(pool.protocol, &pool.address);
        if server.is_none_or(|server| server.answers != Some(false)) {
            let is_in_pool = |session: &SessionRow| {
                session.summary.hostgroup == Some(pool.hostgroup)
                    && (session.server.as_ref()).is_some_and(|it| it.address == pool.address)
            };
            let server = (pool.protocol, pool.address.clone());
            all.extend(full_pool(pool, node).map(|finding| {
                Finding {
                    cause: format!(
                        "{}{}",
                        finding.cause,
                        oldest_holder(seen, pool.protocol, is_in_pool)
                    ),
                    action: advice_on_pins(seen, pool.protocol, is_in_pool)
                        .unwrap_or(finding.action),
                    causes: (locks::cause_of_full_pool(seen, &server, pool.used).into_iter())
                        .chain(stalls(seen, pool.protocol, Some(pool.hostgroup)))
                        .collect(),
                    ..finding
                }
            }));
        }
        // A server is not to blame for a login that had no password.
        if unreadable_password(seen, pool).is_empty() {
            all.extend(refused_by_server(pool, recently).map(|finding| Finding {
                causes: causes_of_server_refusals(seen, pool),
                ..finding
            }));
        }
    }
    for limit in &seen.limits {
        // Logins that hang on a dead server fill a limit too, and a higher one would not help.
        let lacks_server = (seen.empty_hostgroups.iter())
            .any(|it| it.protocol == Protocol::Pgsql && Some(it.id) == limit.row.hostgroup);
        if !lacks_server {
            let is_counted = |session: &SessionRow| counts_against(session, limit);
            all.extend(full_limit(limit, node).map(|finding| {
                Finding {
                    cause: format!(
                        "{}{}",
                        finding.cause,
                        oldest_holder(seen, Protocol::Pgsql, is_counted)
                    ),
                    action: advice_on_pins(seen, Protocol::Pgsql, is_counted)
                        .unwrap_or(finding.action),
                    causes: (seen.pools.iter())
                        .filter(|pool| pool.protocol == Protocol::Pgsql)
                        .filter(|pool| limit.row.hostgroup.is_none_or(|id| id == pool.hostgroup))
                        .filter_map(|pool| {
                            let server = (pool.protocol, pool.address.clone());
                            locks::cause_of_full_pool(seen, &server, limit.row.held.into())
                        })
                        .chain(stalls(seen, Protocol::Pgsql, limit.row.hostgroup))
                        .collect(),
                    ..finding
                }
            }));
        }
    }
    all
}

/// Whether waits for a connection have failed although the servers answer and accept logins.
fn has_only_full_pools(seen: &Observations, protocol: Protocol, own: &[&Finding]) -> bool {
    let mut pools = seen.pools.iter().filter(|pool| pool.protocol == protocol);
    let lacks_server = own.iter().any(|finding| {
        use Kind::{NoServer, NoWriter, NodeFenced, ServerLoginsRefused, WriterChanged};
        let kinds = [NoServer, NoWriter, NodeFenced, ServerLoginsRefused];
        let age_ms = finding
            .since_ms
            .map_or(0, |since| seen.now_ms.saturating_sub(since));
        kinds.contains(&finding.kind)
            || finding.kind == WriterChanged && Duration::from_millis(age_ms) < EVENT_WINDOW
    });
    let is_full = own.iter().any(|finding| finding.kind == Kind::PoolFull);
    !lacks_server && (is_full || pools.any(|pool| pool.failed_waits > 0 && pool.used > 0))
}

fn counts_against(session: &SessionRow, limit: &LimitState) -> bool {
    let Some(origin) = session.origin.as_deref() else {
        return false;
    };
    let row = &limit.row;
    (row.hostgroup.is_none() || row.hostgroup == session.summary.hostgroup)
        && (row.user.as_deref()).is_none_or(|user| user == &*origin.user)
        && (row.database.as_deref()).is_none_or(|name| name == &*origin.schema)
}

/// The advice for a full pool, if most of the holders that `matches` accepts are pinned outside a
/// transaction.
fn advice_on_pins(
    seen: &Observations,
    protocol: Protocol,
    matches: impl Fn(&SessionRow) -> bool,
) -> Option<String> {
    let holders = (seen.holders[protocol.index()].iter()).filter(|session| matches(session));
    let is_pinned =
        |session: &&SessionRow| session.summary.is_pinned && !session.summary.in_transaction;
    let prefix = prefix(protocol);
    (2 * holders.clone().filter(is_pinned).count() > holders.count()).then(|| {
        format!(
            "Most connections are pinned by session state: stats_{prefix}_pins names each cause and \
             its cure, and stats_{prefix}_connection_holders the sessions. Otherwise allow a \
             connection for each such client, if the server can take that many."
        )
    })
}

/// Sentences that name the oldest of the holders that `matches` accepts. Empty while any of them
/// may wait for a lock: the oldest would then be taken for the blocker, which only the server knows.
fn oldest_holder(
    seen: &Observations,
    protocol: Protocol,
    matches: impl Fn(&SessionRow) -> bool,
) -> String {
    let holders = seen.holders[protocol.index()].iter();
    let mut holders = holders.filter(|session| matches(session));
    let may_wait = |session: &SessionRow| {
        let server = session
            .server
            .as_ref()
            .map(|it| (protocol, it.address.clone()));
        session
            .statement_time()
            .is_some_and(|time| time >= MAY_WAIT)
            && !server.is_some_and(|server| locks::has_no_waits(seen, &server))
    };
    let is_unclear = holders.clone().any(may_wait);
    let Some(session) = holders.next().filter(|_| !is_unclear) else {
        return String::new();
    };
    let user = session.origin.as_deref().map_or("", |origin| &origin.user);
    let state = match (session.command == "Sleep", session.summary.in_transaction) {
        (true, true) => "is idle in a transaction",
        (true, false) => "is idle",
        (false, _) => "runs a statement",
    };
    format!(
        " The oldest holder is session {} of user {user} from {}. It has held its connection for \
         {} s, and {state}.",
        session.id,
        session.client,
        session.held.as_secs()
    )
}

/// The problem of the unreadable password that makes the pool's logins fail, if any.
fn unreadable_password(seen: &Observations, pool: &PoolState) -> Vec<Cause> {
    if pool.refused == 0 || pool.last_failure.kind != LoginFailureKind::UnreadablePassword {
        return Vec::new();
    }
    passwords::causes(seen, pool.protocol, Some(&pool.last_failure.user))
}

fn unreadable_passwords(seen: &Observations, protocol: Protocol) -> Vec<Cause> {
    let pools = seen.pools.iter().filter(|pool| pool.protocol == protocol);
    Vec::from_iter(pools.flat_map(|pool| unreadable_password(seen, pool)))
}

/// The stall problems that the leader may report for all writers of a protocol, or for one
/// `writer`.
fn stalls(seen: &Observations, protocol: Protocol, writer: Option<HostgroupId>) -> Vec<Cause> {
    let ids = seen.domains.iter().map(|domain| domain.id);
    ids.filter(|id| id.protocol == protocol && writer.is_none_or(|writer| writer == id.writer))
        .flat_map(|id| STALLS.map(|kind| alert_of(id, kind)))
        .collect()
}

/// The findings among `own` that make valid statements fail, the likeliest first.
fn causes_of_outages(seen: &Observations, own: &[&Finding]) -> Vec<Cause> {
    let age = |finding: &Finding| match &finding.subject {
        Subject::Server(protocol, address) => {
            seen.silences.get(&(*protocol, address.clone())).copied()
        }
        _ => {
            (finding.since_ms).map(|since| Duration::from_millis(seen.now_ms.saturating_sub(since)))
        }
    };
    let explains = |finding: &&&Finding| match finding.kind {
        Kind::NoWriter | Kind::NoServer | Kind::NodeFenced => true,
        Kind::PoolFull | Kind::ServerLoginsRefused => true,
        Kind::ServerDown | Kind::WriterChanged => age(finding).is_some_and(|it| it < EVENT_WINDOW),
        _ => false,
    };
    let mut causes = Vec::from_iter(own.iter().filter(explains));
    causes.sort_by_key(|finding| (finding.severity, finding.kind));
    let causes = causes.into_iter().map(|finding| finding.as_cause());
    causes.chain(lack_of_descriptors(seen)).collect()
}

fn causes_of_refusals(seen: &Observations, protocol: Protocol, own: &[&Finding]) -> Vec<Cause> {
    let pools = seen.pools.iter().filter(|pool| pool.protocol == protocol);
    let by_servers: u64 = pools.map(|pool| pool.refused).sum();
    // A PostgreSQL client's login waits for a login to a server, and fails with that login.
    let is_by_servers = protocol == Protocol::Pgsql
        && 4 * by_servers >= 3 * seen.clients[protocol.index()].refused_logins;
    let refusals = (own.iter()).filter(|it| is_by_servers && it.kind == Kind::ServerLoginsRefused);
    let clients = &seen.clients[protocol.index()];
    let mut causes = Vec::from_iter(lack_of_descriptors(seen));
    causes.extend(passwords::causes(
        seen,
        protocol,
        clients.last_refused_user.as_ref(),
    ));
    causes.extend(refusals.map(|it| it.as_cause()));
    if is_by_servers {
        causes.extend(unreadable_passwords(seen, protocol));
    }
    if clients.last_refusal_cause == RefusalCause::Unchecked {
        causes.extend(causes_of_outages(seen, own));
    }
    causes
}

/// The causes of a server's refusals. Pools with an equal error are grouped, because every server
/// refuses the same wrong password, and a full server refuses in all its hostgroups.
fn causes_of_server_refusals(seen: &Observations, pool: &PoolState) -> Vec<Cause> {
    let certificate = match pool.protocol {
        Protocol::Mysql => CertificateUse::MysqlP2s,
        Protocol::Pgsql => CertificateUse::PgsqlP2s,
    };
    let failure = &pool.last_failure;
    let denied_user = (failure.kind != LoginFailureKind::Other).then_some(&failure.user);
    let alike = seen.pools.iter().filter(|other| {
        other.protocol == pool.protocol
            && other.refused > 0
            && other.last_failure.message == failure.message
    });
    let first = alike
        .map(subject)
        .min()
        .filter(|first| *first != subject(pool));
    let first = first.map(|first| Cause::new(Kind::ServerLoginsRefused, first));
    expired(seen, certificate)
        .into_iter()
        .chain(passwords::causes(seen, pool.protocol, denied_user))
        .chain(agents::refused_target(seen, pool))
        .chain(first)
        .collect()
}

fn severity(is_critical: bool) -> Severity {
    if is_critical { Critical } else { Warning }
}

fn subject(pool: &PoolState) -> Subject {
    Subject::Pool(pool.protocol, pool.hostgroup, pool.address.clone())
}

/// The finding for a full pool. A moving queue is a warning. A queue that stands still, or in which
/// clients time out, is critical.
fn full_pool(pool: &PoolState, node: &str) -> Option<Finding> {
    let has_failures = pool.failed_waits > 0 && pool.used >= pool.max_connections;
    if pool.queued == 0 && !has_failures {
        return None;
    }
    let prefix = prefix(pool.protocol);
    let is_critical = pool.is_stuck || has_failures;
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
            "stats_{prefix}_connection_holders shows who holds the connections: end idle \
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
            "stats_pgsql_connection_holders shows who holds the connections: end idle \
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
            pool.last_failure.message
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

/// The finding for logins that the node refuses. Wrong passwords are never critical, because they
/// are the clients' own errors and anybody can cause them.
fn refused_by_node(
    protocol: Protocol,
    clients: &ClientActivity,
    recently: &str,
) -> Option<Finding> {
    let refused = clients.refused_logins;
    let over_limit = clients.logins_over_limit;
    if refused < REPEATED && over_limit == 0 {
        return None;
    }
    let is_critical = over_limit >= REPEATED;
    let prefix = prefix(protocol);
    let action = if over_limit > 0 {
        format!(
            "stats_{prefix}_users shows who has the connections. Shrink that application's pool, \
             or raise {prefix}-max_connections or the user's max_connections."
        )
    } else if clients.last_refusal_cause == RefusalCause::Unchecked {
        "Let a server check the passwords again. The node's log says why none does.".into()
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

/// The finding for valid statements that fail, which is critical from one in twenty. Lost
/// connections count only if the node `sees_fault`, because a healthy server also ends connections
/// for a client's own errors.
fn unserved(
    protocol: Protocol,
    clients: &ClientActivity,
    sees_fault: bool,
    recently: &str,
) -> Option<Finding> {
    let own_losses = if sees_fault { 0 } else { clients.lost };
    let failed = clients.outages.saturating_sub(own_losses) + clients.abandoned;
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
            "Fix the server or the limit that the error comes from: stats_{}_errors on that node has the errors.",
            prefix(protocol)
        ),
        total_errors: Some(clients.total_unserved),
        ..Finding::new(
            Kind::StatementsFailing,
            severity(is_critical),
            Subject::Clients(protocol),
        )
    })
}

/// Statements that are wrong, forbidden, too slow or cut off are a problem from one in four.
fn rejected(protocol: Protocol, clients: &ClientActivity, recently: &str) -> Option<Finding> {
    let failed = clients.rejections + clients.lost;
    let (harm, last, suspects) = if clients.lost > clients.rejections {
        (
            "lose their server connection, although the servers answer",
            &clients.last_outage,
            "the server's timeouts, a job that kills sessions, or a firewall",
        )
    } else {
        (
            "are rejected or time out",
            &clients.last_rejection,
            "the application, the schema, the grants, the query rules or the workload limits",
        )
    };
    (failed >= MANY && failed * 4 >= clients.statements).then(|| Finding {
        summary: format!("Many {} statements {harm}.", product(protocol)),
        cause: format!(
            "{recently}, {failed} of {} failed. The last got {last}.",
            clients.statements.max(failed)
        ),
        action: format!(
            "Find the statements with quorumsql ctl tail --errors, and look for a recent change of \
             {suspects}."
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
