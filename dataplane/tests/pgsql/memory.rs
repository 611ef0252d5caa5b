//! The limit on what a session's prepared statements make the node keep.

use quorumsql_harness::wire::pgsql::{Connection, message, parse, sync};

use crate::support::{Plane, in_front_of_server};

/// More than 64 MiB in statements of a quarter MiB.
const STATEMENTS: usize = 400;
const BYTES: usize = 256 << 10;

#[test]
async fn prepared_statements_have_a_limit() {
    let (_server, plane) = in_front_of_server(1);
    let name = |number: usize| format!("{number}{}", "x".repeat(BYTES));
    let with_types = |number: usize| {
        let types = 23_u32.to_be_bytes().repeat(usize::from(u16::MAX));
        let start = format!("{number}\0SELECT 1\0");
        message(b'P', &[start.as_bytes(), &u16::MAX.to_be_bytes(), &types])
    };
    step!(names = fill(&plane, |number| parse(&name(number), "SELECT 1")).await);
    step!(types = fill(&plane, with_types).await);
    step!(local = fill(&plane, |number| parse(&name(number), "BEGIN")).await);
}

/// Sends all statements in one batch, so that the server confirms them late.
async fn fill(plane: &Plane, statement: impl Fn(usize) -> Vec<u8>) {
    let mut raw: Connection = plane.raw_client().await;
    for number in 0..STATEMENTS {
        raw.send(&[statement(number)]).await;
    }
    raw.send(&[sync()]).await;
    let tags = raw.tags().await;
    let accepted = tags.matches('1').count();
    assert!(tags.ends_with("EZI"), "{tags}");
    assert!((100..300).contains(&accepted), "{accepted}");

    assert_eq!(raw.ask("DEALLOCATE ALL").await, "CZI");
    raw.send(&[statement(0), sync()]).await;
    assert_eq!(raw.tags().await, "1ZI");
}
