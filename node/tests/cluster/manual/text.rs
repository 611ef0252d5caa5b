//! Checks of the manual's text that need no cluster.

use std::path::Path;
use std::sync::LazyLock;

use quorumsql_harness::own_file;
use regex::Regex;

use super::pages::{Page, files, repository};

/// The anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let is_kept = |c: &char| c.is_alphanumeric() || " -_".contains(*c);
    let kept: String = heading.trim().chars().filter(is_kept).collect();
    kept.to_lowercase().replace(' ', "-")
}

/// Whether the file exists and, unless `fragment` is empty, has a heading with that anchor.
fn exists(file: &str, fragment: &str) -> bool {
    let has_heading = || {
        let prose = Page::read(file).prose();
        let mut headings = prose.lines().filter(|line| line.starts_with('#'));
        headings.any(|line| anchor(line.trim_start_matches('#')) == fragment)
    };
    repository().join(file).exists() && (fragment.is_empty() || has_heading())
}

fn split_fragment(link: &str) -> (&str, &str) {
    link.split_once('#').unwrap_or((link, ""))
}

/// The file that a link on `page` leads to, by a path from the repository's root that may have `..`.
fn target(page: &Page, link: &str) -> String {
    match split_fragment(link).0 {
        "" => page.name.clone(),
        file => (Path::new(&page.name).with_file_name(file).display()).to_string(),
    }
}

fn manual() -> impl Iterator<Item = Page> {
    (Page::all().into_iter()).filter(|page| page.name.starts_with("docs/"))
}

#[test]
fn relative_links_lead_to_files_and_headings() {
    let mut broken = Vec::new();
    for page in Page::all() {
        for link in page.relative_links() {
            if !exists(&target(&page, &link), split_fragment(&link).1) {
                broken.push(format!("{}: {link}", page.name));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

/// The package ships `docs/` alone and under another name, so such a link would be dead there.
#[test]
fn no_link_leaves_the_manual() {
    let mut leaving = Vec::new();
    for page in manual() {
        let folders_below_docs = page.name.matches('/').count() - 1;
        for link in page.relative_links() {
            if link.starts_with('/') || link.matches("../").count() > folders_below_docs {
                leaving.push(format!("{}: {link}", page.name));
            }
        }
    }
    assert!(leaving.is_empty(), "{leaving:#?}");
}

#[test]
fn the_index_lists_every_page() {
    let index = Page::read("docs/README.md");
    let links = index.relative_links();
    let listed: Vec<_> = links.iter().map(|link| target(&index, link)).collect();
    let unlisted: Vec<_> = manual()
        .map(|page| page.name)
        .filter(|name| *name != index.name && !listed.contains(name))
        .collect();
    assert!(unlisted.is_empty(), "{unlisted:#?}");
}

/// The pages that `text` names by a path in the repository or in the package, each with the anchor.
fn named_pages(text: &str) -> impl Iterator<Item = (String, &str)> {
    static PATH: LazyLock<Regex> = LazyLock::new(|| {
        let in_manual = r"(?:docs|/usr/share/doc/quorumsql/manual)/(?<page>[a-zA-Z/-]+\.md)";
        let at_top = r"(?<top>(?:ARCHITECTURE|CHANGELOG|CONTRIBUTING|SECURITY)\.md)";
        let pattern = format!("(?:{in_manual}|{at_top})(?:#(?<anchor>[a-z0-9_-]+))?");
        Regex::new(&pattern).expect("a valid pattern")
    });
    PATH.captures_iter(text).map(|found| {
        let page = match found.name("page") {
            Some(page) => format!("docs/{}", page.as_str()),
            None => found["top"].to_owned(),
        };
        (
            page,
            found.name("anchor").map_or("", |anchor| anchor.as_str()),
        )
    })
}

/// Headings are the only anchors, so that a link names what it leads to.
#[test]
fn no_page_has_anchors_of_its_own() {
    let pages = Page::all().into_iter();
    let with_anchors = pages.filter(|page| page.text.contains("<a id="));
    let names: Vec<_> = with_anchors.map(|page| page.name).collect();
    assert!(names.is_empty(), "{names:#?}");
}

#[test]
fn pages_that_the_source_names_exist() {
    let mut missing = Vec::new();
    for file in files() {
        // A file that is not text names no page.
        let text = own_file::read_to_string(repository().join(&file)).unwrap_or_default();
        for (page, fragment) in named_pages(&text) {
            if !exists(&page, fragment) {
                missing.push(format!("{file}: {page} {fragment}"));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn the_readme_is_short() {
    let bytes = Page::read("README.md").text.len();
    assert!(bytes <= 8_000, "README.md has {bytes} bytes");
}
