//! Checks of the manual's text that need no cluster.

use quorumsql_harness::cluster::binary;
use quorumsql_harness::process::run;

use super::pages::Page;

#[test]
fn the_readme_and_the_changelog_are_short() {
    for name in ["README.md", "CHANGELOG.md"] {
        let bytes = Page::read(name).text.len();
        assert!(bytes <= 8_000, "{name} has {bytes} bytes");
    }
}

#[test]
fn every_bootstrap_key_is_documented_in_its_section() {
    let page = Page::read("docs/bootstrap.md").text;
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
            assert!(section.contains(&row), "docs/bootstrap.md lacks:{row}");
        }
    }
}
