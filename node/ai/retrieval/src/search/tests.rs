use quorumsql_ai_sql::time::parse_time;
use serde_json::{Value, json};

use super::*;
use crate::batch::{Batch, Document, Layout};
use crate::filter::meets;
use crate::store::read_all;
use crate::store::tests::{Scratch, document, model, vector};
use crate::words::{MAX_TERMS, any_of, terms};

const FUSION: Fusion = Fusion {
    words_k: 2,
    vectors_k: 2,
    k0: 1.0,
    words_weight: 1.0,
    vectors_weight: 3.0,
};

/// The word "disk" ranks the documents 1, 2, 3, and a vector to the east 4, 2, 1; 3 has no vector.
fn store() -> Scratch {
    let texts = [
        "disk disk disk",
        "disk disk full",
        "disk is full",
        "no space left",
    ];
    let numbered = (1..).zip(texts.into_iter().chain(["other"; 5]));
    let documents = numbered.map(|(key, text): (u8, _)| Document {
        metadata: json!({"odd": key % 2}).to_string(),
        ..document(&key.to_string(), "", text)
    });
    Scratch::with(&Batch {
        layout: Layout {
            active: model("m", 2),
            ..Layout::default()
        },
        documents: documents.collect(),
        vectors: vec![
            vector("m", texts[0], &[0.0, 1.0]),
            vector("m", texts[1], &[3.0, 4.0]),
            vector("m", texts[3], &[1.0, 0.0]),
        ],
        ..Batch::default()
    })
}

fn search(method: Method, text: &str) -> Search {
    Search {
        words: any_of(&terms(text)),
        method,
        k: 10,
        offset: 0,
        filter: Filter::default(),
        min_score: None,
    }
}

fn run(search: &Search, stores: &[&Scratch], has_model: bool) -> Vec<Hit> {
    let stores: Vec<_> = stores.iter().map(|scratch| &scratch.store).collect();
    let part = |store| Part {
        excluded: Vec::new(),
        store,
        vector: has_model.then(|| [2.0, 0.0].into()),
    };
    let parts: Vec<_> = (0..stores.len()).map(part).collect();
    read_all(&stores, &Arc::default(), |all| search.run(all, &parts)).unwrap()
}

fn scores(hits: &[Hit]) -> String {
    let hits = hits
        .iter()
        .map(|hit| format!("{}={:.2}", hit.chunk.key, hit.score));
    hits.collect::<Vec<_>>().join(" ")
}

fn keys(hits: &[Hit]) -> String {
    hits.iter().map(|hit| hit.chunk.key.as_str()).collect()
}

#[test]
fn scores_are_those_of_a_calculation_by_hand() {
    let store = store();
    let rerank = |metric| Method::Rerank {
        candidates: 3,
        metric,
    };
    for (method, expected) in [
        (Method::Vectors { is_exact: false }, "4=1.00 2=0.60 1=0.00"),
        (Method::Fuse(FUSION), "4=1.50 2=1.33 1=0.50"),
        (rerank(Metric::Cosine), "2=0.60 1=0.00 3=-1.00"),
        (rerank(Metric::Euclidean), "1=0.31 2=0.20 3=-1.00"),
    ] {
        let hits = run(&search(method, "disk"), &[&store], true);
        assert_eq!(scores(&hits), expected, "{method:?}");
    }
    let without_model = |method| keys(&run(&search(method, "disk"), &[&store], false));
    assert_eq!(without_model(Method::Fuse(FUSION)), "12");
    assert_eq!(without_model(rerank(Metric::Cosine)), "123");
}

#[test]
fn filters_apply_before_the_best_are_chosen() {
    let store = store();
    let mut search = search(Method::Vectors { is_exact: false }, "disk");
    search.k = 1;
    search.filter.metadata.insert("odd".into(), true.into());
    assert_eq!(keys(&run(&search, &[&store], true)), "1");
    (search.method, search.offset) = (Method::Words, 1);
    assert_eq!(keys(&run(&search, &[&store], true)), "3");
    (search.filter.doc_ids, search.offset) = (Some(vec!["t:2".into(), "t:3".into()]), 0);
    assert_eq!(keys(&run(&search, &[&store], true)), "3");
    search.min_score = Some(99.0);
    assert_eq!(keys(&run(&search, &[&store], true)), "");
}

#[test]
fn another_source_changes_no_score_and_ties_go_by_chunk_id() {
    let first = store();
    let second = store();
    let mut search = search(Method::Words, "What other disks?");
    let alone = run(&search, &[&first], true);
    search.k = 20;
    let mut together = run(&search, &[&first, &second], true);
    assert_eq!(keys(&together), "1122335566778899");
    together.retain(|hit| hit.store == 0);
    assert_eq!(scores(&together), scores(&alone));
}

#[test]
fn no_text_is_an_operator() {
    let store = store();
    for (text, expected) in [
        ("space\" NOT left*", "4"),
        ("body:space\0NEAR(^", "4"),
        ("Is space", "4"),
        ("is", "3"),
        ("… \u{301} _", ""),
        (" *\" ", ""),
    ] {
        let hits = run(&search(Method::Words, text), &[&store], true);
        assert_eq!(keys(&hits), expected, "{text}");
    }
    let many: String = (1..MAX_TERMS).map(|n| format!("w{n} ")).collect();
    assert_eq!(
        keys(&run(
            &search(Method::Words, &(many + "space")),
            &[&store],
            true
        )),
        "4"
    );
}

#[test]
fn metadata_is_matched_in_the_forms_that_servers_give() {
    let day = parse_time("2024-03-01");
    let cases: [(Value, Value, bool); 10] = [
        (
            json!({"tags_all": ["a", "b c"]}),
            json!({"Tags": "<a><b c>"}),
            true,
        ),
        (
            json!({"tags_all": ["a", "b c"]}),
            json!({"tags": "{a,\"b c\"}"}),
            true,
        ),
        (
            json!({"tags_all": ["a", "b"]}),
            json!({"tags": ["a", "bb"]}),
            false,
        ),
        (
            json!({"tags_any": ["a", "b"]}),
            json!({"tags": "x, b"}),
            true,
        ),
        (json!({"tags_any": ["a"]}), json!({}), false),
        (
            json!({"post_type_ids": ["1"]}),
            json!({"PostTypeId": 1}),
            true,
        ),
        (
            json!({"metadata": {"n": 7, "gone": null}}),
            json!({"n": "7"}),
            true,
        ),
        (
            json!({"created_after": day}),
            json!({"created_at": "2024-03-01 00:30:00+01"}),
            false,
        ),
        (
            json!({"created_before": day}),
            json!({"created_at": "2024-02-29 23:59:59.9"}),
            true,
        ),
        (
            json!({"created_before": day}),
            json!({"created_at": "0000-00-00"}),
            false,
        ),
    ];
    for (mut filter, metadata, expected) in cases {
        filter
            .as_object_mut()
            .unwrap()
            .entry("metadata")
            .or_insert(json!({}));
        let filter: Filter = serde_json::from_value(filter).unwrap();
        assert_eq!(
            meets(
                &filter.conditions(),
                &metadata.to_string(),
                &Default::default()
            ),
            expected,
            "{metadata}"
        );
    }
    assert_eq!(day, Some(1_709_251_200_000_000));
    assert_eq!(parse_time("1969-12-31T19:00:01.5-05:00"), Some(1_500_000));
    for wrong in [
        "",
        "yesterday",
        "2024-13-01",
        "2024-01-01T25:00:00Z",
        "2024-01-01T00:00Zä",
    ] {
        assert_eq!(parse_time(wrong), None, "{wrong}");
    }
}
