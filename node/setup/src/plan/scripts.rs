//! The scripts of `ctl setup --managed`: for each server, all that is left to do there, in order.
//!
//! A script is SQL, and has the steps that SQL cannot take as comments. Restarts come first, so that
//! none is needed once commits wait for a replica. The replicas come before the primary, because
//! they can restart without an outage.

use quorumsql_host::escape::one_line;

use crate::checks::findings::{Finding, Findings, extend_unique};

/// A server that gets a script.
pub(crate) struct Host {
    pub(crate) server: String,
    pub(crate) is_primary: bool,
    /// The lines that provide the password file, and install the service for database hosts.
    pub(crate) service: Vec<String>,
}

/// The scripts of all `hosts` on which something is left to do.
pub(crate) fn write(mut hosts: Vec<Host>, findings: &Findings) -> String {
    hosts.sort_by_key(|host| host.is_primary);
    let mut scripts = Vec::new();
    for host in hosts {
        let lines = steps(&host, &findings.0);
        if !lines.is_empty() {
            let heading = format!("-- On {}, as an administrator\n", one_line(&host.server));
            scripts.push(heading + &lines.join("\n") + "\n");
        }
    }
    scripts.join("\n")
}

fn steps(host: &Host, findings: &[Finding]) -> Vec<String> {
    let settings = |needs_restart| {
        let own = findings
            .iter()
            .filter(|finding| finding.server.address == host.server);
        let steps = own.filter_map(|finding| finding.remedy.step.as_ref());
        let steps = steps.filter(move |step| step.needs_restart == needs_restart);
        steps.map(|step| step.text.clone())
    };
    let mut lines = Vec::new();
    extend_unique(&mut lines, settings(true));
    if !lines.is_empty() {
        lines.push("-- Restart this server once, before the next run of ctl setup.".into());
    }
    extend_unique(&mut lines, settings(false));
    for finding in findings
        .iter()
        .filter(|finding| finding.remedy.sql_server == host.server)
    {
        let statements = finding
            .remedy
            .sql
            .iter()
            .map(|sql| one_line(sql).into_owned());
        extend_unique(&mut lines, statements);
    }
    let needs_pg_hba = |finding: &Finding| {
        !finding.remedy.pg_hba.is_empty()
            && (finding.server.address.is_empty() || finding.server.address == host.server)
    };
    if findings.iter().any(needs_pg_hba) {
        lines.push(
            "-- By hand: see that pg_hba.conf has the lines below, and run SELECT pg_reload_conf()"
                .into(),
        );
    }
    lines.extend(
        host.service
            .iter()
            .map(|line| format!("-- {}", one_line(line))),
    );
    lines
}

#[cfg(test)]
mod tests {
    use quorumsql_topology::promotion::Remedy;

    use super::*;
    use crate::checks::findings::{Build as _, Check};
    use crate::facts::lack::Step;

    #[test]
    fn replicas_and_restarts_come_first() {
        let at = |server: &str, remedy| {
            let mut finding = Finding::warning(Check::Promotion, "").at(&server);
            finding.remedy.step = Step::of(&remedy);
            finding
        };
        let mut account = Finding::error(Check::Login, "").sql(["CREATE ROLE e;".into()]);
        account.remedy.sql_server = "db1".into();
        let findings = Findings(vec![
            account,
            at("db1", Remedy::Setting("SET a".into())),
            at("db1", Remedy::SettingAtRestart("SET b".into())),
            at("db2", Remedy::Advice("look\nDROP".into())),
        ]);
        let host = |server: &str| Host {
            server: server.into(),
            is_primary: server == "db1",
            service: Vec::new(),
        };
        let written = write(["db1", "db2", "db3"].map(host).into(), &findings);
        let starts: Vec<_> = written.lines().map(|line| line.get(..5)).collect();
        let expected = [
            "-- On", "-- By", "", "-- On", "SET b", "-- Re", "SET a", "CREAT",
        ];
        assert_eq!(starts, expected.map(|start| start.get(..5)), "{written}");
        assert!(written.starts_with("-- On db2"), "{written}");
    }
}
