//! SHOW statements about client connections, which only this node can answer: a server knows nothing but ours to it.

use std::sync::Arc;

use quorumsql_config::Protocol;
use quorumsql_io::{Link, TICK};
use quorumsql_wire::mysql::column::Column;
use quorumsql_wire::sql::TlsVariable;

use super::MysqlSession;
use super::reply::{RowFormat, number};
use crate::frontend::drive::Next;
use crate::worker::session::SessionEntry;

/// Bytes of a statement in the process list, as with a server; and with FULL.
const INFO: usize = 100;
const FULL_INFO: usize = 2048;

impl MysqlSession {
    /// The sessions of the same user on this node, under the ids that KILL takes. Statements show as digests, without their values.
    pub(super) async fn show_processes(&mut self, full: bool, sequence: u8) -> Next {
        let (origin, length) = (
            Arc::clone(&self.state.origin),
            if full { FULL_INFO } else { INFO },
        );
        let shared = Arc::clone(self.ctx.shared());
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
                number(name)
            } else {
                Column::text(name)
            }
        });
        self.send_rows(sequence, RowFormat::Text, &columns, &rows)
    }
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
    Some([
        Some(
            entry
                .view
                .server_ids()
                .kept
                .unwrap_or(entry.id())
                .to_string(),
        ),
        Some(user.to_owned()),
        Some(origin.client_addr.to_string()),
        Some(origin.schema.to_string()).filter(|schema| !schema.is_empty()),
        Some(if info.is_some() { "Query" } else { "Sleep" }.to_owned()),
        Some((u128::from(now.saturating_sub(*since)) * TICK.as_millis() / 1000).to_string()),
        Some(String::new()),
        info,
    ])
}

/// The value of a status variable for a client's connection, in OpenSSL's spelling as servers have it; `None` = it has no TLS.
pub(super) fn tls_status(link: &Link, variable: TlsVariable) -> Option<String> {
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
