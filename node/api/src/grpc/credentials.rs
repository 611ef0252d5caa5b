//! Checks `authorization: Basic …` against the accounts of `admin-admin_credentials` and
//! `admin-stats_credentials`.

use std::net::SocketAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use data_encoding::HEXUPPER;
use quorumsql_stats::audit::{Audit, AuditEvent};
use quorumsql_store::command::{Channel, Origin};
use quorumsql_topology::rejoin::AGENT_ACCOUNT;
use quorumsql_wire::hashes::is_hash;
use sha1::{Digest as _, Sha1};
use tonic::{Request, Status};

use super::is_local;

/// Returns the current value of a variable.
type Source = Arc<dyn Fn(&str) -> String + Send + Sync>;

/// The kind of account that a call needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Right {
    /// A stats account or an admin account.
    Read,
    /// The agents' stats account, or an admin account.
    Report,
    /// An admin account.
    Change,
}

/// Marks a call without an account that came through the socket in the data directory. Only the
/// node can put an extension on a request.
#[derive(Clone, Copy, Debug)]
struct FromOwner;

/// The name in the history and the audit for a call of the data directory's owner.
const OWNER_ACCOUNT: &str = "admin";

/// Gives all rights to a call through the socket in the data directory, unless the call names an
/// account.
pub(super) fn trust_owner(request: &mut Request<()>) {
    if !request.metadata().contains_key("authorization") {
        request.extensions_mut().insert(FromOwner);
    }
}

fn owner_account<T>(request: &Request<T>) -> Option<String> {
    let marked = request.extensions().get::<FromOwner>();
    marked.map(|_| OWNER_ACCOUNT.into())
}

/// Checks accounts. Cheap to clone.
#[derive(Clone)]
pub struct Credentials {
    source: Source,
}

impl Credentials {
    /// `source` returns the current value of a variable by its name.
    pub fn new(source: impl Fn(&str) -> String + Send + Sync + 'static) -> Self {
        Self {
            source: Arc::new(source),
        }
    }

    /// Records a call that names an account as a login on `node`.
    pub(super) fn audit(&self, request: &Request<()>, audit: &Audit, node: u64) {
        let named = authorization(request).and_then(parse_basic);
        let Some(actor) = named.map(|(user, _)| user).or(owner_account(request)) else {
            return;
        };
        let client_addr = request
            .remote_addr()
            .map(|peer| peer.ip().to_canonical().to_string())
            .unwrap_or_default();
        let origin = Origin {
            actor,
            channel: Channel::Grpc,
            node,
            client_addr,
        };
        match self.check(request, Right::Read) {
            Ok(_) if self.is_of_stats_account(request) => {
                audit.record(AuditEvent::StatsLogin, &origin, "", "");
            }
            Ok(_) => audit.record(AuditEvent::Login, &origin, "", ""),
            Err(refusal) => audit.record(AuditEvent::LoginRefused, &origin, "", refusal.message()),
        }
    }

    /// Checks the account of `request`, and returns the user's name.
    ///
    /// # Errors
    /// UNAUTHENTICATED, without saying which part was wrong; PERMISSION_DENIED for `admin` or
    /// `stats` from another machine, and for an account without the right.
    pub(crate) fn check<T>(&self, request: &Request<T>, right: Right) -> Result<String, Status> {
        if let Some(account) = owner_account(request) {
            return Ok(account);
        }
        self.check_header(authorization(request), request.remote_addr(), right)
    }

    /// Whether `request` names a stats account. An admin account does not count.
    pub(super) fn is_of_stats_account<T>(&self, request: &Request<T>) -> bool {
        let accounts = (self.source)("admin-stats_credentials");
        let client = authorization(request).zip(request.remote_addr());
        client.is_some_and(|(header, from)| is_listed(&accounts, header, from))
    }

    /// Checks the header `authorization` of a client at `from`, and returns the user's name.
    pub fn check_header(
        &self,
        authorization: Option<&str>,
        from: Option<SocketAddr>,
        right: Right,
    ) -> Result<String, Status> {
        let (user, password) = authorization.and_then(parse_basic).ok_or_else(|| {
            Status::unauthenticated("this call needs an admin account: send the header `authorization: Basic …` (grpcurl: -H 'authorization: Basic '$(printf admin:PASSWORD | base64); the password is in DATA/admin-password of the node that ran `quorumsql init`)")
        })?;
        let listed_in = |variable| decide(&(self.source)(variable), &user, &password, from);
        if listed_in("admin-admin_credentials").is_err() {
            listed_in("admin-stats_credentials")?;
            let needed = match right {
                Right::Read => return Ok(user),
                Right::Report if user == AGENT_ACCOUNT => return Ok(user),
                Right::Report => format!("the agents' account '{AGENT_ACCOUNT}'"),
                Right::Change => "an admin account".into(),
            };
            return Err(Status::permission_denied(format!(
                "User '{user}' may only read: this call needs {needed}"
            )));
        }
        Ok(user)
    }
}

fn decide(
    accounts: &str,
    user: &str,
    password: &str,
    from: Option<SocketAddr>,
) -> Result<(), Status> {
    // Refuse before checking the password, so that a remote client cannot learn whether the
    // password is right.
    if matches!(user, "admin" | "stats") && !is_local(from) {
        return Err(Status::permission_denied(format!(
            "User '{user}' can only connect locally"
        )));
    }
    let stored = accounts
        .split(';')
        .filter_map(|account| account.trim().split_once(':'))
        .find(|(name, _)| *name == user);
    if !stored.is_some_and(|(_, stored)| matches(stored, password)) {
        return Err(Status::unauthenticated("wrong user or password"));
    }
    Ok(())
}

fn authorization<T>(request: &Request<T>) -> Option<&str> {
    request.metadata().get("authorization")?.to_str().ok()
}

/// Whether the `Authorization` header of a client at `from` names one of `accounts`.
pub(crate) fn is_listed(accounts: &str, header: &str, from: SocketAddr) -> bool {
    parse_basic(header)
        .is_some_and(|(user, password)| decide(accounts, &user, &password, Some(from)).is_ok())
}

/// The user and password in the value of an `authorization` header.
pub fn parse_basic(header: &str) -> Option<(String, String)> {
    let (scheme, encoded) = header.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") || encoded.len() > 1024 {
        return None;
    }
    let decoded = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (user, password) = decoded.split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}

/// Compares `password` with `stored`, which is clear text, or `*` and 40 hex digits of
/// SHA1(SHA1(password)). The time taken does not depend on where the first difference is.
fn matches(stored: &str, password: &str) -> bool {
    let given = match stored.strip_prefix('*') {
        Some(digits) if digits.len() == 40 && digits.bytes().all(|b| b.is_ascii_hexdigit()) => {
            let twice = Sha1::digest(Sha1::digest(password.as_bytes()));
            let hex = HEXUPPER.encode(&twice);
            return equal(hex.as_bytes(), digits.to_ascii_uppercase().as_bytes());
        }
        // Other hashes take too long to check for each call.
        _ if is_hash(stored.as_bytes()) => return false,
        _ => password,
    };
    equal(given.as_bytes(), stored.as_bytes())
}

fn equal(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len()
        && a.iter()
            .zip(b)
            .fold(0, |difference, (x, y)| difference | (x ^ y))
            == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accounts_are_checked() {
        let local = Some("127.3.4.5:1".parse().unwrap());
        let remote = Some("10.0.0.7:1".parse().unwrap());
        let accounts = "admin:admin;ops:*2470C0C06DEE42FD1618BB99005ADCA2EC9D1E19";
        for (user, password, from, expected) in [
            ("admin", "admin", local, None),
            (
                "admin",
                "admin",
                remote,
                Some("User 'admin' can only connect locally"),
            ),
            (
                "admin",
                "wrong",
                remote,
                Some("User 'admin' can only connect locally"),
            ),
            (
                "admin",
                "admin",
                None,
                Some("User 'admin' can only connect locally"),
            ),
            (
                "stats",
                "stats",
                remote,
                Some("User 'stats' can only connect locally"),
            ),
            ("ops", "password", remote, None),
            (
                "ops",
                "*2470C0C06DEE42FD1618BB99005ADCA2EC9D1E19",
                local,
                Some("wrong user or password"),
            ),
            ("admin", "Admin", local, Some("wrong user or password")),
            ("nobody", "", local, Some("wrong user or password")),
        ] {
            let answer = decide(accounts, user, password, from)
                .err()
                .map(|status| status.message().to_owned());
            assert_eq!(answer.as_deref(), expected, "{user} {password}");
        }
    }

    #[test]
    fn the_header_is_parsed_and_its_absence_explained() {
        assert_eq!(
            parse_basic("Basic YWRtaW46YTpi"),
            Some(("admin".into(), "a:b".into()))
        );
        for header in [
            "Bearer YWRtaW46YWRtaW4=",
            "Basic ???",
            "Basic",
            "Basic YWRtaW4=",
        ] {
            assert_eq!(parse_basic(header), None, "{header}");
        }
        let credentials = Credentials::new(|_| "admin:admin".into());
        let error = credentials
            .check(&Request::new(()), Right::Read)
            .unwrap_err();
        assert_eq!(error.code(), tonic::Code::Unauthenticated);
    }
}
