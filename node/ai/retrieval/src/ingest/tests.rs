//! Tests of the pure parts: chunks, documents, cursors and decisions.

use data_encoding::HEXUPPER;
use quorumsql_ai_sql::raw::{Cell, ValueKind};
use quorumsql_proto::ai;
use serde_json::{Value, json};

use super::cursor::{Pass, Place};
use super::document::{Change, Mapper, Row, Skip, is_tombstone};
use super::*;
use crate::batch::{Document, Model, Recipe};
use crate::config::tests::source_row;
use crate::config::{Chunking, Unit};
use crate::embed::Window;
use crate::hash::digest;
use crate::store::tests::model;

fn chunking(chunk_size: usize, overlap: usize, min_chunk_size: usize) -> Chunking {
    Chunking {
        chunk_size,
        overlap,
        min_chunk_size,
        ..Chunking::default()
    }
}

fn split<'a>(body: &'a str, chunking: &Chunking) -> Vec<&'a str> {
    let ranges = chunks::split(body, chunking).unwrap();
    ranges.into_iter().map(|range| &body[range]).collect()
}

#[test]
fn chunks_end_at_paragraphs_and_a_short_last_one_joins() {
    let body = " One two three.\n\nFour five six seven.\n\nEnd.\n";
    let all = ["One two three.", "Four five six seven.", "End."];
    assert_eq!(split(body, &chunking(22, 0, 0)), all);
    let joined = ["One two three.", "Four five six seven.\n\nEnd."];
    assert_eq!(split(body, &chunking(22, 0, 5)), joined);
    let in_tokens = Chunking {
        unit: Unit::Tokens,
        ..chunking(16, 0, 0)
    };
    assert_eq!(split(body, &in_tokens), [body.trim()]);
    assert_eq!(split(" \n ", &in_tokens), [""; 0]);
}

#[test]
fn chunks_cover_every_sign_within_their_size() {
    let words = [
        "größe ",
        "日本語のテキスト",
        "👩‍👩‍👧 ",
        "end.\n",
        "x",
        "\r\n\r\n",
    ];
    let body: String = (0..400).map(|at| words[at * at % 7 % 6]).collect();
    for (size, overlap) in [(16, 0), (16, 15), (50, 10), (333, 100)] {
        let ranges = chunks::split(&body, &chunking(size, overlap, 0)).unwrap();
        let mut covered = 0;
        for range in &ranges {
            assert!(body[range.clone()].chars().count() <= size);
            assert!(
                body[covered.min(range.start)..range.start]
                    .trim()
                    .is_empty()
            );
            covered = covered.max(range.end);
        }
        assert_eq!(covered, body.trim_end().len());
        let overlaps = ranges.windows(2).any(|two| two[1].start < two[0].end);
        assert_eq!(overlaps, overlap > 0);
    }
}

#[test]
fn chunks_fit_the_window_with_title_and_prefix_unless_they_are_kept() {
    let recipe = Recipe {
        max_tokens: 64,
        passage_prefix: "passage: ".into(),
        ..Recipe::default()
    };
    let model = Model {
        recipe: Some(recipe),
        ..Model::default()
    };
    let window = Window::of(&model, None).unwrap();
    let mapper = mapper(ValueKind::Text, None);
    for text in ["The replica lags behind. ", "数据库已满", "0x1F,"] {
        let body = text.repeat(100);
        let [kept, fitted] = [false, true].map(|cuts| {
            let fit = chunks::WindowFit {
                window: window.clone(),
                cuts,
            };
            match mapper
                .map(&row(cell(&body), Cell::Null), Vec::new(), Some(&fit))
                .unwrap()
            {
                Change::Put(document, _) => document,
                other => panic!("{other:?}"),
            }
        });
        assert!(matches!(&kept.chunks[..], [only] if only.is_truncated));
        let mut covered = 0;
        for chunk in &fitted.chunks {
            assert!(!chunk.is_truncated && window.holds(&fitted.title, fitted.text(chunk)));
            assert!(chunk.start <= covered + 1);
            covered = chunk.end;
        }
        assert_eq!(covered as usize, body.trim_end().len());
    }
}

#[test]
fn too_many_chunks_and_a_huge_one_are_refused() {
    let lines = |count| "fifteen letters\n".repeat(count);
    assert_eq!(split(&lines(2000), &chunking(16, 0, 0)).len(), 2000);
    assert_eq!(chunks::split(&lines(2001), &chunking(16, 0, 0)), None);
    let whole = Chunking {
        enabled: false,
        ..chunking(16, 0, 0)
    };
    assert_eq!(split(&lines(2001), &whole).len(), 1);
    assert_eq!(chunks::split(&lines(140_000), &whole), None);
}

/// A mapper for rows of `id`, `title`, `body` and `stars`, and a column of vectors if there is one.
fn mapper(body: ValueKind, vectors: Option<ValueKind>) -> Mapper {
    let doc_map = json!({
        "doc_id": {"format": "note/{id}"},
        "title": {"concat": [{"lit": "# "}, {"col": "title", "max_chars": 4}]},
        "body": {"concat": [{"col": "body"}]},
        "metadata": {"pick": ["stars"], "rename": {"stars": "score"}},
    });
    let embedding = vectors.map(|_| json!({"column": "v", "dim": 2}).to_string());
    let row = ai::RagSource {
        doc_map_json: doc_map.to_string(),
        embedding_json: embedding.unwrap_or_default(),
        ..source_row("notes")
    };
    let kinds = [
        ValueKind::Integer,
        ValueKind::Text,
        body,
        ValueKind::Integer,
    ];
    let kinds = kinds.into_iter().chain(vectors).collect();
    Mapper::new(Arc::new(Source::parse(&row, &[]).unwrap()), kinds, vec![1])
}

fn cell(bytes: impl AsRef<[u8]>) -> Cell {
    Cell::Bytes(bytes.as_ref().into())
}

fn row(body: Cell, stars: Cell) -> Row {
    Row {
        key: "7".into(),
        cells: vec![cell("7"), cell("Größer"), body, stars],
    }
}

fn map(mapper: &Mapper, row: &Row) -> Result<Document, Skip> {
    match mapper.map(row, mapper.row_hash(row), None).unwrap() {
        Change::Put(document, _) => Ok(document),
        Change::Skip(_, reason) => Err(reason),
        Change::Delete => panic!("a row is no deletion"),
    }
}

#[test]
fn a_row_becomes_a_document_whose_texts_do_not_depend_on_metadata() {
    let mapper = mapper(ValueKind::Text, None);
    let document = |body, stars| map(&mapper, &row(body, stars)).unwrap();
    let first = document(cell("Text"), cell("5"));
    let fields = [&first.doc_id, &first.title, &first.body, &first.metadata];
    assert_eq!(fields, ["note/7", "# Größ", "Text", r#"{"score":5}"#]);
    let second = document(cell("Text"), Cell::Null);
    assert_eq!(second.metadata, r#"{"score":null}"#);
    assert_ne!(first.row_hash, second.row_hash);
    assert_eq!(first.chunks, second.chunks);

    let only_title = document(Cell::Null, cell("5"));
    assert_eq!(only_title.chunks.len(), 1);
    assert_ne!(
        only_title.row_hash,
        document(cell("5"), Cell::Null).row_hash
    );
}

#[test]
fn what_is_not_text_or_too_large_is_skipped() {
    let cases = [
        (ValueKind::Binary, cell("plain"), Ok("plain")),
        (ValueKind::Binary, cell(b"\xff\xd8"), Err(Skip::NotText)),
        (ValueKind::Text, cell("a\0b"), Err(Skip::NotText)),
        (ValueKind::Hex, cell(r"\x6869"), Ok("hi")),
        (ValueKind::Hex, cell(r"\xff"), Err(Skip::NotText)),
        (ValueKind::Text, Cell::TooLarge, Err(Skip::TooLarge)),
    ];
    for (kind, body, expected) in cases {
        let found = map(&mapper(kind, None), &row(body, Cell::Null));
        assert_eq!(found.map(|it| it.body), expected.map(String::from));
    }
    let large = row(cell("a"), cell("1".repeat(70_000)));
    assert_eq!(
        map(&mapper(ValueKind::Text, None), &large),
        Err(Skip::TooLarge)
    );
}

#[test]
fn vectors_are_read_from_a_column() {
    let read = |kind, value| {
        let mut row = row(cell("Text"), Cell::Null);
        row.cells.push(value);
        match mapper(ValueKind::Text, Some(kind)).map(&row, Vec::new(), None)? {
            Change::Put(_, vector) => Ok::<_, String>(vector.unwrap()),
            other => panic!("{other:?}"),
        }
    };
    for (kind, value) in [
        (ValueKind::Json, cell("[1, 2.0]")),
        (ValueKind::Text, cell("{1,2}")),
        (ValueKind::Binary, cell(b"\0\0\x80\x3f\0\0\0\x40")),
        (ValueKind::Hex, cell(r"\x0000803f00000040")),
    ] {
        assert_eq!(read(kind, value).unwrap(), [1.0, 2.0]);
    }
    for none in [Cell::Null, cell("[0,0]"), cell("[NaN,1]")] {
        assert!(read(ValueKind::Text, none).unwrap().is_empty());
    }
    let refusal = |text: &str| read(ValueKind::Text, cell(text)).unwrap_err();
    let expected = "the column v of the row 7 has dimension 3, but embedding_json.dim is 2";
    assert_eq!(refusal("[1,2,3]"), expected);
    assert_eq!(refusal("one"), "the column v of the row 7 is not a vector");
}

#[test]
fn tombstones_are_read() {
    for live in ["0", "0.00", "", "\0", "f", "No", "0000-00-00 00:00:00"] {
        assert!(!is_tombstone(&cell(live)), "{live}");
    }
    for gone in ["1", "-1", "\u{1}", "t", "2026-01-01"] {
        assert!(is_tombstone(&cell(gone)), "{gone}");
    }
    assert!(!is_tombstone(&Cell::Null));
}

fn cursor(mark: &str, key: &str) -> Cursor {
    let after = Place {
        mark: String::new(),
        key: key.into(),
    };
    Cursor {
        mark: Some(mark.into()),
        shape: "AB".into(),
        pass: Some(Pass {
            after: Some(after),
            rows: 9,
            ..Pass::default()
        }),
        ..Cursor::default()
    }
}

#[test]
fn a_cursor_that_does_not_fit_falls_back_and_never_ahead() {
    let stored = |cursor: Cursor| Cursor::decode(&cursor.encode());
    assert_eq!(stored(cursor("5", "k")), cursor("5", "k"));
    let long = "x".repeat(5000);
    let without_place = stored(cursor("5", &long));
    assert_eq!(without_place.pass, Some(Pass::default()));
    assert_eq!(without_place.mark.unwrap(), "5");
    assert_eq!(stored(cursor(&long, "k")), Cursor::default());
}

#[test]
fn a_cursor_of_another_build_is_read_as_far_as_it_goes() {
    let decode = |json: Value| Cursor::decode(json.to_string().as_bytes());
    assert_eq!(decode(json!({"mark": "5", "later": 1})).mark.unwrap(), "5");
    assert_eq!(decode(json!({"mark": 5})), Cursor::default());
    assert_eq!(Cursor::decode(b""), Cursor::default());
}

#[test]
fn time_alone_is_not_worth_a_batch() {
    let older = cursor("5", "k");
    let newer = Cursor {
        synced_ms: 1,
        ..older.clone()
    };
    assert!(!newer.has_urgent_change(&older));
    assert!(
        cursor("6", "k").has_urgent_change(&older) && cursor("5", "l").has_urgent_change(&older)
    );
}

#[test]
fn a_model_with_vectors_stays_until_its_successor_has_all() {
    let model = |id| model(id, 0);
    let plan = |wanted, has_vectors| layout::plan_models(model("old"), wanted, has_vectors);
    assert_eq!(plan(model("new"), true), (model("old"), model("new")));
    assert_eq!(plan(model("new"), false), (model("new"), None));
    assert_eq!(plan(model("old"), true), (model("old"), None));
    assert_eq!(plan(model("column:v"), true), (model("column:v"), None));
    assert_eq!(plan(None, true), (None, None));
}

#[test]
fn the_stored_hash_stays_what_it_is() {
    assert_eq!(
        HEXUPPER.encode(&digest([&b"a"[..], b"bc"])),
        "9A8ACCA1B6C6C0BEFD3FBC756AED625D"
    );
}

/// Written at feature level 5, for a `TIMESTAMP` of MariaDB in New York, in the hour that repeats.
const CURSOR_OF_LEVEL_5: &str = r#"{"synced_ms":1798524301278,"error":"",
    "mark":"2025-11-02 06:06:39","position":null,"shape":"612466FD00C30124F24D4E92C0042B0A",
    "filter":"CE0BD0BD8FEDE710031F92E326BC2F79","pass":null,"reconciled_ms":1798524301942,
    "expects_deletions":false,"refusal":""}"#;

#[test]
fn a_cursor_of_level_5_fits_its_source_and_names_the_same_moment() {
    use quorumsql_ai_sql::{dialect::Syntax, key::Column};
    let doc_map =
        json!({"body": {"concat": [{"col": "body"}]}, "metadata": {"pick": ["price", "team"]}});
    let row = ai::RagSource {
        name: "a".into(),
        target_id: "db".into(),
        table_name: "t".into(),
        pk_column: "at".into(),
        doc_map_json: doc_map.to_string(),
        watermark_json: r#"{"column": "ch"}"#.into(),
        ..ai::RagSource::default()
    };
    let target = ai::Target {
        id: "db".into(),
        default_schema: "demo".into(),
        ..ai::Target::default()
    };
    let config = RagConfig::new(&ai::Rag::default(), &[target.into()]);
    let definition = Definition::new(&Source::parse(&row, &[]).unwrap().into(), &config);
    let cursor = Cursor::decode(CURSOR_OF_LEVEL_5.as_bytes());
    assert_eq!(definition.shape(None), cursor.shape);
    let mark = Column::new(Syntax::Mysql, "ch".into(), ValueKind::Timestamp);
    let range = watermark::overlapping(&mark, cursor.mark.as_deref(), 60);
    assert!(
        range.contains("UNIX_TIMESTAMP(ch), 0) >= 1762063539.0"),
        "{range}"
    );
}
