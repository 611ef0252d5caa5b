//! Notes the servers that are newer than any that this build was tested with.

use quorumsql_config::Protocol;
use quorumsql_servers::versions::{ServerVersion, is_mariadb};

use crate::checks::findings::{Build as _, Check, Finding, Findings};
use crate::facts::answer::State;
use crate::facts::group::Group;

pub(crate) fn check(group: &Group, states: &[Option<&State>], findings: &mut Findings) {
    for (server, state) in group.servers.iter().zip(states) {
        if let Some(message) = state.and_then(|state| note(group.protocol, &state.traits.version)) {
            let finding = Finding::warning(Check::Configuration, message)
                .of(group.protocol)
                .at(server);
            findings.add(finding.action(
                "Upgrade quorumsql, or try your applications and a failover on a copy first.",
            ));
        }
    }
}

fn note(protocol: Protocol, version: &str) -> Option<String> {
    // The last of each product in docs/start/install.md#supported-database-servers.
    let (product, tested) = match protocol {
        Protocol::Pgsql => ("PostgreSQL", "19"),
        Protocol::Mysql if is_mariadb(version) => ("MariaDB", "11.8"),
        Protocol::Mysql => ("MySQL", "9.7"),
    };
    let [own, newest] = [version, tested].map(|text| ServerVersion::new(text, 0, false));
    let is_newer = own
        .numbers()
        .into_iter()
        .take(newest.numbers().len())
        .gt(newest.numbers());
    is_newer.then(|| format!("{product} {} is newer than {tested}, the newest version that this build was tested with", own.text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_newer_series_is_noted() {
        for (protocol, version, is_noted) in [
            (Protocol::Pgsql, "19.4 (Debian 19.4-1)", false),
            (Protocol::Pgsql, "20beta1", true),
            (Protocol::Pgsql, "", false),
            (Protocol::Mysql, "9.7.12-2", false),
            (Protocol::Mysql, "26.7.0", true),
            (Protocol::Mysql, "10.11.6-MariaDB-log", false),
            (Protocol::Mysql, "12.0.2-MariaDB", true),
        ] {
            assert_eq!(note(protocol, version).is_some(), is_noted, "{version}");
        }
    }
}
