//! Rows that are deleted, reloaded under new keys, and restored with their old watermarks.

use quorumsql_harness::servers::Embeddings;
use serde_json::json;

use super::{CLEAR, Content, await_content, endpoint, source};
use crate::lab::Lab;

const SMALL: i64 = 68;
/// A source that is too large for a comparison of all keys at every pass.
const LARGE: i64 = 69;

const TABLES: &str = "
    CREATE TABLE prices (id SERIAL PRIMARY KEY, body TEXT);
    INSERT INTO prices (body) SELECT 'item ' || n FROM generate_series(1, 20) n;
    CREATE TABLE saved_prices AS TABLE prices;
    CREATE TABLE stock (id SERIAL PRIMARY KEY, body TEXT);
    INSERT INTO stock (body) SELECT '' FROM generate_series(1, 10100)";

#[has_steps]
pub(in super::super) fn check(lab: &mut Lab) {
    let model = Embeddings::start();
    lab.on_postgres(TABLES);
    let watermark = json!({"mode": "pk", "overlap_sec": 0, "max_delete_fraction": 0.2});
    let embedding = json!({"endpoint": "minilm", "dim": Embeddings::DIM});
    let small = json!({"watermark_json": watermark, "embedding_json": embedding});
    let statements = [
        endpoint(&model),
        source(SMALL, "pg", "prices", &small),
        source(LARGE, "pg", "stock", &json!({"watermark_json": watermark})),
    ];
    lab.load_rag(&statements.join("; "));
    step!(rows_that_return_keep_their_vectors(lab, &model));
    step!(rows_leave_a_large_source(lab));
    lab.load_rag(CLEAR);
}

fn rows_that_return_keep_their_vectors(lab: &Lab, model: &Embeddings) {
    let await_rows = |count: usize| {
        let counts = |content: &Content| (content.documents.len(), content.vector_counts());
        await_content(lab, (1, SMALL), &(count, vec![count]), counts);
    };
    await_rows(20);
    let embedded = model.texts().len();

    lab.on_postgres("DELETE FROM prices WHERE id < 20");
    await_rows(1);
    lab.on_postgres("INSERT INTO prices SELECT * FROM saved_prices WHERE id < 20");
    await_rows(20);
    lab.on_postgres("TRUNCATE prices; INSERT INTO prices (body) SELECT body FROM saved_prices");
    let keys = |content: &Content| content.documents.keys().cloned().collect::<Vec<_>>();
    let reloaded: Vec<_> = (21..=40).map(|key: u32| key.to_string()).collect();
    await_content(lab, (1, SMALL), &reloaded, keys);
    await_rows(20);
    assert_eq!(model.texts().len(), embedded);
}

fn rows_leave_a_large_source(lab: &Lab) {
    let count = |content: &Content| content.documents.len();
    await_content(lab, (1, LARGE), &10_100, count);
    // The index never gets rows below the watermark, so the table has more rows than it has keys.
    lab.on_postgres("DELETE FROM stock WHERE id = 6; INSERT INTO stock VALUES (-1, ''), (-2, '')");
    await_content(lab, (1, LARGE), &10_099, count);
    // A sample rarely finds this one row, and the new row makes up for it in number.
    lab.on_postgres(
        "DELETE FROM stock WHERE id IN (-1, -2, 7); INSERT INTO stock (body) VALUES ('')",
    );
    let has = |content: &Content| ["7", "10101"].map(|key| content.documents.contains_key(key));
    await_content(lab, (1, LARGE), &[false, true], has);
    // No count would find these, whose new keys are below the watermark.
    lab.on_postgres("UPDATE stock SET id = -id WHERE id <= 5001");
    await_content(lab, (1, LARGE), &5100, count);
}
