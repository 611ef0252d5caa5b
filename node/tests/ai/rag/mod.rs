//! Retrieval on three nodes, in front of MariaDB with a binary log, and PostgreSQL.
//!
//! Each part has tables, sources and endpoints of its own, and removes its sources at its end.

mod lab;
mod module;
mod tools;

use crate::{Part, run_parts};

const PARTS: &[Part] = &[("rag_module", module::check), ("rag_tools", tools::check)];

#[test]
fn rows_are_found_through_three_nodes() {
    run_parts(PARTS, lab::start);
}
