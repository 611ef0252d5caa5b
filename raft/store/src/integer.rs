//! Stores `u64` values, such as log indexes, in SQLite's signed integers.

/// SQLite's integers are signed; the same 64 bits on both sides.
pub(crate) const fn signed(value: u64) -> i64 {
    value.cast_signed()
}

/// The other way.
pub const fn unsigned(value: i64) -> u64 {
    value.cast_unsigned()
}
