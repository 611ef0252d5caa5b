-- The last batch that was applied, and its `Layout`. A node reads `batch_index` to offer a copy.
CREATE TABLE state (
    batch_number INTEGER NOT NULL, batch_index INTEGER NOT NULL, batch_sha256 BLOB NOT NULL,
    created_ms INTEGER NOT NULL, layout BLOB NOT NULL);
INSERT INTO state VALUES (0, 0, x'', 0, x'');

-- A skipped row has a reason in `skipped`, and nothing but its key and hash. `body` is NULL if the
-- only chunk is the whole text. Ids depend on the store's history and must never decide an order.
CREATE TABLE documents (
    id INTEGER PRIMARY KEY, key TEXT NOT NULL UNIQUE, row_hash BLOB NOT NULL,
    batch_number INTEGER NOT NULL, skipped TEXT, doc_id TEXT, bytes INTEGER, metadata TEXT,
    title TEXT, body TEXT);
CREATE INDEX documents_by_doc_id ON documents (doc_id, bytes);
CREATE INDEX skipped_documents ON documents (skipped) WHERE skipped IS NOT NULL;

CREATE TABLE chunks (
    id INTEGER PRIMARY KEY, document INTEGER NOT NULL, position INTEGER NOT NULL,
    start INTEGER NOT NULL, text_hash BLOB NOT NULL, body TEXT NOT NULL, UNIQUE (document, position));
CREATE INDEX chunks_by_text ON chunks (text_hash, document);

-- The content of the FTS5 table `words`.
CREATE VIEW chunk_texts AS
    SELECT chunks.id, document, title, chunks.body FROM chunks JOIN documents ON documents.id = document;

-- `vector` holds little-endian floats, and is empty if the model has refused the text.
CREATE TABLE vectors (
    model TEXT NOT NULL, text_hash BLOB NOT NULL, vector BLOB NOT NULL, UNIQUE (model, text_hash));
