//! References to passwords that a node cannot read.

use quorumsql_config::Protocol;
use quorumsql_servers::passwords::UnreadablePassword;

use crate::problems::finding::{Cause, Finding, Kind, Severity, Subject};
use crate::problems::observations::Observations;

/// The most references that are listed. A lost mount can affect thousands of references.
const MAX_LISTED: usize = 20;

fn listed(seen: &Observations) -> impl Iterator<Item = &UnreadablePassword> {
    seen.unreadable_passwords.iter().take(MAX_LISTED)
}

pub(super) fn findings(seen: &Observations) -> Vec<Finding> {
    listed(seen)
        .map(|it| finding(it, &seen.node.name))
        .collect()
}

fn finding(password: &UnreadablePassword, node: &str) -> Finding {
    let reference = password.reference.as_str();
    let error = &password.error;
    let accounts = match &password.users[..] {
        [first, _, ..] => format!("{first} and {} more", password.users.len() - 1),
        one => one.concat(),
    };
    let action = match reference.split_once(':') {
        Some(("program", _)) => {
            "Make the program in programs_dir print the password when the node's user runs it \
             with host, port and user, in an empty environment."
        }
        Some(("file", _)) => {
            "Put the password, as one line, into a file outside the data directory that the \
             node's user can read."
        }
        _ => "Set the variable in the node's environment, and restart the node.",
    };
    let subject = Subject::Clients(password.protocol);
    Finding {
        name: reference.into(),
        summary: format!("The password of {accounts} cannot be read, so logins with it fail."),
        cause: format!("On {node}, {reference} gives no password: {error}."),
        action: action.into(),
        ..Finding::new(Kind::PasswordUnreadable, Severity::Critical, subject)
    }
}

/// The problems of the unreadable passwords of `user`, the account of a failed login.
pub(super) fn causes(seen: &Observations, protocol: Protocol, user: Option<&String>) -> Vec<Cause> {
    listed(seen)
        .filter(|it| it.protocol == protocol && user.is_some_and(|user| it.users.contains(user)))
        .map(|it| finding(it, "").as_cause())
        .collect()
}
