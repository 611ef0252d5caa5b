//! The configuration file of pxc_scheduler_handler.

use std::collections::BTreeMap;

use anyhow::{Context as _, anyhow, ensure};
use quorumsql_host::{toml_file, user_file};
use toml::{Table, Value};

/// The handler's settings. A missing key gets the default of version 1.5, which is 0 or false
/// except for the two ranges.
#[derive(Debug)]
pub(super) struct HandlerSettings {
    pub(super) writer: u32,
    pub(super) reader: u32,
    /// The hostgroups `config_range + writer` and `config_range + reader` list the servers that may
    /// write and read.
    pub(super) config_range: u32,
    /// The handler moves unusable servers to the hostgroups of this range.
    pub(super) maintenance_range: u32,
    pub(super) active_failover: u32,
    pub(super) fail_back: bool,
    pub(super) main_segment: u32,
    pub(super) max_writers: u32,
    pub(super) writer_is_also_reader: bool,
    pub(super) retry_up: u32,
    pub(super) retry_down: u32,
    pub(super) persist_primary_settings: u32,
    pub(super) respect_manual_offline_soft: bool,
    pub(super) check_timeout_ms: u32,
    pub(super) interval_ms: u32,
    /// Keys that were not read, as `section.key`.
    pub(super) unused: Vec<String>,
}

impl HandlerSettings {
    /// # Errors
    /// Names the wrong line or key. No error quotes the file, which holds a password.
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let mut keys = Keys::parse(text)?;
        let mut hostgroup = |key| {
            keys.number(key, MAX_HOSTGROUP)?
                .with_context(|| format!("{key} is missing"))
        };
        let writer = hostgroup("pxccluster.hgW")?;
        let reader = hostgroup("pxccluster.hgR")?;
        let single_primary = keys.flag("pxccluster.singlePrimary")?;
        let settings = Self {
            writer,
            reader,
            config_range: keys
                .number("pxccluster.configHgRange", MAX_HOSTGROUP)?
                .unwrap_or(8000),
            maintenance_range: keys
                .number("pxccluster.maintenanceHgRange", MAX_HOSTGROUP)?
                .unwrap_or(9000),
            active_failover: keys.number("pxccluster.activeFailover", 1000)?.unwrap_or(0),
            fail_back: keys.flag("pxccluster.failBack")?,
            main_segment: keys.number("pxccluster.mainSegment", 255)?.unwrap_or(0),
            max_writers: keys
                .number("pxccluster.maxNumWriters", 1000)?
                .unwrap_or(0)
                .max(1),
            writer_is_also_reader: keys.number("pxccluster.writerIsAlsoReader", 1)? == Some(1),
            retry_up: keys.number("pxccluster.retryUp", 1000)?.unwrap_or(0),
            retry_down: keys.number("pxccluster.retryDown", 1000)?.unwrap_or(0),
            persist_primary_settings: keys
                .number("pxccluster.persistPrimarySettings", 2)?
                .filter(|_| single_primary)
                .unwrap_or(0),
            respect_manual_offline_soft: keys.flag("proxysql.respectManualOfflineSoft")?,
            check_timeout_ms: keys
                .number("pxccluster.checkTimeOut", 600_000)?
                .unwrap_or(0),
            interval_ms: keys
                .number("global.daemonInterval", 604_800_000)?
                .unwrap_or(0),
            unused: keys.unread.into_values().map(|(name, _)| name).collect(),
        };
        ensure!(
            !single_primary || settings.max_writers == 1,
            "singlePrimary = true contradicts maxNumWriters = {}",
            settings.max_writers
        );
        ensure!(reader > 0, "hgR must not be 0");
        let mut hostgroups = [0, settings.config_range, settings.maintenance_range]
            .map(|range| [range + writer, range + reader])
            .concat();
        hostgroups.sort_unstable();
        hostgroups.dedup();
        ensure!(
            hostgroups.len() == 6,
            "hgW, hgR, configHgRange and maintenanceHgRange must give six different hostgroups"
        );
        Ok(settings)
    }
}

/// Small enough that a hostgroup plus a range is still a valid hostgroup.
const MAX_HOSTGROUP: u32 = 1_000_000_000;

/// The parsed keys of the file.
struct Keys {
    text: String,
    /// Maps the lower-case name (the handler ignores case) to the original name and the value.
    unread: BTreeMap<String, (String, Value)>,
}

impl Keys {
    fn parse(text: &str) -> anyhow::Result<Self> {
        let text = toml_file::lower_booleans(text);
        let sections: Table = toml::from_str(&text).map_err(|error| {
            let line = user_file::line_at(&text, error.span().map_or(0, |span| span.start));
            anyhow!("line {line} is not TOML: {}", error.message())
        })?;
        ensure!(
            !sections.is_empty(),
            "nothing to import: the file has no settings"
        );
        let mut keys = BTreeMap::new();
        for (section, table) in &sections {
            for (key, value) in table
                .as_table()
                .with_context(|| format!("{section} stands outside a section"))?
            {
                let name = format!("{section}.{key}");
                let twice = keys.insert(name.to_lowercase(), (name.clone(), value.clone()));
                ensure!(twice.is_none(), "{} is given twice", name.escape_debug());
            }
        }
        Ok(Self { text, unread: keys })
    }

    fn take(&mut self, key: &str) -> Option<Value> {
        self.unread
            .remove(&key.to_lowercase())
            .map(|(_, value)| value)
    }

    /// Formats `key` with a line number, for an error message.
    fn place(&self, key: &str) -> String {
        toml_file::line_of(&self.text, key)
            .map_or_else(|| key.to_owned(), |line| format!("line {line}: {key}"))
    }

    fn number(&mut self, key: &str, max: u32) -> anyhow::Result<Option<u32>> {
        let within = |value: Value| {
            u32::try_from(value.as_integer()?)
                .ok()
                .filter(|number| *number <= max)
        };
        self.take(key)
            .map(|value| {
                within(value).with_context(|| {
                    format!("{} must be a number from 0 to {max}", self.place(key))
                })
            })
            .transpose()
    }

    fn flag(&mut self, key: &str) -> anyhow::Result<bool> {
        self.take(key)
            .map_or(Some(false), |value| value.as_bool())
            .with_context(|| format!("{} must be true or false", self.place(key)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_file_is_refused_with_its_key_or_line() {
        for (keys, expected) in [
            ("hgW = 1", "pxccluster.hgR is missing"),
            ("hgW = '1'", "pxccluster.hgW must be a number"),
            ("hgW = 1\nhgR = 1", "six different hostgroups"),
            ("hgW = 1\nhgR = 1001", "six different hostgroups"),
            (
                "hgW = 1\nhgR = 2\nretryUp = -1",
                "pxccluster.retryUp must be a number from 0 to 1000",
            ),
            (
                "hgW = 1\nhgR = 2\nfailBack = 1",
                "line 4: pxccluster.failBack must be true or false",
            ),
            (
                "HGW = 1\nhgr = 2\nsinglePrimary = True\nmaxNumWriters = 2",
                "contradicts",
            ),
            ("hgW = 1\npassword = \"secret", "line 3 is not TOML"),
        ] {
            let error = format!(
                "{:#}",
                HandlerSettings::parse(&format!("[pxccluster]\n{keys}")).unwrap_err()
            );
            assert!(
                error.contains(expected) && !error.contains("secret"),
                "{keys}: {error}"
            );
        }
    }
}
