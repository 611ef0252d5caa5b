//! Finds the caller of a bearer token. Of the node's own tokens, the worker knows only the hashes.

use std::sync::Arc;

use quorumsql_proto::ai;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use crate::admission::Person;
use crate::auth_error::AuthError;
use crate::config::Config;
use crate::oauth::claims::Claims;
use crate::user::User;

/// The authenticated sender of a request.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) user: Arc<User>,
    /// Empty for an OAuth token, and for the shared token of a path `/mcp/GROUP`.
    pub(crate) token_id: String,
    pub(crate) claims: Claims,
}

impl Caller {
    /// The holder of a verified OAuth token, as the first user by name whose `claims` match.
    pub(crate) fn of_claims(config: &Config, claims: Claims) -> Result<Self, AuthError> {
        let matching = config.users.values().filter(|user| user.matches(&claims));
        let user = matching.min_by(|a, b| a.name().cmp(b.name()));
        Ok(Self {
            user: user.ok_or(AuthError::NoUser)?.clone(),
            token_id: String::new(),
            claims,
        })
    }

    pub(crate) fn person(&self) -> Person {
        Person {
            user: self.user.name().into(),
            subject: self.claims.subject().into(),
        }
    }

    /// Whether `config` has taken away what admitted the caller, so that its calls must end.
    pub(crate) fn is_revoked(&self, config: &Config) -> bool {
        if self.claims.subject().is_empty() {
            return !self.token_id.is_empty() && !config.tokens.contains_key(&self.token_id);
        }
        let user = config.users.get(self.user.name());
        !user.is_some_and(|user| user.matches(&self.claims))
    }
}

/// The row with the id in `token`. The token's secret is not checked here.
pub(crate) fn row_of<'a>(config: &'a Config, token: &str) -> Option<&'a ai::Token> {
    config.tokens.get(parts(token)?.0)
}

fn parts(token: &str) -> Option<(&str, &str)> {
    token.strip_prefix("qsql_")?.split_once('_')
}

/// Finds the owner of one of the node's own tokens. `group` is set if the path is `/mcp/GROUP`, and
/// `now` is in seconds since 1970.
pub(crate) fn authenticate(
    config: &Config,
    token: &str,
    group: Option<&str>,
    now: u64,
) -> Result<Caller, AuthError> {
    let is_hash_of = |hash: &[u8], text: &str| bool::from(Sha256::digest(text)[..].ct_eq(hash));
    if let Some(group) = group
        && let Some(hash) = config.settings.endpoint_tokens.get(group)
        && is_hash_of(hash, token)
    {
        return Ok(Caller {
            user: Arc::new(User::of_endpoint(group)),
            token_id: String::new(),
            claims: Claims::default(),
        });
    }
    // An unknown id costs the same time as a wrong secret.
    let row = row_of(config, token);
    let hash = row.map_or(&[0; 32][..], |row| &row.sha256);
    let is_right = is_hash_of(hash, parts(token).unwrap_or_default().1);
    let row = row.filter(|_| is_right).ok_or(AuthError::Invalid)?;
    if row.expires_at != 0 && row.expires_at <= now {
        return Err(AuthError::Expired);
    }
    Ok(Caller {
        user: config
            .users
            .get(&row.user)
            .ok_or(AuthError::Invalid)?
            .clone(),
        token_id: row.id.clone(),
        claims: Claims::default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_needs_its_secret_its_time_and_its_path() {
        let hash = |text: &str| Sha256::digest(text).to_vec();
        let token = |id: &str, user: &str| ai::Token {
            id: id.into(),
            user: user.into(),
            sha256: hash("se_cret"),
            expires_at: 100,
        };
        let config = crate::load::config(ai::Config {
            users: vec![ai::User {
                name: "ann".into(),
                ..ai::User::default()
            }],
            tokens: vec![token("a", "ann"), token("b", "gone")],
            settings: Some(ai::Settings {
                endpoint_tokens: [("stats".into(), hash("old"))].into(),
                ..ai::Settings::default()
            }),
            ..ai::Config::default()
        });
        for (token, group, now, expected) in [
            ("qsql_a_se_cret", None, 99, Ok("ann")),
            ("qsql_a_se_cret", Some("stats"), 99, Ok("ann")),
            ("qsql_a_se_cret", None, 100, Err(AuthError::Expired)),
            ("qsql_a_secret", None, 100, Err(AuthError::Invalid)),
            ("qsql_b_se_cret", None, 0, Err(AuthError::Invalid)),
            ("qsql_c_se_cret", None, 0, Err(AuthError::Invalid)),
            ("old", Some("stats"), 0, Ok("endpoint:stats")),
            ("old", Some("query"), 0, Err(AuthError::Invalid)),
            ("old", None, 0, Err(AuthError::Invalid)),
            ("", Some("query"), 0, Err(AuthError::Invalid)),
        ] {
            let found = authenticate(&config, token, group, now);
            let name = found.as_ref().map(|caller| caller.user.name());
            assert_eq!(name.map_err(|error| *error), expected, "{token} {group:?}");
        }
    }
}
