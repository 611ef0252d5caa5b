//! Variables and users' attributes that quorumsql does not have. ProxySQL stores every variable,
//! even those that nobody has set, operators keep notes in attributes, and each release adds some
//! of both. So an unknown name stops an import only if ignoring it may admit somebody whom ProxySQL
//! refuses.

use std::collections::BTreeMap;

use quorumsql_store::tables::{Schema, UserAttribute};

use super::text;
use crate::import::FindingClass::{Ignored, NotSupported};
use crate::import::Import;
use crate::{Row, spelling};

/// Parts of a name that point to logins, encryption or filters. `_` also matches either end of the
/// name.
const ACCESS_MARKS: &str = "\
    auth passw passthrough credential secret _token_ login lockout _locked ldap kerberos gssapi \
    _pam_ _iam_ oidc jwt sasl scram spiffe _mfa_ _otp_ \
    x509 issuer subject fingerprint valid_until _expires_ \
    _ssl tls _cert _ca_ _crl cipher encrypt secur verif trust fips \
    access _acl allow deny denied _block_ blocked blocklist _ban_ banned blacklist whitelist \
    firewall _sqli_ injection anomaly_enabled restrict require enforce reject refuse forbid permi \
    privilege grant cidr networks _hosts_ _ip_ _ips_ _users_ username read_only readonly local_only";

/// ProxySQL's defaults of the variables with such a name, without their prefix.
const DEFAULTS: [(&str, &str); 16] = [
    ("anomaly_auto_block", "true"),
    ("anomaly_enabled", "false"),
    ("caching_sha2_password_auto_generate_rsa_keys", "true"),
    (
        "caching_sha2_password_private_key_path",
        "proxysql-caching-sha2-private-key.pem",
    ),
    (
        "caching_sha2_password_public_key_path",
        "proxysql-caching-sha2-public-key.pem",
    ),
    ("hash_passwords", "true"),
    ("passthrough_auth_cache_ttl_s", "0"),
    ("passthrough_auth_empty_password", "true"),
    ("passthrough_auth_failure_map_cap", "100000"),
    ("passthrough_auth_failure_window_s", "60"),
    ("passthrough_auth_max_failures_per_ip", "10"),
    ("passthrough_auth_max_failures_per_user", "3"),
    ("passthrough_auth_max_inflight_probes", "100"),
    ("passthrough_auth_require_tls", "true"),
    ("passthrough_auth_unknown_users", "false"),
    ("passthrough_default_hg", "0"),
];

/// Adds the finding for a variable that is left out. The value may be a secret, and is not shown.
pub(super) fn report(import: &mut Import, name: &str, value: &str) {
    let lowercase = name.to_ascii_lowercase();
    // The schema describes the variables of listeners that a node lacks, such as ClickHouse's.
    let is_of_absent_listener = Schema::newest().variable(&lowercase).is_some();
    if !is_of_absent_listener && may_restrict_access(name) && !is_default(&lowercase, value) {
        import.report(
            NotSupported,
            name,
            "no such variable here, and its value may restrict access",
        );
    } else {
        import.report(Ignored, name, "no such variable here");
    }
}

/// Adds a finding for each unknown key in the `attributes` of `users`, the rows of `table`.
pub(super) fn report_attributes(import: &mut Import, table: &str, users: &[Row]) {
    let mut users_by_key = BTreeMap::<String, Vec<&str>>::new();
    for user in users {
        let attributes = serde_json::from_str(text(user, "attributes")).unwrap_or_default();
        for key in UserAttribute::unknown_keys(&attributes) {
            let names = users_by_key.entry(key.to_owned()).or_default();
            names.push(text(user, "username"));
        }
    }
    for (key, names) in users_by_key {
        let mut finding = format!("the attribute {key:?} of user {}", names[0]);
        if names.len() > 1 {
            finding += &format!(" and {} more", names.len() - 1);
        }
        finding += " has no effect here";
        if may_restrict_access(&key) {
            import.report(NotSupported, table, finding + ", and may restrict access");
        } else {
            import.report(Ignored, table, finding);
        }
    }
}

fn may_restrict_access(name: &str) -> bool {
    let words = format!("_{}_", name.to_ascii_lowercase().replace('-', "_"));
    ACCESS_MARKS.split(' ').any(|mark| words.contains(mark))
}

fn is_default(name: &str, value: &str) -> bool {
    let bare = name.split_once('-').map_or(name, |(_, bare)| bare);
    match DEFAULTS.iter().find(|(listed, _)| *listed == bare) {
        Some((_, default)) => spelling::number(default) == spelling::number(value),
        // ProxySQL's two forms of a text that is not set.
        None => matches!(value, "" | "(null)"),
    }
}
