//! Guesses the holder of a lock that the server does not name. Pure.
//!
//! Age alone proves nothing: the oldest transaction is often harmless. So a suspect must have taken
//! an explicit lock of the right kind, or have just used a table that the waiter names.

use std::time::Duration;

use quorumsql_monitor::locks::LockKind;

use super::sessions::Holder;

/// The nodes read their sessions at slightly different moments.
const SAMPLING_ERROR: Duration = Duration::from_millis(500);

/// The likeliest blocker of `waiter` among `suspects`, which wait for nothing themselves.
/// `is_ddl_waiting` says that a change of a table is in the queue, for which any user of the table
/// is in the way.
pub(super) fn blocker<'a>(
    waiter: &Holder,
    kind: LockKind,
    is_ddl_waiting: bool,
    suspects: &[&'a Holder],
) -> Option<&'a Holder> {
    let wanted = tables(waiter);
    let rank = |suspect: &&'a Holder| {
        let busy = suspect
            .busy
            .filter(|busy| *busy + SAMPLING_ERROR >= waiter.time)?;
        let shares_table = tables(suspect).iter().any(|table| wanted.contains(table));
        let (has_lock, may_block_by_use) = match kind {
            LockKind::Advisory => (suspect.has_named_lock, false),
            LockKind::Row => (false, true),
            _ => (suspect.has_table_lock, is_ddl_waiting),
        };
        let is_suspect = has_lock || may_block_by_use && shares_table;
        is_suspect.then_some(((shares_table, has_lock, busy), *suspect))
    };
    let ranked = suspects.iter().filter_map(rank);
    ranked.max_by_key(|(rank, _)| *rank).map(|(_, best)| best)
}

/// Whether a session's statement needs a table to itself.
pub(super) fn is_ddl(session: &Holder) -> bool {
    let verbs = [
        "alter", "create", "drop", "lock", "optimize", "rename", "truncate",
    ];
    (words(session).next()).is_some_and(|first| verbs.contains(&&*first))
}

fn words(session: &Holder) -> impl Iterator<Item = String> {
    let text = session.statement.as_deref().unwrap_or_default();
    let words = text.split(|sign: char| sign.is_whitespace() || "(),;".contains(sign));
    words.filter(|word| !word.is_empty()).map(str::to_lowercase)
}

/// The tables that a session's statement names, without their schemas.
fn tables(session: &Holder) -> Vec<String> {
    let keywords = [
        "from", "into", "join", "table", "tables", "truncate", "update",
    ];
    let words = Vec::from_iter(words(session));
    let named = (words.array_windows()).filter_map(|[before, word]| {
        let is_name = keywords.contains(&&**before) && !keywords.contains(&&**word);
        let name = word.rsplit('.').next().filter(|_| is_name)?;
        Some(name.trim_matches(['`', '"']).to_owned())
    });
    named.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_alone_makes_no_suspect() {
        let session = |id, seconds, statement: &str| Holder {
            id,
            busy: Some(Duration::from_secs(seconds)),
            time: Duration::from_secs(seconds),
            has_table_lock: statement.starts_with("LOCK"),
            statement: Some(statement.into()),
            ..Holder::default()
        };
        let waiter = session(0, 10, "SELECT * FROM shop.`orders` WHERE id = ?");
        let harmless = session(1, 900, "INSERT INTO notes VALUES (?)");
        let other_lock = session(2, 60, "LOCK TABLES notes READ");
        let lock = session(3, 20, "LOCK TABLES orders WRITE");
        let user = session(4, 30, "UPDATE orders SET n = ?");
        let late = session(5, 2, "LOCK TABLES orders WRITE");
        let guess = |kind, is_ddl_waiting, suspects: &[&Holder]| {
            blocker(&waiter, kind, is_ddl_waiting, suspects).map(|holder| holder.id)
        };
        let all = [&harmless, &other_lock, &lock, &user, &late];
        assert_eq!(guess(LockKind::Metadata, false, &all), Some(3));
        assert_eq!(guess(LockKind::Row, false, &all), Some(4));
        assert_eq!(guess(LockKind::Advisory, false, &all), None);
        let without_lock = [&harmless, &user, &late];
        assert_eq!(guess(LockKind::Metadata, false, &without_lock), None);
        assert_eq!(guess(LockKind::Metadata, true, &without_lock), Some(4));
    }
}
