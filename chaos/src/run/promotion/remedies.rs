//! An operator who knows nothing, and follows the printed remedies to the letter.

use anyhow::{Context as _, ensure};
use quorumsql_harness::wait::{Polling, try_eventually};

use super::Scenario;
use crate::site::{Host, PATIENCE, Record, server_named};

const PREPARE: &str = "FAILOVER PREPARE HOSTGROUP 10";
/// Each `PREPARE` tries all logins.
const PREPARING: Polling = Polling::every_ms(2000, PATIENCE);

/// The step that a remedy asks for, on the server that the problem names.
enum Remedy {
    Sql(String),
    /// Accounts and empty transactions reach the replicas from the writer.
    SqlOnWriter(String),
    AccessRule(String),
    AdmitUser,
}

impl Remedy {
    /// `None` for advice that names no step, such as to wait.
    fn read(problem: &str, remedy: &str) -> Option<Self> {
        let sentence_after = |words| remedy.split_once(words)?.1.split(". ").next();
        if let Some(rule) = sentence_after("and reload: ") {
            return Some(Self::AccessRule(rule.into()));
        }
        if let Some(sql) = sentence_after("run on the replica: ") {
            return Some(Self::Sql(sql.into()));
        }
        if let Some(sql) = sentence_after("run for each on the primary: ") {
            let gtid = problem.split(['(', ')']).nth(1)?;
            return Some(Self::SqlOnWriter(sql.replace("UUID:NUMBER", gtid)));
        }
        match remedy.split(' ').next()? {
            _ if remedy.ends_with("/* on the primary */") => Some(Self::SqlOnWriter(remedy.into())),
            "ALTER" | "GRANT" | "SELECT" | "SET" | "STOP" => Some(Self::Sql(remedy.into())),
            _ if remedy.contains("allow that login") || remedy.contains("unlock the account") => {
                Some(Self::AdmitUser)
            }
            _ => None,
        }
    }

    async fn follow(&self, server: Host, writer: Host) -> anyhow::Result<()> {
        match self {
            Self::Sql(sql) => server.call(&["sql", sql]).await,
            Self::SqlOnWriter(sql) => writer.call(&["sql", sql]).await,
            Self::AccessRule(rule) => server.call(&["admit", rule]).await,
            Self::AdmitUser => server.call(&["admit_user"]).await,
        }
    }
}

impl Scenario {
    /// Runs a function that damages `replica`. The cluster must notice, and its remedies must end
    /// all problems. No remedy is followed twice.
    pub(super) async fn drift(&self, replica: Host, function: &str) -> anyhow::Result<()> {
        replica.call(&[function]).await?;
        let writer = self.site.wait_writer().await?;
        let mut followed = Vec::new();
        while let Some((row, remedy)) = self.next_remedy(&followed).await? {
            let server = server_named(row.text("server")).context("the remedy names no server")?;
            println!(
                "{server}: {}. To do: {}",
                row.text("problem"),
                row.text("remedy")
            );
            remedy.follow(server, writer).await?;
            followed.push(row);
        }
        Ok(())
    }

    /// Waits for a new remedy. Returns `None` once the `followed` ones have ended all problems.
    async fn next_remedy(&self, followed: &[Record]) -> anyhow::Result<Option<(Record, Remedy)>> {
        try_eventually("a remedy that helps", PREPARING, async || {
            let rows = self.site.cluster.ask(PREPARE).await?;
            for row in rows.iter().filter(|row| !followed.contains(row)) {
                if let Some(remedy) = Remedy::read(row.text("problem"), row.text("remedy")) {
                    return Ok(Some((row.clone(), remedy)));
                }
            }
            ensure!(rows.is_empty(), "{rows:?}");
            ensure!(!followed.is_empty(), "the cluster notices nothing");
            Ok(None)
        })
        .await
    }

    /// Whether an alert or the server's service gives a former primary up.
    pub(super) fn asks_for_rebuild(&self, status: &Record, server: Host) -> bool {
        let alert = format!("{} was a primary", self.site.address(server));
        let Some((_, rest)) = status.text("alerts").split_once(&alert) else {
            return false;
        };
        let advice = rest.split(" was a primary").next().unwrap_or_default();
        let service = server.service_log(1).to_lowercase();
        advice.contains("Rebuild it as a replica") || service.contains("rebuild ")
    }
}
