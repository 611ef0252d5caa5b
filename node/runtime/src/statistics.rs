//! The variables of the statistics.

use quorumsql_config::StatsSettings;

use crate::variable_map::Prefixed;

pub(super) fn settings(from: &Prefixed<'_>) -> StatsSettings {
    let default = StatsSettings::default();
    StatsSettings {
        counts_commands: from.flag("commands_stats", default.counts_commands),
        times_rules: from.flag("stats_time_query_processor", default.times_rules),
        process_text_bytes: from.number("processlist_max_query_length", default.process_text_bytes),
        indents_extended_info: from.number("show_processlist_extended", 0) == 2,
    }
}
