use std::sync::Arc;
use std::time::Duration;

use quorumsql_observe::stats::CacheStats;

use super::store::{Claim, Found, Outcome};
use super::*;

const SECOND: u64 = 1_000_000;

fn policy() -> CachePolicy {
    CachePolicy {
        hostgroup: HostgroupId(1),
        ttl: Duration::from_secs(10),
        max_wait: Duration::MAX,
        wrote: 0,
        wrote_in: None,
        since: 0,
        settings: CacheSettings::default(),
    }
}

fn find(cache: &Arc<QueryCache>, name: u32, policy: CachePolicy, now: u64) -> Found {
    cache.find(&CacheKey::of(name), &policy, true, now)
}

fn claim(found: Found) -> Claim {
    match found {
        Found::Nothing(claim) => claim,
        _ => panic!("something was found"),
    }
}

/// Stores a result from a server that lags by one second.
fn store(claim: Claim, name: u32, length: usize, limit: usize) -> bool {
    let result = CachedResult {
        bytes: vec![0; length].into(),
        rows: 1,
        hostgroup: HostgroupId(1),
        key: CacheKey::of(name).bytes().into(),
        started: claim.started,
        applied: claim.started - SECOND,
        stored: claim.started,
        expires: claim.started + 10 * SECOND,
    };
    claim.store(result, limit)
}

fn cache_with_one_result_of(now: u64) -> Arc<QueryCache> {
    let cache = Arc::default();
    assert!(store(
        claim(find(&cache, 1, policy(), now)),
        1,
        10,
        usize::MAX
    ));
    cache
}

#[test]
fn parts_of_keys_do_not_run_into_each_other() {
    assert_ne!(CacheKey::of(("ab", "c")), CacheKey::of(("a", "bc")));
    let bytes = |one: &[u8], other: &[u8]| CacheKey::of((one, other));
    assert_ne!(bytes(b"a\xff", b""), bytes(b"a", b"\xff"));
}

#[test]
fn a_result_is_used_while_it_is_young_and_has_the_sessions_writes() {
    let cache = cache_with_one_result_of(100 * SECOND);
    let ttl = |seconds| CachePolicy {
        ttl: Duration::from_secs(seconds),
        ..policy()
    };
    let wrote = |wrote, since| CachePolicy {
        wrote,
        since,
        ..policy()
    };
    for (policy, second, is_hit) in [
        (ttl(10), 109, true),
        (ttl(10), 110, false),
        (ttl(2), 102, false),
        (ttl(60), 110, false),
        (wrote(100 * SECOND - 1, 0), 101, true),
        (wrote(100 * SECOND, 0), 101, false),
        (wrote(99 * SECOND, 99 * SECOND), 101, true),
        (wrote(99 * SECOND + 1, 99 * SECOND + 1), 101, false),
    ] {
        let found = find(&cache, 1, policy, second * SECOND);
        assert_eq!(
            matches!(found, Found::Result(_)),
            is_hit,
            "{policy:?} at {second}"
        );
    }
    cache.sweep(usize::MAX, 109 * SECOND);
    assert_eq!(cache.stats().entries, 1);
    cache.sweep(usize::MAX, 110 * SECOND);
    assert_eq!(
        cache.stats(),
        CacheStats {
            purged: 1,
            ..CacheStats::default()
        }
    );
}

#[test]
fn past_the_soft_ttl_one_statement_renews_a_result() {
    let cache = cache_with_one_result_of(100 * SECOND);
    let mut soft = policy();
    soft.settings.soft_ttl_pct = 50;
    assert!(matches!(
        find(&cache, 1, soft, 104 * SECOND),
        Found::Result(_)
    ));
    let _renews = claim(find(&cache, 1, soft, 105 * SECOND));
    assert!(matches!(
        find(&cache, 1, soft, 106 * SECOND),
        Found::Result(_)
    ));
    assert!(matches!(
        find(&cache, 1, soft, 110 * SECOND),
        Found::Flight(_)
    ));
}

#[test]
fn equal_statements_wait_for_the_first_and_outlive_it() {
    let cache = Arc::default();
    let wait = |now| match find(&cache, 1, policy(), now) {
        Found::Flight(flight) => flight,
        _ => panic!("nothing to wait for"),
    };
    let first = claim(find(&cache, 1, policy(), 5 * SECOND));
    let waiter = wait(6 * SECOND);
    // The running statement may miss this session's later write, so the session does not wait.
    let has_written = CachePolicy {
        wrote: 6 * SECOND,
        ..policy()
    };
    claim(find(&cache, 1, has_written, 7 * SECOND));
    drop(first);
    assert!(waiter.has_changed().is_err() && waiter.borrow().is_none());

    let second = claim(find(&cache, 1, policy(), 8 * SECOND));
    let waiter = wait(8 * SECOND);
    assert!(!store(second, 1, 1000, 500), "larger than the cache");
    assert!(matches!(*waiter.borrow(), Some(Outcome::Result(_))));
}

#[test]
fn a_flush_also_drops_what_is_being_fetched() {
    let cache = cache_with_one_result_of(5 * SECOND);
    let before = claim(find(&cache, 2, policy(), 5 * SECOND));
    cache.flush();
    let _after = claim(find(&cache, 2, policy(), 6 * SECOND));
    assert!(!store(before, 2, 10, usize::MAX));
    assert!(matches!(
        find(&cache, 2, policy(), 6 * SECOND),
        Found::Flight(_)
    ));
    assert_eq!(
        cache.stats(),
        CacheStats {
            purged: 1,
            ..CacheStats::default()
        }
    );
}

#[test]
fn the_cache_keeps_to_its_size() {
    const LIMIT: usize = 20_000;
    let cache = Arc::default();
    for name in 0..500 {
        let claim = claim(find(&cache, name, policy(), 5 * SECOND));
        assert!(store(claim, name, name as usize * 20, LIMIT), "{name}");
        assert!(cache.stats().bytes <= LIMIT as u64);
    }
    cache.sweep(0, 5 * SECOND);
    assert_eq!(
        cache.stats(),
        CacheStats {
            purged: 500,
            ..CacheStats::default()
        }
    );
}
