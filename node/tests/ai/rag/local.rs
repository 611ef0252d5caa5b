//! A model in a folder, without nodes.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use quorumsql_ai_retrieval::batch::Model;
use quorumsql_ai_retrieval::config::RagConfig;
use quorumsql_ai_retrieval::embed::{Counters, EmbedError, Embedder, Vectors};
use quorumsql_harness::servers::Embeddings;
use quorumsql_harness::{depth, own_file};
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
    let config = RagConfig::new(&rag, &[]);
    let model = Model::default();
    let (model, _) = embedder.describe(&config.endpoints[0], model).await?;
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

#[test]
async fn a_folder_gives_the_vectors_of_an_endpoint() {
    let texts = [
        "Disk full\nRemove old binary logs, then run `df -h` (as root).",
        "xqzj [SEP] a[MASK]",
        "Größe, NAÏVE café: “İstanbul” – 5 €",
        "数据库 is down\u{200b}stream\u{7}\tok🔥 yes",
        &format!("{} end", "a".repeat(120)),
        &"The replica lags behind. ".repeat(2000),
    ];
    let folder = Embeddings::folder();
    let embedder = compare(&Embeddings::start(), "", &folder, &texts).await;
    let blank = embed(&embedder, &url(&folder), &[" \u{200b}".into()]).await;
    assert_eq!(blank.unwrap(), [None]);
}

/// Checks that `folder` gives the vectors that `endpoint` gives for `prefix` and each text.
async fn compare(endpoint: &Embeddings, prefix: &str, folder: &Path, texts: &[&str]) -> Embedder {
    let embedder = Embedder::default();
    for text in texts {
        let vector = async |url: String, text: String| {
            embed(&embedder, &url, &[text])
                .await
                .unwrap()
                .remove(0)
                .unwrap()
        };
        let remote = vector(endpoint.base_url(), format!("{prefix}{text}")).await;
        let difference = difference(&remote, &vector(url(folder), (*text).into()).await);
        assert!(difference < ROUNDING, "{difference} for {text:.60}");
    }
    embedder
}

#[test]
async fn a_multilingual_model_is_used_as_its_files_say() {
    let texts = [
        "  Größe,  NAÏVE cafe\u{301}: “İstanbul” – 5 € ﬁn ①\u{a0}™\r\nДиск заполнен ",
        "数据库已满。ﾃﾞｨｽｸがＦＵＬＬです 디스크가 가득 ดิสก์เต็มแล้ว القرص ممتلئ डिस्क",
        "a<s>struck</s> b\u{200b}c\u{7}\t𓀀𓀁 👩‍👩‍👧 ▁x▁y",
        &"La réplique est en retard. ".repeat(40),
    ];
    let real = Embeddings::folder().join(depth("multilingual-small", "multilingual-whole"));
    if depth(false, true) {
        compare(
            &Embeddings::start_with(real.clone(), 128, "mean"),
            "",
            &real,
            &texts,
        )
        .await;
    }
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| {
        let path = folder.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        path
    };
    symlink(real.join("model.onnx"), path("onnx/model.onnx")).unwrap();
    for name in ["tokenizer.json", "config.json", "sentence_bert_config.json"] {
        symlink(real.join(name), path(name)).unwrap();
    }
    let pooling = r#"{"pooling_mode_cls_token": true, "pooling_mode_mean_tokens": false}"#;
    fs::write(path("1_Pooling/config.json"), pooling).unwrap();
    let prompts = r#"{"prompts": {"query": "query: ", "document": "passage: "}}"#;
    fs::write(path("config_sentence_transformers.json"), prompts).unwrap();
    compare(
        &Embeddings::start_with(real, 128, "cls"),
        "passage: ",
        folder.path(),
        &texts,
    )
    .await;
}

#[test]
async fn a_missing_or_damaged_file_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let embedder = Embedder::default();
    let url = url(folder.path());
    let texts = ["text".to_owned()];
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
    let real = |name| own_file::read(Embeddings::folder().join(name)).unwrap();
    let write = |name, bytes: &[u8]| fs::write(folder.path().join(name), bytes).unwrap();
    let network = real("model.onnx");
    let tokens = real("tokenizer.json");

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
