//! Reads and compares the defaults that decide what a statement does on a server.

use std::collections::BTreeMap;

use quorumsql_config::ServerAddress;
use quorumsql_replication::mysql::parse_version;
use quorumsql_replication::{Connection, ExecutorError, Row};
use quorumsql_topology::promotion::{Harm, Obstacle};
use quorumsql_wire::sql::quote;

/// The list for MySQL and MariaDB; `settings.sql` has PostgreSQL's.
const MYSQL_VARIABLES: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('version', \
    'auto_increment_increment', 'autocommit', 'block_encryption_mode', 'character_set_collations', \
    'character_set_server', 'collation_server', 'default_collation_for_utf8mb4', 'default_week_format', \
    'div_precision_increment', 'explicit_defaults_for_timestamp', 'foreign_key_checks', \
    'group_concat_max_len', 'innodb_snapshot_isolation', 'lc_time_names', 'max_allowed_packet', \
    'max_execution_time', 'max_statement_time', 'sql_mode', 'sql_safe_updates', 'time_zone', \
    'transaction_isolation', 'tx_isolation')";

/// The values that describe a release of MariaDB without these variables.
const FORMER_BEHAVIOUR: [(&str, &str); 2] = [
    ("character_set_collations", ""),
    ("innodb_snapshot_isolation", "OFF"),
];

/// The effect of `time_zone`, which may be `SYSTEM`: a sum over the offsets of two years' weeks.
/// Also what the server has loaded from its host, which no replication carries.
const MYSQL_EFFECTS: &str = "WITH RECURSIVE weeks (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM weeks WHERE n < 105) \
    SELECT CONCAT_WS(' ', MIN(minutes), MAX(minutes), SUM(n * minutes)) AS offsets, \
    @@global.system_time_zone AS host_zone, \
    IF(CONVERT_TZ('2020-01-01', 'UTC', 'Europe/Paris') IS NULL, 'missing', 'loaded') AS zone_tables, \
    (SELECT COALESCE(GROUP_CONCAT(plugin_name ORDER BY plugin_name), '') FROM information_schema.plugins \
    WHERE plugin_status = 'ACTIVE' AND plugin_library IS NOT NULL \
    AND plugin_type IN ('DATA TYPE', 'ENCRYPTION', 'FTPARSER', 'FUNCTION', 'KEYRING', 'STORAGE ENGINE')) AS plugins \
    FROM (SELECT n, TIMESTAMPDIFF(MINUTE, day, CONVERT_TZ(day, '+00:00', @@global.time_zone)) AS minutes \
    FROM (SELECT n, MAKEDATE(YEAR(UTC_DATE()), 7 * n) AS day FROM weeks) AS days) AS samples";

/// The settings that are read from PostgreSQL.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Those that change a statement's result. A replica may be tuned for its own work.
    Results,
    /// Also those that change only speed or logging, for a side that was configured anew.
    Tuning,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Product {
    #[default]
    Pgsql,
    Mysql,
    Mariadb,
}

/// The settings of one server; empty if the server refuses to show them.
#[derive(Default)]
pub struct Settings {
    product: Product,
    /// The first two numbers of the version of MySQL or MariaDB.
    series: [u32; 2],
    /// Setting a character set resets the collation, which the order of the names allows for.
    by_name: BTreeMap<String, Setting>,
}

struct Setting {
    /// The value as a literal, perhaps with an explanation.
    shown: String,
    /// The setting is equal on two servers if this text is.
    effect: String,
    /// False for a tuning setting at its release's default.
    matters: bool,
    /// How another server gets this effect, if no assignment of `shown` does that.
    advice: Option<&'static str>,
}

/// A setting with another effect on two servers.
pub struct Difference<'a> {
    name: &'a str,
    own: &'a Setting,
    wanted: &'a Setting,
}

impl std::fmt::Display for Difference<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { name, own, wanted } = self;
        write!(f, "{name} is {} instead of {}", own.shown, wanted.shown)?;
        if own.shown == wanted.shown {
            f.write_str(", which the other host defines otherwise")?;
        }
        Ok(())
    }
}

impl Setting {
    fn plain(value: &str) -> Self {
        // MySQL refuses a quoted number.
        let is_number = value.starts_with(|first: char| first.is_ascii_digit());
        Self {
            shown: match value.parse::<f64>() {
                Ok(_) if is_number => value.into(),
                _ => quote::string(value),
            },
            effect: value.into(),
            matters: true,
            advice: None,
        }
    }
}

impl Settings {
    /// Reads the settings of a PostgreSQL server.
    pub async fn of_pgsql(
        connection: &mut Connection,
        scope: Scope,
    ) -> Result<Self, ExecutorError> {
        let has_tuning = scope == Scope::Tuning;
        let sql = include_str!("settings.sql").replace("$1", &has_tuning.to_string());
        let setting = |row: &Row| {
            let value = row.text("value");
            let setting = Setting {
                effect: row.get("effect").unwrap_or(value).into(),
                matters: row.is_on("changes_results") || row.is_on("is_customized"),
                ..Setting::plain(value)
            };
            (row.text("name").into(), setting)
        };
        let rows = connection.rows_if_allowed(&sql).await?;
        Ok(Self {
            by_name: rows.iter().map(setting).collect(),
            ..Self::default()
        })
    }

    pub(crate) async fn of_mysql(connection: &mut Connection) -> Result<Self, ExecutorError> {
        let rows = connection.rows(MYSQL_VARIABLES).await?;
        let variables = (rows.iter()).map(|row| (row.text("variable_name"), row.text("value")));
        let effects = connection.rows_if_allowed(MYSQL_EFFECTS).await?;
        Ok(Self::from_variables(&variables.collect(), effects.first()))
    }

    fn from_variables(variables: &Row, effects: Option<&Row>) -> Self {
        let version = variables.text("version");
        let values = FORMER_BEHAVIOUR.into_iter().chain(variables.iter());
        let mut by_name: BTreeMap<_, _> = (values.filter(|(name, _)| *name != "version"))
            .map(|(name, value)| (name.to_owned(), Setting::plain(value)))
            .collect();
        // Without its effect, a time zone cannot be compared.
        let zone = by_name.remove("time_zone");
        if let Some((mut zone, effects)) = zone.zip(effects) {
            if zone.effect == "SYSTEM" {
                zone.shown = format!("'SYSTEM' ({})", effects.text("host_zone"));
                zone.advice = Some("set time_zone to the primary's zone by name on every server");
            }
            zone.effect = effects.text("offsets").into();
            let of_host = |column, advice| Setting {
                advice: Some(advice),
                ..Setting::plain(effects.text(column))
            };
            let tables = of_host("zone_tables", "load the time zone tables on every server");
            let plugins = of_host("plugins", "install the same plugins on every server");
            by_name.insert("time_zone".into(), zone);
            by_name.insert("the state of the time zone tables".into(), tables);
            by_name.insert("the list of plugins".into(), plugins);
        }
        let [major, minor, _] = parse_version(version);
        Self {
            product: if version.contains("MariaDB") {
                Product::Mariadb
            } else {
                Product::Mysql
            },
            series: [major, minor],
            by_name,
        }
    }

    /// Whether the server has shown everything.
    pub fn is_complete(&self) -> bool {
        ["TimeZone", "time_zone"]
            .iter()
            .any(|name| self.by_name.contains_key(*name))
    }

    /// The settings that both servers have, with another effect here than on `model`.
    pub fn differences<'a>(&'a self, model: &'a Self) -> Vec<Difference<'a>> {
        let difference = |(name, own): (&'a String, &'a Setting)| {
            let wanted = model.by_name.get(name)?;
            let differs = own.effect != wanted.effect && (own.matters || wanted.matters);
            differs.then_some(Difference { name, own, wanted })
        };
        self.by_name.iter().filter_map(difference).collect()
    }

    /// The obstacle of a replica with other defaults than the writer. The remedy changes the server
    /// of the newer release series, because the older may lack the variable or the value, and
    /// otherwise the replica.
    pub(crate) fn obstacle(
        writer: (&ServerAddress, &Self),
        replica: (&ServerAddress, &Self),
    ) -> Option<Obstacle> {
        let ((server, own), (model, other)) = if writer.1.series > replica.1.series {
            (writer, replica)
        } else {
            (replica, writer)
        };
        let differences = own.differences(other);
        let clauses: Vec<_> = differences.iter().map(ToString::to_string).collect();
        (!differences.is_empty()).then(|| Obstacle {
            cause: Harm::Differs,
            server: server.clone(),
            problem: format!(
                "its defaults differ from those of {model}, so a statement can have another effect there ({})",
                clauses.join(", ")
            ),
            remedy: own.remedy(&differences),
        })
    }

    fn remedy(&self, differences: &[Difference<'_>]) -> String {
        let assignments = |scope: &str| {
            let assignable = differences
                .iter()
                .filter(|difference| difference.wanted.advice.is_none());
            let each = assignable.map(|difference| {
                format!("{scope}{} = {}", difference.name, difference.wanted.shown)
            });
            each.collect::<Vec<_>>().join(", ")
        };
        let statement = match self.product {
            _ if assignments("").is_empty() => None,
            Product::Mysql => Some(format!("SET {}", assignments("PERSIST "))),
            Product::Mariadb => Some(format!(
                "SET {}; -- also in the option file",
                assignments("GLOBAL ")
            )),
            // `ALTER SYSTEM` would take a quoted list for one name.
            Product::Pgsql => Some(format!(
                "put into its configuration, and reload (restart for shared_preload_libraries): {}",
                assignments("")
            )),
        };
        let advice = differences
            .iter()
            .filter_map(|difference| difference.wanted.advice);
        let parts: Vec<_> = statement.as_deref().into_iter().chain(advice).collect();
        parts.join("; -- and ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(variables: &[(&str, &str)], offsets: &str) -> Settings {
        let effects = Row::from_iter([("offsets", offsets)]);
        Settings::from_variables(&variables.iter().copied().collect(), Some(&effects))
    }

    /// The server to change, and the remedy.
    fn advice(writer: &[(&str, &str)], replica: &[(&str, &str)]) -> Option<String> {
        let [first, second] = [1, 2].map(|port| ServerAddress {
            host: "db".into(),
            port,
        });
        let [own, other] = [writer, replica].map(|variables| settings(variables, ""));
        let found = Settings::obstacle((&first, &own), (&second, &other))?;
        Some(format!("{} {}", found.server, found.remedy))
    }

    #[test]
    fn the_newer_series_adapts_and_otherwise_the_replica() {
        let old = [("version", "8.0.30"), ("sql_mode", "")];
        let [patched, new] = ["8.0.40", "8.4.0"].map(|it| [("version", it), ("sql_mode", "ANSI")]);
        for (writer, replica, expected) in [
            (old, new, Some("db:2 SET PERSIST sql_mode = ''")),
            (new, old, Some("db:1 SET PERSIST sql_mode = ''")),
            (patched, old, Some("db:2 SET PERSIST sql_mode = 'ANSI'")),
            (patched, new, None),
        ] {
            assert_eq!(advice(&writer, &replica).as_deref(), expected);
        }
    }

    #[test]
    fn a_new_variable_differs_unless_it_keeps_the_old_behaviour() {
        let differs = |value| advice(&[], &[("innodb_snapshot_isolation", value)]).is_some();
        assert!(differs("ON") && !differs("OFF"));
    }

    #[test]
    fn time_zones_are_compared_by_their_offsets() {
        let zone = |name, offsets| settings(&[("time_zone", name)], offsets);
        let utc = zone("SYSTEM", "0 0 0");
        assert!(utc.differences(&zone("+00:00", "0 0 0")).is_empty());
        assert_eq!(utc.differences(&zone("SYSTEM", "60 120 9")).len(), 1);
    }
}
