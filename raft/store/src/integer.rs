//! Stores `u64` values, such as log indexes, in SQLite's signed integers.

/// Reinterprets the 64 bits of `value` as SQLite's signed integer.
pub(crate) const fn signed(value: u64) -> i64 {
    value.cast_signed()
}

/// Reinterprets the 64 bits of a stored integer as unsigned.
pub const fn unsigned(value: i64) -> u64 {
    value.cast_unsigned()
}
