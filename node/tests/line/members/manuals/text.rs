//! Checks of the manual's text that need no cluster.

use std::path::Path;

use quorumsql_harness::cluster::binary;
use quorumsql_harness::own_file;
use quorumsql_harness::process::run;

use super::pages::{Page, files, repository};

/// The anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let is_kept = |c: &char| c.is_alphanumeric() || " -_".contains(*c);
    let kept: String = heading.trim().chars().filter(is_kept).collect();
    kept.to_lowercase().replace(' ', "-")
}

fn resolves(page: &Page, link: &str) -> bool {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.name.clone().into(),
        _ => Path::new(&page.name).with_file_name(file),
    };
    let has_heading = || {
        let prose = Page::read(&target.to_string_lossy()).prose();
        let mut headings = prose.lines().filter(|line| line.starts_with('#'));
        headings.any(|line| anchor(line.trim_start_matches('#')) == fragment)
    };
    repository().join(&target).exists() && (fragment.is_empty() || has_heading())
}

#[test]
fn relative_links_lead_to_files_and_headings() {
    let mut broken = Vec::new();
    for page in Page::all() {
        let prose = page.prose();
        let after_labels = prose.split("](").skip(1);
        for link in after_labels.filter_map(|rest| rest.split(')').next()) {
            if !link.contains("://") && !resolves(&page, link) {
                broken.push(format!("{}: {link}", page.name));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn pages_that_the_source_names_exist() {
    let mut missing = Vec::new();
    for file in files(&[".rs", ".proto", ".toml", ".sh", ".sql", ".py", ".md"]) {
        let text = own_file::read_to_string(repository().join(&file)).expect(&file);
        for rest in text.split("docs/").skip(1) {
            let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '-');
            let (name, rest) = rest.split_at(end.unwrap_or(rest.len()));
            let page = format!("docs/{name}.md");
            if rest.starts_with(".md") && !repository().join(&page).exists() {
                missing.push(format!("{file}: {page}"));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn the_readme_and_the_changelog_are_short() {
    for name in ["README.md", "CHANGELOG.md"] {
        let bytes = Page::read(name).text.len();
        assert!(bytes <= 8_000, "{name} has {bytes} bytes");
    }
}

#[test]
fn every_bootstrap_key_is_documented_in_its_section() {
    let page = Page::read("docs/reference/bootstrap.md").text;
    let binary = binary().display().to_string();
    let defaults = run(&[&binary, "check-config", "--config", "/dev/null"]);
    assert!(defaults.contains("data_dir = "), "{defaults}");
    let mut section = "";
    for line in defaults.lines() {
        if line.starts_with('[') {
            let found = page.split("\n## ").find(|text| text.starts_with(line));
            section = found.unwrap_or_else(|| panic!("no section {line}"));
        } else if let Some((key, value)) = line.split_once(" = ") {
            let value = value.trim_matches('"');
            // The page describes in words what is empty or depends on the machine.
            let row = if value.is_empty() || ["name", "threads"].contains(&key) {
                format!("\n| `{key}` |")
            } else {
                format!("\n| `{key}` | `{value}` |")
            };
            assert!(section.contains(&row), "docs/reference/bootstrap.md lacks:{row}");
        }
    }
}
