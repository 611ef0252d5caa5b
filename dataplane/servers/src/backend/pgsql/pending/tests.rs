use super::*;

fn parse(name: &str, number: u64) -> PendingResponse {
    let statement = PreparedStatement::new(Rc::default());
    PendingResponse {
        on_success: OnSuccess::Define {
            name: name.as_bytes().into(),
            statement,
            number,
        },
        ..PendingResponse::new(Expects::Parse)
    }
}

/// Queues `due` and feeds it the server's `tags`. Returns a symbol for each tag (`.` = the response
/// continues, `+` = it is complete, `!` = unexpected), and the number of responses left.
fn run(due: &[Expects], tags: &[u8]) -> (String, usize) {
    let mut pending = PendingResponses::default();
    due.iter()
        .for_each(|expects| pending.push(PendingResponse::new(*expects)));
    let mut seen = String::new();
    for &message in tags {
        if message == tag::ERROR {
            seen.push(
                if pending
                    .fail()
                    .is_some_and(|failed| !failed.expects.ends_unit())
                {
                    '+'
                } else {
                    '.'
                },
            );
            continue;
        }
        seen.push(match pending.take(message) {
            Ok(Some(_)) => '+',
            Ok(None) => '.',
            Err(_) => '!',
        });
    }
    (seen, pending.due.len())
}

#[test]
fn each_message_is_for_what_is_due_first() {
    use Expects::{Bind, Close, Describe, Execute, OwnCommands, Parse, Query, Sync};
    let cases: [(&[Expects], &[u8], &str); 15] = [
        (&[Query], b"TDDCZ", "....+"),
        (&[Query], b"TDCTDCIZ", ".......+"),
        (&[Query, Query], b"EZCZ", ".+.+"),
        (&[Query], b"HddcCZ", ".....+"),
        (&[OwnCommands, Query], b"12CZTDCZ", "...+...+"),
        (&[Query], b"VZ", ".+"),
        (
            &[Parse, Bind, Describe, Execute, Sync],
            b"12tTDCZ",
            "++.+.++",
        ),
        (&[Bind, Describe, Execute, Close, Sync], b"2nI3Z", "+++++"),
        (&[OwnCommands, Bind, Execute, Sync], b"EZ2EZ", ".++++"),
        (
            &[Bind, Execute, Sync, Bind, Execute, Sync],
            b"EZ2CZ",
            "+++++",
        ),
        (&[Parse], b"2", "!"),
        (&[Bind], b"1", "!"),
        (&[Sync], b"C", "!"),
        (&[Query], b"2", "!"),
        (&[], b"Z", "!"),
    ];
    for (due, tags, seen) in cases {
        let left = usize::from(seen == "!" && !due.is_empty());
        assert_eq!(
            run(due, tags),
            (seen.into(), left),
            "{due:?} {}",
            String::from_utf8_lossy(tags)
        );
    }
}

#[test]
fn what_fails_has_not_happened() {
    let mut pending = PendingResponses::default();
    pending.push(PendingResponse::new(Expects::Execute));
    pending.push(parse("s", 7));
    assert_eq!(
        (
            pending.fail().map(|failed| failed.expects),
            pending.has_client_sync()
        ),
        (Some(Expects::Execute), false)
    );
    assert!(
        pending.is_empty() && !pending.is_idle(),
        "the server waits for a Sync"
    );
    pending.push(PendingResponse::new(Expects::Sync));
    assert!(pending.has_client_sync());
    assert_eq!(
        pending.take(tag::READY).unwrap().map(|done| done.expects),
        Some(Expects::Sync)
    );
    assert!(pending.is_idle());
    // After a Query fails, its ReadyForQuery is still due.
    pending.push(PendingResponse {
        on_success: OnSuccess::ReadSettings,
        ..PendingResponse::new(Expects::Query)
    });
    assert!(matches!(
        pending.fail(),
        Some(PendingResponse {
            on_success: OnSuccess::ReadSettings,
            ..
        })
    ));
    assert!(matches!(
        pending.take(tag::READY),
        Ok(Some(PendingResponse {
            on_success: OnSuccess::Nothing,
            ..
        }))
    ));
}

#[test]
fn names_are_what_they_will_be() {
    let mut pending = PendingResponses::default();
    let known = |pending: &PendingResponses, name: &str| {
        pending
            .statement(name.as_bytes())
            .map(|statement| statement.is_some())
    };
    pending.push(parse("a", 7));
    pending.push(parse("", 0));
    assert_eq!(
        (
            known(&pending, "a"),
            known(&pending, ""),
            known(&pending, "b")
        ),
        (Some(true), Some(true), None)
    );
    let key = pending.statement(b"a").unwrap().unwrap().key();
    let unnamed = pending.statement(b"").unwrap().unwrap().id();
    assert_eq!(
        (pending.number_of(key), pending.unnamed()),
        (Some(7), Some(unnamed))
    );
    let facts = quorumsql_wire::sql::StatementFacts {
        changes: vec![SessionChange::DeallocateAll],
        ..Default::default()
    };
    let effects = TextEffects {
        completed: 0,
        text: KnownStatement::new(facts),
        bound: None,
        pins: PinSet::default(),
    };
    pending.push(PendingResponse {
        on_success: OnSuccess::Run(Box::new(effects)),
        ..PendingResponse::new(Expects::Execute)
    });
    assert_eq!(
        (known(&pending, "a"), known(&pending, "")),
        (Some(false), Some(true))
    );
    pending.push(PendingResponse::new(Expects::Query));
    assert_eq!(
        (known(&pending, ""), pending.unnamed()),
        (Some(false), Some(0))
    );
}

#[test]
fn a_unit_that_is_not_finished() {
    use Expects::{Bind, Execute, OwnCommands, Query, Sync};
    for (due, unfinished) in [
        (&[][..], None),
        (&[OwnCommands], None),
        (&[OwnCommands, Query], Some(Unfinished::Query)),
        (&[Bind, Execute, Sync], Some(Unfinished::Batch)),
        (&[Bind], Some(Unfinished::OpenBatch)),
    ] {
        let mut pending = PendingResponses::default();
        due.iter()
            .for_each(|expects| pending.push(PendingResponse::new(*expects)));
        assert_eq!(pending.unfinished(), unfinished, "{due:?}");
    }
}

/// No sequence of requests and server messages causes a panic or an inconsistent queue.
#[test]
fn any_order_of_messages_is_survived() {
    const TAGS: &[u8] = b"TDCINEZ123ntsGHWdcVSA?";
    const KINDS: [Expects; 8] = [
        Expects::Query,
        Expects::OwnCommands,
        Expects::Sync,
        Expects::Parse,
        Expects::Bind,
        Expects::Describe,
        Expects::Execute,
        Expects::Close,
    ];
    bolero::check!()
        .with_type::<Vec<(bool, u8)>>()
        .for_each(|steps| {
            let mut pending = PendingResponses::default();
            for (is_push, number) in steps {
                let number = usize::from(*number);
                if *is_push {
                    pending.push(PendingResponse::new(KINDS[number % KINDS.len()]));
                } else if TAGS[number % TAGS.len()] == tag::ERROR {
                    let _failed = pending.fail();
                } else {
                    let _taken = pending.take(TAGS[number % TAGS.len()]);
                }
                assert_eq!(pending.head().is_none(), pending.is_empty());
            }
        });
}

/// An entry stays small, so that rarely used effects cost other messages nothing.
#[test]
fn entries_are_small() {
    assert!(
        size_of::<PendingResponse>() <= 128,
        "{}",
        size_of::<PendingResponse>()
    );
}

#[test]
fn an_effect_is_found_behind_plain_responses_until_it_is_answered() {
    let mut pending = PendingResponses::default();
    pending.push(parse("a", 7));
    pending.push(parse("", 0));
    (0..3).for_each(|_| pending.push(PendingResponse::new(Expects::Bind)));
    for expected in [(true, true), (false, true)] {
        let found = (
            pending.statement(b"a").is_some(),
            pending.newly_unnamed().is_some(),
        );
        assert_eq!(found, expected);
        pending.take(tag::PARSE_COMPLETE).unwrap();
    }
    assert_eq!(pending.unnamed(), None);
}

#[test]
fn only_responses_without_work_are_taken_as_plain() {
    let answer = b"1\0\0\0\x04D\0\0\0\x06\0\0D\0\0\0\x06\0\0C\0\0\0\x05\0";
    let plain = || PendingResponse::new(Expects::Parse);
    for (first, size) in [
        (plain(), 19),
        (parse("", 0), 0),
        (
            PendingResponse {
                is_logged: true,
                ..plain()
            },
            0,
        ),
        (PendingResponse::own(Expects::Parse, OnSuccess::Nothing), 0),
        (PendingResponse::new(Expects::Bind), 0),
    ] {
        let mut pending = PendingResponses::default();
        pending.push(first);
        pending.push(PendingResponse::new(Expects::Execute));
        assert_eq!(pending.take_plain(answer), size);
        assert_eq!(pending.due.len(), if size > 0 { 1 } else { 2 });
    }
}
