//! The reasons for which a bearer token is refused, be it the node's own or an OAuth issuer's.

/// Why authentication has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AuthError {
    Missing,
    Invalid,
    Expired,
    /// The token is right, but its user may not call from this address.
    Address,
    /// No key of the OAuth issuer has signed the token.
    Signature,
    /// The claim `iss` is not `mcp-oauth_issuer`.
    Issuer,
    /// The claim `aud` lacks `mcp-oauth_audience`, which defaults to `mcp-oauth_resource`.
    Audience,
    /// The claim `cnf` binds the token to a key.
    Bound,
    /// The time of the claim `nbf` has not come.
    Early,
    /// The token lacks one of the claims `iss`, `aud`, `exp` and `sub`.
    Incomplete,
    /// The issuer's token is right, but no user's `claims` match.
    NoUser,
    /// The node lacks the issuer's keys, and so cannot judge the token.
    NoKeys,
}

impl AuthError {
    /// The error code in the audit.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Invalid => "invalid",
            Self::Expired => "expired",
            Self::Address => "address",
            Self::Signature => "signature",
            Self::Issuer => "issuer",
            Self::Audience => "audience",
            Self::Bound => "bound",
            Self::Early => "early",
            Self::Incomplete => "incomplete",
            Self::NoUser => "no_user",
            Self::NoKeys => "no_keys",
        }
    }

    /// The reason in words for the client.
    pub(crate) fn hint(self) -> &'static str {
        match self {
            Self::Missing => "send the header Authorization: Bearer TOKEN",
            Self::Invalid => "the token is unknown or revoked, or its user is not active",
            Self::Expired => "the token has expired",
            Self::Address => "the address is not in the user's client_cidrs",
            Self::Signature => "no key of the issuer has signed the token",
            Self::Issuer => "the token's issuer is not mcp-oauth_issuer",
            Self::Audience => {
                "the token's audience is not mcp-oauth_audience or, without that, mcp-oauth_resource"
            }
            Self::Bound => "the token is bound to a key; only bearer tokens are accepted",
            Self::Early => "the token is not valid yet",
            Self::Incomplete => "the token needs the claims iss, aud, exp and sub",
            Self::NoUser => "the token matches the claims of no active MCP user",
            Self::NoKeys => "the node cannot get the OAuth issuer's keys",
        }
    }
}
