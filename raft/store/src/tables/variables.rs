//! All global variables with type, range, default and meaning, parsed once from `variables.tsv`.

use super::schema::FIRST;

/// The value of `admin-version` and `version()`: the ProxySQL release whose admin interface is
/// emulated. Tools choose their statements by it.
pub const ADMIN_VERSION: &str = "3.0.10-quorumsql";

/// The variables with which a new cluster starts. Their built-in defaults are meant only for upgraded
/// clusters.
pub const NEW_CLUSTER_VALUES: [(&str, &str); 3] = [
    ("mysql-enable_load_data_local_infile", "true"),
    ("mysql-read_consistency", "session"),
    ("pgsql-read_consistency", "session"),
];

/// The largest value of the time limits of statements and transactions, which turns them off.
pub const NO_TIME_LIMIT_MS: i64 = 1_728_000_000;

/// Type of a variable's value; all values are stored as text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VariableKind {
    /// `true` or `false` (`1` and `0` are accepted).
    Bool,
    /// A decimal integer.
    Int,
    /// Any text, or one of a list.
    String,
}

impl VariableKind {
    /// The type's name in `variables.tsv`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Bool => "bool",
            Self::Int => "int",
            Self::String => "string",
        }
    }
}

/// Whether a variable has an effect in this build. Variables without one are still stored and
/// replicated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VariableEffect {
    /// The variable works as described.
    InForce,
    /// The variable's feature, or this setting of it, is not implemented.
    NotBuilt,
    /// The variable tunes ProxySQL's internals, is obsolete, or does not apply to its protocol.
    Meaningless,
}

/// A global variable: one line of `variables.tsv`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VariableDescription {
    /// Full name, e.g. `mysql-threads`.
    pub name: &'static str,
    /// Type.
    pub kind: VariableKind,
    /// The value in a new cluster.
    pub default: &'static str,
    /// Smallest integer.
    pub min: Option<i64>,
    /// Largest integer, list of allowed texts separated by `|`, or a hint.
    pub max_or_allowed: &'static str,
    /// Whether a change needs a restart.
    pub restart: bool,
    /// For variables in force, the text of `docs/reference/variables.md`; for others, ProxySQL's meaning.
    pub meaning: &'static str,
    /// Whether the variable has an effect in this build.
    pub effect: VariableEffect,
    /// The schema version that introduced the variable.
    pub since: u32,
}

/// Parses all lines of `variables.tsv`, in order.
pub(super) fn described() -> Vec<VariableDescription> {
    include_str!("variables.tsv")
        .lines()
        .skip(1)
        .filter_map(parse)
        .collect()
}

/// Parses one line. A line without the `since` column describes a variable of the first schema
/// version.
pub(super) fn parse(line: &'static str) -> Option<VariableDescription> {
    let mut fields = line.split('\t');
    let mut next = || fields.next();
    let name = next()?;
    let kind = next()?;
    let default = next()?;
    let min = next()?;
    let max_or_allowed = next()?;
    let restart = next()?;
    let meaning = next()?;
    let effect = next()?;
    let kind = match kind {
        "bool" => VariableKind::Bool,
        "int" => VariableKind::Int,
        _ => VariableKind::String,
    };
    let default = if name == "admin-version" {
        ADMIN_VERSION
    } else {
        default
    };
    Some(VariableDescription {
        name,
        kind,
        default,
        min: min.parse().ok(),
        max_or_allowed,
        restart: restart == "yes",
        meaning,
        effect: match effect {
            "in_force" => VariableEffect::InForce,
            "not_built" => VariableEffect::NotBuilt,
            "meaningless" => VariableEffect::Meaningless,
            _ => return None,
        },
        since: fields
            .next()
            .map_or(Some(FIRST), |since| since.parse().ok())?,
    })
}

/// Whether history, logs and errors must not show the value.
#[must_use]
pub fn is_secret_variable(name: &str) -> bool {
    ["_credentials", "_password", "_endpoint_auth"]
        .iter()
        .any(|end| name.ends_with(end))
}

/// Whether `address` is `HOST:PORT` or a socket path. An empty item between two separators is
/// accepted.
fn is_listener(address: &str) -> bool {
    let address = address.trim();
    let host_and_port =
        |(host, port): (&str, &str)| !host.is_empty() && port.parse::<u16>().is_ok();
    address.is_empty()
        || address.starts_with('/')
        || address.rsplit_once(':').is_some_and(host_and_port)
}

impl VariableDescription {
    /// Whether the variable has an effect in this build.
    #[must_use]
    pub fn is_effective(&self) -> bool {
        self.effect == VariableEffect::InForce
    }

    /// The allowed values, if the variable has a fixed list.
    #[must_use]
    pub fn allowed(&self) -> Option<Vec<&'static str>> {
        let listed = self.kind == VariableKind::String
            && self.max_or_allowed.contains('|')
            && !self.max_or_allowed.contains([' ', '*']);
        listed.then(|| {
            self.max_or_allowed
                .split('|')
                .map(|word| if word == "''" { "" } else { word })
                .collect()
        })
    }

    /// Checks a value for RUNTIME. The error never shows the value of a secret variable.
    pub(super) fn check(&self, value: &str) -> Result<(), String> {
        let checked = match self.kind {
            VariableKind::Bool
                if matches!(
                    value.to_ascii_lowercase().as_str(),
                    "true" | "false" | "1" | "0"
                ) =>
            {
                Ok(())
            }
            VariableKind::Bool => Err("expected true or false".into()),
            VariableKind::Int => self.check_integer(value),
            VariableKind::String => self.check_text(value),
        };
        let shown = if is_secret_variable(self.name) {
            String::new()
        } else {
            format!(" '{value}'")
        };
        checked.map_err(|wanted| format!("invalid value{shown} for {}: {wanted}", self.name))
    }

    fn check_integer(&self, value: &str) -> Result<(), String> {
        let number: i64 = value
            .trim()
            .parse()
            .map_err(|_| String::from("expected an integer"))?;
        let max = self.max_or_allowed.parse().ok();
        if self.min.is_none_or(|min| number >= min) && max.is_none_or(|max| number <= max) {
            return Ok(());
        }
        match (self.min, max) {
            (Some(min), Some(max)) => Err(format!("expected {min} to {max}")),
            (Some(min), None) => Err(format!("expected at least {min}")),
            (None, max) => Err(format!("expected at most {}", max.unwrap_or(i64::MAX))),
        }
    }

    fn check_text(&self, value: &str) -> Result<(), String> {
        if self.max_or_allowed == "non-empty" && value.is_empty() {
            return Err("must not be empty".into());
        }
        if self.max_or_allowed == "address list" && !value.split(';').all(is_listener) {
            return Err("expected HOST:PORT or /path/to/socket, several separated by `;`".into());
        }
        match self.allowed() {
            Some(words) if !words.contains(&value) => {
                Err(format!("expected one of {}", self.max_or_allowed))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::Schema;

    fn variable(name: &str) -> Option<&'static VariableDescription> {
        Schema::newest().variable(name)
    }

    #[test]
    fn the_file_is_whole_and_every_default_is_a_valid_value() {
        assert_eq!(
            described().len(),
            include_str!("variables.tsv").lines().count() - 1
        );
        for variable in described() {
            assert_eq!(
                variable.check(variable.default),
                Ok(()),
                "{}",
                variable.name
            );
        }
    }

    #[test]
    fn defaults_of_postgresql_parameters_are_those_of_the_server() {
        for (name, default) in [
            ("pgsql-default_datestyle", "ISO, MDY"),
            ("pgsql-default_intervalstyle", "postgres"),
            ("pgsql-default_standard_conforming_strings", "on"),
            ("pgsql-default_timezone", "GMT"),
        ] {
            assert_eq!(
                variable(name).map(|variable| variable.default),
                Some(default),
                "{name}"
            );
        }
    }

    #[test]
    fn values_are_checked_by_type_and_range() {
        let cases = [
            ("mysql-threads", "4", true),
            ("mysql-threads", "0", false),
            ("mysql-threads", "four", false),
            ("mysql-multiplexing", "TRUE", true),
            ("mysql-multiplexing", "yes", false),
            ("mysql-routing_guard", "reject", true),
            ("mysql-routing_guard", "maybe", false),
            ("mysql-ssl_p2s_mode", "", true),
            ("mysql-default_schema", "", false),
            ("mysql-proxy_protocol_networks", "10.0.0.0/8", true),
            (
                "mysql-interfaces",
                "0.0.0.0:6033;[::1]:6033; /tmp/mysql.sock",
                true,
            ),
            ("pgsql-interfaces", "", true),
            ("pgsql-interfaces", "127.0.0.1:6133;localhost", false),
            ("pgsql-interfaces", "localhost:6133", true),
            ("mysql-no_such", "1", false),
        ];
        for (name, value, valid) in cases {
            assert_eq!(
                Schema::newest().check_variable(name, value).is_ok(),
                valid,
                "{name} = {value}"
            );
        }
        assert_eq!(
            Schema::first().check_variable("admin-edit_conflicts", "x"),
            Err(
                "invalid value 'x' for admin-edit_conflicts: expected one of off|warn|error".into()
            )
        );
    }

    #[test]
    fn variables_of_the_data_plane_are_marked_effective() {
        for (name, effective) in [
            ("mysql-routing_guard", true),
            ("pgsql-wait_timeout", true),
            ("mysql-binlog_reader_connect_retry_msec", false),
        ] {
            assert_eq!(
                variable(name).map(VariableDescription::is_effective),
                Some(effective),
                "{name}"
            );
        }
    }
}
