//! Drives searches on two workers through random limits, pauses, failed logins and cancelled
//! requests, and against a full server with a rival program. A seed fixes every step, and the
//! clocks move only when the test says so.

use std::collections::BTreeSet;

use quorumsql_basics::random::SeededRandom;
use quorumsql_io::driver::yield_now;

use super::limits::{client, limited};
use super::sizes::paused;
use super::*;

const SEEDS: u64 = 40;
const STEPS: usize = 200;
const CLIENTS: usize = 8;
/// Rounds of full load within which each client must get a connection.
const MAX_ROUNDS: usize = 100;

enum Activity {
    Idle,
    Waiting(Acquiring<'static>),
    Holding(PooledConnection<Fake>),
}

struct World {
    seed: u64,
    random: SeededRandom,
    clients: Vec<(Rc<User>, Activity)>,
    workers: Workers,
    state: RuntimeState,
    max_connections: u32,
    is_paused: bool,
    /// The server's own limit of connections, less those of the rival.
    places: usize,
    /// Another program takes every place that is free on the server.
    has_rival: bool,
}

/// A state with these limits, in which only a refusal ends a search. Back-off, which goes by the
/// real clock, never begins.
fn patient(limits: [u32; 4], max_connections: u32) -> RuntimeState {
    let mut state = limited(limits, max_connections);
    let side = Arc::make_mut(&mut Arc::make_mut(&mut state.config).mysql);
    let variables = Arc::make_mut(&mut side.variables);
    (
        variables.shun_on_failures,
        variables.connect_retries_on_failure,
    ) = (10_000, 10_000);
    variables.connect_timeout_server_max = Duration::from_secs(3600);
    variables.connect_retries_delay = Duration::ZERO;
    state
}

impl World {
    fn new(seed: u64) -> Self {
        let limits = [[0; 4], [2, 0, 0, 0], [0, 0, 3, 2], [1, 0, 2, 2]][seed as usize % 4];
        let max_connections = [1, 2, 3, 5, 8][seed as usize % 5];
        let state = patient(limits, max_connections);
        Self::with_clients(seed, state, max_connections, |workers, number| {
            let user = if number < 6 { "u" } else { "v" };
            let database = if number == 5 { "e" } else { "d" };
            let mut user = client(workers, usize::from(number % 3 == 2), user, database);
            user.login.flavour = u8::from(number == 4);
            user
        })
    }

    /// Five users before a server that has fewer places than the pool would use. Connections reach
    /// their maximum age after 3 s.
    fn with_small_server(seed: u64) -> Self {
        let mut state = patient([0; 4], 100);
        let side = Arc::make_mut(&mut Arc::make_mut(&mut state.config).mysql);
        Arc::make_mut(&mut side.variables).connection_max_age = Duration::from_secs(3);
        let mut world = Self::with_clients(seed, state, 100, |workers, number| {
            let user = ["u", "u", "u", "v", "v", "w", "x", "y"][number];
            client(workers, number % 2, user, "d")
        });
        world.places = 2 + seed as usize % 5;
        world
    }

    fn with_clients(
        seed: u64,
        state: RuntimeState,
        max_connections: u32,
        user: impl Fn(&Workers, usize) -> User,
    ) -> Self {
        let workers = Workers::new(2, state.clone());
        *workers.script.running.lock() = Some(Vec::new());
        let session = |number| (Rc::new(user(&workers, number)), Activity::Idle);
        Self {
            seed,
            random: SeededRandom(seed),
            clients: (0..CLIENTS).map(session).collect(),
            workers,
            state,
            max_connections,
            is_paused: false,
            places: usize::MAX,
            has_rival: false,
        }
    }

    /// Starts a request, or releases the client's connection.
    fn proceed(&mut self, client: usize) {
        let (user, activity) = &mut self.clients[client];
        match std::mem::replace(activity, Activity::Idle) {
            Activity::Idle => {
                let user = Rc::clone(user);
                *activity = Activity::Waiting(Box::pin(async move {
                    user.pool.acquire(&user.ctx.config(), user.request(1)).await
                }));
            }
            Activity::Holding(connection) => connection.release(),
            waiting => *activity = waiting,
        }
    }

    fn running_logins(&self) -> usize {
        let mut running = self.workers.script.running.lock();
        let running = running.as_mut().unwrap();
        running.retain(|login| !login.is_closed());
        running.len()
    }

    /// The user of each open connection.
    fn connected(&self) -> Vec<String> {
        let rows = &self.workers.rows;
        let all = (rows.ledger(Protocol::Mysql)).connections(rows.gate(Protocol::Mysql));
        let open = all.into_iter().filter(|listed| listed.ends.is_some());
        open.map(|open| open.user).collect()
    }

    /// Ends a random login with `answer`. With `None`, the server admits it if it has a place.
    fn end_login(&mut self, answer: Option<Answer>) {
        let is_full = self.has_rival || self.connected().len() >= self.places;
        let answer = answer.or(is_full.then_some(Answer::Refuse(Fault::Full)));
        let count = self.running_logins();
        if count > 0 {
            let at = self.random.below(count);
            let mut running = self.workers.script.running.lock();
            assert!(running.as_mut().unwrap().remove(at).send(answer).is_ok());
        }
    }

    fn pause(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
        let state = self.state.clone();
        (self.workers).swap(if is_paused { paused(state) } else { state });
    }

    fn random_step(&mut self) {
        let client = self.random.below(CLIENTS);
        match self.random.below(40) {
            0..24 => self.proceed(client),
            // Cancels a request, or closes a connection.
            24..28 => self.clients[client].1 = Activity::Idle,
            28..32 => self.end_login(None),
            32 => self.end_login(Some(Answer::Fail)),
            33 => self.end_login(Some(Answer::Refuse(Fault::Starting))),
            34 => self.end_login(Some(Answer::Refuse(Fault::Client))),
            35 => self.pause(!self.is_paused && client < 3),
            _ => self.tick(),
        }
    }

    /// Moves the clocks by one tick. On a small server, every user has open sessions.
    fn tick(&self) {
        // The pause after a refusal goes by the real clock.
        let earlier = Instant::now() - Duration::from_secs(1);
        self.workers.first_row().health.on_full(earlier);
        self.workers.advance_with(1, &|_| self.places < usize::MAX);
    }

    /// Like [`Self::random_step`], but only the `active` clients work, and nothing fails.
    fn steady_step(&mut self, active: &[usize]) {
        let client = self.random.of(active);
        match self.random.below(4) {
            0 | 1 => self.proceed(client),
            2 => self.end_login(None),
            _ => self.tick(),
        }
    }

    /// Runs all requests until each taken slot belongs to one connection or one running login.
    async fn settle(&mut self) {
        let seed = self.seed;
        let row = self.workers.first_row();
        for round in 0.. {
            for (user, activity) in &mut self.clients {
                if let Activity::Waiting(request) = activity
                    && let Poll::Ready(result) = poll_once(request.as_mut())
                {
                    *activity = match result {
                        Ok(found) if found.flavour == user.login.flavour => {
                            Activity::Holding(found)
                        }
                        Err(AcquireError::Refused(_)) if !self.is_paused => Activity::Idle,
                        other => panic!("seed {seed}: {other:?}"),
                    };
                }
            }
            self.workers.deliver();
            yield_now().await;
            let (used, idle, _) = counts(&self.workers, 0);
            let is_holding = |(_, it): &&(_, Activity)| matches!(it, Activity::Holding(_));
            assert_eq!(used, self.clients.iter().filter(is_holding).count() as u64);
            let held = row.slots.held();
            let owners = used + idle + self.running_logins() as u64;
            assert!(held <= self.max_connections, "seed {seed}: {held} slots");
            if round > 0 && u64::from(held) == owners {
                return;
            }
            assert!(
                round < 4 * CLIENTS,
                "seed {seed}: {held} slots for {owners} connections and logins"
            );
        }
    }

    /// Lets every client ask again as soon as it is served, until each has had a connection.
    async fn serve_everybody(&mut self) {
        let mut unserved: Vec<usize> = (0..CLIENTS).collect();
        for _ in 0..MAX_ROUNDS {
            for client in 0..CLIENTS {
                if matches!(self.clients[client].1, Activity::Holding(_)) {
                    unserved.retain(|other| *other != client);
                    self.proceed(client);
                }
                self.proceed(client);
            }
            self.end_login(None);
            self.tick();
            self.settle().await;
            if unserved.is_empty() {
                return;
            }
        }
        panic!("seed {}: clients {unserved:?} starve", self.seed);
    }

    /// Lets each client ask once, and pause after its answer.
    async fn serve_in_turn(&mut self) {
        for client in 0..CLIENTS {
            self.clients[client].1 = Activity::Idle;
            self.proceed(client);
            for round in 0.. {
                self.settle().await;
                if matches!(self.clients[client].1, Activity::Holding(_)) {
                    break;
                }
                // Far less than the ten seconds after which a connection counts as unused.
                assert!(round < 40, "seed {}: client {client} starves", self.seed);
                self.end_login(None);
                self.settle().await;
                self.tick();
            }
            self.proceed(client);
        }
    }

    /// Ends all requests, and releases all connections.
    async fn rest(&mut self) {
        for (_, activity) in &mut self.clients {
            if let Activity::Holding(connection) = std::mem::replace(activity, Activity::Idle) {
                connection.release();
            }
        }
        self.settle().await;
    }

    /// Runs the users that have a connection, and one newcomer, beside the rival for about 15 s.
    async fn assert_rival_costs_one_user_at_most(&mut self) {
        let residents: BTreeSet<String> = self.connected().into_iter().collect();
        let is_resident = |client: &usize| {
            let (user, _) = &self.clients[*client];
            residents.contains(&user.key.parts().user)
        };
        let (mut active, newcomers): (Vec<usize>, Vec<usize>) = (0..CLIENTS).partition(is_resident);
        active.extend(newcomers.first());
        self.has_rival = true;
        for _ in 0..3 * STEPS {
            self.steady_step(&active);
            self.settle().await;
        }
        self.has_rival = false;
        let left: BTreeSet<String> = self.connected().into_iter().collect();
        assert!(
            !left.is_empty() && left.len() + 1 >= residents.len(),
            "seed {}: of {residents:?}, only {left:?} have a connection",
            self.seed
        );
    }

    /// Ends all requests and logins, and closes all connections.
    async fn assert_nothing_is_left(&mut self) {
        self.clients
            .iter_mut()
            .for_each(|(_, it)| *it = Activity::Idle);
        *self.workers.script.running.lock() = Some(Vec::new());
        self.settle().await;
        self.workers.script.opened.lock().clear();
        next_turn().await;
        self.workers.advance(10);
        let limits = self.workers.contexts[0].pool.limits();
        let held = (self.workers.first_row().slots.held(), limits.held());
        assert_eq!(held, (0, 0), "seed {}: slots and permits", self.seed);
        let closed: u64 = closes(&self.workers).iter().map(|(_, count)| count).sum();
        assert_eq!(closed, counts(&self.workers, 0).2, "seed {}", self.seed);
    }
}

#[test]
fn no_slot_is_lost_or_held_twice_and_nobody_starves() {
    for seed in 0..SEEDS {
        block_on(async {
            let mut world = World::new(seed);
            for _ in 0..STEPS {
                world.random_step();
                world.settle().await;
            }
            world.pause(false);
            world.serve_everybody().await;
            world.assert_nothing_is_left().await;
        });
    }
}

#[test]
fn users_share_a_full_server_and_keep_their_connections_from_a_rival() {
    for seed in 0..SEEDS / 2 {
        block_on(async {
            let mut world = World::with_small_server(seed);
            let everybody = Vec::from_iter(0..CLIENTS);
            for _ in 0..STEPS / 2 {
                world.steady_step(&everybody);
                world.settle().await;
            }
            world.rest().await;
            world.serve_in_turn().await;
            world.assert_rival_costs_one_user_at_most().await;
            world.rest().await;
            world.serve_in_turn().await;
            world.assert_nothing_is_left().await;
        });
    }
}
