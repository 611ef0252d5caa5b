//! The record of a cutover in the state machine.

use super::*;

const SHOWN: &str = "SELECT step || ' ' || target FROM failover_state WHERE step IS NOT NULL";

fn cutover(step: Option<&str>, changes_types: bool) -> Effect {
    let record = pb::Cutover {
        record: Some("the limits".into()),
        step: step.map(Into::into),
        target: Some("new:1".into()),
        changes_types,
    };
    Effect::Roles(pb::RoleChange {
        cutover: Some(record),
        ..pb::RoleChange::default()
    })
}

fn promotion(step: Option<&str>) -> Effect {
    let state = pb::Promotion {
        step: step.map(Into::into),
        target: step.map(|_| "b:1".into()),
        ..pb::Promotion::default()
    };
    Effect::Roles(pb::RoleChange {
        promotion: Some(state),
        ..pb::RoleChange::default()
    })
}

#[tokio::test]
async fn the_step_of_a_cutover_shows_unless_a_promotion_has_one() {
    let lab = Lab::with_domains().await;
    lab.command(cutover(Some("drain"), false)).await;
    let before = lab.domain();
    assert_eq!(before.promotion, pb::Promotion::default());
    lab.ok("INSERT INTO failover_domains (protocol, writer_hostgroup) VALUES ('mysql', 10)")
        .await;
    lab.copy(load("failover")).await;
    assert_eq!(lab.domain(), before, "a LOAD took the step for a promotion");
    assert_eq!(lab.rows(SHOWN), ["drain new:1"]);

    lab.ok("UPDATE failover_domains SET executor = 'managed'")
        .await;
    lab.copy(load("failover")).await;
    for (effect, shown) in [
        (promotion(Some("revoke")), "revoke b:1"),
        (cutover(Some("turn"), true), "revoke b:1"),
        (promotion(None), "turn new:1"),
        (promotion(Some("promote")), "promote b:1"),
    ] {
        lab.command(effect).await;
        assert_eq!(lab.rows(SHOWN), [shown]);
    }
    lab.ok("UPDATE failover_domains SET executor = 'none'")
        .await;
    lab.copy(load("failover")).await;
    assert_eq!(lab.rows(SHOWN), ["turn new:1"]);

    lab.command(cutover(None, false)).await;
    assert!(lab.rows(SHOWN).is_empty() && lab.domain().cutover.is_some());
    assert_eq!(lab.domain().type_changes, 1);
    assert!(lab.state.hashes_match_rows());
}

#[tokio::test]
async fn only_force_removes_a_domain_during_a_cutover() {
    let lab = Lab::with_domains().await;
    lab.command(cutover(Some("fence"), false)).await;
    lab.ok("UPDATE mysql_replication_hostgroups SET writer_hostgroup = 11")
        .await;
    let before = lab.domain();
    let copy = load("mysql servers");
    let refusal = lab.refused(Op::LayerCopy(copy.clone())).await;
    assert!(refusal.message.contains("during a cutover"), "{refusal:?}");
    assert_eq!(lab.domain(), before);
    assert!(lab.state.hashes_match_rows());

    let forced = lab
        .copy(LayerCopy {
            force: true,
            ..copy
        })
        .await;
    assert!(forced.warnings.concat().contains("the limits"));
    assert_eq!(lab.domain(), DomainRecord::default());
}
