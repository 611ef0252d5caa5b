//! Clients that repeat a short read in the background, and check each answer.

use std::cell::Cell;

use futures::future::join_all;
use quorumsql_harness::client::Form;
use quorumsql_harness::wait::{PATIENCE, Polling, eventually};

use crate::lab::{ITEMS, Proxy};

const CLIENTS: usize = 8;
/// The conditions are counters of this process.
pub(crate) const POLLING: Polling = Polling::every_ms(1, PATIENCE);

/// The number of answers that each client has had.
pub(crate) struct Crowd([Cell<usize>; CLIENTS]);

impl Crowd {
    /// Runs `test` beside a crowd. Its reads have the alias `crowd`.
    pub(crate) async fn beside(proxy: &Proxy, test: impl AsyncFnOnce(&Self)) {
        let crowd = Self(Default::default());
        let is_over = Cell::new(false);
        let read = async |number: usize| {
            let mut client = proxy.client().await;
            let count = &crowd.0[number];
            while !is_over.get() {
                let id = count.get() % ITEMS;
                let sql = format!("SELECT name, {number} FROM items AS crowd WHERE id = {id}");
                let answer = client.values(Form::Text, &sql).await;
                assert_eq!(answer, format!("name{id},{number}"));
                count.set(count.get() + 1);
            }
        };
        let test = async {
            test(&crowd).await;
            is_over.set(true);
        };
        tokio::join!(join_all((0..CLIENTS).map(read)), test);
    }

    /// Waits until every client has had 20 further answers.
    pub(crate) async fn goes_on(&self) {
        let goals = self.0.each_ref().map(|count| count.get() + 20);
        let has_reached = || (self.0.iter().zip(goals)).all(|(count, goal)| count.get() >= goal);
        eventually("answers for all", POLLING, async || has_reached()).await;
    }

    /// Waits until further reads of the crowd have followed others.
    pub(crate) async fn is_pipelined(proxy: &Proxy) {
        let goal = proxy.pipelined("crowd").await + 20;
        let has_reached = async || proxy.pipelined("crowd").await >= goal;
        eventually("pipelined reads", POLLING, has_reached).await;
    }

    /// The answers of all clients.
    pub(crate) fn answers(&self) -> usize {
        self.0.iter().map(Cell::get).sum()
    }
}
