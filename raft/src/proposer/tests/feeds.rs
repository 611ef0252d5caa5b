//! The heads of feeds, and curated rows.

use quorumsql_store::feeds::{self, MAX_BATCH_BYTES, MAX_CURATED_BYTES, MAX_FEEDS, MAX_ROW_BYTES};

use super::*;

async fn upgraded() -> Lab {
    let lab = Lab::new().await;
    upgrade::finalize(&lab).await;
    lab
}

fn batch(feed: &str, after: Option<u64>, size: u64) -> Op {
    Op::FeedAppend(pb::FeedAppend {
        feed: feed.into(),
        after,
        size,
        keep: 2,
        ..pb::FeedAppend::default()
    })
}

fn row(key: &str, body: Option<&str>) -> pb::Curate {
    pb::Curate {
        key: key.into(),
        body: body.map(Into::into),
        ..pb::Curate::default()
    }
}

async fn submit(lab: &Lab, op: Op) -> Result<Committed, String> {
    match lab.outcome(op).await {
        Outcome::Committed(committed) => Ok(committed),
        Outcome::Rejected(rejection) | Outcome::Unknown(rejection) => Err(rejection.message),
    }
}

async fn curate(lab: &Lab, row: pb::Curate) -> Result<Committed, String> {
    submit(lab, Op::Curate(row)).await
}

fn numbers(lab: &Lab, prefix: &str) -> Vec<u64> {
    let batches = lab.state.on_writer(|state| feeds::batches(state, prefix));
    batches.unwrap().iter().map(|batch| batch.number).collect()
}

fn changes(lab: &Lab, since: u64) -> quorumsql_proto::feed::RowChanges {
    lab.state
        .on_writer(|state| feeds::curated_changes(state, since))
        .unwrap()
}

#[tokio::test]
async fn a_feed_has_one_head_keeps_its_newest_batches_and_can_start_anew() {
    let lab = upgraded().await;
    let first = submit(&lab, batch("a", Some(0), 1)).await.unwrap();
    let late = submit(&lab, batch("a", Some(0), 1)).await.unwrap_err();
    assert!(late.contains("head is now"), "{late}");
    submit(&lab, batch("a", Some(first.index), 1))
        .await
        .unwrap();
    let third = submit(&lab, batch("a", None, 1)).await.unwrap();
    submit(&lab, batch("b", None, 1)).await.unwrap();
    assert_eq!((third.affected, numbers(&lab, "a")), (3, vec![2, 3]));

    let cut = Op::FeedCut(pb::FeedCut {
        feed: "a".into(),
        through_index: third.index,
    });
    submit(&lab, cut.clone()).await.unwrap();
    submit(&lab, batch("a", Some(0), 1)).await.unwrap();
    // Another node comes to the same conclusion later.
    submit(&lab, cut).await.unwrap();
    assert_eq!(numbers(&lab, ""), [1, 1]);
}

#[tokio::test]
async fn feeds_are_bounded_in_size_and_number() {
    let lab = upgraded().await;
    let large = submit(&lab, batch("0", None, MAX_BATCH_BYTES + 1)).await;
    assert!(large.unwrap_err().contains("bytes in a batch"));
    for feed in 0..MAX_FEEDS {
        let size = if feed < 127 { MAX_BATCH_BYTES } else { 1 };
        submit(&lab, batch(&feed.to_string(), None, size))
            .await
            .unwrap();
    }
    let further = submit(&lab, batch("further", None, 1)).await;
    assert!(further.unwrap_err().contains("257 feeds"));
    let full = submit(&lab, batch("0", None, MAX_BATCH_BYTES)).await;
    assert!(full.unwrap_err().contains("bytes in all feeds"));
    assert_eq!(numbers(&lab, "").len() as u64, MAX_FEEDS);
}

#[tokio::test]
async fn a_curated_row_keeps_its_id_counts_versions_and_makes_no_revision() {
    let lab = upgraded().await;
    let revision = lab.state.watch().borrow().revision;
    let first = curate(&lab, row("a", Some("1"))).await.unwrap();
    let second = curate(&lab, row("a", Some("2"))).await.unwrap();
    assert_eq!(
        (second.last_insert_id, second.affected),
        (first.last_insert_id, 2)
    );
    let outdated = pb::Curate {
        expected_version: Some(1),
        ..row("a", Some("3"))
    };
    assert!(
        curate(&lab, outdated)
            .await
            .unwrap_err()
            .contains("has version 2")
    );
    let copy = changes(&lab, 0);
    assert_eq!((&*copy.rows[0].body, &copy.remaining), ("2", &None));

    let other = curate(&lab, row("b", Some("1"))).await.unwrap();
    curate(&lab, row("a", None)).await.unwrap();
    let later = changes(&lab, copy.index);
    assert_eq!(
        (later.rows.len(), later.remaining.unwrap().ids),
        (1, vec![other.index])
    );
    let idle = changes(&lab, later.index);
    assert_eq!(
        (idle.rows.len(), idle.remaining, idle.index),
        (0, None, later.index)
    );
    assert_eq!(lab.state.watch().borrow().revision, revision);
}

#[tokio::test]
async fn curated_rows_are_bounded_and_read_in_pages() {
    let lab = upgraded().await;
    let long = "x".repeat(MAX_ROW_BYTES + 1);
    let refusal = curate(&lab, row("a", Some(&long))).await.unwrap_err();
    assert!(refusal.contains("bytes in a row"), "{refusal}");
    let filler = |key: usize| pb::Curate {
        reserve: MAX_CURATED_BYTES - (2 << 20),
        ..row(&key.to_string(), Some(&long[1..]))
    };
    for key in 0..31 {
        curate(&lab, filler(key)).await.unwrap();
    }
    let refusal = curate(&lab, filler(31)).await.unwrap_err();
    assert!(refusal.contains("bytes in all curated rows"), "{refusal}");
    curate(&lab, row("0", None)).await.unwrap();
    curate(&lab, filler(31)).await.unwrap();
    curate(&lab, row("reserved", Some(&long[1..])))
        .await
        .unwrap();
    curate(&lab, filler(31)).await.unwrap();

    let first = changes(&lab, 0);
    let second = changes(&lab, first.index);
    assert_eq!((first.more, second.more), (true, false));
    assert_eq!(first.rows.len() + second.rows.len(), 32);
}
