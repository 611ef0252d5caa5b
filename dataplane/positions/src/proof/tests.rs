use super::*;

/// A report of the server with the id 1 and the UUID `a`. The text's form chooses the product.
fn at(text: &str) -> Report {
    let position = match text.parse() {
        Ok(lsn) => Position::Lsn(lsn),
        Err(_) if text.contains(':') => Position::GtidSet(text.into()),
        Err(_) => Position::GtidList(text.into()),
    };
    Report {
        position: Some(position),
        cluster: Some("one".into()),
        timeline: Some(1),
        server_id: 1,
        server_uuid: Some("a".into()),
        ..Report::default()
    }
}

#[test]
fn a_higher_number_on_another_branch_reaches_nothing() {
    for (replica, writer, has_reached, expected) in [
        ("0-1-9", "0-1-9", true, None),
        ("0-1-9", "0-1-9,1-1-1", false, None),
        ("0-1-9,7-3-4", "0-1-9", true, None),
        ("0-1-10", "0-1-9", true, Some(Doubt::Ahead)),
        ("0-2-10", "0-1-9", false, Some(Doubt::Diverged)),
        ("0-2-10", "", true, Some(Doubt::Diverged)),
        ("", "", true, None),
        ("a:1-7,\nb:1-2", "a:1-7", true, None),
        ("a:1-5:7", "a:1-7", false, None),
        ("a:1-9", "a:1-7", true, Some(Doubt::Ahead)),
        ("a:1-9,b:1-3", "a:1-7,b:1-2", true, Some(Doubt::Diverged)),
        ("8", "9", false, None),
        ("10", "9", true, Some(Doubt::Ahead)),
    ] {
        let replica = at(replica);
        let writer = at(writer);
        let found = (replica.has_reached(&writer), excess(&writer, &replica));
        assert_eq!(found, (has_reached, expected), "{replica:?}");
    }
}

#[test]
fn an_operator_vouches_for_filters_but_not_for_another_history() {
    fn filter() -> Filter {
        Filter::Set("f".into())
    }
    /// Changes the writer, a relay and the relay's replica.
    type Change = fn(&mut [Report; 3]);
    let filtered = |server| Doubt::Filtered(server, "f".into());
    #[rustfmt::skip]
    let cases: [(Change, Doubt, bool); 13] = [
        (|it| it[0].position = None, Doubt::NoWriterPosition, false),
        (|it| it[0] = at("0-1-9"), Doubt::NoReplicaPosition, false),
        (|it| it[2].cluster = Some("two".into()), Doubt::OtherCluster, false),
        (|it| it[2].timeline = Some(2), Doubt::OtherTimeline, false),
        (|it| it[2].is_detached = true, Doubt::Detached, false),
        (|it| it.fill(at("0-1-2,0-2-9")), Doubt::Unordered, false),
        (|it| it[2].timeline = None, Doubt::HiddenHistory, true),
        (|it| it[0].log_filter = Filter::Hidden, Doubt::HiddenFilters("the primary"), true),
        (|it| it[0].log_filter = filter(), filtered("the primary"), true),
        (|it| it[1].apply_filter = filter(), filtered("an intermediate source"), true),
        (|it| it[2].apply_filter = filter(), filtered("the replica"), true),
        (|it| it[1].sources = vec![9], Doubt::OtherSource, true),
        (|it| it[1].sources = vec![3], Doubt::OtherSource, true),
    ];
    let judge = |all: &[Report; 3], is_vouched| {
        let relay = |id| all.iter().find(|it| it.server_id == id);
        check(&all[0], &all[2], relay, is_vouched)
    };
    for (change, doubt, is_excused) in cases {
        let mut all = [1, 2, 3].map(|server_id| Report {
            server_id,
            sources: vec![server_id - 1],
            ..at("9")
        });
        assert_eq!(judge(&all, false), Ok(()));
        change(&mut all);
        assert_eq!(judge(&all, true).is_ok(), is_excused, "{doubt}");
        assert_eq!(judge(&all, false), Err(doubt));
    }
}

#[test]
fn a_mariadb_writer_has_committed_what_it_logged_or_replicated_last() {
    for (last_logged, logged, replicated, expected) in [
        ("0-7-9", "0-1-8,0-7-9", "", "0-7-9"),
        ("", "", "0-2-8", "0-2-8"),
        ("0-1-9", "0-1-9", "0-2-8,1-2-3", "0-1-9,1-2-3"),
        ("0-1-3", "0-2-8,0-1-3", "0-2-8", "0-1-3"),
        ("0-1-3", "0-1-3", "0-2-8", "0-1-3,0-2-8"),
    ] {
        let commits = mariadb_commits(last_logged, logged, replicated);
        assert_eq!(commits.to_string(), expected);
    }
}
