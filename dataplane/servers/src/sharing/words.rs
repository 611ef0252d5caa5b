//! Tells from its words alone what a text may do to stored code. Each answer errs towards yes.

use quorumsql_wire::sql::{Effects, NameKey, StatementClass, StatementFacts};

/// Whether `text` has one of the `wanted` words, in any case.
pub(super) fn has_word(text: &[u8], wanted: &[&str]) -> bool {
    let mut words = text.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_');
    words.any(|word| (wanted.iter()).any(|known| word.eq_ignore_ascii_case(known.as_bytes())))
}

/// Whether a PostgreSQL statement may add or remove stored code, or a table that leads to code.
#[inline]
pub fn may_add_code(facts: &StatementFacts) -> bool {
    const VERBS: [&str; 6] = ["create", "alter", "drop", "do", "grant", "revoke"];
    match facts.class {
        // The types of the new table's columns may lead to code.
        _ if facts.selects_into => true,
        // The digest text may end before the words that tell.
        _ if facts.is_uncertain => facts.has_ddl,
        StatementClass::Ddl | StatementClass::Other => {
            let is_temporary = facts.statements == 1 && facts.effects.contains(Effects::TEMP_TABLE);
            !is_temporary && has_word(&facts.digest_text, &VERBS)
        }
        _ => false,
    }
}

/// Whether a PostgreSQL statement may remove code, also with its table or schema.
#[must_use]
pub fn may_remove_code(facts: &StatementFacts) -> bool {
    let verbs = [&b"drop"[..], b"replace"].map(NameKey::of);
    let has_verb = |keys: &[NameKey]| verbs.iter().any(|verb| keys.contains(verb));
    may_add_code(facts) && (facts.is_uncertain || facts.names.keys().is_none_or(has_verb))
}

/// Whether a MySQL statement drops or replaces a routine or a trigger.
#[must_use]
pub fn removes_code(facts: &StatementFacts) -> bool {
    let has = |wanted: &[&str]| has_word(&facts.digest_text, wanted);
    facts.class == StatementClass::Ddl
        && has(&["drop", "replace"])
        && has(&["function", "procedure", "trigger"])
}
