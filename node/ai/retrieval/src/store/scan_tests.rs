//! The 8-bit scan against the exact one, and the index of metadata against the filter itself.

use quorumsql_basics::random::SeededRandom;
use serde_json::json;

use super::rounded::Bounds;
use super::shortlist::{Entry, Shortlist};
use super::tests::{Scratch, document, model, vector};
use super::*;
use crate::batch::{Batch, Document, FieldTypes};
use crate::filter::{Filter, meets};

/// Odd, so that the last word of a vector is half empty.
const DIM: usize = 65;

fn noise(dice: &mut SeededRandom, size: f32) -> Vec<f32> {
    let value = |_| size * (dice.below(20_001) as f32 / 10_000.0 - 1.0);
    (0..DIM).map(value).collect()
}

fn near(dice: &mut SeededRandom, center: &[f32], spread: f32) -> Vec<f32> {
    let pairs = center.iter().zip(noise(dice, spread));
    pairs.map(|(center, noise)| center + noise).collect()
}

/// A store with a document for each two of `points`, which it gets in the order of `keys`.
fn store_of(points: &[Vec<f32>], keys: &[usize], flat_max_bytes: u64) -> Scratch {
    let scratch = Scratch::new(flat_max_bytes);
    for keys in keys.chunks(100) {
        let mut batch = Batch::default();
        batch.layout.active = model("m", DIM as u32);
        for key in keys {
            let chunks = [2 * key, 2 * key + 1];
            let body = format!("{}\n{}", chunks[0], chunks[1]);
            batch.documents.push(document(&key.to_string(), "", &body));
            let vectors = chunks.map(|at| vector("m", &at.to_string(), &points[at]));
            batch.vectors.extend(vectors);
        }
        scratch.apply(&batch);
    }
    scratch
}

fn nearest(scratch: &Scratch, query: &[f32], metric: Metric, is_exact: bool) -> String {
    scratch.read(|store| {
        let chunks = store.nearest_chunks(query, metric, 10, None, is_exact)?;
        let chunks: Vec<_> = chunks.iter().map(|it| (&it.chunk_id, it.cost)).collect();
        let documents = store.nearest_documents(query, metric, 10, None)?;
        Ok(format!("{chunks:?} {documents:?}"))
    })
}

#[test]
fn an_8_bit_scan_finds_what_an_exact_scan_finds() {
    let mut dice = SeededRandom(3);
    let center = noise(&mut dice, 1.0);
    let mut with_outlier = center.clone();
    with_outlier[8] = -30.0;
    let mut point = |shape| match shape {
        "random" => noise(&mut dice, 1.0),
        "near-duplicates" => near(&mut dice, &center, 0.01),
        "one large dimension" => near(&mut dice, &with_outlier, 0.5),
        "sparse" => Vec::from_iter(noise(&mut dice, 1.0).iter().map(|it| (it - 0.7).max(0.0))),
        _ => {
            let size = 10_f32.powi(dice.below(9) as i32 - 4);
            noise(&mut dice, size)
        }
    };
    for shape in [
        "random",
        "near-duplicates",
        "one large dimension",
        "sparse",
        "lengths far apart",
    ] {
        let points: Vec<_> = (0..602).map(|_| point(shape)).collect();
        let mut keys: Vec<_> = (0..301).collect();
        let exact = store_of(&points, &keys, u64::MAX);
        keys.reverse();
        let rounded = store_of(&points, &keys, 0);
        for query in [point(shape), points[7].clone(), vec![0.0; DIM]] {
            for metric in [
                Metric::Cosine,
                Metric::Euclidean,
                Metric::Dot,
                Metric::Manhattan,
            ] {
                let expected = nearest(&exact, &query, metric, false);
                let found = nearest(&rounded, &query, metric, false);
                assert_eq!(found, expected, "{shape} {metric:?}");
            }
        }
        // One filter is applied after the scan, and the other before.
        for step in [2, 30] {
            let among: Vec<_> = keys.iter().step_by(step).map(usize::to_string).collect();
            let [found, expected] = [&rounded, &exact].map(|scratch| {
                scratch.read(|it| it.nearest_documents(&points[0], Metric::Dot, 5, Some(&among)))
            });
            assert_eq!(found, expected, "{shape}");
            assert!(found.len() == 5 && found.iter().all(|it| among.contains(&it.key)));
        }
        assert_eq!(
            nearest(&rounded, &points[0], Metric::Cosine, true),
            nearest(&exact, &points[0], Metric::Cosine, false)
        );
    }
}

#[test]
fn a_shortlist_is_bounded_and_the_same_in_any_order() {
    let mut dice = SeededRandom(5);
    // Narrow bounds keep four times `k`, and wide ones reach the cap.
    for (width, owners) in [(1, 40..45), (3_000, 45..1000), (9_000_000, 4096..4105)] {
        let entry = |chunk| {
            let least = dice.below(1_000_000) as f64;
            let most = least + (width + dice.below(width)) as f64;
            let owner = chunk / 2;
            let cost = Bounds { least, most };
            Entry { chunk, owner, cost }
        };
        let mut entries: Vec<_> = (0..20_000).map(entry).collect();
        let kept = |entries: &[Entry]| {
            let mut list = Shortlist::of_estimates(10);
            for entry in entries {
                if list.wants(entry.cost) {
                    list.add(*entry);
                }
            }
            Vec::from_iter(list.finish().iter().map(|it| (it.chunk, it.owner)))
        };
        let mut expected = kept(&entries);
        entries.sort_by(|a, b| a.cost.least.total_cmp(&b.cost.least));
        assert_eq!(kept(&entries), expected);
        entries.reverse();
        assert_eq!(kept(&entries), expected);
        expected.dedup_by_key(|(_, owner)| *owner);
        assert!(owners.contains(&expected.len()), "{}", expected.len());
    }
}

/// A document of up to 300 equal chunks, so that a few documents span several blocks.
fn random_document(dice: &mut SeededRandom) -> Document {
    let teams = [
        json!("dba"),
        json!("dba "),
        json!(7),
        json!("7"),
        json!(null),
    ];
    let metadata = json!({
        "team": teams[dice.below(teams.len())],
        "tags": format!("t{},t{}", dice.below(3), dice.below(3)),
        "created_at": format!("19{}-01-01", 68 + dice.below(5)),
    });
    let body = "disk\n".repeat(dice.below(300));
    Document {
        metadata: match dice.below(5) {
            0 => String::new(),
            _ => metadata.to_string(),
        },
        ..document(&dice.below(60).to_string(), "", &body)
    }
}

#[test]
fn the_index_of_metadata_selects_exactly_the_chunks_that_meet_a_filter() {
    let filters = [
        json!({"metadata": {"team": "dba"}}),
        json!({"metadata": {"team": 7}, "tags_any": ["t0", "t2"]}),
        json!({"metadata": {"team": null}}),
        json!({"metadata": {}, "tags_all": ["t0", "t1"]}),
        json!({"metadata": {}, "tags_any": []}),
        json!({"metadata": {}, "created_after": 0}),
        json!({"metadata": {}, "created_before": 0, "doc_ids": ["t:1", "t:2", "t:3", "t:4"]}),
        json!({"metadata": {}, "created_after": 1, "created_before": 0}),
    ];
    let filters = filters.map(|filter| serde_json::from_value::<Filter>(filter).unwrap());
    let mut dice = SeededRandom(11);
    let mut scratch = Scratch::new(0);
    let mut batch = Batch::default();
    batch.layout.active = model("m", 1);
    batch.vectors = vec![vector("m", "disk", &[1.0])];
    let mut last_id = 0;
    for round in 0..8 {
        match round {
            4 => {
                batch.layout.field_types = Some(FieldTypes {
                    padded: vec!["team".into()],
                    ..FieldTypes::default()
                });
            }
            6 => scratch = scratch.reopen(0),
            7 => batch.layout.origin = "another table".into(),
            _ => {}
        }
        batch.deleted = (0..4).map(|_| dice.below(60).to_string()).collect();
        batch.documents = (0..12).map(|_| random_document(&mut dice)).collect();
        scratch.apply(&batch);
        scratch.read(|store| {
            let sql = "SELECT doc_id, metadata FROM documents";
            let read = |row: &Row<'_>| Ok((row.get(0)?, row.get(1)?));
            let documents: Vec<(String, String)> = all(&store.connection, sql, [], read)?;
            let types = batch.layout.field_types.clone().unwrap_or_default();
            let mut total = 0;
            for filter in &filters {
                let doc_ids = filter.doc_ids.as_deref();
                let conditions = filter.conditions();
                let selected = store.select_chunks(doc_ids, &conditions)?.unwrap();
                let mut expected = 0;
                total = 0;
                for (doc_id, metadata) in &documents {
                    let is_met = meets(&conditions, metadata, &types)
                        && doc_ids.is_none_or(|ids| ids.contains(doc_id));
                    for chunk in store.chunks_where("doc_id", std::slice::from_ref(doc_id))? {
                        assert_eq!(selected.contains(chunk), is_met, "{filter:?} {metadata}");
                        (expected, total) = (expected + usize::from(is_met), total + 1);
                        last_id = last_id.max(chunk);
                    }
                }
                let scanned = store.memory.matrix.select(Some(&selected));
                assert_eq!(scanned.map(|it| it.1.len()).sum::<usize>(), expected);
            }
            assert_eq!(store.coverage(), (total, total));
            Ok(())
        });
    }
    assert!(last_id > 2 * chunk_set::BLOCK_IDS as i64);
}

#[test]
fn a_hit_is_checked_against_its_stored_metadata() {
    let of_team = |key, team| Document {
        metadata: json!({"team": team}).to_string(),
        ..document(key, "", "disk")
    };
    let scratch = Scratch::with(&Batch {
        documents: vec![of_team("1", "dba"), of_team("2", "sre")],
        ..Batch::default()
    });
    let mut filter = Filter::default();
    filter.metadata.insert("team".into(), "sre".into());
    let hits =
        scratch.read(|it| it.confirm(it.match_words("disk", 9, None)?, &filter.conditions()));
    assert_eq!(Vec::from_iter(hits.iter().map(|hit| &hit.key)), ["2"]);
}
