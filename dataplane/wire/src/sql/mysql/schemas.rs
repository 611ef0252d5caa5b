//! Finds the schemas that stored code names, also where no catalog lists them.

use std::collections::HashSet;

use crate::sql::code::{Cursor, Word};

/// The functions whose arguments have a FROM that begins no list of tables.
const WITH_FROM: [&str; 5] = ["extract", "mid", "substr", "substring", "trim"];

/// The names before a dot that cannot be those of a table, an alias or a variable of the code.
pub(super) fn named_schemas(words: &[Word<'_>]) -> Vec<Box<str>> {
    let places = || Cursor::all(words);
    let unqualifying = places().filter(|here| !here.is(1, b'.'));
    let defined: HashSet<_> = unqualifying.filter_map(|here| here.name(0)).collect();
    // The word before each open parenthesis.
    let mut schemas = Vec::new();
    let mut open = Vec::new();
    for here in places() {
        if here.is(0, b'(') {
            open.push(here.word(-1));
        } else if here.is(0, b')') {
            open.pop();
        }
        let is_first_part = here.is(1, b'.') && !here.is(-1, b'.');
        let Some(name) = here.name(0).filter(|_| is_first_part) else {
            continue;
        };
        let begins_table = match here.word(-1) {
            "from" => open.last().is_none_or(|word| !WITH_FROM.contains(word)),
            "into" => matches!(here.word(-2), "insert" | "replace" | "ignore"),
            "update" => here.word(-2) != "key",
            word => word == "join",
        };
        // MariaDB's `TYPE OF table.column` and `table.column%TYPE`.
        let is_type = here.word(-1) == "of" || here.is(3, b'%') && here.word(4) == "type";
        let is_defined = defined.contains(name) || matches!(name, "new" | "old") || is_type;
        if begins_table || here.is(3, b'.') || !is_defined {
            schemas.push(name.into());
        }
    }
    schemas
}

#[cfg(test)]
mod tests {
    use crate::sql::read_mysql_code;

    #[test]
    fn tables_aliases_and_variables_are_no_schemas() {
        for (body, expected) in [
            ("INSERT INTO audit.audit (audit) VALUES (NEW.a)", "audit"),
            ("SELECT o.a FROM orders o, hr.people WHERE people.b", "hr"),
            ("select `a`.`t`.`a` AS `a` from (`a`.`t`)", "a"),
            ("SELECT EXTRACT(YEAR FROM t.d) FROM t", ""),
            (
                "INSERT INTO t SET a = 1 ON DUPLICATE KEY UPDATE t.a = 2",
                "",
            ),
            ("BEGIN DECLARE r TYPE OF u.a; SELECT 1 INTO r.a; END", ""),
        ] {
            let code = read_mysql_code(body.as_bytes(), "", &[]);
            assert_eq!(code.schemas.join(" "), expected, "{body}");
        }
    }
}
