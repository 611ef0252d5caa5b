//! Opening connections: refusals, retries, shunning and deadlines.

use super::*;

#[test]
fn an_unknown_hostgroup_is_waited_for_until_a_server_appears() {
    with_runtime(|| {
        let workers = Workers::new(1, config(1, &[]));
        let mut user = User::new(&workers, 0, "u");
        let mut waiting = user.acquire(1);
        waits(&mut waiting);
        workers.swap(config(2, &[server(1, "a", 1)]));
        workers.advance(1);
        assert_eq!(ready(&mut waiting).unwrap().host, "a");
    });
}

#[test]
fn a_refused_login_is_told_at_once_and_never_shuns() {
    with_runtime(|| {
        let workers = Workers::with_limit(1, 5);
        let mut user = User::new(&workers, 0, "u");
        for _ in 0..20 {
            workers
                .script
                .answers
                .lock()
                .push_back(Answer::Refuse(Fault::Client));
            assert!(
                matches!(ready(&mut user.acquire(1)), Err(AcquireError::Refused(error)) if error.code == 1045)
            );
        }
        assert_eq!(
            (row(&workers, 0).err, row(&workers, 0).status),
            (20, ServerStatus::Online)
        );
        assert_eq!(user.take(1).number, 0);
    });
}

#[test]
fn an_error_that_a_login_can_provoke_holds_up_no_other_user() {
    with_runtime(|| {
        let workers = Workers::with_limit(1, 20);
        let mut users: Vec<_> = (0..8)
            .map(|at| User::new(&workers, 0, &format!("u{at}")))
            .collect();
        for user in &mut users {
            workers
                .script
                .answers
                .lock()
                .extend([Answer::Refuse(Fault::Unproven)]);
            waits(&mut user.acquire(1));
        }
        assert_eq!(row(&workers, 0).err, 8);
        let mut other = User::new(&workers, 0, "other");
        assert!(ready(&mut other.acquire(1)).is_ok());
    });
}

#[test]
fn a_server_that_is_coming_up_is_waited_for_and_not_shunned() {
    with_runtime(|| {
        let workers = Workers::with_limit(1, 5);
        workers
            .script
            .answers
            .lock()
            .extend((0..12).map(|_| Answer::Refuse(Fault::Starting)));
        let mut user = User::new(&workers, 0, "u");
        let mut waiting = user.acquire(1);
        for attempt in 1..=12 {
            waits(&mut waiting);
            assert_eq!(
                (row(&workers, 0).err, row(&workers, 0).status),
                (attempt, ServerStatus::Online)
            );
            workers.advance(attempt.min(10) - 1);
            waits(&mut waiting);
            assert_eq!(row(&workers, 0).err, attempt, "attempts become rarer");
            workers.advance(1);
        }
        assert_eq!(ready(&mut waiting).unwrap().number, 0);
    });
}

#[test]
fn failures_of_the_only_server_are_waited_out() {
    with_runtime(|| {
        let workers = Workers::with_limit(1, 5);
        workers
            .script
            .answers
            .lock()
            .extend((0..10).map(|_| Answer::Fail));
        let mut user = User::new(&workers, 0, "u");
        let mut waiting = user.acquire(1);
        // The only server is not shunned; the statement waits for its back-off.
        waits(&mut waiting);
        assert!(row(&workers, 0).err >= 5);
        assert_eq!(row(&workers, 0).status, ServerStatus::Online);
        drop(waiting);
        assert_eq!(counts(&workers, 0), (0, 0, 0));
        assert_eq!(workers.first_row().slots.held(), 0);
    });
}

#[test]
fn outside_a_domain_connect_retries_end_the_wait() {
    with_runtime(|| {
        let mut state = config(1, &[server(1, "a", 5)]);
        let mysql = Arc::make_mut(&mut Arc::make_mut(&mut state.config).mysql);
        Arc::make_mut(&mut mysql.variables).connect_retries_on_failure = 2;
        let workers = Workers::new(1, state);
        workers
            .script
            .answers
            .lock()
            .extend((0..3).map(|_| Answer::Fail));
        let error = ready(&mut User::new(&workers, 0, "u").acquire(1))
            .err()
            .unwrap();
        assert_eq!(
            error.to_string(),
            "Max connect failure while reaching hostgroup 1"
        );
    });
}

#[test]
fn a_full_server_is_waited_for_and_not_shunned() {
    with_runtime(|| {
        let workers = Workers::new(1, config(1, &[server(1, "a", 5), server(1, "b", 5)]));
        workers
            .script
            .answers
            .lock()
            .extend((0..20).map(|_| Answer::Refuse(Fault::Full)));
        let mut user = User::new(&workers, 0, "u");
        while workers.script.answers.lock().len() > 1 {
            waits(&mut user.acquire(1));
        }
        assert_eq!(
            [0, 1].map(|position| row(&workers, position).status),
            [ServerStatus::Online; 2]
        );
    });
}

#[test]
fn a_login_at_a_server_that_is_taken_out_is_not_waited_for() {
    with_runtime(|| {
        let workers = Workers::with_limit(1, 5);
        workers.script.answers.lock().push_back(Answer::Hang);
        let mut user = User::new(&workers, 0, "u");
        let mut waiting = user.acquire(1);
        waits(&mut waiting);
        workers.swap(config(1, &[server(1, "b", 5)]));
        workers.advance(1);
        assert_eq!(ready(&mut waiting).unwrap().host, "b");
    });
}

#[test]
fn one_attempt_has_its_own_deadline() {
    with_runtime(|| {
        let workers = Workers::with_limit(1, 5);
        workers.script.answers.lock().push_back(Answer::Hang);
        let mut user = User::new(&workers, 0, "u");
        let mut waiting = user.acquire(1);
        waits(&mut waiting);
        workers.advance(31);
        assert_eq!(ready(&mut waiting).unwrap().number, 0);
        assert_eq!(row(&workers, 0).err, 1);
    });
}
