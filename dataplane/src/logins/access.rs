//! Decides who may try a password: checks each user's `use_ssl`, networks and certificate identity,
//! and blocks addresses that have failed too often.
//!
//! A client that fails a user's conditions is treated as one that names no user. It learns neither
//! that the user exists nor whether its password is right; the reason goes to the log.

use quorumsql_config::access::AccessError;
use quorumsql_config::tls::NoIdentity;
use quorumsql_config::{Protocol, User};
use quorumsql_io::Link;

use crate::logins::{Account, Unavailable, WorkerLogins};

/// Whether a screened account needs no password, because the client's certificate has proved its
/// identity.
pub(crate) fn is_enough(account: &Account) -> bool {
    let user = &account.user;
    let has_password = !user.password.is_empty() || user.additional_password.is_some();
    // A certificate for the `*` row does not prove a name, so such users need a password.
    account.exists && account.lookup.is_none() && user.access.has_identity() && !has_password
}

/// Whether the client on `link`, which logs in as `name`, meets the conditions of `user`. Logs the
/// reason if not.
///
/// # Errors
/// The node cannot verify any certificate, and the user needs one.
pub(crate) fn admits(
    logins: &WorkerLogins,
    protocol: Protocol,
    link: &Link,
    name: &str,
    user: &User,
) -> Result<bool, Unavailable> {
    let identify = || {
        let config = logins.worker.config();
        let tls = config.side(protocol).client_tls.as_ref();
        let authorities = tls.and_then(|tls| tls.authorities());
        let chain = link.tls().and_then(|tls| tls.peer_certificates());
        authorities
            .ok_or(NoIdentity::NoAuthority)?
            .identify(chain.unwrap_or_default())
    };
    let has_tls = link.tls().is_some();
    // PostgreSQL's drivers have no TLS on a Unix socket, so naming the socket beside `use_ssl` can
    // only mean an exception. A certificate that stands in for the password is never waived.
    let has_password = !user.password.is_empty() && !user.access.has_identity();
    let is_exempt = protocol == Protocol::Pgsql
        && link.peer_addr().ip().is_none()
        && user.require_tls
        && user.access.names_unix_socket()
        && (has_password || !user.access.needs_certificate());
    let checked = if is_exempt {
        Ok(())
    } else if user.require_tls && !has_tls {
        Err(AccessError::NoTls)
    } else {
        user.access.check(link.peer_addr().ip(), identify)
    };
    let Err(unmet) = checked else {
        return Ok(true);
    };
    let reason = format!("user '{name}': {unmet}");
    logins.refusals.log(&link.peer_addr().host(), &reason);
    match unmet {
        AccessError::NoIdentity(why) if has_tls && why.is_node_failure() => Err(Unavailable),
        _ => Ok(false),
    }
}

/// The error text for the client on `link` if its address is blocked.
pub(crate) fn blocked(logins: &WorkerLogins, protocol: Protocol, link: &Link) -> Option<String> {
    let address = link.peer_addr().ip()?;
    let left = logins.hosts[protocol.index()].blocked_for(address)?;
    logins.worker.stats(protocol).denied_host.add(1);
    let name = match protocol {
        Protocol::Mysql => "MYSQL",
        Protocol::Pgsql => "PGSQL",
    };
    Some(format!(
        "Host '{address}' is blocked because of many failed logins; try again in {} s, or \
         unblock with PROXYSQL FLUSH {name} CLIENT HOSTS",
        left.as_millis().div_ceil(1000)
    ))
}

/// Counts a refused name or password against the client's address, unless the node is at fault.
pub(crate) fn note_failure(logins: &WorkerLogins, protocol: Protocol, link: &Link, name: &str) {
    if let Some(address) = link.peer_addr().ip()
        && !logins.lacks_password(protocol, name)
    {
        logins.hosts[protocol.index()].note_failure(address);
    }
}

/// Forgets the failures of the client's address.
pub(crate) fn note_success(logins: &WorkerLogins, protocol: Protocol, link: &Link) {
    if let Some(address) = link.peer_addr().ip() {
        logins.hosts[protocol.index()].note_success(address);
    }
}
