//! Handles the settings in a standby's own `primary_conninfo`, which the executor keeps when it
//! takes the standby over. A promotion empties `primary_conninfo`, and a former primary never had
//! the settings, so they are reported until `replication_options` has them.

use quorumsql_config::Protocol;
use quorumsql_topology::promotion::{
    Lack, ReplicationOption, check_replication_options, parse_conninfo, replication_options,
};

use super::settings::{TIMEOUTS, pair};
use crate::error::ExecutorError;
use crate::lack::{blocking, unlisted_settings};

/// The keywords for the source and the account, which the executor sets.
const REPLACED: &str = "application_name dbname fallback_application_name host hostaddr \
    load_balance_hosts passfile password port replication target_session_attrs user";

/// The defaults of libpq, which `pg_basebackup -R` writes out. Some defaults depend on the build.
const DEFAULTS: &str = "channel_binding=prefer channel_binding=disable gssdelegation=0 \
    gssencmode=prefer gssencmode=disable gsslib=gssapi krbsrvname=postgres \
    ssl_min_protocol_version=TLSv1.2 sslcertmode=allow sslcompression=0 sslmode=prefer \
    sslnegotiation=postgres sslsni=1";

/// The settings of `conninfo` that are neither replaced nor defaults. Of a repeated keyword, libpq
/// takes the last.
fn own_settings(conninfo: &str) -> Vec<ReplicationOption> {
    let mut settings: Vec<ReplicationOption> = Vec::new();
    for setting in parse_conninfo(conninfo).unwrap_or_default() {
        settings.retain(|earlier| earlier.name != setting.name);
        settings.push(setting);
    }
    settings.retain(|ReplicationOption { name, value, .. }| {
        let is_default = |pair: &str| pair.split_once('=') == Some((name, value));
        !value.is_empty()
            && !REPLACED.split(' ').any(|replaced| replaced == name)
            && !DEFAULTS.split(' ').any(is_default)
            && !TIMEOUTS.contains(&(name.as_str(), value.as_str()))
    });
    settings
}

fn text<'a>(settings: impl IntoIterator<Item = &'a ReplicationOption>) -> String {
    let pairs = settings
        .into_iter()
        .map(|option| pair((&option.name, &option.value)));
    pairs.collect::<Vec<_>>().join(" ")
}

/// The domain's `options`, followed by the settings of `conninfo` that `options` does not name.
pub(super) fn with_kept(options: &str, conninfo: &str) -> Result<String, ExecutorError> {
    let mut all =
        replication_options(Protocol::Pgsql, options).map_err(ExecutorError::InvalidOptions)?;
    let mut kept = own_settings(conninfo);
    kept.retain(|own| all.iter().all(|listed| listed.name != own.name));
    if kept.is_empty() {
        return Ok(options.into());
    }
    all.extend(kept);
    Ok(text(&all))
}

/// The settings of `conninfo` that the domain's `options` lack or contradict. A setting that cannot
/// be kept is a blocking lack, so that the executor leaves the standby alone. The value of such a
/// setting may be a secret, and is not shown.
pub(super) fn unlisted(conninfo: &str, options: &str) -> Option<Lack> {
    let is_uri = ["postgres://", "postgresql://"].map(|scheme| conninfo.starts_with(scheme));
    if is_uri.contains(&true) && conninfo.contains('?') {
        return Some(blocking(
            "its primary_conninfo is a URI with parameters, which automatic failover would drop",
            "write primary_conninfo as keyword=value pairs, and reload",
        ));
    }
    let mut own = own_settings(conninfo);
    let is_foreign = |option: &&ReplicationOption| {
        check_replication_options(Protocol::Pgsql, &pair((&option.name, ""))).is_err()
    };
    if let Some(ReplicationOption { name, .. }) = own.iter().find(is_foreign) {
        return Some(blocking(
            format!("its primary_conninfo has {name}, which automatic failover would drop"),
            format!("remove {name} from primary_conninfo, and reload"),
        ));
    }
    let listed = replication_options(Protocol::Pgsql, options).ok()?;
    own.retain(|setting| !listed.contains(setting));
    unlisted_settings(&text(&own))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FROM_BASEBACKUP: &str = "user=r passfile='/p' channel_binding=prefer host=a port=5432 \
        sslmode=prefer sslnegotiation=postgres sslcompression=0 sslcertmode=allow sslsni=1 \
        ssl_min_protocol_version=TLSv1.2 gssencmode=prefer krbsrvname=postgres gssdelegation=0 \
        target_session_attrs=any load_balance_hosts=disable";

    #[test]
    fn own_settings_are_kept_and_named_until_the_domain_has_them() {
        assert_eq!(unlisted(FROM_BASEBACKUP, ""), None);
        let conninfo = format!("{FROM_BASEBACKUP} sslmode=verify-full sslrootcert='/a b'");
        let own = "sslmode='verify-full' sslrootcert='/a b'";
        assert_eq!(with_kept("", &conninfo).unwrap(), own);
        let lack = unlisted(&conninfo, "").unwrap();
        assert!(lack.remedy.to_string().contains(own) && !lack.blocks());
        assert_eq!(unlisted(&conninfo, own), None);

        let weaker = "sslmode='require' sslrootcert='/a b'";
        assert_eq!(with_kept("sslmode=require", &conninfo).unwrap(), weaker);
        let lack = unlisted(&conninfo, weaker).unwrap();
        assert!(lack.problem.contains("verify-full"));
    }

    #[test]
    fn a_setting_that_cannot_be_kept_blocks_and_stays_secret() {
        for conninfo in [
            "host=a sslpassword=secret",
            "service=secret",
            "postgresql://r:secret@a/?sslmode=verify-full",
        ] {
            let lack = unlisted(conninfo, "").unwrap();
            assert!(lack.blocks() && !format!("{lack:?}").contains("secret"));
        }
    }
}
