//! nDCG@10 of the three searches on SciFact's small set: the abstracts that are relevant to a
//! claim, or whose id is divisible by 5.

use std::collections::HashSet;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::ensure;
use quorumsql_harness::servers::Postgres;
use quorumsql_wire::sql::quote;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::{Stand, connect};
use crate::report::{Table, fine, median};

const K: usize = 10;

/// `model` is the `base_url` of all-MiniLM-L6-v2. Without a model, only the search by words is
/// measured.
pub(crate) fn run(runtime: &Runtime, folder: &Path, model: Option<&str>) -> anyhow::Result<()> {
    let claims = read_lines(&folder.join("scifact-queries.jsonl"))?;
    let cited: HashSet<_> = claims.iter().flat_map(relevant).collect();
    let mut papers = read_lines(&folder.join("scifact-corpus.jsonl.gz"))?;
    papers.retain(|paper| {
        paper["id"]
            .as_u64()
            .is_some_and(|id| id % 5 == 0 || cited.contains(&id))
    });

    let postgres = Postgres::start(&[]);
    let client = connect(runtime, &postgres)?;
    let table = "CREATE TABLE papers (id bigint PRIMARY KEY, title text, body text)";
    let rows = "INSERT INTO papers SELECT * FROM json_to_recordset($1::text::json) \
                AS paper (id bigint, title text, text text)";
    runtime.block_on(client.batch_execute(table))?;
    runtime.block_on(client.execute(rows, &[&json!(papers).to_string()]))?;

    let mut stand = Stand::start(runtime, &postgres)?;
    let mut embedding = json!({"enabled": false});
    if let Some(url) = model {
        let insert = format!(
            "INSERT INTO genai_endpoints (endpoint_id, base_url, model, is_cloud, max_rps, timeout_ms) \
             VALUES ('minilm', {}, 'all-MiniLM-L6-v2', 0, 10000, 120000)",
            quote::string(url)
        );
        stand.demo.try_admin(1, &insert)?;
        embedding = json!({"enabled": true, "endpoint": "minilm", "dim": 384});
    }
    let started = Instant::now();
    stand.add_source(1, "papers", &embedding, &[])?;
    stand.await_index(1, papers.len(), model.is_some())?;
    let title = format!(
        "### SciFact: {} claims, {} abstracts, indexed in {} s",
        claims.len(),
        papers.len(),
        started.elapsed().as_secs()
    );
    let mut table = Table::new(title, &["search", "nDCG@10", "p50 ms"]);
    let kinds = [
        ("fts", "query"),
        ("vector", "query_text"),
        ("hybrid", "query"),
    ];
    for (kind, parameter) in &kinds[..model.map_or(1, |_| kinds.len())] {
        let tool = format!("rag.search_{kind}");
        let (quality, ms) = measure(&mut stand, &tool, parameter, &claims)?;
        table.row(vec![tool, format!("{quality:.3}"), fine(ms)]);
    }
    println!("{table}");
    Ok(())
}

/// The mean nDCG, and the median milliseconds of a call.
fn measure(
    stand: &mut Stand<'_>,
    tool: &str,
    parameter: &str,
    claims: &[Value],
) -> anyhow::Result<(f64, f64)> {
    let mut sum = 0.0;
    let mut times = Vec::new();
    for claim in claims {
        let sent = Instant::now();
        let result = stand.call(tool, json!({parameter: claim["text"], "k": K}))?;
        times.push(sent.elapsed().as_secs_f64() * 1000.0);
        ensure!(result["degraded"] != true, "{}", result["degraded_reasons"]);
        let hits = result["results"].as_array().into_iter().flatten();
        let ids = hits.filter_map(|hit| hit["doc_id"].as_str()?.parse().ok());
        sum += ndcg(ids, &relevant(claim));
    }
    Ok((sum / claims.len() as f64, median(times)))
}

/// A document counts once, at its first chunk.
fn ndcg(found: impl Iterator<Item = u64>, relevant: &HashSet<u64>) -> f64 {
    let gain = |position: usize| 1.0 / (position as f64 + 2.0).log2();
    let mut seen = HashSet::new();
    let ranking = found.filter(|id| seen.insert(*id)).take(K).enumerate();
    let hits = ranking.filter(|(_, id)| relevant.contains(id));
    let best: f64 = (0..relevant.len().min(K)).map(gain).sum();
    hits.map(|(position, _)| gain(position)).sum::<f64>() / best
}

fn relevant(claim: &Value) -> HashSet<u64> {
    let ids = claim["relevant"].as_array().into_iter().flatten();
    ids.filter_map(Value::as_u64).collect()
}

/// Reads JSON lines, plain or compressed by gzip.
fn read_lines(file: &Path) -> anyhow::Result<Vec<Value>> {
    let output = Command::new("gzip").arg("-dcf").arg(file).output()?;
    ensure!(output.status.success(), "cannot read {}", file.display());
    let values = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    Ok(values.collect::<Result<_, _>>()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ndcg_counts_a_document_once() {
        let relevant = HashSet::from([7]);
        assert_eq!(ndcg([7, 7].into_iter(), &relevant), 1.0);
        assert_eq!(ndcg([1, 1, 2, 7].into_iter(), &relevant), 0.5);
    }
}
