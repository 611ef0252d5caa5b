//! Each shipped alert rule fires on the series that nodes export during its fault.
//!
//! A rule fires only after minutes or a day. So the tests cause each fault, scrape the nodes, and
//! let `promtool test rules` replay the samples on a simulated clock.

mod cluster;
mod node;
mod replay;
mod servers;

#[test]
fn every_rule_has_a_fault() {
    // This rule needs the real clock and has no waiting time, so the module `metrics` tests the
    // rule.
    let live = ["CertificateExpires"];
    let mut tested = [&cluster::RULES[..], &node::RULES, &servers::RULES, &live].concat();
    let mut shipped: Vec<_> = replay::rules().into_iter().map(|rule| rule.name).collect();
    tested.sort_unstable();
    shipped.sort_unstable();
    assert_eq!(tested, shipped);
}
