//! `ctl rag`: calls `quorumsql.admin.v1.Retrieval` and formats the answers.

mod ingest;
mod status;

use quorumsql_proto::admin::retrieval_client::RetrievalClient;
use quorumsql_proto::admin::{RetrievalQuery, RetrievalStatus, RetrievalStatusRequest};
use quorumsql_proto::limits::CALL_TIME;
use serde_json::Value;

use crate::args::GrpcArgs;
use crate::args::rag::{QueryArgs, RagArgs, RagVerb};
use crate::exit::ExitError;
use crate::output::{Format, write};
use crate::{Connection, columns, connect_for, warn};

/// Larger than the maximum of `genai-rag_response_max_bytes`.
const MAX_ANSWER_BYTES: usize = 16 << 20;
/// How many characters of a hit's title and text a table shows.
const SHOWN_CHARS: usize = 80;

type Client = RetrievalClient<Connection>;

pub(super) async fn run(
    connection: &GrpcArgs,
    args: &RagArgs,
    format: Format,
) -> anyhow::Result<()> {
    let as_json = args.json || format == Format::Json;
    let client = Client::new(connect_for(connection, CALL_TIME).await?);
    let mut client = client.max_decoding_message_size(MAX_ANSWER_BYTES);
    match &args.verb {
        RagVerb::Status { exit_code } => {
            status::show(&get_status(&mut client).await?, as_json, *exit_code)
        }
        RagVerb::Ingest(wanted) => ingest::run(&mut client, wanted, as_json).await,
        RagVerb::Query(wanted) => query(&mut client, wanted, as_json).await,
    }
}

async fn get_status(client: &mut Client) -> Result<RetrievalStatus, ExitError> {
    Ok(client
        .get_status(RetrievalStatusRequest {})
        .await?
        .into_inner())
}

async fn query(client: &mut Client, args: &QueryArgs, as_json: bool) -> anyhow::Result<()> {
    let query = RetrievalQuery {
        text: args.words.clone().or(args.text.clone()).unwrap_or_default(),
        mode: args.mode.clone(),
        limit: args.limit,
        source_names: args.sources.clone(),
        source_ids: args.source_ids.clone(),
    };
    let json = client
        .query(query)
        .await
        .map_err(ExitError::from)?
        .into_inner()
        .json;
    if as_json {
        write(&format!("{json}\n"))?;
        return Ok(());
    }
    let result: Value = serde_json::from_str(&json)?;
    let list = |key: &str| result[key].as_array().into_iter().flatten();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let by_words = |why| format!("only words were used: {}", text(why));
    warn(&list("degraded_reasons").map(by_words).collect::<Vec<_>>());
    let hidden = |name| format!("the account of {} cannot read its table", text(name));
    let unchecked = |name| {
        format!(
            "the database of {} does not answer, so its hits are unchecked",
            text(name)
        )
    };
    let mut remarks = Vec::from_iter(list("hidden_sources").map(hidden));
    remarks.extend(list("unchecked_sources").map(unchecked));
    if result["reindexing"] == true || result["truncated"] == true {
        remarks
            .push("some hits are left out; if their rows have changed, repeat the search".into());
    }
    warn(&remarks);
    let row = |hit: &Value| {
        let score = format!("{:.4}", hit["score"].as_f64().unwrap_or_default());
        let [title, snippet] = ["title", "snippet"].map(|key| shortened(&text(&hit[key])));
        vec![score, text(&hit["chunk_id"]), title, snippet]
    };
    write(&columns(
        &["score", "chunk", "title", "text"],
        list("results").map(row),
    ))?;
    Ok(())
}

fn shortened(text: &str) -> String {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    match text.char_indices().nth(SHOWN_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}
