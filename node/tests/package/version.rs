//! The version shows the feature level, and the chart's image has the same version.

use quorumsql_harness::cluster::binary;
use quorumsql_harness::process::run;
use quorumsql_store::tables::newest_level;

use crate::pages::repository;

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[test]
fn the_version_is_that_of_the_feature_level_and_of_the_charts_image() {
    assert_eq!(env!("CARGO_PKG_VERSION_MINOR"), newest_level().to_string());
    let printed = run(&[&binary().display().to_string(), "version"]);
    assert!(
        printed.starts_with(&format!("quorumsql {VERSION}")),
        "{printed}"
    );

    let chart = repository().join("deploy/helm/quorumsql");
    let chart = chart.display().to_string();
    let rendered = run(&["helm", "template", &chart, "--set", "image.repository=q"]);
    let images: Vec<_> = (rendered.lines())
        .filter_map(|line| line.trim().strip_prefix("image: "))
        .collect();
    let expected = format!("\"q:{VERSION}\"");
    assert!(
        !images.is_empty() && images.iter().all(|image| *image == expected),
        "{images:?}"
    );
    let described = run(&["helm", "show", "chart", &chart]);
    let version = format!("version: {VERSION}");
    assert!(described.lines().any(|line| line == version), "{described}");

    let heading = format!("\n## {VERSION}, feature level {}", newest_level());
    let changelog = include_str!("../../../CHANGELOG.md");
    assert!(changelog.contains(&heading), "the changelog lacks{heading}");
}
