use super::*;

/// A source on the table `name` of the target `docs`, with the key `id` and the text `body`.
pub(crate) fn source_row(name: &str) -> ai::RagSource {
    ai::RagSource {
        name: name.into(),
        target_id: "docs".into(),
        table_name: name.into(),
        pk_column: "id".into(),
        doc_map_json: r#"{"body": {"concat": [{"col": "body"}]}}"#.into(),
        ..ai::RagSource::default()
    }
}

fn rag() -> ai::Rag {
    let source = ai::RagSource {
        id: 7,
        enabled: true,
        table_name: "demo.papers".into(),
        embedding_json: r#"{"endpoint": "mini", "dim": 384}"#.into(),
        ..source_row("papers")
    };
    let endpoint = ai::Endpoint {
        id: "mini".into(),
        base_url: "http://127.0.0.1:1/v1/".into(),
        model: "MiniLM".into(),
        api_key: "hunter2".into(),
        active: true,
        ..ai::Endpoint::default()
    };
    let column = ai::VectorColumn {
        schemaname: "demo".into(),
        tablename: "papers".into(),
        pk_column: "id".into(),
        vector_column: "v".into(),
        source_id: 7,
        dim: 384,
        metric: "cosine".into(),
    };
    ai::Rag {
        sources: vec![source],
        endpoints: vec![endpoint],
        vector_columns: vec![column],
        ..ai::Rag::default()
    }
}

#[test]
fn short_rows_get_defaults_and_no_key_shows() {
    let config = RagConfig::new(&rag(), &[]);
    let source = &config.sources[0];
    assert_eq!(
        (source.schema.as_deref(), &*source.table),
        (Some("demo"), "papers")
    );
    assert_eq!(source.doc_map.doc_id[0], IdPiece::Literal("papers:".into()));
    assert_eq!(source.doc_map.columns(), ["id", "body"]);
    assert_eq!(source.embedding.as_ref().unwrap().model, "MiniLM");
    assert_eq!(source.watermark.mode, Mode::Column("updated_at".into()));
    assert_eq!(
        config.endpoints[0].location,
        Location::Url("http://127.0.0.1:1/v1".into())
    );
    assert!(!format!("{config:?}").contains("hunter2"));
}

#[test]
fn rows_go_to_a_cloud_only_if_their_target_allows_it() {
    let mut rag = rag();
    rag.endpoints[0].is_cloud = true;
    for allow_cloud in [false, true] {
        let target = ai::Target {
            id: "docs".into(),
            allow_cloud,
            ..ai::Target::default()
        };
        let config = RagConfig::new(&rag, &[Arc::new(target)]);
        assert_eq!(config.endpoint_for("mini", "docs").is_ok(), allow_cloud);
    }
}

#[test]
fn a_mistake_is_refused_with_its_row_and_column() {
    type Change = fn(&mut ai::Rag);
    let cases: &[(Change, &str)] = &[
        (
            |rag| rag.sources[0].name = "a b".into(),
            "rag_sources (7): name must have",
        ),
        (
            |rag| rag.sources[0].pk_column = "a, b, a".into(),
            "pk_column must name up to 16 columns, each once",
        ),
        (
            |rag| rag.sources[0].doc_map_json = "{}".into(),
            "doc_map_json needs a column",
        ),
        (
            |rag| rag.sources[0].doc_map_json = r#"{"doc_id": {"format": "{title}"}}"#.into(),
            "doc_map_json needs {id} in doc_id.format",
        ),
        (
            |rag| rag.sources[0].chunking_json = r#"{"size": 1}"#.into(),
            "chunking_json is not valid: unknown field `size`",
        ),
        (
            |rag| rag.sources[0].chunking_json = r#"{"tokenizer": "none"}"#.into(),
            "chunking_json has a tokenizer",
        ),
        (
            |rag| rag.sources[0].embedding_json = r#"{"api_key": "hunter2"}"#.into(),
            "embedding_json is not valid: unknown field `api_key`",
        ),
        (
            |rag| rag.endpoints.clear(),
            "embedding_json has the endpoint mini, which is not",
        ),
        (
            |rag| rag.sources[0].watermark_json = r#"{"reconcile_hours": -1}"#.into(),
            "watermark_json has reconcile_hours -1",
        ),
        (
            |rag| rag.sources[0].sink_json = "[]".into(),
            "sink_json must be a JSON object",
        ),
        (
            |rag| rag.endpoints[0].base_url = "https://me:hunter2@127.0.0.1/v1".into(),
            "genai_endpoints (mini): base_url must have no login",
        ),
        (
            |rag| rag.endpoints[0].base_url = "file:models".into(),
            "base_url must be http",
        ),
        (
            |rag| rag.vector_columns[0].dim = 3,
            "vector_columns (demo.papers.v): dim is 3, but the source has 384",
        ),
        (
            |rag| rag.vector_columns[0].source_id = 8,
            "source_id is not in rag_sources",
        ),
    ];
    assert_eq!(check(&rag()), Ok(()));
    for (change, expected) in cases {
        let mut rag = rag();
        change(&mut rag);
        let refusal = check(&rag).unwrap_err();
        assert!(
            refusal.contains(expected) && !refusal.contains("hunter2"),
            "{refusal}"
        );
    }
}

#[test]
fn a_retired_key_is_refused_but_its_stored_source_is_served() {
    let mut rag = rag();
    rag.sources[0].watermark_json = r#"{"mode": "pk", "max_delete_fraction": 0.2}"#.into();
    assert!(check(&rag).unwrap_err().contains("max_delete_fraction"));
    let config = RagConfig::new(&rag, &[]);
    assert_eq!(config.sources[0].watermark.mode, Mode::Pk);
}
