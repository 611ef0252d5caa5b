//! Words for full-text search: how a text is split, which words a query keeps, and the FTS5 table.

use std::collections::HashSet;

use quorumsql_wire::sql::quote;
use rusqlite::Connection;

/// The FTS5 tokenizer of a source that names none.
pub(crate) const DEFAULT_TOKENIZER: &str = "porter unicode61 remove_diacritics 2";

/// The most distinct words of a query.
pub(crate) const MAX_TERMS: usize = 1024;

/// The memory in which FTS5 collects words before it writes a segment. With the default of 1 MiB,
/// a large batch becomes dozens of segments, and merging them takes longer than indexing.
const PENDING_BYTES: usize = 32 << 20;

/// English words that almost every text has. Terms are joined by OR, so a stop word would match
/// nearly everything.
const STOP_WORDS: &[&str] = &[
    "a", "an", "and", "are", "as", "at", "be", "by", "can", "did", "do", "does", "for", "from",
    "has", "have", "how", "i", "in", "is", "it", "me", "of", "on", "or", "our", "s", "that", "the",
    "their", "there", "this", "to", "was", "we", "were", "what", "which", "who", "with",
];

/// The words and identifiers of a text.
pub fn words(text: &str) -> impl Iterator<Item = &str> {
    let separates =
        |c: char| c.is_whitespace() || c.is_control() || (c.is_ascii_punctuation() && c != '_');
    text.split(separates).filter(|word| !word.is_empty())
}

/// The distinct words of a query, without stop words.
pub(crate) fn terms(text: &str) -> Vec<String> {
    let mut seen = HashSet::new();
    let mut terms: Vec<String> = words(text).map(Into::into).collect();
    terms.retain(|term| seen.insert(term.to_lowercase()));
    drop_stop_words(&mut terms);
    terms
}

/// The FTS5 query that matches any of `terms`. Each term is quoted, so that none acts as an
/// operator.
pub fn any_of(terms: &[String]) -> Option<String> {
    (!terms.is_empty()).then(|| format!("\"{}\"", terms.join("\" OR \"")))
}

/// Checks that FTS5 knows a tokenizer and its options.
///
/// # Errors
/// SQLite's reason.
pub(crate) fn check_tokenizer(tokenizer: &str) -> Result<(), String> {
    Connection::open_in_memory()
        .and_then(|connection| create_words(&connection, tokenizer))
        .map_err(|error| format!("tokenizer '{tokenizer}': {error}"))
}

/// Creates the FTS5 table. The table has external content instead of none: FTS5 needs the old text
/// of a deleted row to keep the totals exact from which scores are computed.
pub(crate) fn create_words(connection: &Connection, tokenizer: &str) -> rusqlite::Result<()> {
    let tokenizer = quote::string(match tokenizer {
        "" => DEFAULT_TOKENIZER,
        other => other,
    });
    connection.execute_batch(&format!(
        "CREATE VIRTUAL TABLE words USING fts5(title, body, content = 'chunk_texts',
             content_rowid = 'id', tokenize = {tokenizer});
         INSERT INTO words (words, rank) VALUES ('hashsize', {PENDING_BYTES})"
    ))
}

/// Removes the stop words from `terms`, unless there are no other words.
pub fn drop_stop_words(terms: &mut Vec<String>) {
    let is_significant = |term: &String| !STOP_WORDS.contains(&term.to_lowercase().as_str());
    if terms.iter().any(is_significant) {
        terms.retain(is_significant);
    }
}
