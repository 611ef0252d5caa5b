//! The variables that say what statistics count and show.

/// Of one protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StatsSettings {
    /// `commands_stats`.
    pub counts_commands: bool,
    /// `stats_time_query_processor`.
    pub times_rules: bool,
    /// `processlist_max_query_length`.
    pub process_text_bytes: usize,
    /// `show_processlist_extended` is 2.
    pub indents_extended_info: bool,
}

impl Default for StatsSettings {
    fn default() -> Self {
        Self {
            counts_commands: true,
            times_rules: false,
            process_text_bytes: 2 << 20,
            indents_extended_info: false,
        }
    }
}
