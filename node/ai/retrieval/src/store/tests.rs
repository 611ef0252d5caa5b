//! Stores in temporary files, and the helpers with which other tests fill them.

use std::collections::BTreeMap;

use quorumsql_basics::random::SeededRandom;
use quorumsql_proto::feed;
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use super::*;
use crate::batch::{Batch, Chunk, Document, Hash, Model, Skipped, Vector};

const WORDS: [&str; 8] = [
    "disk",
    "full",
    "replica",
    "lags",
    "größe",
    "lock",
    "waits",
    "nul\0byte",
];

pub(crate) struct Scratch {
    pub(crate) store: Store,
    folder: TempDir,
}

impl Scratch {
    pub(crate) fn new(flat_max_bytes: u64) -> Self {
        let folder = TempDir::new().unwrap();
        let store = Store::open(&folder.path().join("1.db"), flat_max_bytes).unwrap();
        Self { store, folder }
    }

    /// A store with exact vectors that has applied `batch`.
    pub(crate) fn with(batch: &Batch) -> Self {
        let scratch = Self::new(u64::MAX);
        scratch.apply(batch);
        scratch
    }

    pub(crate) fn apply(&self, batch: &Batch) {
        let number = self.store.position().number + 1;
        let entry = feed::Batch {
            number,
            index: number * 10,
            ..feed::Batch::default()
        };
        let batch = Batch::from_file(&batch.to_file().unwrap()).unwrap();
        self.store.apply(&entry, &batch).unwrap();
    }

    pub(crate) fn read<T>(&self, work: impl FnOnce(&Snapshot<'_>) -> Result<T, Error>) -> T {
        self.try_read(false, work).unwrap()
    }

    fn try_read<T>(
        &self,
        is_abandoned: bool,
        work: impl FnOnce(&Snapshot<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        read_all(&[&self.store], &Arc::new(is_abandoned.into()), |all| {
            all.on(0, work)
        })
    }

    pub(super) fn reopen(self, flat_max_bytes: u64) -> Self {
        drop(self.store);
        let store = Store::open(&self.folder.path().join("1.db"), flat_max_bytes).unwrap();
        Self { store, ..self }
    }
}

pub(crate) fn model(id: &str, dim: u32) -> Option<Model> {
    Some(Model {
        id: id.into(),
        dim,
        ..Model::default()
    })
}

pub(crate) fn hash(text: &str) -> Hash {
    Sha256::digest(text).to_vec()
}

/// A document with a chunk for each line.
pub(crate) fn document(key: &str, title: &str, body: &str) -> Document {
    let mut start = 0;
    let chunk = |line: &str| {
        let range = (start, start + line.len() as u32);
        start = range.1 + 1;
        Chunk {
            is_truncated: false,
            start: range.0,
            end: range.1,
            text_hash: hash(line),
        }
    };
    Document {
        key: key.into(),
        row_hash: hash(body),
        doc_id: format!("t:{key}"),
        title: title.into(),
        body: body.into(),
        metadata: String::new(),
        chunks: body.lines().map(chunk).collect(),
    }
}

pub(crate) fn vector(model: &str, text: &str, values: &[f32]) -> Vector {
    Vector {
        model: model.into(),
        text_hash: hash(text),
        values: values.into(),
    }
}

/// Adds made-up vectors for every text that a model lacks. Some texts are refused.
fn embed_the_rest(scratch: &Scratch, layout: &Layout) {
    let mut vectors = Vec::new();
    for Model { id, dim, .. } in layout.models() {
        for it in scratch.read(|store| store.unembedded(id, None, usize::MAX)) {
            let seed = hash(&format!("{id}{}", it.text));
            let count = if seed[31] < 20 { 0 } else { *dim as usize };
            let values = seed[..count]
                .iter()
                .map(|&byte| f32::from(byte) / 99.0 - 1.0);
            vectors.push(vector(id, &it.text, &values.collect::<Vec<_>>()));
        }
    }
    let layout = layout.clone();
    scratch.apply(&Batch {
        layout,
        vectors,
        ..Batch::default()
    });
}

/// Everything that a caller can observe, with every bit of the scores.
fn answers(scratch: &Scratch) -> String {
    scratch.read(|store| {
        let named = |ranking: Vec<Ranked>| -> Vec<_> {
            let ranking = ranking.into_iter();
            ranking.map(|it| (it.chunk_id, it.cost.to_bits())).collect()
        };
        let keys = store.keys(None, usize::MAX)?;
        let counts = Counts {
            file_bytes: 0,
            ..store.counts()?
        };
        let sql = "SELECT count(*) FROM vectors";
        let vectors = all(&store.connection, sql, [], |row| unsigned(row, 0))?;
        let mut text = format!("{counts:?} {vectors:?} {} {keys:?}\n", store.is_rounded());
        for (key, _) in &keys {
            text += &format!("{:?}\n", store.document(key)?);
        }
        for query in ["disk", "lag OR lock OR größe", "byte OR full"] {
            text += &format!("{:?}\n", named(store.match_words(query, 7, None)?));
        }
        let dim = store.layout().active.as_ref().map_or(0, |model| model.dim);
        let query: Vec<_> = (0..dim).map(|at| (at as f32).sin()).collect();
        for metric in [Metric::Cosine, Metric::Euclidean, Metric::Dot] {
            let chunks = named(store.nearest_chunks(&query, metric, 3, None, false)?);
            let documents = store.nearest_documents(&query, metric, 3, None)?;
            text += &format!("{chunks:?} {documents:?}\n");
        }
        Ok(text)
    })
}

fn random_text(dice: &mut SeededRandom, lines: usize) -> String {
    let line = |_| [(); 2].map(|()| dice.of(&WORDS)).join(" ");
    (0..lines).map(line).collect::<Vec<_>>().join("\n")
}

/// A batch of random changes, which are also made in `rows`. `None` there is a skipped row.
fn random_batch(dice: &mut SeededRandom, rows: &mut BTreeMap<String, Option<Document>>) -> Batch {
    let mut batch = Batch::default();
    for _ in 0..dice.below(4) {
        batch.deleted.push(dice.below(30).to_string());
        rows.remove(batch.deleted.last().unwrap());
    }
    for _ in 0..dice.below(2) {
        batch.skipped.push(skipped(&dice.below(30).to_string()));
        rows.insert(batch.skipped.last().unwrap().key.clone(), None);
    }
    for _ in 0..dice.below(9) {
        let key = dice.below(30).to_string();
        let lines = dice.below(4);
        let document = document(&key, &random_text(dice, 1), &random_text(dice, lines));
        rows.insert(key, Some(document.clone()));
        batch.documents.push(document);
    }
    batch
}

fn skipped(key: &str) -> Skipped {
    Skipped {
        key: key.into(),
        row_hash: hash(key),
        reason: "too_large".into(),
    }
}

#[test]
fn a_store_that_was_changed_at_random_answers_like_one_built_at_once() {
    // About 25 vectors, so that the store goes to 8 bits and back.
    const FLAT_MAX_BYTES: u64 = 25 * 20 * 4;
    let mut dice = SeededRandom(7);
    let mut rows = BTreeMap::new();
    let mut changed = Scratch::new(FLAT_MAX_BYTES);
    let mut layout = Layout {
        active: model("a", 20),
        ..Layout::default()
    };
    let mut kinds = std::collections::HashSet::new();
    for round in 0..40 {
        match round {
            10 => layout.next = model("b", 19),
            15 => layout.active = layout.next.take(),
            20 => layout.tokenizer = "unicode61".into(),
            25 => changed = changed.reopen(FLAT_MAX_BYTES),
            30 => (layout.target_id, rows) = ("other".into(), BTreeMap::new()),
            _ => {}
        }
        let mut batch = random_batch(&mut dice, &mut rows);
        batch.layout = layout.clone();
        changed.apply(&batch);
        embed_the_rest(&changed, &layout);

        let built = Scratch::new(FLAT_MAX_BYTES);
        let lacking = rows.iter().filter(|(_, row)| row.is_none());
        built.apply(&Batch {
            layout: layout.clone(),
            skipped: lacking.map(|(key, _)| skipped(key)).collect(),
            documents: rows.values().rev().flatten().cloned().collect(),
            ..Batch::default()
        });
        embed_the_rest(&built, &layout);
        assert_eq!(answers(&changed), answers(&built), "round {round}");
        kinds.insert(changed.read(|store| Ok(store.is_rounded())));
        for (key, row) in &rows {
            assert_eq!(changed.read(|store| store.document(key)), *row);
        }
    }
    assert_eq!(kinds.len(), 2);
    let check = "INSERT INTO words (words, rank) VALUES ('integrity-check', 1)";
    changed.store.writer.lock().execute(check, []).unwrap();
}

fn plane() -> Batch {
    Batch {
        layout: Layout {
            active: model("a", 2),
            ..Layout::default()
        },
        documents: vec![
            document("1", "", "east\nnorth"),
            document("2", "", "far"),
            document("3", "", "zero"),
            document("", "", "refused"),
        ],
        vectors: vec![
            vector("a", "east", &[1.0, 0.0]),
            vector("a", "north", &[0.0, 1.0]),
            vector("a", "far", &[3.0, 4.0]),
            vector("a", "zero", &[0.0, 0.0]),
            vector("a", "refused", &[]),
        ],
        ..Batch::default()
    }
}

#[test]
fn a_row_is_as_near_as_its_nearest_chunk_also_in_an_8_bit_copy() {
    let scratch = Scratch::with(&plane());
    let nearest = |metric, among: Option<&[String]>| {
        let found = scratch.read(|store| store.nearest_documents(&[0.0, 2.0], metric, 3, among));
        let found = found
            .iter()
            .map(|it| format!("{}={:.3}", it.key, it.distance));
        found.collect::<Vec<_>>().join(" ")
    };
    for (flat_max_bytes, is_rounded) in [(32, false), (31, true)] {
        scratch.store.set_flat_max_bytes(flat_max_bytes).unwrap();
        assert_eq!(scratch.read(|store| Ok(store.is_rounded())), is_rounded);
        for (metric, expected) in [
            (Metric::Cosine, "1=0.000 2=0.200"),
            (Metric::Euclidean, "1=1.000 3=2.000 2=3.606"),
            (Metric::EuclideanSquared, "1=1.000 3=4.000 2=13.000"),
            (Metric::Dot, "2=-8.000 1=-2.000 3=0.000"),
            (Metric::Manhattan, "1=1.000 3=2.000 2=5.000"),
        ] {
            assert_eq!(nearest(metric, None), expected);
        }
        let among = ["2".into(), "9".into()];
        assert_eq!(nearest(Metric::Cosine, Some(&among)), "2=0.200");
    }
    let wrong = |store: &Snapshot<'_>| store.nearest_documents(&[1.0], Metric::Dot, 1, None);
    let error = scratch.try_read(false, wrong).unwrap_err();
    assert!(matches!(
        error,
        Error::Dimension {
            expected: 2,
            given: 1
        }
    ));
}

#[test]
fn a_vector_follows_its_text_and_the_old_model_answers_until_the_switch() {
    let mut batch = plane();
    let scratch = Scratch::with(&batch);
    batch.layout.next = model("b", 1);
    batch.deleted = vec!["2".into()];
    batch.documents = vec![document("4", "", "far")];
    batch.vectors = vec![vector("b", "far", &[5.0])];
    scratch.apply(&batch);
    scratch.read(|store| {
        assert_eq!(store.vectors_of("4")?, [[3.0, 4.0]]);
        let counts = store.counts()?;
        let counts = (
            counts.chunks,
            counts.embedded,
            counts.refused,
            counts.next_embedded,
        );
        assert_eq!(counts, (5, 4, 1, 1));
        let page = store.unembedded("b", None, 3)?;
        let rest = store.unembedded("b", Some(&page[2].text_hash), 3)?;
        assert_eq!((rest.len(), store.unembedded("a", None, 3)?.len()), (1, 0));
        assert_eq!(store.keys(None, 1)?[0].0, "");
        assert_eq!(store.keys(Some(""), 1)?[0].0, "1");
        Ok(())
    });
    batch.layout.active = batch.layout.next.take();
    (batch.documents, batch.vectors) = Default::default();
    scratch.apply(&batch);
    assert_eq!(scratch.read(|store| store.vectors_of("4")), [[5.0]]);
    assert!(
        scratch
            .read(|store| store.vectors("a", &[hash("far")]))
            .is_empty()
    );
}

#[test]
fn a_deleted_row_is_not_found_and_keeps_its_vector_for_a_while() {
    let mut first = plane();
    first.layout.keep_deleted_sec = 10;
    // The file is as a build without the table has left it.
    let scratch = Scratch::with(&first);
    let older = "DROP TABLE deleted_rows";
    scratch.store.writer.lock().execute(older, []).unwrap();
    let scratch = scratch.reopen(u64::MAX);
    let at = |created_ms| Batch {
        created_ms,
        layout: first.layout.clone(),
        ..Batch::default()
    };
    let nearest = || {
        let found = scratch.read(|it| it.nearest_documents(&[3.0, 4.0], Metric::Cosine, 9, None));
        found.into_iter().map(|it| it.key).collect::<Vec<_>>()
    };
    let deleted_keys = || scratch.read(|store| store.deleted_keys(None, 9));
    let has_vector = |text| !scratch.read(|it| it.vectors("a", &[hash(text)])).is_empty();

    scratch.apply(&Batch {
        deleted: vec!["1".into(), "2".into(), "unknown".into()],
        ..at(1000)
    });
    assert!(nearest().is_empty());
    assert!(scratch.read(|it| it.match_words("far", 9, None)).is_empty());
    assert_eq!(deleted_keys(), ["1", "2"]);

    scratch.apply(&Batch {
        documents: vec![document("2", "", "far")],
        ..at(10_999)
    });
    assert_eq!(nearest(), ["2"]);
    assert_eq!(deleted_keys(), ["1"]);
    assert!(has_vector("east"));

    scratch.apply(&at(11_000));
    assert!(deleted_keys().is_empty());
    assert!(has_vector("far") && !has_vector("east"));
}

#[test]
fn a_failed_batch_and_an_abandoned_search_leave_no_trace() {
    let mut batch = plane();
    let scratch = Scratch::with(&batch);
    let before = answers(&scratch);
    let limit = "PRAGMA max_page_count = 1";
    scratch.store.writer.lock().execute_batch(limit).unwrap();
    batch.documents = vec![document("1", "", &"disk ".repeat(99_999))];
    let error = scratch.store.apply(&feed::Batch::default(), &batch);
    assert_eq!(error.unwrap_err().to_string(), "database or disk is full");
    let scan = |store: &Snapshot<'_>| store.nearest_documents(&[1.0, 0.0], Metric::Dot, 1, None);
    let error = scratch.try_read(true, scan);
    assert!(matches!(error, Err(Error::Abandoned)));
    assert_eq!(answers(&scratch), before);
}

#[test]
fn a_file_that_is_no_store_of_this_version_counts_as_damaged() {
    let Scratch { store, folder } = Scratch::new(0);
    let newer = "PRAGMA user_version = 99";
    store.writer.lock().execute_batch(newer).unwrap();
    drop(store);
    std::fs::write(folder.path().join("2.db"), [7; 9000]).unwrap();
    for name in ["1.db", "2.db"] {
        let opened = Store::open(&folder.path().join(name), 0);
        assert!(matches!(opened, Err(Error::Damaged(_))), "{name}");
    }
}
