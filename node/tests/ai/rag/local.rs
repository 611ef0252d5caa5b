//! A model in a folder, without nodes.

use std::fs;
use std::path::Path;

use quorumsql_ai::rag::config::RagConfig;
use quorumsql_ai::rag::embed::{Counters, EmbedError, Embedder, Model, Vectors};
use quorumsql_harness::servers::Embeddings;
use quorumsql_proto::ai;

/// The most by which two runtimes' values may differ.
pub(super) const ROUNDING: f32 = 1e-4;

async fn embed(embedder: &Embedder, url: &str, texts: &[String]) -> Result<Vectors, EmbedError> {
    let endpoint = ai::Endpoint {
        id: "e".into(),
        base_url: url.into(),
        timeout_ms: 300_000,
        active: true,
        ..ai::Endpoint::default()
    };
    let rag = ai::Rag {
        endpoints: vec![endpoint],
        ..ai::Rag::default()
    };
    let (config, model) = (RagConfig::new(&rag, &[]), Model::default());
    let counters = Counters::default();
    embedder
        .texts(&config.endpoints[0], &model, texts, &counters)
        .await
}

pub(super) fn url(folder: &Path) -> String {
    format!("file:{}", folder.display())
}

/// The largest difference of two vectors' values.
pub(super) fn difference(first: &[f32], second: &[f32]) -> f32 {
    assert_eq!([first.len(), second.len()], [Embeddings::DIM; 2]);
    let differences = first.iter().zip(second).map(|(a, b)| (a - b).abs());
    differences.max_by(f32::total_cmp).unwrap()
}

#[tokio::test]
async fn a_folder_gives_the_vectors_of_an_endpoint() {
    let texts = [
        "Disk full\nRemove old binary logs, then run `df -h` (as root).",
        "xqzj",
        "Größe, NAÏVE café: “İstanbul” – 5 €",
        "数据库 is down\u{200b}stream\u{7}\tok🔥 yes",
        &format!("{} end", "a".repeat(120)),
        &"The replica lags behind. ".repeat(2000),
    ];
    let (texts, embedder) = (texts.map(String::from), Embedder::default());
    let (endpoint, folder) = (Embeddings::start(), url(&Embeddings::folder()));
    let remote = embed(&embedder, &endpoint.base_url(), &texts)
        .await
        .unwrap();
    let local = embed(&embedder, &folder, &texts).await.unwrap();
    for ((text, remote), local) in texts.iter().zip(remote).zip(local) {
        let difference = difference(&remote.unwrap(), &local.unwrap());
        assert!(difference < ROUNDING, "{difference} for {text:.60}");
    }
    let blank = embed(&embedder, &folder, &[" \u{200b}".into()]).await;
    assert_eq!(blank.unwrap(), [None]);
}

#[tokio::test]
async fn a_missing_or_damaged_file_is_named() {
    let (folder, embedder) = (tempfile::tempdir().unwrap(), Embedder::default());
    let (url, texts) = (url(folder.path()), ["text".to_owned()]);
    let refuses = async |expected: &str| {
        let error = embed(&embedder, &url, &texts)
            .await
            .unwrap_err()
            .to_string();
        let start = format!(
            "the endpoint e cannot be used: {}: {expected}",
            folder.path().display()
        );
        assert!(error.starts_with(&start), "{error}");
    };
    let real = |name| fs::read(Embeddings::folder().join(name)).unwrap();
    let write = |name, bytes: &[u8]| fs::write(folder.path().join(name), bytes).unwrap();
    let (network, tokens) = (real("model.onnx"), real("tokenizer.json"));

    refuses("model.onnx cannot be read: No such file").await;
    write("model.onnx", b"");
    refuses("tokenizer.json cannot be read: No such file").await;
    write("tokenizer.json", &tokens[..1000]);
    refuses("tokenizer.json is damaged").await;
    write("tokenizer.json", &tokens);
    let pointer = b"version 1\noid sha256:0123\nsize 90387606\n";
    for damaged in [&b""[..], pointer, &network[..1 << 20]] {
        write("model.onnx", damaged);
        refuses("model.onnx is damaged").await;
    }
}
