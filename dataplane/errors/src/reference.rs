//! Generates `docs/reference/errors.md` from the table of [`NodeError`].

use quorumsql_harness::generated_page;

use crate::table::SECTIONS;
use crate::{ErrorClass, NodeError};

const INTRODUCTION: &str = "# Errors and exit codes

Look up an error by its message or code: MySQL's number / PostgreSQL's SQLSTATE. `…` is a part \
that varies. Errors of a database server reach the client unchanged; after `server login failed:`, \
check that the user, password and database exist on the server. \
[Monitoring](../operate/monitoring.md) counts the errors marked † as outages.
";

/// A longer text is cut to its beginning, which is enough for a search.
const MAX_WORDS: usize = 10;

fn entry(error: NodeError, help: &str, is_counted: bool) -> String {
    let row = error.row();
    let mysql = row.mysql.map(|(number, _)| number.to_string());
    let codes: Vec<_> = mysql.into_iter().chain(row.pgsql.map(Into::into)).collect();
    let mark = match row.class {
        ErrorClass::Outage | ErrorClass::Lost if is_counted => " †",
        _ => "",
    };
    let texts = row.texts.iter().filter(|text| **text != "…");
    let texts: Vec<_> = texts.map(|text| format!(" `{}`", cut(text))).collect();
    let stop = if help.is_empty() { "" } else { "." };
    format!(
        "- **{}**{mark}{}{stop}{help}\n",
        codes.join(" / "),
        texts.join(",")
    )
}

fn cut(text: &str) -> String {
    match text.match_indices(' ').nth(MAX_WORDS + 2) {
        Some(_) => {
            text.split(' ')
                .take(MAX_WORDS)
                .collect::<Vec<_>>()
                .join(" ")
                + " …"
        }
        None => text.into(),
    }
}

#[test]
fn the_page_of_errors_is_current() {
    let mut page = String::from(INTRODUCTION);
    for (title, rows) in SECTIONS {
        page += &format!("\n## {title}\n\n");
        // Refused logins have a counter of their own, and the admin ports have none.
        let is_counted = !["Login", "Admin ports"].contains(title);
        page.extend(
            rows.iter()
                .map(|(error, help)| entry(*error, help, is_counted)),
        );
    }
    page += "\n";
    page += include_str!("exit-codes.txt");
    generated_page::assert_current("errors.md", &page);
}

#[test]
fn every_error_has_a_code_and_can_be_found_by_words() {
    for (error, help) in SECTIONS.iter().flat_map(|(_, rows)| *rows) {
        let row = error.row();
        assert!(row.mysql.is_some() || row.pgsql.is_some(), "{error:?}");
        let states = row
            .mysql
            .map(|(_, state)| state)
            .into_iter()
            .chain(row.pgsql);
        assert!(states.map(str::len).all(|length| length == 5), "{error:?}");
        assert!(row.texts != ["…"] || !help.is_empty(), "{error:?}");
    }
}
