//! Answers about client connections, such as SHOW PROCESSLIST. Only the node can give them: a
//! server knows only the node's own connections.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorumsql_config::Protocol;
use quorumsql_io::{Link, TICK};
use quorumsql_servers::pins::Pin;
use quorumsql_servers::versions::is_mariadb;
use quorumsql_wire::mysql::column::{Column, flag, kind};
use quorumsql_wire::sql::TlsVariable;
use serde_json::json;

use super::Planner;
use crate::frontend::drive::Next;
use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::client::ClientSide;
use crate::frontend::mysql::reply::{Reply, RowFormat, number_column};
use crate::frontend::mysql::state::SessionState;
use crate::worker::session::SessionEntry;

/// The most bytes of a statement in the process list: as on a server, and with FULL.
const INFO: usize = 100;
const FULL_INFO: usize = 2048;

/// Lists the user's sessions on this node, under the ids that KILL accepts. Statements appear
/// as digests, without their values.
pub(crate) async fn show_processes(
    client: &mut ClientSide,
    core: &MysqlCore,
    state: &mut SessionState,
    full: bool,
    sequence: u8,
) -> Next {
    let origin = Arc::clone(&core.origin);
    let length = if full { FULL_INFO } else { INFO };
    let shared = Arc::clone(core.ctx.shared());
    let mut answers = shared
        .ask(move |ctx| {
            ctx.sessions()
                .collect(|entry| process(entry, &origin.user, ctx.ticker().now(), length))
        })
        .await;
    let mut rows = Vec::new();
    while let Some(of_worker) = answers.recv().await {
        rows.extend(of_worker);
    }
    rows.sort();
    let names = [
        "Id", "User", "Host", "db", "Command", "Time", "State", "Info",
    ];
    let columns = names.map(|name| {
        if matches!(name, "Id" | "Time") {
            number_column(name)
        } else {
            Column::text(name)
        }
    });
    Reply::new(client, core, state).rows(sequence, RowFormat::Text, &columns, &rows)
}

fn process(
    entry: &SessionEntry,
    user: &str,
    now: u64,
    length: usize,
) -> Option<[Option<String>; 8]> {
    let origin = entry
        .origin()
        .filter(|origin| entry.protocol() == Protocol::Mysql && *origin.user == *user)?;
    let (since, statement) = &*entry.activity.borrow();
    let info = statement.as_ref().map(|facts| {
        String::from_utf8_lossy(
            facts
                .digest_text
                .get(..length)
                .unwrap_or(&facts.digest_text),
        )
        .into_owned()
    });
    // Any other connection may serve another client by the time that somebody kills its id.
    let told_id = entry.view.told_id.get();
    let server_id = (entry.view.server_ids().kept).filter(|id| Some(*id) == told_id);
    Some([
        Some(server_id.unwrap_or(entry.id()).to_string()),
        Some(user.to_owned()),
        Some(origin.client_addr.to_string()),
        Some(origin.schema.to_string()).filter(|schema| !schema.is_empty()),
        Some(if info.is_some() { "Query" } else { "Sleep" }.to_owned()),
        Some((u128::from(now.saturating_sub(*since)) * TICK.as_millis() / 1000).to_string()),
        Some(String::new()),
        info,
    ])
}

/// The value of a TLS status variable for a client's connection, in OpenSSL's spelling as on a
/// server; `None` without TLS.
pub(crate) fn tls_status(link: &Link, variable: TlsVariable) -> Option<String> {
    let tls = link.tls()?;
    Some(match variable {
        TlsVariable::Version => tls.protocol_version()?.as_str()?.replace('_', "."),
        TlsVariable::Cipher => openssl_name(tls.negotiated_cipher_suite()?.suite().as_str()?),
    })
}

fn openssl_name(suite: &str) -> String {
    match suite.strip_prefix("TLS_") {
        Some(of_tls_12) => of_tls_12
            .replace("WITH_", "")
            .replace("AES_", "AES")
            .replace("1305_SHA256", "1305")
            .replace('_', "-"),
        None => suite.replace("TLS13_", "TLS_"),
    }
}

impl MysqlCore {
    /// The column of `SELECT CONNECTION_ID()`, as the session's servers define it.
    pub(crate) fn connection_id_column(&self, name: &str) -> Column {
        let mut column = number_column(name);
        if self.server_version().is_some_and(|text| is_mariadb(&text)) {
            (column.kind, column.length) = (kind::LONG, 10);
        }
        column.flags |= flag::UNSIGNED;
        column
    }
}

/// The answer to `PROXYSQL INTERNAL SESSION`, with the keys that tools read. It has no passwords.
pub(crate) fn internal_session(session: &Planner<'_>) -> String {
    let state = &*session.state;
    let user = session.identity.user();
    let client = &session.core.origin.client_addr;
    let affinity = &state.affinity;
    let variables = state
        .settings
        .variables
        .iter()
        .map(|(name, literal)| (name, literal.trim_matches('\'')));
    let backends = session.held.get().into_iter().map(|held| {
            json!({
                "hostgroup_id": held.hostgroup().0,
                "conn": {
                    "MultiplexDisabled": affinity.pins.has_state(),
                    "auto_increment_delay_token": affinity.insert_id_delay(),
                    "pins": affinity.pins.names().collect::<Vec<_>>(),
                    "status": {
                        "found_rows": affinity.pins.has(Pin::FoundRows),
                        "get_lock": affinity.pins.has(Pin::NamedLock),
                        "has_warnings": affinity.pins.has(Pin::Warnings),
                        "lock_tables": affinity.pins.has(Pin::TableLock),
                        "no_multiplex": affinity.has_untracked_state() || affinity.pins.has(Pin::Rule) || affinity.pins.has_hidden_state(),
                    },
                },
            })
        });
    json!({
            "address": **client,
            "thread": session.core.ctx.index,
            "thread_session_id": session.client.entry.id(),
            "autocommit": state.settings.autocommit,
            "default_hostgroup": session.core.default_hostgroup.get().0,
            "locked_on_hostgroup": session.held.get().filter(|_| affinity.has_untracked_state() || affinity.pins.has(Pin::Rule)).map_or(-1, |held| i64::from(held.hostgroup().0)),
            "last_insert_id": state.insert_id.known(affinity.insert_id),
            "active_transactions": u8::from(affinity.pins.in_transaction()),
            "default_schema": user.default_schema,
            "transaction_persistent": user.transaction_persistent,
            "client": {
                "userinfo": { "username": user.name, "schemaname": *session.core.origin.schema },
                "client_addr": { "address": **client, "port": session.client.link.peer_addr().port() },
            },
            "conn": variables.collect::<BTreeMap<_, _>>(),
            "backends": backends.collect::<Vec<_>>(),
        })
        .to_string()
}

#[cfg(test)]
mod tests {
    #[test]
    fn ciphers_have_the_names_that_servers_show() {
        for (suite, name) in [
            ("TLS13_AES_256_GCM_SHA384", "TLS_AES_256_GCM_SHA384"),
            (
                "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
                "ECDHE-RSA-AES128-GCM-SHA256",
            ),
            (
                "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
                "ECDHE-ECDSA-CHACHA20-POLY1305",
            ),
        ] {
            assert_eq!(super::openssl_name(suite), name);
        }
    }
}
