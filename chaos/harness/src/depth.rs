//! How deep random and repeated tests go. Every case runs at both depths.

/// `short` by default; `long` if `QUORUMSQL_LONG` is set, as it is by `./deploy/test --long`.
#[must_use]
pub fn depth<T>(short: T, long: T) -> T {
    if std::env::var_os("QUORUMSQL_LONG").is_some() {
        long
    } else {
        short
    }
}
