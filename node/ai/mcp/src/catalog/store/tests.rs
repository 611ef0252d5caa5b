use quorumsql_host::own_file;
use quorumsql_proto::feed::{CuratedRow, RowChanges, RowIds};
use serde_json::json;

use super::*;
use crate::catalog::entry::KINDS;
use crate::catalog::harvest::{Harvest, Run};

fn note(id: u64, target: &str, body: &str) -> CuratedRow {
    CuratedRow {
        id,
        scope: target.into(),
        kind: "note".into(),
        key: id.to_string(),
        body: json!({"content": {"body": body}}).to_string(),
        ..CuratedRow::default()
    }
}

fn changes(index: u64, rows: Vec<CuratedRow>) -> RowChanges {
    RowChanges {
        rows,
        index,
        ..RowChanges::default()
    }
}

fn in_memory() -> Store {
    Store::open(Path::new(":memory:")).unwrap()
}

fn search(store: &Store, word: &str) -> Vec<(u64, f64)> {
    let hits = store
        .search_entries("a", KINDS, word, 10, |_| true)
        .unwrap();
    hits.iter().map(|hit| (hit.item.id, hit.score)).collect()
}

fn harvest(run_id: u64) -> Harvest {
    Harvest {
        run: Run {
            run_id,
            ..Run::default()
        },
        ..Harvest::default()
    }
}

#[test]
fn scores_depend_neither_on_a_copys_past_nor_on_other_targets() {
    let rows = vec![
        note(1, "a", "red apples"),
        note(2, "a", "pears"),
        note(3, "a", "plums"),
    ];
    let fresh = in_memory();
    let old = in_memory();
    fresh.apply(0, &changes(9, rows.clone())).unwrap();
    let past = vec![
        note(1, "a", "green"),
        note(4, "a", "apples"),
        note(5, "b", "apples"),
    ];
    old.apply(0, &changes(5, past)).unwrap();
    let later = RowChanges {
        remaining: Some(RowIds {
            ids: vec![1, 2, 3, 5],
        }),
        ..changes(9, rows)
    };
    assert!(old.apply(5, &later).unwrap());
    assert_eq!(search(&fresh, "apple").len(), 1);
    assert_eq!(search(&old, "apple"), search(&fresh, "apple"));
    assert_eq!(search(&old, "green"), []);
}

#[test]
fn changes_of_another_moment_or_cluster_are_not_mixed_in() {
    let store = in_memory();
    store
        .apply(0, &changes(5, vec![note(5, "a", "new")]))
        .unwrap();
    store.add_run(harvest(3), 4).unwrap();
    assert!(
        !store
            .apply(0, &changes(2, vec![note(5, "a", "old")]))
            .unwrap()
    );
    assert_eq!(
        (search(&store, "old").len(), store.curated_index().unwrap()),
        (0, 5)
    );

    let restored = RowChanges {
        cluster_id: "another".into(),
        ..changes(5, Vec::new())
    };
    assert!(!store.apply(5, &restored).unwrap());
    assert_eq!(
        (store.curated_index().unwrap(), store.run(3).unwrap()),
        (0, None)
    );
}

#[test]
fn a_run_goes_when_a_list_that_could_have_it_lacks_it() {
    let store = in_memory();
    for run_id in [10, 20, 30, 30] {
        store.add_run(harvest(run_id), run_id + 1).unwrap();
    }
    assert_eq!(store.keep_runs(&[20], 25).unwrap(), [20, 30]);
    assert_eq!(store.run(10).unwrap(), None);
}

#[test]
fn a_damaged_file_or_one_of_another_layout_is_made_again() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("mcp_catalog.db");
    let index = || run(&mut None, &path, |store| store.curated_index()).unwrap();
    let fill = || {
        run(&mut None, &path, |store| {
            store.apply(0, &changes(5, Vec::new()))
        })
        .unwrap()
    };
    std::fs::write(&path, [7; 8192]).unwrap();
    fill();
    assert_eq!(index(), 5);
    let file = Connection::open(&path).unwrap();
    file.pragma_update(None, "user_version", LAYOUT + 1)
        .unwrap();
    drop(file);
    assert_eq!(index(), 0);

    fill();
    let mut bytes = own_file::read(&path).unwrap();
    bytes[4096..8192].fill(7);
    std::fs::write(&path, bytes).unwrap();
    let failed = run(&mut None, &path, |store| store.curated_index());
    assert_eq!(failed.unwrap_err().code, ErrorCode::StaleCatalog);
    assert_eq!(index(), 0);
}
