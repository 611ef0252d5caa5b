//! The wall clock, for audit records, ids and timestamps in stored data.

/// Microseconds since 1970.
pub fn now_us() -> u64 {
    let elapsed = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX)
}

/// Milliseconds since 1970.
pub fn now_ms() -> u64 {
    now_us() / 1_000
}
