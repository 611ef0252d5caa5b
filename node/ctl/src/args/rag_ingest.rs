//! Tells users of ProxySQL's `rag_ingest` what to type for `ctl rag`.
//!
//! That program's client options name a SQLite server and a database user, so their values fit no
//! port or account of a node. The check runs before clap, which would take `-h HOST` for a request
//! for help, and exit with 0.

use std::ffi::OsString;

use clap::error::ErrorKind;

/// The spellings of each option, and the advice.
const OPTIONS: [(&[&str], &str); 7] = [
    (&["-h", "--host"], "use --endpoint HOST:6034"),
    (&["-P", "--port"], "give the gRPC port in --endpoint"),
    (&["-u"], "use --user, with an admin account"),
    (
        &["-p", "--password"],
        "use --password-file FILE, or QUORUMSQL_ADMIN_PASSWORD",
    ),
    (
        &["-D", "--database"],
        "leave it out; --source NAME chooses a source",
    ),
    (&["--vec-dim"], "set dim in rag_sources.embedding_json"),
    (
        &["--log-level"],
        "leave it out; the leader's log has the details",
    ),
];
const INIT: &str = "  init: not needed; each row of rag_sources gets its index by itself\n";
const EXAMPLE: &str = "rag_ingest ingest --endpoint HOST:6034 --user admin --password-file FILE";

/// Checks the words after `ctl rag`. The error repeats no value, since one may be a password.
pub fn check(words: &[OsString]) -> Result<(), clap::Error> {
    let words = words.iter().map(|word| word.to_string_lossy());
    let mut words: Vec<_> = words.take_while(|word| word != "--").collect();
    // Without a value, `-h` does ask for help.
    words.pop_if(|word| word == "-h");
    let mut lines = String::new();
    if words.first().is_some_and(|verb| verb == "init") {
        lines += INIT;
    }
    for (names, advice) in OPTIONS {
        if words.iter().any(|word| names.contains(&option_name(word))) {
            lines += &format!("  {}: {advice}\n", names.join(", "));
        }
    }
    if lines.is_empty() {
        return Ok(());
    }
    let message = format!(
        "nothing was done, because this command differs from ProxySQL's:\n{lines}\nExample: {EXAMPLE}\n"
    );
    Err(clap::Error::raw(ErrorKind::UnknownArgument, message))
}

/// The option in `--host=db1` or `-hdb1`.
fn option_name(word: &str) -> &str {
    if word.starts_with("--") {
        word.split_once('=').map_or(word, |(name, _)| name)
    } else {
        word.get(..2).unwrap_or(word)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_line(line: &str) -> Result<(), clap::Error> {
        check(&line.split(' ').map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn the_commands_of_proxysql_fail_with_advice() {
        for (line, advice) in [
            ("ingest -h db1", "use --endpoint"),
            ("-hdb1 ingest", "use --endpoint"),
            ("ingest -phunter2 -h", "use --password-file"),
            ("query --password=hunter2", "use --password-file"),
            ("init", "not needed"),
        ] {
            let error = check_line(line).unwrap_err();
            let text = error.to_string();
            assert!(text.contains(advice) && !text.contains("hunter2"), "{text}");
            assert_eq!(error.exit_code(), 2);
        }
    }

    #[test]
    fn our_own_commands_pass() {
        for line in [
            "ingest -h",
            "ingest --user ann --password-file=p -o json",
            "query init",
            "query -- -physics",
        ] {
            assert!(check_line(line).is_ok(), "{line}");
        }
    }
}
