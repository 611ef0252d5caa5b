//! Sinks on MariaDB 11.8, MySQL 9 and pgvector. Three sources index one table, which has the vectors.

use quorumsql_harness::depth;
use quorumsql_harness::servers::{Embeddings, Mysql9};
use quorumsql_harness::wait::{equal, wait_for};
use serde_json::{Value, json};

use super::lab::insert;
use super::watch::await_equal;
use crate::lab::{Lab, PATIENCE};

const PASSWORD: &str = "only-for-sinks";
const FORMATS: [&str; 3] = ["mariadb", "mysql", "pgvector"];
/// Row 2 has two chunks, and row 3 no vector yet. Row 4 has what a server might refuse.
const NOTES: &str = r"
    CREATE TABLE notes (v VECTOR(3), id INT PRIMARY KEY, body TEXT);
    INSERT INTO notes VALUES
        (VEC_FromText('[1,0,0]'), 1, 'It''s größer'),
        (VEC_FromText('[0,1,0]'), 2, 'The first half. The other half.'),
        (NULL, 3, 'Waits'),
        (VEC_FromText('[0,1e-40,1]'), 4, 'A \\'' b')";

struct Sinks<'a> {
    lab: &'a Lab,
    mysql: Mysql9,
}

#[has_steps]
pub(super) fn check(lab: &mut Lab) {
    let sinks = &mut Sinks::start(lab);
    stage!(chunks_arrive_and_are_searched(sinks));
    step!(no_tool_has_the_account(sinks));
    step!(tools_abbreviate_pgvector(sinks));
    stage!(sinks_that_are_down_or_refuse_catch_up(sinks));
    stage!(a_table_is_mended_and_made_again(sinks));
    step!(myvector_gets_its_column_and_key(sinks));
    if depth(false, true) {
        step!(chunks_wait_for_their_model(sinks));
    }
    lab.load_rag("DELETE FROM rag_sources; DELETE FROM genai_endpoints");
    lab.admin(
        1,
        "DELETE FROM mcp_target_profiles WHERE auth_profile_id = 'sink'; \
         DELETE FROM mcp_auth_profiles WHERE auth_profile_id = 'sink'; \
         DELETE FROM mysql_servers WHERE hostgroup_id = 50; \
         LOAD MCP PROFILES TO RUNTIME WAIT ALL; LOAD MYSQL SERVERS TO RUNTIME FORCE WAIT ALL",
    );
}

/// A source of the table `notes`. The three with the sink `chunks` have the name of their format.
fn source(id: usize, format: &str, table: &str, embedding: &Value) -> String {
    let name = if table == "chunks" { format } else { table };
    let hostgroup = if format == "mysql" { 50 } else { 10 };
    let row = json!({
        "source_id": id, "name": name, "target_id": "docs", "table_name": "notes", "pk_column": "id",
        "doc_map_json": {
            "doc_id": {"format": format!("{name}:{{id}}")},
            "body": {"concat": [{"col": "body"}]},
            "metadata": {"pick": ["id"]},
        },
        "chunking_json": {"chunk_size": 16, "overlap": 0, "min_chunk_size": 1},
        "embedding_json": embedding,
        "watermark_json": {"mode": "binlog"}, "refresh_sec": 3600,
        "sink_json": {
            "format": format, "hostgroup_id": hostgroup, "auth_profile_id": "sink", "table": table,
        },
    });
    insert("rag_sources", &row)
}

impl<'a> Sinks<'a> {
    fn start(lab: &'a Lab) -> Self {
        let mysql = Mysql9::start(1, &[]);
        let account = format!(
            "CREATE USER sink@'%' IDENTIFIED BY '{PASSWORD}'; \
             GRANT CREATE, SELECT, INSERT, DELETE ON demo.chunks TO sink@'%'"
        );
        let _quiet = mysql.root(&account);
        lab.on_mariadb(&format!("{account}; {NOTES}"));
        lab.on_postgres(&format!(
            "CREATE EXTENSION IF NOT EXISTS vector; CREATE ROLE sink LOGIN PASSWORD '{PASSWORD}'; \
             GRANT CREATE ON SCHEMA public TO sink"
        ));
        let profile = json!({
            "auth_profile_id": "sink", "db_username": "sink", "db_password": PASSWORD,
            "default_schema": "demo",
        });
        let add = |(id, format)| source(id, format, "chunks", &json!({"column": "v", "dim": 3}));
        let sources: Vec<_> = (51..).zip(FORMATS).map(add).collect();
        lab.load_rag(&format!(
            "INSERT INTO mysql_servers (hostgroup_id, hostname, port) VALUES (50, '127.0.0.1', {}); \
             LOAD MYSQL SERVERS TO RUNTIME WAIT ALL; {}; LOAD MCP PROFILES TO RUNTIME WAIT ALL; {}",
            mysql.port,
            insert("mcp_auth_profiles", &profile),
            sources.join("; ")
        ));
        Self { lab, mysql }
    }

    fn run(&self, format: &str, sql: &str) -> String {
        let in_demo = format!("SET NAMES utf8mb4; USE demo; {sql}");
        // MySQL's clients double a backslash.
        match format {
            "mariadb" => self.lab.mariadb.root(&in_demo).replace(r"\\", r"\"),
            "mysql" => self.mysql.root(&in_demo).replace(r"\\", r"\"),
            _ => self.lab.postgres.root("demo", sql),
        }
    }

    fn await_table(&self, format: &str, table: &str) {
        let sql = format!("SELECT 1 FROM information_schema.tables WHERE table_name = '{table}'");
        wait_for(&format!("{table} on {format}"), PATIENCE, || {
            equal(self.run(format, &sql), "1\n")
        });
    }

    /// Waits until the table has these chunks: key, number, text and vector.
    fn await_chunks(&self, format: &str, expected: &[&str]) {
        self.await_table(format, "chunks");
        let vector = match format {
            "mariadb" => "VEC_ToText(embedding)",
            "mysql" => "REGEXP_REPLACE(VECTOR_TO_STRING(embedding), '[.]00000e[+]00', '')",
            _ => "embedding",
        };
        let sql = format!(
            "SELECT CONCAT_WS(' ', source_key, chunk_index, TRIM(body), {vector}) FROM chunks ORDER BY 1"
        );
        await_equal(format, &expected.join("\n"), || {
            self.run(format, &sql).trim_end().to_owned()
        });
    }
}

fn chunks_arrive_and_are_searched(sinks: &Sinks<'_>) {
    let expected = [
        "1 0 It's größer [1,0,0]",
        "2 0 The first half. [0,1,0]",
        "2 1 The other half. [0,1,0]",
        r"4 0 A \' b [0,0,1]",
    ];
    for format in FORMATS {
        sinks.await_chunks(format, &expected);
    }
    for (format, id, distance) in [
        (
            "mariadb",
            "JSON_VALUE(metadata, '$.id')",
            "VEC_DISTANCE_COSINE(embedding, VEC_FromText('[9,1,1]'))",
        ),
        ("pgvector", "metadata->>'id'", "embedding <=> '[9,1,1]'"),
    ] {
        let sql =
            format!("SELECT CONCAT(chunk_id, ' ', {id}) FROM chunks ORDER BY {distance} LIMIT 1");
        assert_eq!(sinks.run(format, &sql), format!("{format}:1#0 1\n"));
    }
}

fn tools_abbreviate_pgvector(sinks: &Sinks<'_>) {
    let sql = "SELECT array_fill(0.5, ARRAY[1536])::vector, '[1,2]'::halfvec, \
               '{1:2,5:3}/9'::sparsevec";
    let row = |vectors: &str| {
        let arguments = json!({"target_id": "pg", "sql": sql, "vectors": vectors});
        let result = sinks
            .lab
            .call(1, &sinks.lab.ann, "run_sql_readonly", arguments);
        result.unwrap()["rows"][0].take()
    };
    let summaries = json!([
        {"dim": 1536, "head": [0.5, 0.5, 0.5, 0.5]},
        {"dim": 2, "head": [1.0, 2.0]},
        {"dim": 9, "nonzero": 2},
    ]);
    assert_eq!(row("summary"), summaries);
    assert_eq!(
        row("full"),
        json!([vec![0.5; 1536], [1.0, 2.0], "{1:2,5:3}/9"])
    );
}

fn no_tool_has_the_account(sinks: &Sinks<'_>) {
    let lab = sinks.lab;
    let targets = lab.call(1, &lab.ann, "list_targets", json!({})).unwrap();
    assert!(!targets.to_string().contains("sink"), "{targets}");
    for id in 51..=53 {
        let refusal = lab.sql(1, &format!("rag/sink/{id}"), "SELECT 1");
        assert!(refusal.unwrap_err().contains("rag/sink"));
    }
    let target = |id: &str| {
        let row = json!({
            "target_id": id, "protocol": "mysql", "hostgroup_id": 10, "auth_profile_id": "sink",
        });
        let add = insert("mcp_target_profiles", &row);
        lab.try_admin(1, &format!("{add}; LOAD MCP PROFILES TO RUNTIME WAIT ALL"))
    };
    target("borrowed").unwrap();
    let refusal = lab.sql(1, "borrowed", "SELECT 1").unwrap_err();
    assert!(refusal.contains("account can write"), "{refusal}");
    let refusal = target("rag/sink/51").unwrap_err();
    assert!(refusal.contains("target_id"), "{refusal}");
    lab.admin(
        1,
        "DELETE FROM mcp_target_profiles WHERE auth_profile_id = 'sink'",
    );
}

fn sinks_that_are_down_or_refuse_catch_up(sinks: &mut Sinks<'_>) {
    let lab = sinks.lab;
    // This case is slow: the data plane waits ten seconds for a server.
    let is_killed = depth(false, true);
    if is_killed {
        sinks.mysql.process.kill();
    }
    lab.on_mariadb(
        "REVOKE INSERT ON demo.chunks FROM sink@'%'; \
         UPDATE notes SET v = VEC_FromText('[1,1,0]') WHERE id IN (1, 3); \
         UPDATE notes SET body = 'Shorter' WHERE id = 2; DELETE FROM notes WHERE id = 4",
    );
    for source in ["mysql", "mariadb"] {
        lab.await_documents(source, "1\tIt's größer\n2\tShorter\n3\tWaits\n");
    }
    lab.await_error("mariadb", "INSERT command denied");
    lab.on_mariadb("GRANT INSERT ON demo.chunks TO sink@'%'");
    if is_killed {
        lab.await_error("mysql", "Connection refused");
        sinks.mysql.restart();
    }
    let expected = [
        "1 0 It's größer [1,1,0]",
        "2 0 Shorter [0,1,0]",
        "3 0 Waits [1,1,0]",
    ];
    for format in FORMATS {
        sinks.await_chunks(format, &expected);
        lab.await_error(format, "");
    }
}

/// The source's column has a value of MyVector, and a stored function stands in for the plugin.
fn myvector_gets_its_column_and_key(sinks: &Sinks<'_>) {
    sinks.lab.on_mariadb(
        "ALTER TABLE notes ADD mine VARBINARY(16) DEFAULT X'0000803F00000040010100007695D58D'; \
         CREATE FUNCTION myvector_construct(v TEXT) RETURNS BLOB DETERMINISTIC RETURN v; \
         GRANT EXECUTE ON FUNCTION myvector_construct TO sink@'%'; \
         GRANT CREATE, SELECT, INSERT, DELETE ON demo.mine TO sink@'%'",
    );
    let embedding = json!({"column": "mine", "dim": 2});
    sinks
        .lab
        .load_rag(&source(56, "myvector", "mine", &embedding));
    sinks.await_table("mariadb", "mine");
    let sql = "SELECT COUNT(DISTINCT vector_id), MIN(embedding) FROM mine";
    wait_for("the rows", PATIENCE, || {
        equal(sinks.run("mariadb", sql), "2\t[1,2]\n")
    });
    let table = sinks.run("mariadb", "SHOW CREATE TABLE mine");
    assert!(
        table.contains("COMMENT 'MYVECTOR Column |type=KNN,dim=2,"),
        "{table}"
    );
    sinks.lab.on_mariadb("DROP FUNCTION myvector_construct");
}

/// Also a source of words only, whose table has no vectors.
fn chunks_wait_for_their_model(sinks: &Sinks<'_>) {
    let lab = sinks.lab;
    let model = Embeddings::start();
    let endpoint = json!({
        "endpoint_id": "sink", "base_url": model.base_url(), "model": Embeddings::MODEL,
        "is_cloud": 0, "active": 0,
    });
    let embedding = json!({"endpoint": "sink", "dim": Embeddings::DIM});
    lab.load_rag(&format!(
        "{}; {}; {}",
        insert("genai_endpoints", &endpoint),
        source(54, "pgvector", "meanings", &embedding),
        source(55, "pgvector", "words", &json!({})),
    ));
    lab.await_error("meanings", "the sink waits");
    lab.load_rag("UPDATE genai_endpoints SET active = 1");
    for (table, column, expected) in [
        ("words", "body", "Shorter\nWaits\n"),
        ("meanings", "vector_dims(embedding)", "384\n384\n"),
    ] {
        sinks.await_table("pgvector", table);
        let sql = format!("SELECT {column} FROM {table} ORDER BY source_key");
        await_equal(table, &expected.to_owned(), || sinks.run("pgvector", &sql));
    }
}

fn a_table_is_mended_and_made_again(sinks: &Sinks<'_>) {
    sinks.run("pgvector", "DROP TABLE chunks");
    sinks.run(
        "mariadb",
        "DELETE FROM chunks WHERE source_key = '2'; INSERT INTO chunks VALUES \
         ('stray', 0, '', 51, '9', '', '', '', 'Stray', NULL, VEC_FromText('[1,0,0]')), \
         ('foreign', 0, '', 99, '8', '', '', '', 'Of another source', NULL, VEC_FromText('[1,0,0]'))",
    );
    sinks.lab.on_mariadb("DELETE FROM notes WHERE id = 1");
    let mut expected = vec!["2 0 Shorter [0,1,0]", "3 0 Waits [1,1,0]"];
    sinks.await_chunks("pgvector", &expected);
    // A source that starts anew compares all keys, as a new leader does.
    sinks
        .lab
        .load_rag("UPDATE rag_sources SET refresh_sec = 3000 WHERE name = 'mariadb'");
    expected.push("8 0 Of another source [1,0,0]");
    sinks.await_chunks("mariadb", &expected);
}
