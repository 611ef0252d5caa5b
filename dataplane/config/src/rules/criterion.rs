//! The conditions on which a rule matches a statement.

use quorumsql_wire::sql::{inner_statement, spooky_hash64};

use super::evaluate::RuleInput;
use super::pattern::Pattern;
use crate::origin::schema_names;

/// Whether a statement meets a criterion, or all criteria of a rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Match {
    Yes,
    No,
    /// A pattern has given up.
    Undecided,
}

/// One match column of a rule that is not NULL.
#[derive(Debug)]
pub(super) enum Criterion {
    User(Box<str>),
    Schema(Box<str>),
    ProxyAddr(Box<str>),
    ProxyPort(u16),
    Digest(u64),
    MatchDigest(Pattern),
    /// An exact address, or a prefix followed by `%`.
    ClientAddr(Box<str>),
    MatchPattern(Pattern),
}

impl Criterion {
    /// Whether digest, user, schema and listener decide the criterion, so that its result can be
    /// cached.
    pub(super) fn is_static(&self) -> bool {
        !matches!(self, Self::ClientAddr(_) | Self::MatchPattern(_))
    }

    pub(super) fn is_of_client(&self) -> bool {
        matches!(self, Self::ClientAddr(_))
    }

    pub(super) fn is_of_digest(&self) -> bool {
        matches!(self, Self::Digest(_) | Self::MatchDigest(_))
    }

    /// Whether the statement meets the criterion. `negate` inverts pattern matches.
    ///
    /// A rule for a statement also matches after MariaDB's `SET STATEMENT … FOR`. A negated pattern
    /// lists what is exempt from its rule, and so sees only the whole text.
    pub(super) fn test(&self, input: &RuleInput<'_>, negate: bool) -> Match {
        let origin = input.origin;
        let search = |pattern: &Pattern, text| match pattern.is_match(text) {
            Some(found) if found == negate => Match::No,
            Some(_) => Match::Yes,
            None => Match::Undecided,
        };
        let inner = || inner_statement(input.digest_text);
        let holds = match self {
            Self::User(user) => *user == origin.user,
            Self::Schema(schema) => schema_names(&origin.schema).any(|name| name == &**schema),
            Self::ProxyAddr(address) => *address == origin.proxy_addr,
            Self::ProxyPort(port) => *port == origin.proxy_port,
            Self::Digest(digest) => {
                *digest == input.digest || inner().map(spooky_hash64) == Some(*digest)
            }
            Self::MatchDigest(pattern) => {
                return match search(pattern, input.digest_text) {
                    Match::No if !negate => inner().map_or(Match::No, |text| search(pattern, text)),
                    whole => whole,
                };
            }
            Self::ClientAddr(address) => match address.strip_suffix('%') {
                Some(prefix) => origin.client_addr.starts_with(prefix),
                None => *address == origin.client_addr,
            },
            Self::MatchPattern(pattern) => return search(pattern, input.sql),
        };
        if holds { Match::Yes } else { Match::No }
    }

    /// Describes why the criterion fails, with the actual and the expected value.
    pub(super) fn failure(&self, input: &RuleInput<'_>, negate: bool) -> String {
        let origin = input.origin;
        let text = |column: &str, wanted: &str, value: &str| {
            format!("{column}: '{value}' is not '{wanted}'")
        };
        let of_pattern = if negate {
            "matches, and is negated"
        } else {
            "no match"
        };
        match self {
            Self::User(user) => text("username", user, &origin.user),
            Self::Schema(schema) => text("schemaname", schema, &origin.schema),
            Self::ProxyAddr(address) => text("proxy_addr", address, &origin.proxy_addr),
            Self::ProxyPort(port) => format!("proxy_port: {} is not {port}", origin.proxy_port),
            Self::Digest(digest) => {
                format!("digest: 0x{:016X} is not 0x{digest:016X}", input.digest)
            }
            Self::MatchDigest(_) => format!("match_digest: {of_pattern}"),
            Self::ClientAddr(address) => text("client_addr", address, &origin.client_addr),
            Self::MatchPattern(_) => format!("match_pattern: {of_pattern}"),
        }
    }
}
