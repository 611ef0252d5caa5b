//! How deep random and repeated tests go. Every case runs at both depths.

/// Returns `long` if `QUORUMSQL_LONG` is set, as under `./deploy/test --long`, and otherwise
/// `short`.
#[must_use]
pub fn depth<T>(short: T, long: T) -> T {
    if std::env::var_os("QUORUMSQL_LONG").is_some() {
        long
    } else {
        short
    }
}
