//! Warns of TLS and socket settings that protect less than an operator may think.

use quorumsql_config::{Protocol, TlsMode};

use crate::source::Committed;
use crate::variable_map::prefix;
use crate::variables;

/// The TLS and socket warnings for a LOAD. `loaded` tells whether the LOAD included a module such
/// as `mysql SERVERS`.
pub(crate) fn after_load(
    committed: &Committed,
    protocol: Protocol,
    loaded: impl Fn(&str) -> bool,
) -> Vec<String> {
    let loaded = |module| loaded(&format!("{} {module}", prefix(protocol)));
    let mut warnings = Vec::new();
    if loaded("VARIABLES") {
        warnings.extend(keepalive_off(committed, protocol));
        warnings.extend(limit_without_cache(committed, protocol));
    }
    if loaded("VARIABLES") || loaded("USERS") {
        warnings.extend(identity_without_authority(committed, protocol));
    }
    if loaded("VARIABLES") || loaded("SERVERS") {
        warnings.extend(weak_params(committed, protocol));
    }
    warnings
}

/// Warns if TCP keepalive is off. Each node that starts with this setting also logs the warning.
pub(crate) fn keepalive_off(committed: &Committed, protocol: Protocol) -> Option<String> {
    let from = committed.variables.of(protocol);
    (!from.flag("use_tcp_keepalive", true)).then(|| {
        format!(
            "{}-use_tcp_keepalive is false: a load balancer or firewall may drop idle connections \
             unnoticed, and a client that vanishes keeps its transaction until a timeout ends it",
            prefix(protocol)
        )
    })
}

fn limit_without_cache(committed: &Committed, protocol: Protocol) -> Option<String> {
    let from = committed.variables.of(protocol);
    let name = prefix(protocol);
    let is_set = |variable| from.number(variable, 0_u32) > 0;
    (is_set("client_host_error_counts") && !is_set("client_host_cache_size")).then(|| {
        format!(
            "{name}-client_host_error_counts blocks nobody while {name}-client_host_cache_size is 0"
        )
    })
}

fn identity_without_authority(committed: &Committed, protocol: Protocol) -> Option<String> {
    let from = committed.variables.of(protocol);
    let name = prefix(protocol);
    if variables::offers_tls(&from) && crate::tls::clients::files(&from).is_some() {
        return None;
    }
    let users = committed.side(protocol).users.values();
    let users = users.filter(|user| user.access.needs_certificate());
    Some(format!(
        "{name}_users ({}): a user with require_x509 or a spiffe_id cannot log in until \
         {name}-ssl_c2p_ca is set and {name}-have_ssl is true",
        users.map(|user| &user.name).min()?
    ))
}

fn weak_params(committed: &Committed, protocol: Protocol) -> Vec<String> {
    let from = committed.variables.of(protocol);
    let name = prefix(protocol);
    let servers = &committed.side(protocol).servers;
    let mode = variables::explicit_mode(&from);
    let has_common_authority = variables::server_files(&from).names_authority();
    let has_default = servers
        .attributes
        .values()
        .any(|row| row.servers_defaults.use_ssl);
    let mut warnings = Vec::new();
    for (address, users) in &servers.ssl_params {
        let mut rows = servers.rows.iter().filter(|row| row.address == *address);
        let has_authority = |wanted| users.values().any(|row| row.names_authority() == wanted);
        let warning = if !rows.any(|row| row.use_ssl || has_default) {
            format!(
                "has no effect: no row of {name}_servers has this hostname and port with use_ssl = 1"
            )
        } else if mode.is_none() && has_common_authority && has_authority(false) {
            format!(
                "has a row without ssl_ca, which verifies nothing: {name}-ssl_p2s_ca does not apply to it"
            )
        } else if matches!(
            mode,
            Some(TlsMode::Disable | TlsMode::Prefer | TlsMode::Require)
        ) && has_authority(true)
        {
            format!("has an ssl_ca that is not used, because {name}-ssl_p2s_mode verifies nothing")
        } else {
            continue;
        };
        warnings.push(format!("{name}_servers_ssl_params ({address}) {warning}"));
    }
    warnings
}
