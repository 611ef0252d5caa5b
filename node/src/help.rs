//! Generates shell completions and manual pages from the description of the command line.

use std::path::Path;

use anyhow::Context as _;
use clap_complete::Shell;

use crate::command_line;

pub(crate) fn completions(shell: Shell) -> anyhow::Result<()> {
    // Buffer the script: the generator panics if a write fails, as on a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command_line(), "quorumsql", &mut script);
    quorumsql_ctl::output::write(&String::from_utf8(script)?)
}

pub(crate) fn man(directory: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(command_line(), directory))
        .with_context(|| format!("cannot write to {}", directory.display()))
}
