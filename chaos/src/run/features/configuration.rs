//! Turns the features on. Each script can be repeated.

use anyhow::Context as _;
use quorumsql_harness::admin;
use quorumsql_harness::client::{Protocol, Rows};
use quorumsql_harness::wait::try_eventually;

use super::{Access, Features, http, sql};
use crate::run::control::POLLING;
use crate::run::links::AddressLayout;

const PROTECT: &str = "LEARN {p} FIREWALL USER 'app'; \
    UPDATE {p}_firewall_whitelist_users SET mode = 'PROTECTING' WHERE username = 'app'; \
    LOAD {p} FIREWALL TO RUNTIME WAIT ALL 60000";

impl Features {
    /// Returns when node 1 answers all requests of the features' clients.
    pub(in crate::run) async fn configure(&self, layout: &AddressLayout) -> anyhow::Result<Access> {
        let host = layout.host(1);
        insist(&host, &self.script()).await?;
        // The admin writers need the table for themselves. They never load it, so the rules stay in force.
        insist(&host, "DELETE FROM mysql_query_rules").await?;
        let created = insist(&host, "MCP TOKEN CREATE FOR 'agent'").await?;
        let token = created.concat().get(1).context("no token")?.clone();
        let access = Access::new(&self.authority.pem, token)?;
        for protocol in Protocol::BOTH {
            try_eventually("the statements to learn", POLLING, async || {
                let mut client = sql::connect(&access, protocol, &host).await?;
                sql::send_listed(&mut client, protocol, 0).await
            })
            .await?;
            insist(&host, &protocol.expand(PROTECT)).await?;
        }
        for call in http::CALLS {
            try_eventually(call.feature, POLLING, async || {
                call.send(&access, &host).await
            })
            .await?;
        }
        Ok(access)
    }

    fn script(&self) -> String {
        let mut script = String::new();
        for (protocol, port) in Protocol::BOTH.into_iter().zip(self.replica_ports()) {
            script += &protocol
                .expand(include_str!("protocol.sql"))
                .replace("{replica}", &port.to_string());
        }
        (script + include_str!("shared.sql") + "LOAD ALL TO RUNTIME WAIT ALL 60000")
            .replace("{files}", &self.files.path().display().to_string())
            .replace("{model}", &self.model.base_url())
    }
}

async fn insist(host: &str, script: &str) -> anyhow::Result<Rows> {
    let run = async || anyhow::Ok(admin::run(host, script).await?);
    try_eventually("the features' configuration", POLLING, run).await
}
