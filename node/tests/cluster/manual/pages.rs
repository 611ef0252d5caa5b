//! The Markdown files of the repository, and the blocks of commands in each file.

use std::fs;
use std::path::{Path, PathBuf};

use quorumsql_harness::own_file;

/// The runbooks for the package, which `node/tests/package` runs in this order, each on the cluster
/// that the one before has left.
pub(super) const RUNBOOKS: [(&str, Part); 7] = [
    (BACKUP, Part::From("Lost admin password")),
    (NODES_PAGE, Part::Between("Replace a node", "Certificates")),
    (NODES_PAGE, Part::Before("Upgrade quorumsql")),
    (NODES_PAGE, UPGRADE),
    (NODES_PAGE, Part::From("Certificates")),
    (BACKUP, Part::Before("Lost majority")),
    (BACKUP, LOST_MAJORITY),
];
const BACKUP: &str = "docs/operate/backup.md";
pub(super) const NODES_PAGE: &str = "docs/operate/nodes.md";

/// The runbook of the rolling upgrade.
pub(super) const UPGRADE: Part = Part::Between("Upgrade quorumsql", "Replace a node");

/// The runbook that begins with two of three nodes lost.
pub(super) const LOST_MAJORITY: Part = Part::Between("Lost majority", "Lost admin password");

pub(super) fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Whether git, a build or another tool has written the entry with this name.
fn is_generated(name: &str) -> bool {
    let is_hidden = name.starts_with('.') && ![".ci", ".config", ".github"].contains(&name);
    is_hidden || ["target", "node_modules"].contains(&name)
}

/// The paths of the repository's files, relative to the root.
pub(super) fn files() -> Vec<String> {
    let mut found = Vec::new();
    let mut folders = vec![PathBuf::new()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(repository().join(&folder)).expect("a folder") {
            let entry = entry.expect("an entry");
            let name = entry.file_name().to_string_lossy().into_owned();
            let path = folder.join(&name);
            if is_generated(&name) {
                continue;
            }
            let kind = entry.file_type().expect("a file type");
            if kind.is_dir() {
                folders.push(path);
            } else if kind.is_file() {
                found.push(path.display().to_string());
            }
        }
    }
    found.sort();
    found
}

pub(super) struct Page {
    /// The path from the root of the repository.
    pub(super) name: String,
    pub(super) text: String,
}

/// A part of a page, between second-level headings.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Part {
    Before(&'static str),
    From(&'static str),
    Between(&'static str, &'static str),
}

/// A fenced block that the tests run.
pub(super) enum Block {
    Shell(String),
    /// Statements for the admin interface.
    Sql(String),
}

impl Page {
    pub(super) fn read(name: &str) -> Self {
        Self {
            name: name.into(),
            text: own_file::read_to_string(repository().join(name)).expect(name),
        }
    }

    pub(super) fn all() -> Vec<Self> {
        files()
            .iter()
            .filter(|name| name.ends_with(".md"))
            .map(|name| Self::read(name))
            .collect()
    }

    pub(super) fn part(self, part: Part) -> Self {
        let position = |heading| self.text.find(&format!("\n## {heading}\n")).expect(heading);
        let text = match part {
            Part::Before(heading) => &self.text[..position(heading)],
            Part::From(heading) => &self.text[position(heading)..],
            Part::Between(first, next) => &self.text[position(first)..position(next)],
        };
        Self {
            text: text.into(),
            name: self.name,
        }
    }

    /// The text outside fenced blocks.
    pub(super) fn prose(&self) -> String {
        self.text.split("```").step_by(2).collect()
    }

    /// The targets of the links and pictures that name no other site.
    pub(super) fn relative_links(&self) -> Vec<String> {
        let prose = self.prose();
        let after_labels = prose.split("](").skip(1);
        let links = after_labels.filter_map(|rest| rest.split(')').next());
        let relative = links.filter(|link| !link.contains("://"));
        relative.map(String::from).collect()
    }

    pub(super) fn blocks(&self) -> Vec<Block> {
        let fenced = self.text.split("```").skip(1).step_by(2);
        fenced
            .filter_map(|block| match block.split_once('\n')? {
                ("sh" | "bash" | "shell", text) => Some(Block::Shell(text.into())),
                ("sql", text) => Some(Block::Sql(text.into())),
                _ => None,
            })
            .collect()
    }
}

impl Block {
    pub(super) fn first_line(&self) -> &str {
        let (Self::Shell(text) | Self::Sql(text)) = self;
        text.lines().next().unwrap_or_default()
    }

    /// The block as shell commands. `password` is a shell word for the password of `admin`.
    pub(super) fn script(&self, password: &str) -> String {
        match self {
            Self::Shell(text) => format!("{text}\n"),
            Self::Sql(text) => format!(
                "mariadb -h 127.0.0.1 -P 6032 -uadmin -p{password} <<'END_OF_BLOCK'\n\
                 {text}\nEND_OF_BLOCK\n"
            ),
        }
    }
}
