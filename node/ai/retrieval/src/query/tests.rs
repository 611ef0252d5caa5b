//! Tests from arguments to results, on stores in files. `node/tests/ai/rag` adds a model and a
//! cluster.

use quorumsql_proto::ai;
use serde_json::json;

use super::evidence::Evidence;
use super::execute::{Embeddings, Step, answer};
use super::*;
use crate::batch::{Batch, Document, Layout, Model};
use crate::check::{Checked, Fingerprints};
use crate::config::Limits;
use crate::config::tests::source_row;
use crate::store::read_all;
use crate::store::tests::{Scratch, document, vector};

/// `notes` has vectors, `mail` only words, and `moved` still has the rows of another target.
struct Sources {
    all: Vec<(Source, Scratch)>,
    max_bytes: usize,
    /// The vector that the model returns for any text.
    embedding: Result<Arc<[f32]>, String>,
    /// The answer of the database to a check of these documents.
    database: fn(Fingerprints) -> Checked,
}

impl Sources {
    fn new() -> Self {
        let model = Model {
            id: "m".into(),
            dim: 2,
            endpoint: "e".into(),
            ..Model::default()
        };
        let notes = Batch {
            documents: vec![
                Document {
                    metadata: r#"{"tags": "disk,db"}"#.into(),
                    ..document("1", "Disks", "the disk is full\nremove old logs")
                },
                document("2", "Space", "no storage left"),
            ],
            vectors: vec![
                vector("m", "the disk is full", &[3.0, 4.0]),
                vector("m", "no storage left", &[1.0, 0.0]),
            ],
            ..Batch::default()
        };
        let only = |key| Batch {
            documents: vec![document(key, "", "a disk")],
            ..Batch::default()
        };
        Self {
            all: vec![
                source(1, "notes", "t", Some(model), notes),
                source(2, "mail", "t", None, only("3")),
                source(3, "moved", "secret", None, only("4")),
            ],
            max_bytes: usize::MAX,
            embedding: Ok([1.0, 0.0].into()),
            database: Checked::Rows,
        }
    }

    fn call(&self, tool: Operation, arguments: Value) -> Result<Value, String> {
        self.try_call(tool, arguments)
            .map_err(|error| error.to_string())
    }

    fn try_call(&self, tool: Operation, arguments: Value) -> Result<Value, ToolError> {
        let limits = Limits {
            k_max: 50,
            candidates_max: 500,
            query_max_bytes: 20,
            response_max_bytes: self.max_bytes,
            ..Limits::default()
        };

        let arguments = Arguments::check(tool.parameters, arguments.as_object().unwrap().clone())?;
        let sources: Vec<_> = self.all.iter().map(|(source, _)| source).collect();
        let caps = Caps::new(&limits, 99, usize::MAX);
        let request = Request::parse(tool, &arguments, &sources, &caps)?;
        // The request goes through JSON, as on its way to a peer.
        let request: Request = serde_json::from_str(&json!(request).to_string()).unwrap();
        let store = |id: i64| &self.all[id as usize - 1].1.store;
        let stores: Vec<_> = request.sources.iter().map(|it| store(it.id)).collect();
        let mut embeddings = Embeddings::new();
        let mut evidence = Evidence::default();
        loop {
            let step = read_all(&stores, &Arc::default(), |all| {
                answer(all, &request, &embeddings, &evidence)
            });
            match step.unwrap() {
                Step::Done(draft) => {
                    let mut draft = draft?;
                    for (source, indexed) in draft.unconfirmed {
                        evidence.add(source, indexed.clone(), (self.database)(indexed));
                    }
                    evidence.rounds += 1;
                    if evidence.confirms_all(&draft.served) {
                        evidence.remark_on(&request, &mut draft.result);
                        return Ok(draft.result);
                    }
                }
                Step::Embed(models) => {
                    let embed = |model: Model| match model.endpoint.as_str() {
                        "broken" => (model, Err("HTTP 500".into())),
                        _ => (model, self.embedding.clone()),
                    };
                    embeddings.extend(models.into_iter().map(embed));
                }
            }
        }
    }
}

fn source(
    id: i64,
    name: &str,
    stored_target: &str,
    active: Option<Model>,
    mut batch: Batch,
) -> (Source, Scratch) {
    let row = ai::RagSource {
        id,
        target_id: "t".into(),
        ..source_row(name)
    };
    batch.layout = Layout {
        target_id: stored_target.into(),
        active,
        ..Layout::default()
    };
    (Source::parse(&row, &[]).unwrap(), Scratch::with(&batch))
}

fn chunk_ids(result: &Value) -> Vec<&str> {
    let hits = result["results"].as_array().unwrap().iter();
    hits.map(|hit| hit["chunk_id"].as_str().unwrap()).collect()
}

#[test]
fn a_hit_has_its_origin_its_ranks_and_the_parts_that_were_asked_for() {
    let arguments = json!({
        "query": "full",
        "k": 1,
        "filters": {"source_names": ["notes", "mail"], "source_ids": [1.0], "tags_any": []},
        "return": {"include_snippets": true, "include_title": false},
    });
    let mut result = Sources::new().call(SEARCH_HYBRID, arguments).unwrap();
    let hit = result["results"][0].as_object_mut().unwrap();
    assert!(hit.remove("score_fts").unwrap().as_f64() > Some(0.0));
    let score = 1.0 / 61.0 + 1.0 / 62.0;
    let expected = json!({
        "chunk_id": "t:1#0", "doc_id": "t:1", "source_id": 1, "source_name": "notes",
        "metadata": {"tags": "disk,db"}, "snippet": "the disk is [full]",
        "score": score, "score_fused": score, "rank_fts": 1, "rank_vec": 2, "score_vec": 0.6,
    });
    assert_eq!(result["results"], json!([expected]));
    assert_eq!(result["degraded"], true);
    assert_eq!(result["stats"]["index"]["kind"], "flat");
}

#[test]
fn rows_of_a_former_target_are_never_shown() {
    let sources = Sources::new();
    let found = sources.call(SEARCH_FTS, json!({"query": "disk"})).unwrap();
    let mut found = chunk_ids(&found);
    found.sort_unstable();
    assert_eq!(found, ["t:1#0", "t:1#1", "t:3#0"]);

    let ids = json!({"chunk_ids": ["t:4#0", "t:1#1", "t:1#01", "t:1#1"]});
    let chunks = sources.call(GET_CHUNKS, ids).unwrap();
    assert_eq!(chunks["chunks"].as_array().unwrap().len(), 1);
    assert_eq!(chunks["chunks"][0]["body"], "remove old logs");
    assert_eq!(chunks["missing"], json!(["t:4#0", "t:1#01"]));

    let docs = sources
        .call(GET_DOCS, json!({"doc_ids": ["t:4", "t:1"]}))
        .unwrap();
    assert_eq!(docs["docs"][0]["body"], "the disk is full\nremove old logs");
    assert_eq!(docs["missing"], json!(["t:4"]));
}

#[test]
fn a_hit_whose_row_differs_gives_way_to_the_next() {
    let mut sources = Sources::new();
    sources.database = |mut rows| {
        rows.entry("2".into()).and_modify(Vec::clear);
        rows.remove("3");
        Checked::Rows(rows)
    };
    for (tool, arguments) in [
        (SEARCH_FTS, json!({"query": "storage full", "k": 1})),
        (SEARCH_VECTOR, json!({"query_text": "storage", "k": 1})),
        (SEARCH_HYBRID, json!({"query": "storage", "k": 1})),
    ] {
        let found = sources.call(tool, arguments).unwrap();
        assert_eq!(chunk_ids(&found), ["t:1#0"], "{}", tool.name);
        assert!(found["reindexing"] == true && found["truncated"] == false);
    }
    let docs = sources.call(GET_DOCS, json!({"doc_ids": ["t:3", "t:1"]}));
    let docs = docs.unwrap();
    assert_eq!(docs["docs"][0]["doc_id"], "t:1");
    assert_eq!(
        json!([docs["missing"], docs["reindexing"]]),
        json!([["t:3"], null])
    );
    let chunks = sources.call(GET_CHUNKS, json!({"chunk_ids": ["t:2#0"]}));
    assert_eq!(chunks.unwrap()["missing"], json!(["t:2#0"]));
}

#[test]
fn a_search_among_too_many_outdated_rows_says_that_it_is_short() {
    let batch = Batch {
        documents: Vec::from_iter((1000..2000).map(|key| document(&key.to_string(), "", "disk"))),
        ..Batch::default()
    };
    let mut sources = Sources {
        all: vec![source(1, "reloaded", "t", None, batch)],
        ..Sources::new()
    };
    sources.database = |mut rows| {
        rows.retain(|key, _| ["1300", "1999"].contains(&key.as_str()));
        Checked::Rows(rows)
    };
    let search = |k: usize| sources.call(SEARCH_FTS, json!({"query": "disk", "k": k}));
    for (k, is_short) in [(1, false), (2, true)] {
        let found = search(k).unwrap();
        assert_eq!(chunk_ids(&found), ["t:1300#0"]);
        assert_eq!(found["truncated"], is_short);
    }
}

#[test]
fn denied_and_unchecked_sources_are_named() {
    let mut sources = Sources::new();
    sources.database = |rows| match rows.contains_key("3") {
        true => Checked::Unchecked,
        false => Checked::Denied,
    };
    let found = sources.call(SEARCH_FTS, json!({"query": "disk"})).unwrap();
    assert_eq!(chunk_ids(&found), ["t:3#0"]);
    assert_eq!(found["hidden_sources"], json!(["notes"]));
    assert_eq!(found["unchecked_sources"], json!(["mail"]));
}

#[test]
fn without_the_model_words_answer_and_say_so() {
    let mut sources = Sources::new();
    let vector_query = json!({"query_text": "full"});
    let found = sources.call(SEARCH_VECTOR, vector_query.clone()).unwrap();
    assert_eq!(chunk_ids(&found), ["t:2#0", "t:1#0"]);
    assert_eq!(
        found["degraded_reasons"],
        json!([
            "mail is indexed by words only",
            "notes has vectors for 2 of 3 chunks"
        ])
    );

    sources.embedding = Err("HTTP 503".into());
    for mode in ["fuse", "fts_then_vec"] {
        let found = sources
            .call(SEARCH_HYBRID, json!({"query": "full", "mode": mode}))
            .unwrap();
        assert_eq!(chunk_ids(&found), ["t:1#0"]);
        assert_eq!(found["degraded"], true);
        assert_eq!(found["degraded_reasons"][0], "HTTP 503");
    }
    assert_eq!(
        sources.call(SEARCH_VECTOR, vector_query).unwrap_err(),
        "UPSTREAM_ERROR: HTTP 503"
    );
    let north = json!({"query_embedding": {"dim": 2, "values_b64": "AAAAAAAAgD8="}});
    assert_eq!(
        chunk_ids(&sources.call(SEARCH_VECTOR, north).unwrap()),
        ["t:1#0", "t:2#0"]
    );
}

#[test]
fn a_large_result_is_cut_and_names_the_rest() {
    let mut sources = Sources::new();
    let ask = json!({"doc_ids": ["t:9", "t:1", "t:8", "t:2", "t:3"]});
    let first = sources.call(GET_DOCS, ask.clone()).unwrap()["docs"][0].take();
    sources.max_bytes = first.to_string().len() + 1;
    let cut = sources.call(GET_DOCS, ask.clone()).unwrap();
    assert_eq!(cut["docs"], json!([first]));
    assert_eq!(
        json!([cut["truncated"], cut["missing"], cut["omitted"]]),
        json!([true, ["t:9", "t:8"], ["t:2", "t:3"]])
    );

    sources.max_bytes -= 1;
    let cut = sources.call(GET_DOCS, ask).unwrap();
    assert_eq!(cut["docs"][0]["body"], "the disk ");
    assert_eq!(cut["docs"][0]["body_truncated"], true);
    assert_eq!(cut["omitted"], json!(["t:8", "t:2", "t:3"]));

    sources.max_bytes = 250;
    let cut = sources.call(SEARCH_FTS, json!({"query": "disk"})).unwrap();
    assert_eq!(cut["stats"]["k_returned"], 1);
    assert!(cut["truncated"] == true && cut["hint"].is_string(), "{cut}");
}

#[test]
fn a_broken_endpoint_does_not_fail_the_search_of_other_sources() {
    let mut sources = Sources::new();
    let model = Model {
        id: "other".into(),
        dim: 2,
        endpoint: "broken".into(),
        ..Model::default()
    };
    sources.all[1] = source(2, "mail", "t", Some(model), Batch::default());
    let found = sources
        .call(SEARCH_VECTOR, json!({"query_text": "full"}))
        .unwrap();
    assert_eq!(chunk_ids(&found), ["t:2#0", "t:1#0"]);
    assert_eq!(found["degraded_reasons"][0], "HTTP 500");
}

#[test]
fn a_filter_finds_the_value_that_a_hit_or_a_sql_tool_has_shown() {
    // The stored form is that of every feature level.
    let stored = [
        json!({"id": "61", "big": u64::MAX, "json": {"a": [1.0, u64::MAX]}, "bytes": "a", "tags": [7, u64::MAX], "post_type_id": "faq"}),
        json!({"id": "3631", "big": u64::MAX - 1, "json": {"a": [1.0, u64::MAX - 1]}, "bytes": "61", "tags": [8], "post_type_id": 1}),
    ];
    let with_metadata = |(key, metadata): (&str, &Value)| Document {
        metadata: metadata.to_string(),
        ..document(key, "", "a disk")
    };
    let batch = Batch {
        documents: ["1", "2"]
            .into_iter()
            .zip(&stored)
            .map(with_metadata)
            .collect(),
        ..Batch::default()
    };
    let (mut typed, store) = source(1, "typed", "t", None, batch);
    let names = stored[0].as_object().unwrap().keys();
    typed.doc_map.metadata = names.map(|name| (name.clone(), name.clone())).collect();
    let sources = Sources {
        all: vec![(typed, store)],
        ..Sources::new()
    };
    let search =
        |filters: &Value| sources.call(SEARCH_FTS, json!({"query": "disk", "filters": filters}));
    let shown = search(&json!({"doc_ids": ["t:1"]})).unwrap()["results"][0]["metadata"].take();
    let large = u64::MAX.to_string();
    assert_eq!([&shown["big"], &shown["json"]["a"][1]], [&large, &large]);
    let fields = shown.as_object().unwrap().iter();
    let as_shown = fields.map(|(name, value)| json!({"metadata": {name: value}}));
    let other_forms = [
        json!({"metadata": {"big": u64::MAX}}),
        json!({"metadata": {"json": {"a": [1, large]}}}),
        json!({"metadata": {"json": format!(r#"{{"a": [1.0, {large}]}}"#)}}),
        json!({"metadata": {"id": {"$bytes": 1, "hex": "61"}}}),
        json!({"metadata": {"bytes": {"$bytes": 1, "base64": "YQ=="}}}),
        json!({"tags_all": shown["tags"]}),
        json!({"post_type_ids": [shown["post_type_id"]]}),
    ];
    for filters in as_shown.chain(other_forms) {
        assert_eq!(
            chunk_ids(&search(&filters).unwrap()),
            ["t:1#0"],
            "{filters}"
        );
    }
    let absent = search(&json!({"metadata": {"json": [1]}})).unwrap();
    assert!(chunk_ids(&absent).is_empty());
    for mistake in [json!([1, 2]), json!({"$gt": 1})] {
        let error = search(&json!({"metadata": {"big": mistake}})).unwrap_err();
        assert!(error.contains("a single value for big"), "{error}");
    }
}

#[test]
fn what_does_not_fit_is_refused_by_name() {
    let mut sources = Sources::new();
    sources.max_bytes = 100;
    let one = |dim| json!({"dim": dim, "values_b64": "AACAPw=="});
    let filtered = |filters| json!({"query": "disk", "filters": filters});
    #[rustfmt::skip]
    let cases = [
        (SEARCH_FTS, json!({"query": "x", "k": 51}), "LIMIT_EXCEEDED: k is 51; the limit is 50"),
        (SEARCH_FTS, json!({"query": "x", "offset": 1001}), "LIMIT_EXCEEDED: offset"),
        (SEARCH_FTS, json!({"query": "x".repeat(21)}), "LIMIT_EXCEEDED: the query's size"),
        (SEARCH_FTS, json!({"query": "disk"}), "LIMIT_EXCEEDED: the result"),
        (SEARCH_FTS, json!({"query": " "}), "INVALID_ARGUMENT: query"),
        (SEARCH_HYBRID, json!({"query": "x", "fuse": {"vec_k": 501}}), "LIMIT_EXCEEDED: vec_k"),
        (GET_DOCS, json!({"doc_ids": vec!["x"; 51]}), "LIMIT_EXCEEDED: the length of doc_ids"),
        (SEARCH_FTS, filtered(json!({"tag": "x"})), "INVALID_ARGUMENT: filters: there is no parameter tag"),
        (SEARCH_FTS, filtered(json!({"created_after": "May"})), "INVALID_ARGUMENT: created_after"),
        (SEARCH_FTS, filtered(json!({"source_ids": [9]})), "NOT_FOUND: there is no source 9"),
        (SEARCH_FTS, filtered(json!({"metadata": {"taem": null}})), "INVALID_ARGUMENT: filters: no searched source has the metadata field taem"),
        (SEARCH_FTS, filtered(json!({"tags_all": ["db"]})), "INVALID_ARGUMENT: filters: no searched source has the metadata field tags or Tags, which tags_all tests; they have no fields"),
        (SEARCH_VECTOR, json!({}), "INVALID_ARGUMENT: query_text"),
        (SEARCH_VECTOR, json!({"query_embedding": one(2)}), "INVALID_ARGUMENT: query_embedding"),
        (SEARCH_VECTOR, json!({"query_embedding": one(1), "filters": {"source_ids": [1]}}),
            "INVALID_ARGUMENT: notes has dimension 2, and the query 1"),
    ];
    for (tool, arguments, expected) in cases {
        let error = sources.call(tool, arguments).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn the_searches_take_the_names_of_proxysql() {
    let sources = Sources::new();
    for tool in [SEARCH_FTS, SEARCH_VECTOR, SEARCH_HYBRID] {
        let mut arguments = json!({"query": "disk", "limit": "1", "filters": {"source_ids": 1}});
        if tool.name == SEARCH_VECTOR.name {
            arguments["embedding"] = json!({"model": "any"});
        }
        let result = sources.call(tool, arguments.clone()).unwrap();
        assert_eq!(chunk_ids(&result).len(), 1, "{}", tool.name);
        arguments["k"] = 2.into();
        let error = sources.call(tool, arguments).unwrap_err();
        assert!(error.contains("limit must be left out if k"), "{error}");
    }
}
