//! Locks and decisions in the state machine.

mod cutover;
mod fleet;

use pb::decision::Effect;
use pb::log_entry::Op as LogOp;
use quorumsql_store::failover::DecisionResult::*;
use quorumsql_store::failover::{self, DecisionResult, DomainRecord};
use quorumsql_store::state_machine::ApplyOutcome;

use super::*;

impl Lab {
    /// A lab with two replication pairs that were loaded before the upgrade and are locked by node
    /// 1. Decisions concern the MySQL pair.
    async fn with_domains() -> Self {
        let lab = Self::new().await;
        for protocol in ["mysql", "pgsql"] {
            lab.ok(&format!("INSERT INTO {protocol}_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES (10, 20)")).await;
            lab.copy(load(&format!("{protocol} servers"))).await;
        }
        assert_eq!(failover::read(&lab.reader()).unwrap(), None);
        upgrade::finalize(&lab).await;
        assert_eq!(lab.acquire(1, 0).outcome, ApplyOutcome::Ok);
        lab
    }

    /// Acquires the locks directly in the log, as another leader's entry would.
    fn acquire(&self, node_id: u64, expected_token: u64) -> ApplyResult {
        self.log
            .append(vec![payload(
                LogOp::LockAcquire(pb::LockAcquire {
                    node_id,
                    expected_token,
                }),
                0,
            )])
            .remove(0)
    }

    fn domain(&self) -> DomainRecord {
        failover::read_domain(&self.reader(), "mysql", 10).unwrap()
    }

    /// An automatic decision on the present state.
    fn decision(&self, effect: Effect) -> pb::Decision {
        let domain = self.domain();
        pb::Decision {
            id: self.next_id().seq.to_string(),
            protocol: "mysql".into(),
            writer_hostgroup: 10,
            token: domain.lock.unwrap().token,
            expected_role_version: domain.role_version,
            effect: Some(effect),
            ..pb::Decision::default()
        }
    }

    async fn propose(&self, decision: pb::Decision) -> DecisionResult {
        let id = decision.id.clone();
        self.proposer
            .command(
                self.next_id(),
                Self::origin(),
                LogOp::Decision(decision),
                Duration::from_secs(30),
            )
            .await;
        failover::receipt(&self.reader(), &id)
            .unwrap()
            .expect("an audit row")
            .result
    }

    async fn decide(&self, effect: Effect) -> DecisionResult {
        self.propose(self.decision(effect)).await
    }

    async fn command(&self, effect: Effect) {
        assert_eq!(
            self.propose(pb::Decision {
                by_operator: true,
                ..self.decision(effect)
            })
            .await,
            Committed
        );
    }
}

fn payload(op: LogOp, proposed_at_ms: u64) -> Payload {
    Payload::Data(
        pb::LogEntry {
            format: 1,
            proposed_at_ms,
            op: Some(op),
            ..pb::LogEntry::default()
        }
        .encode_to_vec()
        .into(),
    )
}

/// The roles of the servers `a`, `b` and `c`, with `chosen` as the writer.
fn writer(chosen: Option<&str>) -> Effect {
    let roles = ["a", "b", "c"].map(|host| {
        let role = if chosen == Some(host) {
            "writer"
        } else {
            "reader"
        };
        pb::ServerRole {
            hostname: host.into(),
            port: 1,
            role: role.into(),
            ..pb::ServerRole::default()
        }
    });
    Effect::Roles(pb::RoleChange {
        roles: roles.into(),
        counts_as_opening: chosen.is_some(),
        ..pb::RoleChange::default()
    })
}

fn freeze() -> Effect {
    Effect::Freeze(pb::Freeze {
        reason: "backup".into(),
        duration_s: Some(1),
    })
}

fn downtime() -> Effect {
    Effect::Downtime(pb::Downtime {
        hostname: "c".into(),
        port: 1,
        duration_s: 1,
        reason: "disk".into(),
    })
}

#[tokio::test]
async fn one_entry_takes_all_locks_and_tokens_follow_the_log_even_within_a_term() {
    let lab = Lab::with_domains().await;
    let first = lab.domain().lock.unwrap().token;
    let winner = lab.acquire(2, first);
    let loser = lab.acquire(3, first);
    assert_eq!(
        (winner.outcome, loser.outcome),
        (ApplyOutcome::Ok, ApplyOutcome::Conflict)
    );
    assert_eq!(
        lab.rows("SELECT holder, token FROM failover_locks"),
        vec![format!("2|{}", winner.index); 2]
    );
    lab.acquire(3, winner.index);
    let last = lab.domain().lock.unwrap();
    assert!(last.holder == 3 && first < winner.index && winner.index < last.token);
}

#[tokio::test]
async fn a_decision_with_an_old_token_or_of_a_past_term_is_fenced_and_audited() {
    let lab = Lab::with_domains().await;
    let stale = lab.decision(writer(Some("a")));
    lab.acquire(2, stale.token);
    let before = lab.domain();
    assert_eq!(lab.propose(stale).await, Fenced);
    let late = payload(LogOp::Decision(lab.decision(writer(Some("a")))), 0);
    lab.state
        .apply(vec![ApplyEntry {
            term: TERM + 1,
            index: lab.state.applied().index + 1,
            payload: late,
        }])
        .unwrap();
    assert_eq!(lab.domain(), before);
    assert_eq!(
        lab.rows("SELECT result, role_version_after, writers_after FROM failover_decisions"),
        ["fenced|0|[]"; 2]
    );
}

#[tokio::test]
async fn a_version_is_made_once_and_a_decision_is_audited_once() {
    let lab = Lab::with_domains().await;
    let first = lab.decision(writer(Some("a")));
    let second = lab.decision(writer(Some("b")));
    assert_eq!(lab.propose(first.clone()).await, Committed);
    assert_eq!(lab.propose(second).await, VersionConflict);
    assert_eq!(
        lab.propose(pb::Decision {
            expected_role_version: 1,
            ..first
        })
        .await,
        Committed
    );
    let audit = lab.rows("SELECT result, role_version_before, role_version_after, writers_before, writers_after FROM failover_decisions");
    assert_eq!(
        audit,
        [
            r#"committed|0|1|[]|["a:1"]"#,
            r#"version_conflict|1|1|["a:1"]|["a:1"]"#
        ]
    );
    assert_eq!(
        (lab.domain().role_version, lab.domain().closed_index),
        (1, 0)
    );

    let before = *lab.state.watch().borrow();
    lab.decide(writer(Some("b"))).await;
    let after = *lab.state.watch().borrow();
    assert_eq!(
        (
            lab.domain().closed_index,
            after.failover_index,
            after.runtime_index
        ),
        (after.index, after.index, before.runtime_index)
    );
    assert_eq!(
        lab.rows("SELECT hostname, role, since_version FROM failover_roles"),
        ["a|reader|2", "b|writer|2", "c|reader|1"]
    );
}

#[tokio::test]
async fn state_and_bounded_audit_are_equal_after_replay_and_snapshot() {
    let lab = Lab::with_domains().await;
    lab.ok("UPDATE global_variables SET variable_value = '100' WHERE variable_name = 'failover-history_max_rows'").await;
    lab.copy(load("FAILOVER VARIABLES")).await;
    for effect in [writer(Some("a")), freeze(), downtime(), writer(Some("b"))]
        .into_iter()
        .cycle()
        .take(104)
    {
        lab.command(effect).await;
    }
    assert_eq!(
        lab.rows("SELECT count(*), min(seq), max(seq) FROM failover_decisions"),
        ["100|5|104"]
    );
    replay::assert_equal_elsewhere(&lab);
}

#[tokio::test]
async fn no_step_of_a_wall_clock_ends_a_lock_a_freeze_or_a_downtime() {
    const HOUR_MS: u64 = 3_600_000;
    let lab = Lab::with_domains().await;
    lab.command(freeze()).await;
    lab.command(downtime()).await;
    let before = lab.domain();
    let decision = lab.decision(writer(Some("a")));
    let stepped = |step: u64| {
        payload(
            LogOp::Decision(pb::Decision {
                id: format!("s{step}"),
                ..decision.clone()
            }),
            step * 7919 % 1000 * 1000 * HOUR_MS,
        )
    };
    lab.log.append((0..1000).map(stepped).collect());
    assert_eq!(
        lab.rows("SELECT count(*) FROM failover_decisions WHERE result = 'frozen'"),
        ["1000"]
    );
    assert_eq!(lab.domain(), before);

    lab.decide(Effect::Unfreeze(pb::Unfreeze {})).await;
    lab.decide(Effect::EndDowntime(pb::Server {
        hostname: "c".into(),
        port: 1,
    }))
    .await;
    assert_eq!(
        (lab.propose(decision).await, lab.domain().downtimes.len()),
        (Committed, 0)
    );
}

#[tokio::test]
async fn the_sixth_opening_is_blocked_until_an_operator_acknowledges() {
    let lab = Lab::with_domains().await;
    let reset = || Effect::ResetOpenings(pb::ResetOpenings {});
    for host in ["a", "b", "c", "a", "b"] {
        assert_eq!(lab.decide(writer(Some(host))).await, Committed);
    }
    assert_eq!(lab.decide(writer(Some("c"))).await, Blocked);
    assert_eq!(
        lab.rows("SELECT blocked, writers FROM failover_state WHERE protocol = 'mysql'"),
        [r#"1|["b:1"]"#]
    );
    assert_eq!(
        lab.decide(writer(None)).await,
        Committed,
        "closing still works"
    );
    lab.decide(reset()).await;
    assert_eq!(
        lab.decide(writer(Some("c"))).await,
        Blocked,
        "the end of the window does not unblock"
    );
    lab.command(writer(Some("a"))).await;
    assert_eq!(
        lab.domain().openings_in_window,
        0,
        "an operator's opening is not counted"
    );
    lab.command(reset()).await;
    assert_eq!(lab.decide(writer(Some("c"))).await, Committed);
}

#[tokio::test]
async fn a_domain_whose_kind_changes_starts_anew_and_a_deleted_one_loses_its_state() {
    let lab = Lab::with_domains().await;
    let publish = async |sql| {
        lab.ok(sql).await;
        lab.copy(LayerCopy {
            force: true,
            ..load("MYSQL SERVERS")
        })
        .await;
    };
    for effect in [writer(Some("a")), freeze(), downtime()] {
        lab.command(effect).await;
    }
    let before = lab.domain();
    let late = lab.decision(writer(Some("b")));
    publish("UPDATE mysql_replication_hostgroups SET reader_hostgroup = 21").await;
    assert_eq!(lab.domain(), before);

    lab.ok("DELETE FROM mysql_replication_hostgroups").await;
    publish("INSERT INTO mysql_galera_hostgroups VALUES (10, 11, 20, 30, 1, 1, 0, 0, '')").await;
    assert_eq!(
        lab.domain(),
        DomainRecord {
            kind: "galera".into(),
            phase: "closed".into(),
            ..DomainRecord::default()
        }
    );
    let token = lab.acquire(1, late.token).index;
    assert_eq!(
        lab.rows("SELECT protocol, token FROM failover_locks"),
        [format!("mysql|{token}"), format!("pgsql|{}", late.token)]
    );
    assert_eq!(lab.propose(late).await, Fenced);

    lab.decide(writer(Some("a"))).await;
    publish("DELETE FROM mysql_galera_hostgroups").await;
    assert_eq!(lab.domain(), DomainRecord::default());
    assert_eq!(
        lab.rows("SELECT count(*) FROM failover_decisions"),
        ["5"],
        "the audit stays"
    );
}

#[tokio::test]
async fn statements_cannot_write_the_state() {
    let lab = Lab::with_domains().await;
    for table in failover::TABLES {
        for sql in [
            format!("DELETE FROM {table}"),
            format!("UPDATE main.{table} SET writer_hostgroup = 1"),
        ] {
            let message = lab.refused_sql(&sql).await;
            assert!(
                message.contains("written by decisions only"),
                "{sql}: {message}"
            );
        }
    }
}

#[tokio::test]
async fn the_state_is_in_the_running_hashes() {
    let lab = Lab::with_domains().await;
    let root = || lab.state.root_at(lab.state.applied().index);
    for effect in [writer(Some("a")), freeze(), downtime()] {
        let before = root();
        lab.command(effect).await;
        assert!(root() != before && lab.state.hashes_match_rows());
    }
    let snapshot = lab
        .state
        .build_snapshot(&lab.directory.path().join("snapshots"))
        .unwrap();
    Connection::open(&snapshot.path)
        .unwrap()
        .execute("UPDATE failover_roles SET role = 'writer'", [])
        .unwrap();
    let refusal = lab
        .state
        .install_snapshot(
            &snapshot.path,
            snapshot.term,
            snapshot.index,
            snapshot.membership,
        )
        .unwrap_err();
    assert!(
        refusal
            .to_string()
            .contains("decided failover_roles: 3 rows"),
        "{refusal}"
    );
}

#[tokio::test]
async fn a_lost_writers_position_passes_a_freeze_and_is_kept_until_an_opening() {
    let lab = Lab::with_domains().await;
    lab.decide(writer(Some("a"))).await;
    lab.command(freeze()).await;
    assert_eq!(
        lab.decide(Effect::LastPosition("7".into())).await,
        Committed
    );
    lab.command(writer(None)).await;
    assert_eq!(
        (
            lab.domain().last_position.as_deref(),
            lab.domain().role_version
        ),
        (Some("7"), 2)
    );
    lab.command(writer(Some("b"))).await;
    assert_eq!(lab.domain().last_position, None);
}

#[tokio::test]
async fn a_freeze_passes_a_managed_domains_position_but_no_other_change() {
    let lab = Lab::with_domains().await;
    lab.ok("INSERT INTO failover_domains (protocol, writer_hostgroup, executor) VALUES ('mysql', 10, 'managed')")
        .await;
    lab.copy(load("failover")).await;
    let state = |position: &str, acker: &str| {
        Effect::Roles(pb::RoleChange {
            promotion: Some(pb::Promotion {
                protected: true,
                ackers: vec![acker.into()],
                position: Some(position.into()),
                ..pb::Promotion::default()
            }),
            ..pb::RoleChange::default()
        })
    };
    lab.command(state("6", "b:1")).await;
    lab.command(freeze()).await;
    assert_eq!(lab.decide(state("7", "b:1")).await, Committed);
    assert_eq!(lab.decide(state("8", "c:1")).await, DecisionResult::Frozen);
    assert_eq!(lab.domain().promotion.position.as_deref(), Some("7"));
}
