//! Finds a server that the nodes reach without TLS, among servers that they reach with TLS.

use quorumsql_wire::sql::quote;

use crate::checks::findings::{Build as _, Check, Finding, Findings};
use crate::facts::advice::{admin_action, list};
use crate::facts::group::{Group, Server};
use crate::facts::survey::Survey;
use crate::facts::tables::prefix;

/// `has_tls` tells, for a server's index, whether the checks' connections were encrypted. For a
/// server that does not answer, its row decides.
pub(crate) fn check(
    group: &Group,
    has_tls: impl Fn(usize) -> Option<bool>,
    findings: &mut Findings,
) {
    let mut encrypted = Vec::new();
    let mut plain = Vec::new();
    for (index, server) in group.servers.iter().enumerate() {
        if has_tls(index).unwrap_or(server.use_ssl) {
            encrypted.push(server.to_string());
        } else if server.port != 0 {
            // Port 0 stands for a Unix socket, which needs no TLS.
            plain.push(server);
        }
    }
    if encrypted.is_empty() {
        return;
    }
    for server in plain {
        let message = format!(
            "the nodes reach it without TLS, unlike {}, so its traffic is not encrypted",
            list(&encrypted)
        );
        let finding = advise(
            Finding::warning(Check::Configuration, message),
            group,
            server,
        );
        findings.add(finding.of(group.protocol).at(server));
    }
}

fn advise(finding: Finding, group: &Group, server: &Server) -> Finding {
    let name = prefix(group.protocol);
    if server.use_ssl {
        return finding.action(format!(
            "Turn TLS on in the server, and see {name}-ssl_p2s_mode (docs/configure/tls.md)."
        ));
    }
    let statement = format!(
        "UPDATE {name}_servers SET use_ssl = 1 WHERE hostname = {} AND port = {}",
        quote::string(&server.host),
        server.port
    );
    let change = admin_action(name, "servers", &statement);
    finding.action(format!("See that the server offers TLS. {change}"))
}

/// Reports the servers of the first group that were reached without TLS. Returns whether there are
/// any.
pub(crate) fn report_plain_servers(survey: &Survey, findings: &mut Findings) -> bool {
    let group = &survey.groups[0];
    let plain: Vec<_> = (0..group.servers.len())
        .filter(|server| survey.has_tls(0, *server) == Some(false))
        .collect();
    for index in &plain {
        let finding = Finding::error(Check::Connection, "TLS is required, but the connection has none")
            .action("Check the server's TLS, use_ssl in its row, and *-ssl_p2s_mode (docs/configure/tls.md).");
        findings.add(finding.of(group.protocol).at(&group.servers[*index]));
    }
    !plain.is_empty()
}

#[cfg(test)]
mod tests {
    use quorumsql_config::Protocol;

    use super::*;
    use crate::facts::group::Kind;

    #[test]
    fn only_a_plain_server_among_encrypted_ones_is_named() {
        let named = |servers: &[(u16, bool, Option<bool>)]| {
            let mut group = Group::for_test(Protocol::Mysql, Kind::Replication);
            for &(port, use_ssl, _) in servers {
                group.servers.push(Server {
                    host: "db".into(),
                    port,
                    use_ssl,
                    is_new: false,
                });
            }
            let mut findings = Findings::default();
            check(&group, |index| servers[index].2, &mut findings);
            Vec::from_iter(findings.0.into_iter().map(|finding| finding.server.address))
        };
        let encrypted = (1, true, Some(true));
        assert_eq!(named(&[encrypted, (2, false, Some(false))]), ["db:2"]);
        assert_eq!(named(&[encrypted, (2, true, Some(false))]), ["db:2"]);
        assert_eq!(named(&[encrypted, (2, false, None)]), ["db:2"]);
        assert!(named(&[encrypted, (2, true, None), (0, false, Some(false))]).is_empty());
        assert!(named(&[(1, false, Some(false)), (2, false, None)]).is_empty());
    }
}
