//! Clients send random statements, most of them short reads, and each checks every answer.
//! `QUORUMSQL_SEED` chooses the statements, but not their timing.

use std::cell::{Cell, RefCell};

use futures::future::join_all;
use quorumsql_basics::random::SeededRandom;
use quorumsql_harness::client::{Client, Error, Form, Rows, Statement};
use quorumsql_harness::depth;
use quorumsql_harness::wait::eventually;
use tokio::sync::Mutex;

use crate::crowd::POLLING;
use crate::lab::{FILE_LENGTH, ITEMS, LOCKED, Lab, Proxy};
use crate::relay::{Relay, offsets};

const CLIENTS: u64 = 12;

/// The statements that the clients send.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mix {
    Reads,
    /// Also those that fail, warn, write, or have large answers.
    Everything,
    /// Like `Everything` without writes. A statement may fail because its connections are cut.
    WithLosses,
}

/// One run of all clients.
struct Run<'a> {
    lab: &'a Lab,
    proxy: &'a Proxy,
    mix: Mix,
    is_over: Cell<bool>,
    answers: Cell<usize>,
    /// The acknowledged reads of the view that writes.
    tickets: Cell<usize>,
    wrong: RefCell<Vec<String>>,
    /// Held by the client that has locked the table `locked`.
    turn: Mutex<()>,
}

/// A client, whose number is in each of its answers.
struct Actor<'a> {
    run: &'a Run<'a>,
    number: u64,
    random: SeededRandom,
    client: Client,
    lookup: Statement,
}

impl<'a> Run<'a> {
    /// Lets the clients work until `meanwhile` ends. Returns the wrong answers.
    async fn play(
        lab: &'a Lab,
        proxy: &'a Proxy,
        mix: Mix,
        meanwhile: impl AsyncFnOnce(&Self),
    ) -> Vec<String> {
        let chosen = std::env::var("QUORUMSQL_SEED").ok();
        let seed = chosen.map_or(1, |seed| seed.parse().unwrap());
        println!("QUORUMSQL_SEED={seed}");
        lab.server.root("DELETE FROM tickets");
        let run = Self {
            lab,
            proxy,
            mix,
            is_over: Cell::new(false),
            answers: Cell::new(0),
            tickets: Cell::new(0),
            wrong: RefCell::default(),
            turn: Mutex::new(()),
        };
        let actors = join_all((0..CLIENTS).map(|number| Actor::new(&run, seed, number))).await;
        let direct = async {
            meanwhile(&run).await;
            run.is_over.set(true);
        };
        tokio::join!(join_all(actors.into_iter().map(Actor::work)), direct);
        let taken = lab.number("SELECT count(*) FROM tickets");
        assert_eq!(taken, run.tickets.get(), "a read that writes runs once");
        run.wrong.take()
    }

    /// Waits for `count` further answers, of which some were pipelined.
    async fn await_answers(&self, count: usize) {
        let answers = self.answers.get() + count;
        let pipelined = self.proxy.pipelined("").await;
        eventually("answers", POLLING, async || {
            self.answers.get() >= answers && self.proxy.pipelined("").await > pipelined
        })
        .await;
    }
}

impl<'a> Actor<'a> {
    async fn new(run: &'a Run<'a>, seed: u64, number: u64) -> Self {
        let mut client = run.proxy.client().await;
        // A third of the clients must not share a connection with the others.
        if number.is_multiple_of(3) && run.mix != Mix::Reads {
            let set = (run.lab).pick(
                "SET div_precision_increment = 1",
                "SET bytea_output = escape",
            );
            client.values(Form::Text, set).await;
        }
        let lookup = client.prepare("SELECT name FROM items WHERE id = ?").await;
        Self {
            run,
            number,
            random: SeededRandom::stream(seed, &[number]),
            client,
            lookup: lookup.unwrap(),
        }
    }

    async fn work(mut self) {
        while !self.run.is_over.get() {
            let id = self.random.below(ITEMS);
            let kinds = if self.run.mix == Mix::Reads { 1 } else { 200 };
            let may_write = self.run.mix == Mix::Everything;
            match self.random.below(kinds) {
                1..=2 => self.fail(id).await,
                3..=4 => self.read_much().await,
                5..=6 if self.run.lab.pick(may_write, false) => self.warn(id).await,
                7..=10 if may_write => self.take_ticket().await,
                11..=14 if may_write => self.write_and_roll_back(id).await,
                15 if may_write => self.wait_for_lock().await,
                16..=40 => self.read_under_setting().await,
                41..=100 => self.look_up_prepared(id).await,
                _ => self.look_up(id).await,
            }
            self.run.answers.set(self.run.answers.get() + 1);
        }
    }

    /// `expected` has the values, or an error's code.
    fn check(&self, what: &str, answer: Result<Rows, Error>, expected: &str) {
        let losses = self.run.lab.pick("2013", "08006");
        let found = match answer {
            Err(error) if self.run.mix == Mix::WithLosses && error.code == losses => return,
            Err(error) if error.code == expected => return,
            Err(error) => format!("{error:?}"),
            Ok(rows) => rows.concat().join(","),
        };
        if found != expected {
            let wrong = format!(
                "client {}, {what}: {found:.80}, not {expected:.80}",
                self.number
            );
            self.run.wrong.borrow_mut().push(wrong);
        }
    }

    async fn ask(&mut self, sql: &str, expected: &str) {
        let answer = self.client.query(sql).await;
        self.check(sql, answer, expected);
    }

    async fn look_up(&mut self, id: usize) {
        let own = 100 + self.number;
        let sql = format!("SELECT name, {own} AS own FROM items WHERE id = {id}");
        self.ask(&sql, &format!("name{id},{own}")).await;
        if self.run.lab.pick(self.run.mix == Mix::Everything, false) && self.random.once_in(10) {
            self.ask("SELECT FOUND_ROWS()", "1").await;
        }
    }

    async fn look_up_prepared(&mut self, id: usize) {
        let answer = self.client.execute(&self.lookup, &[id as i64]).await;
        self.check("prepared", answer, &format!("name{id}"));
    }

    async fn read_under_setting(&mut self) {
        let (sql, values) = self.run.lab.pick(
            ("SELECT id / 2 FROM items WHERE id = 1", ["0.5000", "0.5"]),
            (
                "SELECT name::bytea FROM items WHERE id = 1",
                ["\\x6e616d6531", "name1"],
            ),
        );
        self.ask(sql, values[usize::from(self.number.is_multiple_of(3))])
            .await;
    }

    async fn fail(&mut self, id: usize) {
        let sql = format!("SELECT (SELECT id FROM items) FROM items WHERE id = {id}");
        self.ask(&sql, self.run.lab.pick("1242", "21000")).await;
    }

    async fn warn(&mut self, id: usize) {
        // MySQL converts a bare TEXT column to a number without a warning.
        let sql = format!("SELECT concat(name) + 0 FROM items WHERE id = {id}");
        self.ask(&sql, "0").await;
        let warning = format!("Warning,1292,Truncated incorrect DOUBLE value: 'name{id}'");
        self.ask("SHOW WARNINGS", &warning).await;
    }

    /// The answer is a little or much larger than a pipeline takes. A cut within it ends the session.
    async fn read_much(&mut self) {
        let may_be_cut = self.run.mix == Mix::WithLosses;
        let rows = if may_be_cut {
            0
        } else {
            self.random.of(&[5, 7, 40])
        };
        let sql = format!("SELECT body FROM files WHERE id < {rows}");
        self.ask(&sql, &vec!["x".repeat(FILE_LENGTH); rows].join(","))
            .await;
    }

    async fn take_ticket(&mut self) {
        self.ask("SELECT n FROM ticket", "1").await;
        self.run.tickets.set(self.run.tickets.get() + 1);
    }

    async fn write_and_roll_back(&mut self, id: usize) {
        self.ask("BEGIN", "").await;
        self.ask(&format!("INSERT INTO notes VALUES ({id})"), "")
            .await;
        self.ask("SELECT n FROM notes", &id.to_string()).await;
        self.ask("ROLLBACK", "").await;
        self.ask("SELECT count(*) FROM notes", "0").await;
    }

    /// Reads a locked table, until a time limit or a cancel request ends that.
    async fn wait_for_lock(&mut self) {
        let Run {
            lab, proxy, turn, ..
        } = self.run;
        let Ok(_turn) = turn.try_lock() else { return };
        let _lock = lab.lock().await;
        if self.random.once_in(2) {
            let sql = "SELECT id FROM locked AS hurried";
            return self.ask(sql, lab.pick("1907", "57014")).await;
        }
        let cancel = proxy.canceller(&self.client);
        // The request mostly finds the read in its pipeline, or else on a connection of its own.
        let cancel_at_once = async {
            eventually("the read", POLLING, async || {
                let sessions = proxy.plane.sessions(proxy.protocol).await;
                (sessions.iter().flat_map(|row| &row.statement)).any(|sql| sql.contains("locked"))
            })
            .await;
            cancel().await;
        };
        tokio::join!(self.ask(LOCKED, lab.pick("1317", "57014")), cancel_at_once);
    }
}

pub(crate) async fn clients_get_their_own_answers_beside_faults(lab: &Lab) {
    for connections in [3, 20] {
        let proxy = &lab.proxy(connections);
        let wrong = Run::play(lab, proxy, Mix::Everything, async |run| {
            for _ in 0..depth(3, 100) {
                run.await_answers(500).await;
            }
        });
        assert_eq!(wrong.await, [""; 0]);
    }
}

pub(crate) async fn lost_connections_swap_no_answers(lab: &Lab) {
    let relay = Relay::to(lab.server.port(), |_| false).await;
    let proxy = &lab.proxy_to(relay.port, 3);
    let wrong = Run::play(lab, proxy, Mix::WithLosses, async |run| {
        for _ in 0..depth(5, 100) {
            run.await_answers(100).await;
            relay.cut();
        }
        run.await_answers(100).await;
    });
    assert_eq!(wrong.await, [""; 0]);
}

/// The relay exchanges the clients' numbers in two reads of one write.
pub(crate) async fn a_swapped_answer_is_caught(lab: &Lab) {
    let swap = |bytes: &mut [u8]| {
        let [first, second, ..] = offsets(bytes, b" AS own")[..] else {
            return false;
        };
        (1..=3).for_each(|back| bytes.swap(first - back, second - back));
        true
    };
    let relay = Relay::to(lab.server.port(), swap).await;
    let proxy = &lab.proxy_to(relay.port, 1);
    let wrong = Run::play(lab, proxy, Mix::Reads, async |run| {
        let has_wrong = async || !run.wrong.borrow().is_empty();
        eventually("a wrong answer", POLLING, has_wrong).await;
    });
    assert!(wrong.await[0].contains("AS own") && relay.edits() > 0);
}
