//! Failover commands that are reserved: the admin ports and `ctl` refuse them in the same words.

/// Why the command that begins with `word` is refused; `None` = no such command is reserved.
pub fn not_available(word: &str) -> Option<String> {
    let (name, why) = match word.to_ascii_uppercase().as_str() {
        "RESUME" => (
            "FAILOVER RESUME",
            "an interrupted promotion goes on by itself",
        ),
        "INTENTS" => (
            "SHOW FAILOVER INTENTS",
            "SHOW FAILOVER STATUS has the step and the target of a promotion",
        ),
        "LOCK" => (
            "FAILOVER LOCK TRANSFER",
            "the leader holds all locks; `quorumsql ctl transfer-leadership` moves them",
        ),
        _ => return None,
    };
    Some(format!("{name} is not available in this version: {why}"))
}
