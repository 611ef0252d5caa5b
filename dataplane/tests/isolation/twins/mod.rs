//! Random stored code, changed while clients run, in two equal databases: one is used directly, the
//! other through a read/write split whose replica lags. Every answer is the same, also with
//! the query cache, and with a pool that other clients keep full.

pub(crate) mod cache;
mod mariadb;
mod postgres;
mod strangers;

use std::time::{Duration, Instant};

use futures::future::join_all;
use quorumsql_basics::random::SeededRandom;
use quorumsql_config::Protocol;
use quorumsql_dataplane::DataPlane;
use quorumsql_harness::depth;

use crate::script::dice;
use crate::{block_on, variable};

const CLIENTS: usize = 4;
const TURNS: usize = 120;
/// A pool in which nobody waits.
const ROOMY: u32 = 16;
/// A pool that the clients' real state cannot fill, but a crowd does.
const TIGHT: u32 = CLIENTS as u32 + 1;

/// A server with its replica and the two databases. `ME` in a statement is the client's marker.
trait Twins {
    type Client;
    type Plane;
    const PROTOCOL: Protocol;
    /// Makes tables and the objects that call the routines, which exist by then.
    const SCHEMA: &[&str];
    /// The definition of each routine, with the placeholder `BODY`.
    const ROUTINES: &[&str];
    /// Bodies that leave no session state.
    const CLEAN: &[&str];
    const STATEFUL: &[&str];
    /// Settings that a client makes directly after the login, or never.
    const SETTINGS: &[&str];
    const STATEMENTS: &[&[&str]];
    /// Gives a session its marker.
    const NAMING: &str;
    /// Bodies that leave the session's marker on its connection.
    const MARKING: &[&str];
    /// Statements that show what those bodies leave.
    const PROBES: &[&str];
    /// Makes the table `counter`, which both users may change.
    const COUNTER: &[&str];
    /// A text and a statement with a parameter. They give `#`, the counter, `#`, and what depends on
    /// the session.
    const READS: [&str; 2];
    /// Statements that change the session's state.
    const CHANGES: &[&str];

    /// Keeps a connection to the writer for a moment.
    const BUSY: &str;

    /// Empties both databases, and starts a data plane with so many `connections` to each server.
    fn begin(&self, caches: bool, connections: u32) -> Self::Plane;
    fn data_plane(plane: &Self::Plane) -> &DataPlane;
    /// Through the plane, or directly to the other database.
    async fn connect(&self, plane: Option<&Self::Plane>, user: &str) -> Self::Client;
    /// The rows or the error.
    async fn ask(client: &mut Self::Client, sql: &str) -> String;
    /// The one value of a prepared statement.
    async fn execute(client: &mut Self::Client, sql: &str, value: &str) -> String;
    async fn leave(client: Self::Client);
    /// The replica applies everything, and stops again.
    fn catch_up(&self);

    fn flush(&self, plane: &Self::Plane) {
        Self::data_plane(plane).flush_query_cache(Self::PROTOCOL);
    }
}

/// A pair of clients, one for each database.
struct Pair<T: Twins> {
    both: [T::Client; 2],
    marker: String,
}

struct Run<'t, T: Twins> {
    twins: &'t T,
    plane: T::Plane,
    seed: u64,
    dice: SeededRandom,
    lines: Vec<String>,
}

impl<T: Twins> Run<'_, T> {
    async fn log_in(&mut self, settings: &[&str]) -> Pair<T> {
        let both = [
            self.twins.connect(None, "app").await,
            self.twins.connect(Some(&self.plane), "app").await,
        ];
        let mut pair = Pair {
            both,
            marker: format!("c{}", self.lines.len()),
        };
        self.lines.push(format!("{} logs in", pair.marker));
        for sql in settings {
            if !self.dice.once_in(3) {
                self.say(&mut pair, sql).await;
            }
        }
        pair
    }

    async fn say(&mut self, pair: &mut Pair<T>, sql: &str) -> String {
        let sql = sql.replace("ME", &pair.marker);
        let wanted = T::ask(&mut pair.both[0], &sql).await;
        let seen = T::ask(&mut pair.both[1], &sql).await;
        self.lines
            .push(format!("{}: {sql} => {wanted}", pair.marker));
        assert!(
            seen == wanted,
            "seed {}:\n{}\nthrough the data plane: {seen}",
            self.seed,
            self.lines.join("\n")
        );
        seen
    }

    /// Redefines `routines`, and runs `then`.
    async fn define(&mut self, routines: &[&str], then: &[&str]) {
        let mut owner = self.log_in(&[]).await;
        let mut statements = Vec::new();
        for routine in routines {
            // Each seed has one routine that surely leaves state, so that a few seeds meet them all.
            let is_its_turn = *routine == T::ROUTINES[self.seed as usize % T::ROUTINES.len()];
            let bodies = if is_its_turn && !then.is_empty() || self.dice.once_in(8) {
                T::STATEFUL
            } else {
                T::CLEAN
            };
            let volatility = self.dice.of(&["STABLE", "IMMUTABLE"]);
            statements.push(
                routine
                    .replace("BODY", self.dice.of(bodies))
                    .replace("VOLATILITY", volatility),
            );
        }
        for sql in statements
            .iter()
            .map(String::as_str)
            .chain(then.iter().copied())
        {
            assert_eq!(self.say(&mut owner, sql).await, "[]", "{sql}");
        }
        Self::leave(owner).await;
        // Other sessions may read what a lagging replica has, the old code too.
        self.twins.catch_up();
        self.twins.flush(&self.plane);
    }

    async fn leave(pair: Pair<T>) {
        for client in pair.both {
            T::leave(client).await;
        }
    }

    async fn play(&mut self) {
        self.define(T::ROUTINES, T::SCHEMA).await;
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            clients.push(self.log_in(T::SETTINGS).await);
        }
        for _ in 0..TURNS {
            let at = self.dice.below(CLIENTS);
            if self.dice.once_in(40) {
                let routine = self.dice.of(T::ROUTINES);
                self.define(&[routine], &[]).await;
            } else if self.dice.once_in(10) {
                Self::leave(clients.remove(at)).await;
                clients.push(self.log_in(T::SETTINGS).await);
            } else {
                for sql in self.dice.of(T::STATEMENTS) {
                    self.say(&mut clients[at], sql).await;
                }
            }
        }
        for pair in clients {
            Self::leave(pair).await;
        }
    }
}

async fn crowd<T: Twins>(twins: &T, plane: &T::Plane, size: u32) -> Vec<T::Client> {
    join_all((0..size).map(|_| twins.connect(Some(plane), "app"))).await
}

/// Lets the `crowd` wait for connections all the time, so that each held one is taken. Never ends.
async fn keep_busy<T: Twins>(crowd: Vec<T::Client>) {
    let work = async |mut client: T::Client| {
        let first = T::ask(&mut client, T::BUSY).await;
        loop {
            assert_eq!(T::ask(&mut client, T::BUSY).await, first);
        }
    };
    let _ended: Vec<()> = join_all(crowd.into_iter().map(work)).await;
    std::future::pending().await
}

async fn hunt<T: Twins>(twins: T) {
    let number =
        |name: &str, otherwise: u64| variable(name).map_or(otherwise, |text| text.parse().unwrap());
    let first = number("SEED", 1);
    for seed in (first..).take(T::MARKING.len()) {
        strangers::play(&twins, seed).await;
    }
    let end = Instant::now() + Duration::from_secs(number("SECONDS", depth(0, 30)));
    // Six seeds cover every kind of code, however slow the machine is.
    for seed in (first..).take_while(|seed| *seed < first + 6 || Instant::now() < end) {
        if seed == first || seed >= first + 6 {
            cache::play(&twins, seed).await;
        }
        let is_crowded = seed.is_multiple_of(3);
        let plane = twins.begin(
            seed.is_multiple_of(2),
            if is_crowded { TIGHT } else { ROOMY },
        );
        let crowd = crowd(&twins, &plane, if is_crowded { 2 * TIGHT } else { 0 }).await;
        let mut run = Run {
            twins: &twins,
            plane,
            seed,
            dice: dice(seed),
            lines: Vec::new(),
        };
        tokio::select! {
            () = run.play() => {}
            () = keep_busy::<T>(crowd) => {}
        }
    }
}

#[test]
fn stored_code_of_postgresql_does_what_it_does_directly() {
    block_on(hunt(postgres::Postgresql::start()));
}

#[test]
fn stored_code_of_mariadb_does_what_it_does_directly() {
    block_on(hunt(mariadb::Mariadb::start()));
}
