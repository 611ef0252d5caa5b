//! The arguments of `ctl rag`.

use clap::{Args, Subcommand};

/// `ctl rag …`
#[derive(Args, Debug)]
pub struct RagArgs {
    /// The same as `-o json`.
    #[arg(long, global = true)]
    pub(crate) json: bool,
    #[command(subcommand)]
    pub(crate) verb: RagVerb,
}

#[derive(Subcommand, Debug)]
pub(crate) enum RagVerb {
    /// Each source's state, size, freshness and error, as the asked node has them.
    Status {
        /// Exits with 8 if the node's ai-worker does not run, or a source has an error.
        #[arg(long)]
        exit_code: bool,
    },
    /// Has the leader read sources now, one after another, and waits for the end.
    #[command(
        after_help = "Exit codes: 1 a source has failed; 3 --limit was reached; \
                            5 no leader or no ai-worker; 130 interrupted. What is indexed by then stays."
    )]
    Ingest(IngestArgs),
    /// Searches the indexes.
    Query(QueryArgs),
}

#[derive(Args, Debug)]
pub(crate) struct IngestArgs {
    /// A source's name; can be repeated [default: all that are enabled].
    #[arg(long = "source", value_name = "NAME")]
    pub(crate) sources: Vec<String>,
    /// Reads all rows, and removes the documents of those that are gone.
    #[arg(long)]
    pub(crate) full: bool,
    /// Only counts: writes nothing, and calls no model.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Stops after so many rows of each source; the next run goes on from there.
    #[arg(long, value_name = "ROWS", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) limit: Option<u64>,
    /// Indexes words only, and leaves the vectors to a later pass.
    #[arg(long)]
    pub(crate) no_embed: bool,
}

#[derive(Args, Debug)]
pub(crate) struct QueryArgs {
    /// What to search for.
    #[arg(value_name = "TEXT", required_unless_present = "text")]
    pub(crate) words: Option<String>,
    /// The same as TEXT.
    #[arg(short, long, conflicts_with = "words")]
    pub(crate) text: Option<String>,
    /// By words, by meaning, or by both.
    #[arg(long, default_value = "hybrid", value_parser = ["fts", "vector", "hybrid"])]
    pub(crate) mode: String,
    /// The most hits.
    #[arg(short, long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) limit: u32,
    /// A source's name; can be repeated [default: all that are enabled].
    #[arg(long = "source", value_name = "NAME")]
    pub(crate) sources: Vec<String>,
    /// A source's id; can be repeated.
    #[arg(short, long = "source-id", value_name = "ID")]
    pub(crate) source_ids: Vec<i64>,
}
