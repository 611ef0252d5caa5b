//! Failover commands that are reserved: the admin ports and `ctl` refuse them in the same words.

/// Why the command that begins with `word` is refused; `None` = no such command is reserved.
pub fn not_available(word: &str) -> Option<String> {
    const NO_EXECUTOR: &str =
        "quorumsql follows the databases and executes no promotions, so none is ever unfinished";
    let (name, why) = match word.to_ascii_uppercase().as_str() {
        "ABORT" => ("FAILOVER ABORT", NO_EXECUTOR),
        "RESUME" => ("FAILOVER RESUME", NO_EXECUTOR),
        "INTENTS" => ("SHOW FAILOVER INTENTS", NO_EXECUTOR),
        "LOCK" => (
            "FAILOVER LOCK TRANSFER",
            "the leader holds all locks; `quorumsql ctl transfer-leadership` moves them",
        ),
        _ => return None,
    };
    Some(format!("{name} is not available in this version: {why}"))
}
