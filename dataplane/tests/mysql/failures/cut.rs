//! Server connections that break after any byte of a request or of its answer: what the client is told must be true.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error};
use parking_lot::Mutex;
use quorumsql_harness::servers::MariaDb;

use super::{client_of, setup};
use crate::fixtures::block_on;
use crate::support::{end_connections, run};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Direction {
    Request,
    Answer,
}

/// The direction of the cut, and the number of bytes that still pass.
type Cut = Arc<Mutex<Option<(Direction, usize)>>>;

/// Starts a relay to a server that can be cut, and returns the relay's port.
fn line(server: u16, cut: &Cut) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let cut = Arc::clone(cut);
    thread::spawn(move || {
        for near in listener.incoming().map_while(Result::ok) {
            let far = TcpStream::connect(("127.0.0.1", server)).unwrap();
            let back = (
                Direction::Answer,
                far.try_clone().unwrap(),
                near.try_clone().unwrap(),
            );
            for (direction, from, to) in [(Direction::Request, near, far), back] {
                let cut = Arc::clone(&cut);
                thread::spawn(move || carry(direction, from, to, &cut));
            }
        }
    });
    port
}

/// Passes bytes on until one side closes, or the line is cut.
fn carry(direction: Direction, mut from: TcpStream, mut to: TcpStream, cut: &Cut) {
    let mut buffer = [0; 16_384];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        let mut cut = cut.lock();
        let left = cut
            .filter(|(way, _)| *way == direction)
            .map(|(_, left)| left);
        let passes = left.map_or(count, |left| count.min(left));
        if to.write_all(&buffer[..passes]).is_err() {
            break;
        }
        if let Some(left) = left {
            *cut = (passes < left).then_some((direction, left - passes));
            if passes == left {
                break;
            }
        }
    }
    for end in [from, to] {
        // The other side may have closed the socket.
        let _ = end.shutdown(Shutdown::Both);
    }
}

/// The request that the cut hits.
#[derive(Clone, Copy, Debug)]
enum Hit {
    /// An INSERT with autocommit.
    Insert,
    /// A prepared INSERT with autocommit.
    Execute,
    /// An INSERT in a transaction.
    InTransaction,
    /// A SET that turns `autocommit` off, and then an INSERT.
    WithoutAutocommit,
    /// The COMMIT.
    Commit,
}

#[test]
fn writes_are_done_once_or_not_at_all_wherever_the_line_is_cut() {
    let server = MariaDb::start(1, &[]);
    let cut = Cut::default();
    let mut setup = setup(line(server.port, &cut));
    setup.variables.default_query_timeout = std::time::Duration::from_secs(60);
    setup.variables.connect_timeout_server = std::time::Duration::from_secs(10);
    setup.variables.connect_timeout_server_max = std::time::Duration::from_secs(30);
    let proxy = setup.start();
    let mut told = BTreeMap::new();
    block_on(async {
        run(
            &mut client_of(&proxy).await,
            &["CREATE TABLE cuts (id INT)"],
        )
        .await;
        for direction in [Direction::Request, Direction::Answer] {
            for passes in 0..80 {
                for hit in [
                    Hit::Insert,
                    Hit::Execute,
                    Hit::InTransaction,
                    Hit::WithoutAutocommit,
                    Hit::Commit,
                ] {
                    let id = told.len() + 1000;
                    let outcome = write(client_of(&proxy).await, hit, id, || {
                        *cut.lock() = Some((direction, passes))
                    })
                    .await;
                    *cut.lock() = None;
                    told.insert(id, (outcome, hit, direction, passes));
                }
            }
        }
    });
    // Let running statements end before the rows are read.
    end_connections(&server);
    let rows = server.root("SELECT id FROM demo.cuts");
    let mut wrong = Vec::new();
    for (id, (outcome, ..)) in &told {
        let times = rows
            .lines()
            .filter(|line| line.trim() == id.to_string())
            .count();
        let is_true = match outcome {
            Ok(()) => times == 1,
            Err(Error::Server(error)) if error.code == 1213 => times == 0,
            Err(_) => times <= 1,
        };
        if !is_true {
            wrong.push(format!("{times} times: {:?}", told[id]));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(
        told.values()
            .filter(|(outcome, ..)| outcome.is_ok())
            .count()
            > 100
    );
}

/// Inserts a row; what the client is told.
async fn write(mut client: Conn, hit: Hit, id: usize, cut: impl FnOnce()) -> Result<(), Error> {
    let insert = format!("INSERT INTO cuts VALUES ({id})");
    match hit {
        Hit::Insert => {
            cut();
            client.query_drop(insert).await
        }
        Hit::Execute => {
            let statement = client.prep("INSERT INTO cuts VALUES (?)").await?;
            cut();
            client.exec_drop(statement, (id,)).await
        }
        Hit::InTransaction | Hit::WithoutAutocommit => {
            client
                .query_drop(if matches!(hit, Hit::InTransaction) {
                    "BEGIN"
                } else {
                    "SET autocommit = 0"
                })
                .await?;
            cut();
            client.query_drop(insert).await?;
            client.query_drop("COMMIT").await
        }
        Hit::Commit => {
            client.query_drop("BEGIN").await?;
            client.query_drop(insert).await?;
            cut();
            client.query_drop("COMMIT").await
        }
    }
}
