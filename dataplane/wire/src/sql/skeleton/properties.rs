//! Holds each shortcut equal to a scan without it. The seeds are fixed, so a failure repeats.

use super::samples::Choices;
use super::{Dialect, NoSkeleton, Skeleton};
use crate::sql::{ScanOptions, StatementFacts, scan_mysql, scan_pgsql};

pub(super) fn scan(dialect: Dialect, sql: &[u8], options: &ScanOptions) -> StatementFacts {
    let mut facts = StatementFacts::new();
    match dialect {
        Dialect::Mysql => scan_mysql(sql, options, &mut facts),
        Dialect::Pgsql => scan_pgsql(sql, options, &mut facts),
    }
    facts
}

#[test]
fn texts_of_one_skeleton_scan_alike_in_all_sessions() {
    for dialect in [Dialect::Mysql, Dialect::Pgsql] {
        let mut skeleton = Skeleton::new(dialect);
        let mut compared = 0;
        for seed in 0..8000 {
            let mut form = Choices::new(seed);
            let mut data = Choices::new(!seed);
            let shared = form.options();
            let mut read = || {
                let text = form.clone().text(&mut data);
                let (options, encoding) = data.session(dialect, shared);
                let plain = encoding.plain(&text).into_owned();
                match skeleton.read(&text, &shared) {
                    Err(NoSkeleton::NeedsSession) => {
                        skeleton.read_in_session(&plain, &options).ok()?
                    }
                    other => other.ok()?,
                }
                Some((skeleton.as_bytes().to_vec(), plain, options))
            };
            if let Some((key, one, options)) = read()
                && let Some((_, other, other_options)) = read().filter(|other| other.0 == key)
                && let facts = scan(dialect, &one, &options)
                && facts.is_of_skeleton()
            {
                compared += usize::from(one != other);
                assert_eq!(
                    format!("{facts:?}"),
                    format!("{:?}", scan(dialect, &other, &other_options)),
                    "{dialect:?}, seed {seed}\n{}\n{}",
                    one.escape_ascii(),
                    other.escape_ascii()
                );
            }
        }
        assert!(compared > 300, "only {compared} pairs");
    }
}

/// An exponent or a doubled quote keeps a value out of a run, and changes no fact.
#[test]
fn a_run_of_values_scans_as_its_tokens_do() {
    let texts = [
        "INSERT INTO t VALUES (7, 'a', -7, NULL, 7.7), (7,'a',7,7,7),(7),\n(7, 7, f(7, 7), 7); DO 7",
        "INSERT INTO t VALUES (distance(7, 7, 7, 7, 'a'), distance(7, 7, 'a'), nextval('a'), 7)",
        "INSERT INTO t VALUES (7, 7, '[1] a', <-> b, 7, 7, 7, @v, 7, 7, 7) RETURNING c",
        "COPY (INSERT INTO t SELECT 7, 7, 7), (7, 7, 7, 7) TO STDOUT",
        "UPDATE (7, 7, 7), (7, 7, 7, 7) SET b = 7",
    ];
    for (seed, text) in (0..400).zip(texts.iter().cycle()) {
        let slow = text
            .replace("7,", "7e1,")
            .replace("7)", "7e1)")
            .replace("a'", "a'''");
        for dialect in [Dialect::Mysql, Dialect::Pgsql] {
            let (options, _) = Choices::new(!seed).session(dialect, Choices::new(seed).options());
            let facts = |sql: &str| format!("{:?}", scan(dialect, sql.as_bytes(), &options));
            assert_eq!(facts(text), facts(&slow), "{text}: {options:?}");
        }
    }
}
