//! Hands working replication over with `ctl setup --managed`. The executor's account and its lines
//! in `pg_hba.conf` are exactly those that setup prints.

use anyhow::{Context as _, bail};
use quorumsql_harness::wait::try_eventually;
use quorumsql_wire::sql::quote;
use serde_json::Value;

use super::{Host, NODES, POLLING, SERVERS, Site, host, server_named};

/// Each run of setup can show findings that those of the run before have hidden.
const MAX_RUNS: usize = 6;

impl Site {
    /// Makes the servers a managed domain, and starts their rejoin services.
    pub(crate) async fn hand_over(&mut self) -> anyhow::Result<()> {
        let module = self.product().module();
        // Longer than the defaults, which debug builds on a busy machine would exceed.
        let variables = format!(
            "SET {module}-monitor_connect_timeout = 1500; SET {module}-monitor_read_only_timeout = 1500; \
             SET {module}-connect_timeout_server = 5000; LOAD {module} VARIABLES TO RUNTIME; \
             SET failover-openings_max = 1000; LOAD FAILOVER VARIABLES TO RUNTIME"
        );
        self.cluster.execute(&variables).await?;
        self.hand_over_at_defaults(&[]).await
    }

    /// Like [`Self::hand_over`], with further options of setup, and without changing any variable.
    pub(crate) async fn hand_over_at_defaults(&mut self, setup: &[&str]) -> anyhow::Result<()> {
        let module = self.product().module();
        let primary = SERVERS[0];
        self.set_up(setup).await?;
        let options = quote::string(&primary.run(&["replication_options"]).await?);
        let domain = format!(
            "REPLACE INTO failover_domains (protocol, writer_hostgroup, replication_options) \
             VALUES ('{module}', 10, {options}); LOAD FAILOVER TO RUNTIME"
        );
        self.cluster.execute(&domain).await?;
        self.set_up(&[&["--managed", "--dry-run"], setup].concat())
            .await?;
        primary.call(&["complete_executor"]).await?;
        self.set_up(&[&["--managed"], setup].concat()).await?;
        self.heal().await
    }

    /// Sets the servers up as a domain in which another tool promotes, so no host has a service.
    pub(crate) async fn only_follow(&mut self, setup: &[&str]) -> anyhow::Result<()> {
        self.has_services = false;
        self.set_up(setup).await.map(drop)
    }

    /// Lists a host that is empty, and returns the command that setup prints for that host.
    pub(crate) async fn list_empty_host(&self) -> anyhow::Result<String> {
        let findings = self.set_up(&[]).await?;
        let mut actions = findings
            .iter()
            .filter_map(|finding| finding["action"].as_str());
        let command = actions.find_map(|action| action.split_once("The command: sudo "));
        Ok(command.context("setup prints no command")?.1.to_owned())
    }

    /// Runs setup and applies its fixes, until it finds no error. Returns the last findings.
    async fn set_up(&self, options: &[&str]) -> anyhow::Result<Vec<Value>> {
        let servers = format!(
            "--{}={}",
            self.product().module(),
            host::list(&self.servers)
        );
        let words = [&["setup", &servers], options].concat();
        let mut printed = String::new();
        for _ in 0..MAX_RUNS {
            // An election may refuse the plan.
            printed = try_eventually("setup", POLLING, async || NODES[0].run(&words).await).await?;
            let answer: Value = serde_json::from_str(printed.lines().last().unwrap_or_default())?;
            let findings = answer["findings"]
                .as_array()
                .context("setup lists no findings")?;
            apply(findings, &self.servers).await?;
            if findings
                .iter()
                .all(|finding| finding["severity"] != "error")
            {
                return Ok(findings.clone());
            }
        }
        bail!("the fixes that setup prints do not help: {printed}")
    }
}

async fn apply(findings: &[Value], servers: &[Host]) -> anyhow::Result<()> {
    let mut done = Vec::new();
    for finding in findings {
        let server = |key: &str| finding[key].as_str().and_then(server_named);
        let lines = |key: &str| -> Vec<&str> {
            let lines = finding[key].as_array().into_iter().flatten();
            lines.filter_map(Value::as_str).collect()
        };
        let sql = lines("sql").join("\n").replace("<password>", "'executor'");
        let step = (server("sql_server").unwrap_or(SERVERS[0]), sql);
        if !step.1.is_empty() && !done.contains(&step) {
            step.0.call(&["sql", &step.1]).await?;
            done.push(step);
        }
        let rules = lines("pg_hba").join("\n");
        for &host in servers {
            if !rules.is_empty() && server("server").is_none_or(|named| named == host) {
                host.call(&["admit", &rules]).await?;
            }
        }
    }
    Ok(())
}
