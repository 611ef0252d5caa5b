//! Rows that are deleted, reloaded under new keys, and restored with their old watermarks.

use quorumsql_harness::servers::Embeddings;
use serde_json::json;

use super::{CLEAR, Content, EVERY_PASS, await_content, endpoint, source};
use crate::lab::Lab;

const PRICES: i64 = 68;

const TABLES: &str = "
    CREATE TABLE prices (id SERIAL PRIMARY KEY, body TEXT);
    INSERT INTO prices (body) SELECT 'item ' || n FROM generate_series(1, 20) n;
    CREATE TABLE saved_prices AS TABLE prices";

#[has_steps]
pub(in super::super) fn check(lab: &mut Lab) {
    let model = Embeddings::start();
    lab.on_postgres(TABLES);
    let watermark = json!({"mode": "pk", "overlap_sec": 0, "reconcile_hours": EVERY_PASS});
    let embedding = json!({"endpoint": "minilm", "dim": Embeddings::DIM});
    let columns = json!({"watermark_json": watermark, "embedding_json": embedding});
    let statements = [endpoint(&model), source(PRICES, "pg", "prices", &columns)];
    lab.load_rag(&statements.join("; "));
    step!(rows_that_return_keep_their_vectors(lab, &model));
    lab.load_rag(CLEAR);
}

fn rows_that_return_keep_their_vectors(lab: &Lab, model: &Embeddings) {
    let await_rows = |count: usize| {
        let counts = |content: &Content| (content.documents.len(), content.vector_counts());
        await_content(lab, (1, PRICES), &(count, vec![count]), counts);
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
    await_content(lab, (1, PRICES), &reloaded, keys);
    await_rows(20);
    assert_eq!(model.texts().len(), embedded);
}
