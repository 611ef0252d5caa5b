//! The query cache under random writes, users and settings. Each write raises a number, which shows
//! the age of an answer. An answer must equal the direct answer at that number, and be no older
//! than the client's last write or the last flush.

use quorumsql_config::rules::{RuleActions, RuleRow};

use super::Twins;
use crate::script::dice;

const TURNS: usize = 400;
const CLIENTS: usize = 5;

/// Caches every SELECT for longer than a test runs.
pub(crate) fn rule() -> RuleRow {
    RuleRow {
        match_digest: Some("^SELECT".into()),
        actions: RuleActions {
            cache_ttl: Some(3_600_000),
            ..RuleActions::default()
        },
        ..RuleRow::default()
    }
}

/// A client of each database.
struct Client<T: Twins> {
    both: [T::Client; 2],
    /// The number of the client's last write.
    wrote: u64,
}

impl<T: Twins> Client<T> {
    async fn log_in(twins: &T, plane: &T::Plane, user: &str) -> Self {
        let both = [
            twins.connect(None, user).await,
            twins.connect(Some(plane), user).await,
        ];
        Self { both, wrote: 0 }
    }

    async fn run(&mut self, sql: &str) {
        for client in &mut self.both {
            assert_eq!(T::ask(client, sql).await, "[]", "{sql}");
        }
    }

    /// The direct answer and the data plane's, each split into the number and the rest.
    async fn read(&mut self, sql: &str, value: Option<&str>) -> [(u64, String); 2] {
        let mut answers = Vec::new();
        for client in &mut self.both {
            let answer = match value {
                Some(value) => T::execute(client, sql, value).await,
                None => T::ask(client, sql).await,
            };
            let parts: Vec<_> = answer.split('#').collect();
            assert_eq!(parts.len(), 3, "{sql}: {answer}");
            answers.push((parts[1].parse().unwrap(), parts[2].to_owned()));
        }
        answers.try_into().unwrap()
    }
}

pub(super) async fn play<T: Twins>(twins: &T, seed: u64) {
    let plane = twins.begin(true, super::ROOMY);
    let mut dice = dice(seed);
    let mut clients = vec![Client::log_in(twins, &plane, "app").await];
    for sql in T::COUNTER {
        clients[0].run(sql).await;
    }
    twins.catch_up();
    let mut newest = 0;
    let mut flushed = 0;
    let mut old_answers = 0;
    for turn in 0..TURNS {
        if clients.len() < CLIENTS {
            clients.push(Client::log_in(twins, &plane, dice.of(&["app", "guest"])).await);
        }
        let at = dice.below(clients.len());
        let client = &mut clients[at];
        match dice.below(40) {
            0 => {
                twins.catch_up();
                twins.flush(&plane);
                flushed = newest;
            }
            1 | 2 => {
                for client in clients.swap_remove(at).both {
                    T::leave(client).await;
                }
            }
            3..6 => client.run(dice.of(T::CHANGES)).await,
            6..9 => {
                client.run("UPDATE counter SET n = n + 1").await;
                newest += 1;
                client.wrote = newest;
            }
            9 | 10 => {
                // Nobody may be given what is rolled back here.
                client.run("BEGIN").await;
                client.run("UPDATE counter SET n = n + 1000000").await;
                let [direct, seen] = client.read(T::READS[0], None).await;
                assert_eq!(seen, direct, "seed {seed}, turn {turn}");
                client.run("ROLLBACK").await;
            }
            _ => {
                let value = dice.once_in(2).then(|| dice.of(&["a", "b"]));
                let sql = T::READS[usize::from(value.is_some())];
                let [direct, seen] = client.read(sql, value).await;
                assert!(
                    seen.1 == direct.1 && (client.wrote.max(flushed)..=newest).contains(&seen.0),
                    "seed {seed}, turn {turn}: {seen:?} for {direct:?}; wrote {}, flushed {flushed}",
                    client.wrote
                );
                old_answers += usize::from(seen.0 < newest);
            }
        }
    }
    let hits = T::data_plane(&plane)
        .stats()
        .sessions(T::PROTOCOL)
        .cache_hits;
    assert!(
        hits > 20 && old_answers > 0,
        "{hits} hits, {old_answers} old answers"
    );
    for client in clients.into_iter().flat_map(|client| client.both) {
        T::leave(client).await;
    }
}
