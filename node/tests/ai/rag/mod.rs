//! Retrieval on three nodes, in front of MariaDB with a binary log, and PostgreSQL.
//!
//! Each part has tables, sources and endpoints of its own, and removes its sources at its end.

mod binlog;
mod lab;
mod module;
mod sink;
mod tools;
mod watch;

use crate::{Part, run_parts};

const PARTS: &[Part] = &[
    ("rag_module", module::check),
    ("rag_tools", tools::check),
    ("rag_binlog", binlog::check),
    ("rag_sink", sink::check),
];

#[test]
fn rows_are_found_through_three_nodes() {
    run_parts(PARTS, lab::start);
}
