//! `ctl import pxc-handler FILE`: converts the configuration of pxc_scheduler_handler into admin
//! SQL that creates a Galera domain.
//!
//! The file names only hostgroups, so the generated statements read the servers from
//! `mysql_servers`.

mod settings;

use std::path::Path;

use anyhow::Context as _;
use quorumsql_host::{toml_file, user_file};

use self::settings::HandlerSettings;

/// Columns of `mysql_servers` that the handler copies from its configuration hostgroups.
const ATTRIBUTES: [&str; 8] = [
    "gtid_port",
    "weight",
    "compression",
    "max_connections",
    "max_replication_lag",
    "use_ssl",
    "max_latency_ms",
    "comment",
];

/// Returns the admin SQL, with a comment on each difference from the handler's behaviour.
pub(super) fn import(file: &Path) -> anyhow::Result<String> {
    let text = user_file::read(file, toml_file::MAX_BYTES)
        .with_context(|| format!("cannot read {}", file.display()))?;
    Ok(script(
        &HandlerSettings::parse(&text).with_context(|| file.display().to_string())?,
    ))
}

fn script(settings: &HandlerSettings) -> String {
    let head = "-- Nothing is changed yet. Stop pxc_scheduler_handler, read this, then run it on the MySQL admin port of any node.\n";
    let load = "-- The first decision gives the writer role to the best candidate, which need not be the handler's present writer.
LOAD MYSQL VARIABLES TO RUNTIME; LOAD FAILOVER TO RUNTIME; LOAD MYSQL SERVERS TO RUNTIME;
SAVE MYSQL VARIABLES TO DISK; SAVE FAILOVER TO DISK; SAVE MYSQL SERVERS TO DISK;
";
    [
        head,
        &domain(settings),
        &policy(settings),
        &candidates(settings),
        &servers(settings),
        &monitor(settings),
        load,
        &unused(settings),
    ]
    .join("\n")
}

/// Lists the writer and reader hostgroups of `range`, for `IN (…)`.
fn pair(settings: &HandlerSettings, range: u32) -> String {
    format!("{}, {}", range + settings.writer, range + settings.reader)
}

fn domain(settings: &HandlerSettings) -> String {
    let HandlerSettings {
        writer,
        reader,
        maintenance_range,
        max_writers,
        ..
    } = settings;
    let backup = maintenance_range + writer;
    let offline = maintenance_range + reader;
    // The value 2 sends reads to the backup writers but not to the writer.
    let also_reader = if settings.writer_is_also_reader { 1 } else { 2 };
    format!(
        "-- The maintenance hostgroups become those of backup writers and of offline servers.
REPLACE INTO mysql_galera_hostgroups
    (writer_hostgroup, backup_writer_hostgroup, reader_hostgroup, offline_hostgroup, max_writers, writer_is_also_reader, comment)
  VALUES ({writer}, {backup}, {reader}, {offline}, {max_writers}, {also_reader}, 'from pxc_scheduler_handler');
"
    )
}

fn policy(settings: &HandlerSettings) -> String {
    let HandlerSettings {
        writer,
        main_segment,
        ..
    } = settings;
    let retry_down = settings.retry_down.max(1);
    let retry_up = settings.retry_up.max(1);
    // The handler never fails back while it persists the primary's settings.
    let fail_back = u8::from(settings.fail_back && settings.persist_primary_settings == 0);
    let attributes = match settings.persist_primary_settings {
        0 => "own",
        1 => "writer",
        _ => "both",
    };
    let segments = if settings.active_failover == 1 {
        "require"
    } else {
        "prefer"
    };
    format!(
        "-- Changed: retry_down delays soft reasons only (desync, long queue); a server that refuses queries leaves at once.
REPLACE INTO failover_domains (protocol, writer_hostgroup, retry_down, retry_up, fail_back, role_attributes, segment, segment_policy)
  VALUES ('mysql', {writer}, {retry_down}, {retry_up}, {fail_back}, '{attributes}', {main_segment}, '{segments}');
"
    )
}

/// Returns the SQL condition that selects the servers that may write, and an explanation.
fn may_write(settings: &HandlerSettings) -> (String, String) {
    let HandlerSettings {
        writer,
        config_range,
        ..
    } = settings;
    let listed = config_range + writer;
    match settings.active_failover {
        0 => (
            format!("hostgroup_id = {writer} AND status = 'ONLINE'"),
            "activeFailover = 0: only the present writers may write; edit promotion_rule to allow another".into(),
        ),
        _ => (
            format!("hostgroup_id IN ({writer}, {listed})"),
            format!("Only the present writers and the servers of hostgroup {listed} may write"),
        ),
    }
}

fn candidates(settings: &HandlerSettings) -> String {
    let (allowed, why) = may_write(settings);
    let all = [0, settings.config_range, settings.maintenance_range]
        .map(|range| pair(settings, range))
        .join(", ");
    format!(
        "-- {why}.
REPLACE INTO failover_servers (protocol, hostname, port, promotion_rule, comment)
  SELECT 'mysql', hostname, port, 'must_not', 'from pxc_scheduler_handler' FROM mysql_servers WHERE hostgroup_id IN ({all})
  GROUP BY hostname, port HAVING NOT max({allowed});
"
    )
}

fn servers(settings: &HandlerSettings) -> String {
    let HandlerSettings {
        config_range,
        maintenance_range,
        ..
    } = *settings;
    let [live, listed, parked] =
        [0, config_range, maintenance_range].map(|range| pair(settings, range));
    let columns = ATTRIBUTES.join(", ");
    let new_values = ATTRIBUTES
        .map(|column| format!("excluded.{column}"))
        .join(", ");
    let offline_soft = if settings.respect_manual_offline_soft {
        "-- To decide: rows that are OFFLINE_SOFT stay so. Set those ONLINE that the handler has set, not you.".to_owned()
    } else {
        format!(
            "-- Changed: from now on OFFLINE_SOFT is set and taken back by you alone.
UPDATE mysql_servers SET status = 'ONLINE' WHERE status = 'OFFLINE_SOFT' AND hostgroup_id IN ({live});"
        )
    };
    format!(
        "-- Parked servers return, and all get their weights from hostgroups {listed}, which are not used afterwards and may be deleted.
-- Changed: a backup writer serves reads even if it is not listed as a reader.
UPDATE OR IGNORE mysql_servers SET hostgroup_id = hostgroup_id - {maintenance_range} WHERE hostgroup_id IN ({parked});
DELETE FROM mysql_servers WHERE hostgroup_id IN ({parked});
INSERT INTO mysql_servers (hostgroup_id, hostname, port, status, {columns})
  SELECT hostgroup_id - {config_range}, hostname, port, status, {columns}
  FROM mysql_servers WHERE hostgroup_id IN ({listed})
  ON CONFLICT DO UPDATE SET ({columns})
    = ({new_values});
{offline_soft}
"
    )
}

fn monitor(settings: &HandlerSettings) -> String {
    let given = [
        ("interval", settings.interval_ms),
        ("timeout", settings.check_timeout_ms),
    ]
    .into_iter()
    .filter(|(_, ms)| *ms > 0);
    given
        .map(|(name, ms)| {
            format!(
                "SET mysql-monitor_galera_healthcheck_{name} = {}; -- for all Galera domains\n",
                ms.max(50)
            )
        })
        .collect()
}

fn unused(settings: &HandlerSettings) -> String {
    let line = |key: &String| {
        let name = key.to_lowercase();
        let why = match name.split_once('.').unwrap_or_default() {
            (_, key) if key.starts_with("ssl") => {
                "set mysql-ssl_p2s_ca, mysql-ssl_p2s_cert and mysql-ssl_p2s_key if the servers need TLS"
            }
            (_, key) if key.starts_with("lock") || key.starts_with("cluster") => {
                "the leader holds the lock"
            }
            (_, "pingtimeout") => "every check has its own timeout",
            ("proxysql", "host" | "port" | "user" | "password") | ("global", _) => {
                "it concerns the program itself"
            }
            _ => "UNKNOWN or obsolete: is it misspelt?",
        };
        format!("-- Not imported: {}: {why}\n", key.escape_debug())
    };
    settings.unused.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_setting_reaches_its_column() {
        for (keys, expected) in [
            (
                "activeFailover = 1\nmainSegment = 2\nretryDown = 3",
                "VALUES ('mysql', 100, 3, 1, 0, 'own', 2, 'require')",
            ),
            (
                "activeFailover = 2\nfailBack = true\nretryUp = 12",
                "VALUES ('mysql', 100, 1, 12, 1, 'own', 0, 'prefer')",
            ),
            (
                "singlePrimary = true\nfailBack = true\npersistPrimarySettings = 2",
                "1, 1, 0, 'both',",
            ),
            ("singlePrimary = false\npersistPrimarySettings = 1", "'own'"),
            (
                "activeFailover = 0",
                "HAVING NOT max(hostgroup_id = 100 AND status = 'ONLINE')",
            ),
            (
                "activeFailover = 1\nconfigHgRange = 88000",
                "HAVING NOT max(hostgroup_id IN (100, 88100))",
            ),
            (
                "writerIsAlsoReader = 1\nmaxNumWriters = 2",
                "VALUES (100, 9100, 101, 9101, 2, 1,",
            ),
            (
                "writerIsAlsoReader = 0",
                "VALUES (100, 9100, 101, 9101, 1, 2,",
            ),
            (
                "[Global]\ndaemonInterval = 2000",
                "SET mysql-monitor_galera_healthcheck_interval = 2000;",
            ),
            (
                "[proxysql]\nrespectManualOfflineSoft = true",
                "OFFLINE_SOFT stay so",
            ),
            (
                "[proxysql]\npassword = 'secret'",
                "Not imported: proxysql.password",
            ),
            (
                "\"x\\nDELETE\" = 1",
                "Not imported: pxccluster.x\\nDELETE: UNKNOWN",
            ),
        ] {
            let script = script(
                &HandlerSettings::parse(&format!("[pxccluster]\nhgW = 100\nhgR = 101\n{keys}"))
                    .unwrap(),
            );
            assert!(
                script.contains(expected) && !script.contains("secret"),
                "{keys}:\n{script}"
            );
        }
    }
}
