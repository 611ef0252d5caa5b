//! The file from which a PostgreSQL standby takes the failover user's password (manual, "The
//! Password File"). A password in `primary_conninfo` could be read by every member of `pg_monitor`,
//! and the server logs each new value of that setting.
//!
//! The file is in the data directory, where the WAL receiver works. One relative name thus serves
//! all hosts, and the executor can read the file before it relies on it.

/// The file's name in the data directory.
pub const NAME: &str = "quorumsql.pgpass";

/// The most bytes of the file that are read.
pub const MAX_BYTES: usize = 64 << 10;

/// The line that gives `user` its password for every server and database.
pub fn line(user: &str, password: &str) -> String {
    let escape = |text: &str| text.replace('\\', r"\\").replace(':', r"\:");
    format!("*:*:*:{}:{}", escape(user), escape(password))
}

/// Whether libpq takes `password` for `user` from this text, whichever server is the primary.
pub fn serves(text: &str, user: &str, password: &str) -> bool {
    // The first line that matches wins (`passwordFromFile` in `fe-connect.c`).
    for line in text.split('\n').filter(|line| !line.starts_with('#')) {
        let fields = fields(line.trim_end_matches('\r'));
        let [host, port, database, role, secret, ..] = &fields[..] else {
            continue;
        };
        if role != "*" && role != user {
            continue;
        }
        if secret != password {
            return false;
        }
        if [host, port, database] == ["*"; 3] {
            return true;
        }
    }
    false
}

/// Splits a line at its colons. A backslash escapes the next character.
fn fields(line: &str) -> Vec<String> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match character {
            ':' => fields.push(std::mem::take(&mut field)),
            '\\' => field.push(characters.next().unwrap_or('\\')),
            other => field.push(other),
        }
    }
    fields.push(field);
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_and_password_are_read_back() {
        for (user, password) in [("e", "p"), ("a:b", r"c:\"), ("ü ", " #*")] {
            assert!(serves(&line(user, password), user, password), "{user}");
        }
    }

    #[test]
    fn a_file_serves_only_if_libpq_finds_the_password_for_every_server() {
        for (text, expected) in [
            ("# note\r\n\r\n*:*:*:other:x\r\n*:*:*:e:p\r\n", true),
            ("db1:5432:replication:e:p\n*:*:*:*:p", true),
            ("*:*:*:e:p\n*:*:*:e:old", true),
            ("db1:*:*:e:old\n*:*:*:e:p", false),
            ("db1:*:*:e:p", false),
            ("*:*:replication:e:p", false),
            ("#*:*:*:e:p", false),
            // libpq skips neither a byte order mark nor blanks.
            ("\u{feff}*:*:*:e:p", false),
            (" *:*:*:e:p", false),
            ("*:*:*:e:p \n", false),
            ("p", false),
            ("", false),
        ] {
            assert_eq!(serves(text, "e", "p"), expected, "{text:?}");
        }
    }
}
