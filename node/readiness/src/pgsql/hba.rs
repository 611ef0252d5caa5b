//! Predicts how a server's `pg_hba.conf` answers the executor's account on another server.
//!
//! The first rule that matches a login decides, and a login without a matching rule is refused
//! (manual, "The pg_hba.conf File"). Only the server can evaluate some conditions, such as a host
//! name, so a prediction has three values.

use std::net::IpAddr;

use quorumsql_replication::Row;

use crate::profile::is_in_network;

/// The most rules for the executor's account that are read.
pub(super) const MAX_RULES: usize = 1000;

/// Lists the rules that may concern the session's user, in their order. A flag is NULL if it is
/// unknown: for a regular expression, and for a group of a superuser, who counts as a member of
/// every role except in this file. `all` does not match a physical replication connection.
pub(super) const RULES: &str = "\
    SELECT * FROM ( \
        SELECT ordinality, type, address, netmask, auth_method, \
            options::text ~ 'clientcert' AS needs_certificate, \
            'replication' = ANY (database) AS replication, \
            CASE WHEN database && ARRAY['all', current_database()::text] THEN true \
                WHEN database::text !~ '/|samerole|samegroup' THEN false \
            END AS rewind, \
            true = ANY ( \
                SELECT CASE WHEN name IN ('all', session_user) THEN true \
                    WHEN name ~ '^/' \
                        OR name ~ '^[+]' AND current_setting('is_superuser')::bool THEN NULL \
                    ELSE EXISTS (SELECT FROM pg_roles \
                        WHERE '+' || rolname = name AND pg_has_role(oid, 'MEMBER')) \
                END FROM unnest(user_name) AS name \
            ) AS is_for_user \
        FROM pg_hba_file_rules() WITH ORDINALITY WHERE type <> 'local' \
    ) AS rules WHERE is_for_user IS NOT FALSE ORDER BY ordinality";

/// The predicted answer to a login.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Admission {
    Admitted,
    Unknown,
    Refused,
}

impl Admission {
    /// The answer if one of two logins is enough.
    pub(super) fn or(self, other: Self) -> Self {
        match (self, other) {
            (Self::Admitted, _) | (_, Self::Admitted) => Self::Admitted,
            (Self::Refused, Self::Refused) => Self::Refused,
            _ => Self::Unknown,
        }
    }

    /// The answer if both logins are needed.
    pub(super) fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Refused, _) | (_, Self::Refused) => Self::Refused,
            (Self::Admitted, Self::Admitted) => Self::Admitted,
            _ => Self::Unknown,
        }
    }
}

/// A login of one server on another.
#[derive(Clone, Copy)]
pub(super) struct ServerLogin {
    pub(super) purpose: Purpose,
    pub(super) transport: Transport,
    /// The address that the login comes from, if that is known.
    pub(super) address: Option<IpAddr>,
}

/// The reason for which a server logs in to another.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Replication,
    /// `pg_rewind`, which connects to the executor's database.
    Rewind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    Plain,
    Tls,
}

/// Whether a rule, or one of its conditions, applies to a login.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Match {
    Yes,
    No,
    Maybe,
}

impl From<bool> for Match {
    fn from(applies: bool) -> Self {
        if applies { Self::Yes } else { Self::No }
    }
}

/// The answer of `rules`, which are rows of [`RULES`]. The answer is known if all rules that may
/// match agree with the first rule that certainly matches.
pub(super) fn admission(rules: &[Row], login: ServerLogin) -> Admission {
    let mut possible = Vec::new();
    let mut certain = Admission::Refused;
    for rule in rules {
        match match_rule(rule, login) {
            Match::No => {}
            Match::Maybe => possible.push(answer_of(rule)),
            Match::Yes => {
                certain = answer_of(rule);
                break;
            }
        }
    }
    if possible.iter().all(|answer| *answer == certain) {
        certain
    } else {
        Admission::Unknown
    }
}

/// The answer of a matching rule to a server that has the right password.
fn answer_of(rule: &Row) -> Admission {
    match rule.text("auth_method") {
        "reject" => Admission::Refused,
        _ if rule.is_on("needs_certificate") => Admission::Unknown,
        "trust" | "scram-sha-256" | "md5" | "password" => Admission::Admitted,
        _ => Admission::Unknown,
    }
}

fn match_rule(rule: &Row, login: ServerLogin) -> Match {
    let database = match login.purpose {
        Purpose::Replication => match_flag(rule, "replication"),
        Purpose::Rewind => match_flag(rule, "rewind"),
    };
    let conditions = [
        match_transport(rule, login.transport),
        database,
        match_flag(rule, "is_for_user"),
        match_address(rule, login.address),
    ];
    if conditions.contains(&Match::No) {
        Match::No
    } else if conditions.contains(&Match::Maybe) {
        Match::Maybe
    } else {
        Match::Yes
    }
}

/// A condition that [`RULES`] has evaluated.
fn match_flag(rule: &Row, column: &str) -> Match {
    match rule.get(column) {
        Some(_) => rule.is_on(column).into(),
        None => Match::Maybe,
    }
}

fn match_transport(rule: &Row, transport: Transport) -> Match {
    match rule.text("type") {
        "host" | "hostnogssenc" => Match::Yes,
        "hostssl" => (transport == Transport::Tls).into(),
        "hostnossl" => (transport == Transport::Plain).into(),
        _ => Match::Maybe,
    }
}

fn match_address(rule: &Row, address: Option<IpAddr>) -> Match {
    if rule.text("address") == "all" {
        return Match::Yes;
    }
    let network = rule.text("address").parse();
    let mask = rule.text("netmask").parse();
    match (address, network, mask) {
        (Some(address), Ok(network), Ok(mask)) => is_in_network(address, network, mask).into(),
        // Only the server can resolve a host name, `samehost` and `samenet`.
        _ => Match::Maybe,
    }
}

#[cfg(test)]
mod tests {
    use super::Admission::{Admitted, Refused, Unknown};
    use super::*;

    #[test]
    fn the_first_matching_rule_decides() {
        let rule = |line: &str| {
            let columns = ["type", "auth_method", "address", "netmask"].into_iter();
            let flags = [("replication", "t"), ("is_for_user", "t")];
            columns.zip(line.split(' ')).chain(flags).collect::<Row>()
        };
        for (lines, expected) in [
            ("host md5 10.0.0.0 255.255.255.0", Admitted),
            ("host md5 10.0.1.0 255.255.255.0, host trust :: ::", Refused),
            (
                "host reject 10.0.0.2 255.255.255.255, host md5 all",
                Refused,
            ),
            ("hostssl md5 all", Refused),
            ("hostssl reject all, hostnossl md5 all", Admitted),
            ("host md5 db2", Unknown),
            ("host md5 db2, host md5 all", Admitted),
            ("host reject samenet, host md5 all", Unknown),
            ("host ldap all", Unknown),
        ] {
            let rules: Vec<_> = lines.split(", ").map(rule).collect();
            let login = ServerLogin {
                purpose: Purpose::Replication,
                transport: Transport::Plain,
                address: "10.0.0.2".parse().ok(),
            };
            let found = admission(&rules, login);
            assert_eq!(found, expected, "{lines}");
        }
    }
}
