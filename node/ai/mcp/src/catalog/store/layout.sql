-- The views are for people who open the file.
CREATE TABLE copy (cluster_id TEXT NOT NULL, curated_index INTEGER NOT NULL);
INSERT INTO copy VALUES ('', 0);

-- Each run has a table fts_objects_RUN.
CREATE TABLE runs (
    run_id INTEGER PRIMARY KEY, target_id TEXT NOT NULL, log_index INTEGER NOT NULL, document TEXT NOT NULL);
CREATE TABLE schemas (
    run_id INTEGER NOT NULL, schema_name TEXT NOT NULL, charset TEXT, collation TEXT, PRIMARY KEY (run_id, schema_name));
CREATE TABLE objects (
    run_id INTEGER NOT NULL, object_id INTEGER NOT NULL, object_key TEXT NOT NULL, schema_name TEXT NOT NULL,
    object_name TEXT NOT NULL, object_type TEXT NOT NULL, table_rows_est INTEGER, data_length INTEGER, object_comment TEXT,
    document TEXT NOT NULL, PRIMARY KEY (run_id, object_id));
CREATE INDEX objects_by_key ON objects (run_id, object_key);
CREATE TABLE relationships (
    run_id INTEGER NOT NULL, child_key TEXT NOT NULL, parent_key TEXT NOT NULL, document TEXT NOT NULL);
CREATE INDEX relationships_by_child ON relationships (run_id, child_key);
CREATE INDEX relationships_by_parent ON relationships (run_id, parent_key);

CREATE VIEW columns AS
    SELECT run_id, object_id, object_key, c.key + 1 AS ordinal_pos, value ->> 'name' AS column_name,
           value ->> 'base_type' AS data_type, value ->> 'column_type' AS column_type, value ->> 'nullable' AS is_nullable,
           value ->> 'default' AS column_default, value ->> 'extra' AS extra, value ->> 'comment' AS column_comment
    FROM objects, json_each(document, '$.table.columns') c;
CREATE VIEW indexes AS
    SELECT run_id, object_id, object_key, value ->> 'name' AS index_name, value ->> 'unique' AS is_unique,
           value ->> 'primary' AS is_primary, value ->> 'method' AS index_type, value -> 'columns' AS columns_json
    FROM objects, json_each(document, '$.table.indexes');
CREATE VIEW foreign_keys AS SELECT * FROM relationships WHERE document ->> 'kind' = 'fk';
CREATE VIEW inferred_relationships AS SELECT * FROM relationships WHERE document ->> 'source' = 'inferred';

-- Each of these targets has a table fts_llm_NUMBER.
CREATE TABLE targets (number INTEGER PRIMARY KEY, target_id TEXT NOT NULL UNIQUE);
CREATE TABLE curated (
    id INTEGER PRIMARY KEY, target_id TEXT NOT NULL, kind TEXT NOT NULL, key TEXT NOT NULL, version INTEGER NOT NULL,
    author TEXT NOT NULL, updated_at INTEGER NOT NULL, confidence REAL NOT NULL, agent_run_id INTEGER, document TEXT NOT NULL);
CREATE INDEX curated_by_key ON curated (target_id, kind, key);
CREATE TABLE mentions (id INTEGER NOT NULL, object_key TEXT NOT NULL, PRIMARY KEY (id, object_key)) WITHOUT ROWID;
CREATE INDEX mentions_by_object ON mentions (object_key);
CREATE TABLE vectors (id INTEGER PRIMARY KEY, model TEXT NOT NULL, vector BLOB NOT NULL);

CREATE VIEW llm_object_summaries AS SELECT * FROM curated WHERE kind = 'summary';
CREATE VIEW llm_relationships AS SELECT * FROM curated WHERE kind = 'relationship';
CREATE VIEW llm_domains AS SELECT * FROM curated WHERE kind = 'domain';
CREATE VIEW llm_metrics AS SELECT * FROM curated WHERE kind = 'metric';
CREATE VIEW llm_question_templates AS SELECT * FROM curated WHERE kind = 'question';
CREATE VIEW llm_notes AS SELECT * FROM curated WHERE kind = 'note';
CREATE VIEW agent_runs AS SELECT * FROM curated WHERE kind = 'agent_run';
