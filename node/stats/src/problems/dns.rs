//! Looks up the host names of servers and members. Open connections and the DNS cache hide a
//! failing resolver until the next restart or failover, which is the worst time to find out.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, ToSocketAddrs as _};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

/// The time between two lookups of one name.
const INTERVAL: Duration = Duration::from_secs(10);
/// The pause between any two lookups. Only one lookup runs at a time.
const PAUSE: Duration = Duration::from_millis(20);
/// A lookup that takes longer has failed. A resolver turns to its second server after 5 s.
const TIMEOUT: Duration = Duration::from_secs(7);

/// The error of each name that does not resolve.
pub(super) type Failures = BTreeMap<String, String>;

/// Keeps `failures` up to date for the host names among `hosts`, until the future is dropped.
pub(super) async fn watch(hosts: impl Fn() -> BTreeSet<String>, failures: &Mutex<Failures>) {
    let mut asked = BTreeMap::<String, Instant>::new();
    loop {
        let mut names = hosts();
        names.retain(|host| host.parse::<IpAddr>().is_err());
        asked.retain(|name, at| names.contains(name) && at.elapsed() < INTERVAL);
        failures.lock().retain(|name, _| names.contains(name));
        names.retain(|name| !asked.contains_key(name));
        for name in names {
            check(&name, failures).await;
            asked.insert(name, Instant::now());
            sleep(PAUSE).await;
        }
        quorumsql_tasks::next_beat(super::INTERVAL).await;
    }
}

/// Looks up one name. A lookup gets a second attempt, because a single lost packet is no failure.
async fn check(name: &str, failures: &Mutex<Failures>) {
    for is_last in [false, true] {
        let fail = |error| is_last.then(|| failures.lock().insert(name.into(), error));
        let mut answer = look_up(name.into());
        match timeout(TIMEOUT, &mut answer).await {
            Ok(Ok(Ok(()))) => return drop(failures.lock().remove(name)),
            Ok(Ok(Err(error))) => drop(fail(error)),
            // The node could not start a thread, which says nothing of the name.
            Ok(Err(_)) => return,
            Err(_) => {
                fail(format!("no answer within {} s", TIMEOUT.as_secs()));
                // Lookups cannot be cancelled, and their threads must not pile up.
                let _late = answer.await;
            }
        }
    }
}

/// Uses a thread of its own, because tokio's blocking pool would hold up the node's exit.
fn look_up(name: String) -> oneshot::Receiver<Result<(), String>> {
    let (sender, receiver) = oneshot::channel();
    let _detached = std::thread::Builder::new()
        .name("lookup".into())
        .spawn(move || {
            let found = (name.as_str(), 0).to_socket_addrs();
            let _unheard = sender.send(found.map(drop).map_err(|error| error.to_string()));
        });
    receiver
}
