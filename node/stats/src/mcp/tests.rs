use std::fs;

use quorumsql_host::own_file;
use quorumsql_store::mcp_tokens::NewToken;

use super::*;

fn record(phase: Phase, call_id: &str) -> Record {
    Record {
        phase: phase.into(),
        call_id: call_id.into(),
        user: "ann".into(),
        ..Record::default()
    }
}

fn add(stats: &McpStats, records: Vec<Record>) -> Vec<Record> {
    stats.add(ReportRequest {
        records,
        ..ReportRequest::default()
    })
}

#[test]
fn no_record_keeps_a_token_or_grows_without_bound() {
    let stats = McpStats::default();
    let token = NewToken::new("ann".into(), 0, String::new());
    let token = token.unwrap().text;
    let careless = Record {
        client_name: token.clone(),
        arguments: format!("'{token}' {}", "ä".repeat(100_000)),
        ..record(Phase::End, "1")
    };
    let for_file = add(&stats, vec![careless]);
    let kept = format!("{for_file:?} {:?}", stats.state().audit);
    assert!(!kept.contains(&token[20..]) && kept.len() < 70_000);

    let failures = vec![record(Phase::AuthFailed, ""); 1000];
    assert_eq!(add(&stats, failures).len(), FAILURES_PER_MINUTE as usize);
    assert_eq!(stats.state().counts.auth_failures[""], 1000);
}

#[test]
fn the_calls_of_a_worker_that_has_ended_end_too() {
    let stats = McpStats::default();
    let phases = [(Phase::Begin, "1"), (Phase::Begin, "2"), (Phase::End, "1")];
    add(&stats, phases.map(|(phase, id)| record(phase, id)).into());
    assert!(!stats.kill("1") && stats.kill("2"));
    let ended = stats.end_calls(5);
    assert_eq!((ended.len(), &*ended[0].error_code), (1, "WORKER_ENDED"));
    let state = stats.state();
    let total = &state.counts.total;
    assert_eq!((state.calls.len(), total.calls, total.errors), (0, 2, 1));
}

#[test]
fn files_rotate_and_lines_wait_for_one_that_can_be_written() {
    let root = tempfile::tempdir().unwrap();
    let directory = root.path().join("logs");
    let mut file = AuditFile::default();
    file.configure(Some(directory.join("audit")), 1);
    file.push(&[record(Phase::End, "first")], "node1");
    assert!(file.flush().unwrap_err().contains("logs/audit"));
    fs::create_dir(&directory).unwrap();
    file.flush().unwrap();
    let first = own_file::read_to_string(directory.join("audit.00000001")).unwrap();
    assert!(first.contains(r#""call_id":"first""#), "{first}");
    for _ in 0..11 {
        file.push(&[record(Phase::End, "later")], "node1");
        file.flush().unwrap();
    }
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 10);
    assert!(directory.join("audit.00000012").exists());
}

#[test]
fn a_new_process_lists_the_calls_of_the_audit() {
    let root = tempfile::tempdir().unwrap();
    let open = || {
        let mut file = AuditFile::default();
        file.configure(Some(root.path().join("audit")), 1);
        file
    };
    let blocked = Record {
        time_us: 1_798_761_600_000_007,
        digest: u64::MAX,
        rules: vec![3],
        verdict: "block".into(),
        duration_us: 1001,
        ..record(Phase::End, "1")
    };
    let mut file = open();
    for record in [blocked.clone(), record(Phase::Begin, "2")] {
        file.push(&[record], "node1");
        file.flush().unwrap();
    }
    let stats = McpStats::default();
    let mut file = open();
    stats.restore(file.former_records());
    stats.restore(file.former_records());
    let state = stats.state();
    let codes = Vec::from_iter(state.audit.iter().map(|record| &*record.error_code));
    assert_eq!(codes, ["", "", "WORKER_ENDED"]);
    assert_eq!(state.audit[0], blocked);
    assert_eq!((state.calls.len(), state.counts.total.calls), (0, 0));
}

#[test]
fn times_are_those_of_the_calendar() {
    assert_eq!(time(1), "1970-01-01T00:00:00.000001Z");
    assert_eq!(time(1_709_251_199_000_000), "2024-02-29T23:59:59.000000Z");
    assert_eq!(time(1_798_761_600_000_000), "2027-01-01T00:00:00.000000Z");
}
