//! Warnings that servers send when the node logs in.

use quorumsql_config::Protocol;

use crate::problems::finding::{Finding, Kind, Severity, Subject};
use crate::problems::observations::Observations;

/// The most logins of one server whose warnings a finding quotes.
const MAX_QUOTED: usize = 3;

/// One finding for each server, because a warning can concern all its roles.
pub(super) fn findings(seen: &Observations) -> impl Iterator<Item = Finding> {
    let by_server = seen
        .login_warnings
        .chunk_by(|(first, _), (second, _)| first.server == second.server);
    by_server.map(|logins| {
        let server = &logins[0].0.server;
        let mut causes: Vec<_> = logins.iter().take(MAX_QUOTED).map(|(login, text)| format!("For {} in {}: {text}", login.user, login.database)).collect();
        if logins.len() > MAX_QUOTED {
            causes.push(format!("The node's log has {} more.", logins.len() - MAX_QUOTED));
        }
        Finding {
            summary: format!("The server {server} sends a warning at login."),
            cause: causes.join(" "),
            action: "Remove the cause on the server. The alert ends with the account's next login, or after an hour.".into(),
            ..Finding::new(Kind::ServerWarning, Severity::Warning, Subject::Server(Protocol::Pgsql, server.clone()))
        }
    })
}
