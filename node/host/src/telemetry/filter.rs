//! Turns `[log] level` into the directives of the log filter.

use tracing_subscriber::EnvFilter;

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// The data plane's layers. A directive for `quorumsql_dataplane` also selects these crates.
const DATAPLANE_LAYERS: [&str; 4] = ["config", "observe", "servers", "policy"];

/// Expands `level` into filter directives. A bare level applies to quorumsql's crates, whose names
/// all begin with `quorumsql`.
///
/// Libraries log from `warn` on. openraft logs only errors: it warns ten times a second while a
/// peer is away, which the raft crate reports once, and its `debug` level prints a dozen lines for
/// each entry. openraft's `raft_inner` is off, because at every shutdown it repeats the error that
/// callers of a stopped Raft already get. `rmcp` is off, because it warns of every mistake of an
/// MCP client, in the client's own words.
pub(super) fn directives(level: &str) -> String {
    match level {
        "warn" | "info" | "debug" | "trace" => {
            format!("warn,openraft=error,openraft::raft::raft_inner=off,rmcp=off,quorumsql={level}")
        }
        given => given
            .split(',')
            .flat_map(with_layers)
            .collect::<Vec<_>>()
            .join(","),
    }
}

/// Normalizes the level names in `[log] level`, or returns the mistake.
///
/// The filter would take an unknown word for the name of a crate, and would then log nothing else.
pub(crate) fn normalize_level(given: &str) -> Result<String, String> {
    let parts = given.split(',').map(str::trim);
    let parts: Option<Vec<_>> = parts
        .filter(|part| !part.is_empty())
        .map(normalize_directive)
        .collect();
    parts
        .map(|parts| parts.join(","))
        .filter(|level| !level.is_empty() && EnvFilter::try_new(level).is_ok())
        .ok_or_else(|| {
            format!(
                "must be one of {}, or directives such as info,quorumsql_raft=debug",
                LEVELS.join(", ")
            )
        })
}

fn normalize_directive(directive: &str) -> Option<String> {
    let level = |word: &str| match word.trim().to_ascii_lowercase().as_str() {
        "warning" => Some("warn"),
        word => LEVELS
            .into_iter()
            .zip(["0", "1", "2", "3", "4", "5"])
            .find_map(|(name, number)| (word == name || word == number).then_some(name)),
    };
    let is_target = directive.starts_with("quorumsql")
        || directive.starts_with("openraft")
        || directive.contains("::")
        || directive.ends_with(']');
    match directive.rsplit_once('=') {
        Some((target, word)) if !directive.ends_with(']') => {
            Some(format!("{}={}", target.trim(), level(word)?))
        }
        _ if is_target => Some(directive.to_owned()),
        _ => level(directive).map(str::to_owned),
    }
}

fn with_layers(directive: &str) -> Vec<String> {
    let rest = directive.trim().strip_prefix("quorumsql_dataplane");
    let of_layers = |rest| DATAPLANE_LAYERS.map(|layer| format!("quorumsql_{layer}{rest}"));
    let mut all = rest.map_or_else(Vec::new, |rest| of_layers(rest).into());
    all.push(directive.to_owned());
    all
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    fn logs(level: &str, target: &str, at: Level) -> bool {
        directives(level)
            .parse::<Targets>()
            .unwrap()
            .would_enable(target, &at)
    }

    #[test]
    fn a_bare_level_is_for_our_own_crates() {
        for own in [
            "quorumsql::wiring",
            "quorumsql_raft::core",
            "quorumsql_failover",
        ] {
            assert!(logs("debug", own, Level::DEBUG), "{own}");
            assert!(!logs("info", own, Level::DEBUG), "{own}");
        }
        assert!(!logs("debug", "hyper", Level::INFO));
        assert!(!logs("debug", "openraft::core", Level::WARN));
        for given in [
            "error",
            "off",
            "openraft=debug",
            "info,quorumsql_raft=trace",
        ] {
            assert_eq!(directives(given), given);
        }
    }

    #[test]
    fn no_unknown_word_turns_the_log_off() {
        for (given, expected) in [
            ("Warning", Some("warn")),
            (" INFO ", Some("info")),
            ("Info, hyper=WARNING,", Some("info,hyper=warn")),
            ("warn,quorumsql_raft", Some("warn,quorumsql_raft")),
            ("verbose", None),
            ("info;debug", None),
            ("info,quorumsql_raft=loud", None),
            ("", None),
        ] {
            assert_eq!(normalize_level(given).ok().as_deref(), expected, "{given}");
        }
    }

    #[test]
    fn a_target_of_the_data_plane_selects_its_layers() {
        let level = "warn,quorumsql_dataplane=info,quorumsql_dataplane::pool=debug";
        assert!(logs(level, "quorumsql_dataplane::frontend", Level::INFO));
        assert!(logs(level, "quorumsql_policy::workload", Level::INFO));
        assert!(logs(level, "quorumsql_servers::pool::open", Level::DEBUG));
        assert!(!logs(level, "quorumsql_servers::probe", Level::DEBUG));
    }
}
