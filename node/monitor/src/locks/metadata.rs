//! Finds the blockers among the metadata locks of MySQL and MariaDB. Pure.
//!
//! The servers list locks, not conflicts. Most holders of a lock on a table are harmless, so the
//! modes must be compared.

use std::collections::{HashMap, HashSet};

use super::{LockKind, MAX_BLOCKERS};

/// The blockers of each waiting connection.
pub(super) type Blockers = HashMap<u64, Vec<u64>>;

/// A connection that the process list shows as waiting for a lock other than InnoDB's.
pub(super) struct Waiter<'a> {
    pub(super) id: u64,
    pub(super) kind: LockKind,
    /// The connection's default schema.
    pub(super) schema: &'a str,
    /// The begin of the statement. It holds values, and must not leave this module.
    pub(super) statement: &'a str,
    /// The holder of a named lock, if already known.
    pub(super) holder: Option<u64>,
}

/// A metadata lock that a connection holds or waits for.
#[derive(Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) id: u64,
    /// The object's type, schema and name.
    pub(super) object: [&'a str; 3],
    /// Such as `SHARED_READ`.
    pub(super) mode: &'a str,
    pub(super) is_pending: bool,
}

/// Whether two modes exclude each other, by the matrices in `sql/mdl.cc`.
fn conflicts(first: &str, second: &str) -> bool {
    let excludes = |strong: &str, other: &str| match strong {
        "EXCLUSIVE" => true,
        "SHARED_NO_READ_WRITE" => !matches!(other, "SHARED" | "SHARED_HIGH_PRIO"),
        "SHARED_NO_WRITE" => {
            other.starts_with("SHARED_WRITE")
                || matches!(other, "SHARED_UPGRADABLE" | "SHARED_NO_WRITE")
        }
        "SHARED_READ_ONLY" => other.starts_with("SHARED_WRITE"),
        "SHARED_UPGRADABLE" => other == "SHARED_UPGRADABLE",
        "INTENTION_EXCLUSIVE" => other == "SHARED",
        _ => is_of_backup(strong) && !is_of_backup(other),
    };
    excludes(first, second) || excludes(second, first)
}

/// Whether MariaDB takes a mode for `FLUSH TABLES WITH READ LOCK` or `BACKUP STAGE`, rather than
/// for a statement that a backup must wait for.
fn is_of_backup(mode: &str) -> bool {
    let stages = ["FTWRL", "START", "FLUSH", "WAIT_", "BLOCK_"];
    let stage = mode.strip_prefix("BACKUP_");
    stage.is_some_and(|stage| stages.iter().any(|known| stage.starts_with(known)))
}

fn ids<'a>(requests: impl Iterator<Item = &'a Request<'a>>, waiter: u64) -> Vec<u64> {
    let mut seen = HashSet::from([waiter]);
    let ids = requests.map(|request| request.id);
    ids.filter(|id| seen.insert(*id))
        .take(MAX_BLOCKERS)
        .collect()
}

/// The blockers by `performance_schema.metadata_locks`, which has the pending requests too.
pub(super) fn by_requests(requests: &[Request<'_>]) -> Blockers {
    // By object and mode, so that a queue of thousands is not compared pair by pair.
    let mut objects = HashMap::<_, HashMap<_, Vec<_>>>::new();
    for request in requests {
        let modes = objects.entry(request.object).or_default();
        let alike = modes.entry((request.mode, request.is_pending)).or_default();
        alike.push(request);
    }
    let blockers = |wanted: &Request<'_>| {
        let conflicting = |is_pending: bool| {
            let modes = objects[&wanted.object].iter();
            let modes = modes.filter(|((mode, pending), _)| {
                *pending == is_pending && conflicts(mode, wanted.mode)
            });
            ids(modes.flat_map(|(_, alike)| alike).copied(), wanted.id)
        };
        // A request that no holder excludes queues behind a stronger one, as behind ALTER TABLE.
        let holders = conflicting(false);
        if holders.is_empty() {
            conflicting(true)
        } else {
            holders
        }
    };
    let pending = requests.iter().filter(|request| request.is_pending);
    pending
        .map(|wanted| (wanted.id, blockers(wanted)))
        .collect()
}

/// The blockers by MariaDB's `metadata_lock_info`, which has only the granted locks. A waiter's
/// statement tells which tables it wants, and how.
pub(super) fn by_statements(waiters: &[Waiter<'_>], granted: &[Request<'_>]) -> Blockers {
    let mut tables = HashMap::<_, HashMap<_, Vec<_>>>::new();
    for lock in granted {
        let [_, schema, name] = lock.object;
        if !name.is_empty() {
            let modes = tables.entry(name.to_lowercase()).or_default();
            let alike = modes.entry((schema, lock.mode)).or_default();
            alike.push(lock);
        }
    }
    let backups = Vec::from_iter(granted.iter().filter(|lock| is_of_backup(lock.mode)));
    let mut blockers = Blockers::new();
    // The first waiter that wants a table to itself, by the table's schema and name.
    let mut queues = HashMap::new();
    let mut waiters = Vec::from_iter(waiters.iter().map(|waiter| (waiter, wanted_mode(waiter))));
    waiters.sort_by_key(|(_, mode)| *mode != "EXCLUSIVE");
    for (waiter, wanted) in waiters {
        let text = waiter.statement.to_lowercase();
        let words = HashSet::<_>::from_iter(words(&text));
        let mut holders = Vec::new();
        let mut ahead = None;
        for (name, modes) in words.iter().filter_map(|word| tables.get_key_value(*word)) {
            for ((schema, mode), locks) in modes {
                if *schema != waiter.schema && !words.contains(&*schema.to_lowercase()) {
                    continue;
                }
                if conflicts(mode, wanted) {
                    holders.extend(locks.iter().take(MAX_BLOCKERS + 1));
                }
                if wanted == "EXCLUSIVE" {
                    queues.entry((*schema, name)).or_insert(waiter.id);
                } else {
                    ahead = ahead.or(queues.get(&(*schema, name)).copied());
                }
            }
        }
        let found = match waiter.kind {
            LockKind::Global => ids(backups.iter().copied(), waiter.id),
            LockKind::Metadata => ids(holders.into_iter(), waiter.id),
            _ => continue,
        };
        let found = if found.is_empty() {
            Vec::from_iter(ahead)
        } else {
            found
        };
        blockers.insert(waiter.id, found);
    }
    blockers
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|sign: char| !sign.is_alphanumeric() && sign != '_' && sign != '$');
    words.filter(|word| !word.is_empty())
}

/// The strongest mode that a statement of this kind asks for.
fn wanted_mode(waiter: &Waiter<'_>) -> &'static str {
    let text = waiter.statement.to_lowercase();
    let comment = text.trim_start().strip_prefix("/*");
    let text = (comment.and_then(|rest| rest.split_once("*/"))).map_or(&*text, |(_, rest)| rest);
    let has = |wanted| words(text).any(|word| word == wanted);
    match words(text).next() {
        Some("alter" | "drop" | "truncate" | "rename" | "optimize") => "EXCLUSIVE",
        Some("create") if !has("select") => "EXCLUSIVE",
        Some("lock") if has("write") => "EXCLUSIVE",
        Some("lock") => "SHARED_READ_ONLY",
        Some("insert" | "update" | "delete" | "replace" | "load") => "SHARED_WRITE",
        _ if has("update") => "SHARED_WRITE",
        _ => "SHARED_READ",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `id table mode`, with a `?` before the mode of a pending request.
    fn requests(text: &str) -> Vec<Request<'_>> {
        let mut all = Vec::new();
        for request in text.split(", ") {
            let [id, table, mode] = request.split(' ').collect::<Vec<_>>()[..] else {
                panic!("{request}")
            };
            all.push(Request {
                id: id.parse().unwrap(),
                object: ["TABLE", "shop", table],
                mode: mode.trim_start_matches('?'),
                is_pending: mode.starts_with('?'),
            });
        }
        all
    }

    #[test]
    fn only_a_conflicting_mode_blocks() {
        let found = by_requests(&requests(
            "1 t SHARED_READ, 2 t SHARED_READ_ONLY, 3 t ?SHARED_WRITE, \
             4 u SHARED_READ, 5 u SHARED_UPGRADABLE, 5 u ?EXCLUSIVE, 6 u ?SHARED_READ",
        ));
        let expected = [(3, vec![2]), (5, vec![4]), (6, vec![5])];
        assert_eq!(found, expected.into());
    }

    #[test]
    fn a_statement_tells_which_granted_lock_it_waits_for() {
        let granted = requests(
            "1 notes SHARED_WRITE, 2 t SHARED_NO_READ_WRITE, 4 u SHARED_READ, 5 u SHARED_UPGRADABLE",
        );
        let waiters = [
            (3, "shop", "SELECT * FROM notes JOIN `t`"),
            (6, "shop", "SELECT * FROM u"),
            (5, "other", "/* job */ ALTER TABLE shop.u ADD i INT"),
            (7, "other", "SELECT * FROM t"),
        ];
        let waiters = waiters.map(|(id, schema, statement)| Waiter {
            id,
            kind: LockKind::Metadata,
            schema,
            statement,
            holder: None,
        });
        let expected = [(3, vec![2]), (5, vec![4]), (6, vec![5]), (7, vec![])];
        assert_eq!(by_statements(&waiters, &granted), expected.into());
    }
}
