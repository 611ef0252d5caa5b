//! More clients than connections, on several workers.

use quorumsql_harness::servers::Postgres;
use tokio_postgres::Client;

use crate::support::Setup;

#[test]
async fn connections_move_between_workers_with_their_state() {
    let server = Postgres::start(&[]);
    for (workers, limit) in [(3, 1), (2, 4)] {
        let plane = Setup::writer(&server, limit).start_on(workers);
        let mut clients = Vec::new();
        for _ in 0..12 {
            clients.push(plane.client().await);
        }
        let start = |(number, client)| tokio::spawn(take_turns(client, number));
        for task in (0..).zip(clients).map(start).collect::<Vec<_>>() {
            task.await.expect("every statement has its client's state");
        }
        let opened = plane.plane.stats().pool[0].ok;
        assert!(opened <= u64::from(limit), "{opened} on {workers} workers");
    }
}

async fn take_turns(client: Client, number: i32) {
    let set = format!("SET lock_timeout = '{}s'", number + 1);
    client.batch_execute(&set).await.expect("a setting");
    let sql = format!("SELECT current_setting('lock_timeout'), $1::int + {number}");
    let statement = client.prepare(&sql).await.expect("a statement");
    for round in 0..50 {
        let row = client
            .query_one(&statement, &[&round])
            .await
            .expect("a row");
        let seen: (String, i32) = (row.get(0), row.get(1));
        assert_eq!(seen, (format!("{}s", number + 1), round + number));
    }
}
