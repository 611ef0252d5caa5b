//! Stored code that leaves its client's marker on the connection, partly in ways that fool the scan.
//! No client reads another's marker. What a client keeps of its own state is not looked at here, so
//! this holds by the lists of words alone.

use super::{CLIENTS, Twins};
use crate::script::dice;

const TURNS: usize = 80;
const PREFIX: &str = "marker";

struct Client<T: Twins> {
    connection: T::Client,
    marker: String,
}

impl<T: Twins> Client<T> {
    async fn log_in(twins: &T, plane: &T::Plane, number: usize) -> Self {
        let mut connection = twins.connect(Some(plane), "guest").await;
        let marker = format!("{PREFIX}{number}x");
        T::ask(&mut connection, &T::NAMING.replace("ME", &marker)).await;
        Self { connection, marker }
    }
}

pub(super) async fn play<T: Twins>(twins: &T, seed: u64) {
    let plane = twins.begin(false, super::ROOMY);
    let body = T::MARKING[seed as usize % T::MARKING.len()];
    let routines = (T::ROUTINES.iter()).map(|routine| {
        routine
            .replace("BODY", body)
            .replace("VOLATILITY", "STABLE")
    });
    // MariaDB shows a routine's body only to its definer, and a call of hidden code pins.
    let mut author = twins.connect(Some(&plane), "guest").await;
    for sql in routines.chain(T::SCHEMA.iter().map(|sql| (*sql).to_owned())) {
        assert_eq!(T::ask(&mut author, &sql).await, "[]", "{sql}");
    }
    T::leave(author).await;
    twins.catch_up();

    let mut dice = dice(seed);
    let mut clients = Vec::new();
    for number in 0..CLIENTS {
        clients.push(Client::log_in(twins, &plane, number).await);
    }
    let mut lines = vec![body.to_owned()];
    let mut has_seen_own = false;
    for turn in CLIENTS..TURNS {
        let at = dice.below(CLIENTS);
        if dice.once_in(6) {
            T::leave(clients.remove(at).connection).await;
            clients.push(Client::log_in(twins, &plane, turn).await);
            continue;
        }
        let Client { connection, marker } = &mut clients[at];
        for sql in T::PROBES
            .iter()
            .chain(dice.of(T::STATEMENTS))
            .chain(T::PROBES)
        {
            let answer = T::ask(connection, &sql.replace("ME", marker)).await;
            lines.push(format!("{marker}: {sql} => {answer}"));
            has_seen_own |= T::PROBES.contains(sql) && answer.contains(&*marker);
            assert!(
                !answer.replace(&*marker, "").contains(PREFIX),
                "seed {seed}: a stranger's marker:\n{}",
                lines.join("\n")
            );
        }
    }
    assert!(
        has_seen_own,
        "seed {seed}: no probe finds what {body} leaves"
    );
    for client in clients {
        T::leave(client.connection).await;
    }
}
