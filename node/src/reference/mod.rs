//! Generates the pages of `docs/reference` on commands, alerts and the node's configuration file.

mod alerts;
mod commands;
mod comments;
mod node_file;

use std::path::Path;

use quorumsql_harness::{generated_page, own_file};

/// Reads a file by its path in the repository.
fn read(file: &str) -> String {
    own_file::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file))
        .expect(file)
}

#[test]
fn the_page_of_commands_is_current() {
    generated_page::assert_current("commands.md", &commands::page());
}

#[test]
fn the_page_of_alerts_is_current() {
    generated_page::assert_current("alerts.md", &alerts::page());
}

#[test]
fn the_page_of_the_node_file_is_current() {
    generated_page::assert_current("node-file.md", &node_file::page());
}
