//! Simulates more clients than connections in a seeded order, and checks how many connections are
//! opened and how fairly the clients are served.

use quorumsql_basics::random::SeededRandom;

use super::*;

/// Steps of warm-up, in which the users' shares settle. The same number of steps is then measured.
const STEPS: usize = 6000;

/// A client's user, the flavour of its login, and its worker.
type Client = (usize, u8, usize);

enum Step<'a> {
    Thinking,
    Waiting(Acquiring<'a>),
    Running(PooledConnection<Fake>),
}

/// The results of the measured steps.
#[derive(Debug)]
struct Outcome {
    opened: u64,
    /// How often each client got a connection.
    turns: Vec<usize>,
    /// The most turns that other clients got during a single wait.
    longest_wait: usize,
}

impl Outcome {
    /// No client gets less than a third of another's turns.
    fn is_fair(&self) -> bool {
        let least = self.turns.iter().min();
        let most = self.turns.iter().max();
        least
            .zip(most)
            .is_some_and(|(least, most)| 3 * least >= *most)
    }
}

/// Runs clients in closed loops. In each step, a running client releases its connection or a
/// thinking client asks for one. Thinking is `haste` times as fast as running. The clients start in
/// order, so the first ones get all connections.
fn play(workers: usize, limit: u32, clients: &[Client], haste: usize) -> Outcome {
    block_on(async {
        let workers = Workers::with_limit(workers, limit);
        let snapshot = workers.contexts[0].config();
        let user = |(name, flavour, worker): &Client| {
            let mut user = User::new(&workers, *worker, &name.to_string());
            user.login.flavour = *flavour;
            user
        };
        let users: Vec<User> = clients.iter().map(user).collect();
        let ask = |at: usize| {
            let user = &users[at];
            Step::Waiting(Box::pin(user.pool.acquire(&snapshot, user.request(1))))
        };
        let mut steps: Vec<_> = (0..users.len()).map(ask).collect();
        let mut turns = vec![0; users.len()];
        let mut asked_at = vec![0; users.len()];
        let mut all_turns = 0;
        let mut longest_wait = 0;
        let mut opened = 0;
        let mut random = SeededRandom(1);
        for round in 0..2 * STEPS {
            if round == STEPS {
                (opened, longest_wait) = (counts(&workers, 0).2, 0);
                turns.fill(0);
            }
            let mut next = Vec::new();
            for (at, step) in steps.iter_mut().enumerate() {
                if let Step::Waiting(waiting) = step
                    && let Poll::Ready(held) = poll_once(waiting.as_mut())
                {
                    *step = Step::Running(held.unwrap());
                    longest_wait = longest_wait.max(all_turns - asked_at[at]);
                    (turns[at], all_turns) = (turns[at] + 1, all_turns + 1);
                }
                match step {
                    Step::Thinking => next.extend(std::iter::repeat_n(at, haste)),
                    Step::Waiting(_) => {}
                    Step::Running(_) => next.push(at),
                }
            }
            workers.deliver();
            let Some(&at) = next.get(random.below(next.len())) else {
                continue;
            };
            match std::mem::replace(&mut steps[at], Step::Thinking) {
                Step::Running(held) => held.release(),
                _ => (steps[at], asked_at[at]) = (ask(at), all_turns),
            }
        }
        Outcome {
            opened: counts(&workers, 0).2 - opened,
            turns,
            longest_wait,
        }
    })
}

/// Creates `of_users[n]` clients of user `n`, spread over the workers.
fn clients(of_users: &[usize], workers: usize) -> Vec<Client> {
    let users = of_users.iter().enumerate();
    let users = users.flat_map(|(user, count)| std::iter::repeat_n(user, *count));
    users
        .enumerate()
        .map(|(at, user)| (user, 0, at % workers))
        .collect()
}

#[test]
fn a_full_pool_opens_no_connection_and_serves_all_alike() {
    let mut lopsided = clients(&[30], 1);
    lopsided.push((0, 0, 1));
    let mut flavours = clients(&[32], 2);
    flavours[16..].iter_mut().for_each(|client| client.1 = 1);
    for (name, workers, limit, clients) in [
        ("one user", 2, 10, clients(&[32], 2)),
        ("fewer connections than workers", 4, 1, clients(&[8], 4)),
        ("one client on a worker of its own", 2, 4, lopsided),
        ("users that come late", 3, 12, clients(&[16, 16, 16], 3)),
        ("a small user", 2, 10, clients(&[36, 4], 2)),
        ("logins that fit different connections", 2, 10, flavours),
    ] {
        let outcome = play(workers, limit, &clients, 20);
        assert!(outcome.opened <= 2, "{name}: {outcome:?}");
        assert!(outcome.is_fair(), "{name}: {outcome:?}");
        assert!(
            outcome.longest_wait <= 3 * clients.len(),
            "{name}: {outcome:?}"
        );
    }
}

/// The queue is short, so a released connection often finds only the other user waiting.
#[test]
fn users_do_not_take_each_others_connections_when_the_pool_is_just_full() {
    let outcome = play(2, 20, &clients(&[14, 14], 2), 2);
    assert!(outcome.opened <= 2 && outcome.is_fair(), "{outcome:?}");
}

#[test]
fn more_users_than_connections_all_get_their_turns() {
    let clients = clients(&[3; 12], 2);
    let outcome = play(2, 4, &clients, 20);
    let turns: usize = outcome.turns.iter().sum();
    assert!(outcome.is_fair(), "{outcome:?}");
    assert!(outcome.longest_wait <= 3 * clients.len(), "{outcome:?}");
    assert!(2 * outcome.opened <= turns as u64, "{outcome:?}");
}
