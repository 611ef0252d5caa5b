//! Decides whether one MySQL or MariaDB server could follow another.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Instant;

use quorumsql_replication::mysql::{Dialect, Mysql, by_name, default_tls, parse_version};
use quorumsql_replication::{ExecutorError, Row, Server as _};
use quorumsql_topology::promotion::{Harm, Obstacle};

use crate::parity::Settings;
use crate::profile::{Database, Epoch, Pair, Profile, Profiled, is_in_network};

const VARIABLES: &str = "'binlog_format', 'have_ssl', 'lower_case_table_names', \
    'require_secure_transport', 'server_id', 'tls_version', 'version'";

/// The uptime, and the counts of the statements that change accounts, replicated ones included.
const STATUS: &str = "SHOW GLOBAL STATUS WHERE Variable_name IN ('Uptime', 'Com_alter_user', \
    'Com_create_user', 'Com_drop_user', 'Com_grant', 'Com_rename_user', 'Com_revoke', 'Com_set_password')";

const ACCOUNT: &str = "SELECT CURRENT_USER() AS account";

const TLS_OPTION: &str = "SOURCE_SSL";
const VERIFY_OPTION: &str = "SOURCE_SSL_VERIFY_SERVER_CERT";

/// The settings and the version of a server, and the executor's account there.
pub(crate) struct Facts {
    dialect: Dialect,
    variables: Row,
    /// `user@host`. The executor may not list the other accounts with its name.
    account: String,
    /// Whether the replica's connection has TLS; `None` without a source.
    replicates_with_tls: Option<bool>,
    /// Whether that connection verifies the source's certificate.
    verifies_source: Option<bool>,
}

impl Profiled for Mysql {
    type Facts = Facts;

    async fn profile(
        &mut self,
        _: Option<&Profile<Facts>>,
    ) -> Result<Profile<Facts>, ExecutorError> {
        let asked_at = Instant::now();
        let status = by_name(&self.connection().rows(STATUS).await?, "value");
        let counts: Vec<_> = status
            .iter()
            .filter(|(name, _)| *name != "uptime")
            .map(|(_, count)| count)
            .collect();
        let epoch = Epoch::new(counts.join(" "), status.number("uptime")?, asked_at);

        let identity = self.connection().row(ACCOUNT).await?;
        let channel = self.replica_status().await?;
        let channel_has = |column| channel.as_ref().map(|channel| channel.is_on(column));
        let sql = format!("SHOW GLOBAL VARIABLES WHERE Variable_name IN ({VARIABLES})");
        let facts = Facts {
            dialect: self.dialect(),
            variables: by_name(&self.connection().rows(&sql).await?, "value"),
            account: identity.text("account").into(),
            replicates_with_tls: channel_has("source_ssl_allowed"),
            verifies_source: channel_has("source_ssl_verify_server_cert"),
        };
        let settings = Settings::of_mysql(self.connection()).await?;
        Ok(Profile {
            epoch,
            settings,
            facts,
        })
    }

    async fn databases(
        &mut self,
        _: &str,
        _: &[String],
    ) -> Result<Option<Vec<Database>>, ExecutorError> {
        Ok(None)
    }

    fn judge(pair: &mut Pair<'_, Facts>) {
        judge_settings(pair);
        judge_tls(pair);
        judge_version(pair);
        judge_account(pair);
    }
}

impl Facts {
    fn version(&self) -> &str {
        self.variables.text("version")
    }

    /// The first two numbers of the version, such as 8.4.
    fn release_series(&self) -> [u32; 2] {
        let [major, minor, _] = parse_version(self.version());
        [major, minor]
    }

    fn logs_statements(&self) -> bool {
        self.variables.text("binlog_format") == "STATEMENT"
    }

    /// MySQL 8.4 has removed `have_ssl`, and an empty `tls_version` turns TLS off (manual,
    /// "Encrypted Connection TLS Protocols and Ciphers").
    fn offers_tls(&self) -> bool {
        let is_disabled = self
            .variables
            .get("have_ssl")
            .is_some_and(|value| value != "YES");
        !is_disabled && self.variables.get("tls_version") != Some("")
    }

    /// Whether a replica's connection has this switch on without `replication_options`.
    fn has_by_default(&self, option: &str) -> bool {
        default_tls(self.dialect, parse_version(self.version())).contains(&option)
    }
}

fn judge_settings(pair: &mut Pair<'_, Facts>) {
    let candidate = pair.candidate;
    let follower = pair.follower;
    let id = follower.facts.variables.text("server_id");
    if id == candidate.facts.variables.text("server_id") {
        pair.cannot_follow(
            follower.address,
            &format!("two servers have the server_id {id}"),
            "give it a server_id of its own in the option file, and restart",
        );
    }
    let [own, wanted] =
        [follower, candidate].map(|member| member.facts.variables.text("lower_case_table_names"));
    if own != wanted {
        pair.fitness.obstacles.push(Obstacle {
cause: Harm::Endangers(follower.address.clone()),
server: follower.address.clone(),
problem: format!("its lower_case_table_names is {own}, but {wanted} on {}, so a change can miss its table", candidate.address),
remedy: "rebuild the replica with the primary's value".into(),
});
    }
    // MySQL stops at a row event with ER_BINLOG_ROW_INJECTION_AND_STMT_MODE.
    let refuses_rows = follower.facts.dialect == Dialect::Mysql && follower.facts.logs_statements();
    if refuses_rows && !candidate.facts.logs_statements() {
        pair.cannot_follow(
            follower.address,
            "its binlog_format is STATEMENT, which cannot log rows",
            "put binlog_format = ROW into the option file, and restart",
        );
    }
}

fn judge_tls(pair: &mut Pair<'_, Facts>) {
    let candidate = pair.candidate;
    let follower = pair.follower;
    if !follower_uses_tls(pair) {
        if candidate.facts.variables.is_on("require_secure_transport") {
            pair.cannot_follow(
                candidate.address,
                "require_secure_transport is ON",
                "put SOURCE_SSL=1 into failover_domains.replication_options, and LOAD FAILOVER TO RUNTIME",
            );
        }
        return;
    }

    let lacks_tls = !candidate.facts.offers_tls();
    let verifies =
        switch(pair, VERIFY_OPTION) == Some(true) || pair.option("SOURCE_SSL_CA").is_some();
    if lacks_tls && follower.facts.dialect == Dialect::Mysql {
        pair.cannot_follow(
            candidate.address,
            "it offers no TLS",
            "turn TLS on in the option file, and restart",
        );
    } else if lacks_tls && follower_verifies_by_default(pair) {
        // A server without a source hides its settings, so this is only a warning.
        pair.fitness.obstacles.push(Obstacle {
            cause: Harm::Endangers(follower.address.clone()),
            server: candidate.address.clone(),
            problem: format!("it offers no TLS, which {} requires of a source by default", follower.address),
            remedy: "set up TLS, or put SOURCE_SSL=0 into failover_domains.replication_options, and LOAD FAILOVER TO RUNTIME".into(),
        });
    } else if verifies {
        pair.unverified(
            "the servers' certificates",
            "only a replica can verify them",
        );
    }
}

/// The value of a switch in `replication_options`, if the switch is listed.
fn switch(pair: &Pair<'_, Facts>, name: &str) -> Option<bool> {
    pair.option(name).map(|value| value != "0")
}

/// Whether the follower would ask the candidate for TLS.
fn follower_uses_tls(pair: &Pair<'_, Facts>) -> bool {
    let follower = pair.follower.facts;
    // The executor turns TLS on for MySQL, and leaves a MariaDB replica its own choice.
    let own_choice = match follower.dialect {
        Dialect::Mysql => None,
        Dialect::Mariadb => follower.replicates_with_tls,
    };
    let chosen = switch(pair, TLS_OPTION).or(own_choice);
    chosen.unwrap_or_else(|| follower.has_by_default(TLS_OPTION))
}

/// MariaDB verifies its source from 11.4 on, and then does not fall back to plain text (manual,
/// "CHANGE MASTER TO").
fn follower_verifies_by_default(pair: &Pair<'_, Facts>) -> bool {
    let follower = pair.follower.facts;
    let chosen = switch(pair, VERIFY_OPTION).or(follower.verifies_source);
    follower.has_by_default(VERIFY_OPTION) && chosen != Some(false)
}

/// Replication to an older release series mostly works, and an upgrade by switchover relies on that.
fn judge_version(pair: &mut Pair<'_, Facts>) {
    let candidate = pair.candidate;
    let follower = pair.follower;
    if follower.facts.release_series() < candidate.facts.release_series() {
        pair.fitness.obstacles.push(Obstacle {
            cause: Harm::Endangers(follower.address.clone()),
            server: follower.address.clone(),
            problem: format!(
                "its version {} is older than {}, so its replication from {} could stop",
                follower.facts.version(),
                candidate.facts.version(),
                candidate.address
            ),
            remedy: "upgrade it: replicas first, and the primary after a switchover".into(),
        });
    }
}

/// The follower logs in with the executor's name, but perhaps as an account for another host.
fn judge_account(pair: &mut Pair<'_, Facts>) {
    let candidate = pair.candidate;
    let account = &candidate.facts.account;
    let host = account.rsplit('@').next().unwrap_or_default();
    let is_covered = host == "%" || pair.follower_ip.is_some_and(|ip| covers(host, ip));
    if !is_covered {
        let login = format!(
            "the login of {} on {}",
            pair.follower.address, candidate.address
        );
        pair.unverified(
            &login,
            &format!("the failover user sees only the account {account}"),
        );
    }
}

/// Whether an account's `host` is known to match `address` (manual, "Specifying Account Names").
fn covers(host: &str, address: IpAddr) -> bool {
    if let Some((network, mask)) = parse_network(host) {
        return is_in_network(address, network, mask.into());
    }
    if let Some(prefix) = host.strip_suffix('%') {
        return address.to_string().starts_with(prefix);
    }
    match host {
        "localhost" => address.is_loopback(),
        _ => host == address.to_string(),
    }
}

/// Parses `10.0.0.0/255.255.0.0` and `10.0.0.0/16` into the network and its mask.
fn parse_network(host: &str) -> Option<(IpAddr, Ipv4Addr)> {
    let (network, mask) = host.split_once('/')?;
    let mask = match mask.parse::<u32>() {
        Ok(bits) => Ipv4Addr::from(!u32::MAX.unbounded_shr(bits)),
        Err(_) => mask.parse().ok()?,
    };
    Some((network.parse().ok()?, mask))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorumsql_config::ServerAddress;
    use quorumsql_topology::promotion::Fitness;

    use super::*;
    use crate::profile::Member;

    #[test]
    fn hosts_match_by_address_prefix_and_network() {
        let matches = |host| covers(host, [10, 0, 1, 2].into());
        assert!(
            [
                "10.0.1.2",
                "10.0.%",
                "10.0.0.0/16",
                "10.0.1.0/255.255.255.0"
            ]
            .into_iter()
            .all(matches)
        );
        assert!(
            !["10.0.1.20", "10.1.%", "10.0.0.0/24", "localhost", "db%"]
                .into_iter()
                .any(matches)
        );
    }

    #[test]
    fn a_candidate_is_judged_by_its_settings_and_its_release_series() {
        let server = ServerAddress {
            host: "db".into(),
            port: 1,
        };
        let facts = |id, setting| Facts {
            dialect: Dialect::Mysql,
            variables: Row::from_iter([("server_id", id), ("version", "8.0.30"), setting]),
            account: "executor@%".into(),
            replicates_with_tls: None,
            verifies_source: None,
        };
        for (setting, expected) in [
            (("version", "8.0.40"), None),
            (("version", "8.4.0"), Some(Harm::Endangers(server.clone()))),
            (("server_id", "2"), Some(Harm::Strands(server.clone()))),
            (
                ("have_ssl", "DISABLED"),
                Some(Harm::Strands(server.clone())),
            ),
            (("require_secure_transport", "ON"), None),
        ] {
            let mut fitness = Fitness::default();
            Mysql::judge(&mut Pair {
                candidate: Member {
                    address: &server,
                    facts: &facts("1", setting),
                },
                follower: Member {
                    address: &server,
                    facts: &facts("2", ("binlog_format", "ROW")),
                },
                profiles: &BTreeMap::new(),
                follower_ip: None,
                options: &[],
                fitness: &mut fitness,
            });
            assert_eq!(
                fitness.obstacles.pop().map(|obstacle| obstacle.cause),
                expected,
                "{setting:?}"
            );
        }
    }
}
