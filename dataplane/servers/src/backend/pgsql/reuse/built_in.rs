//! The functions and types that a kept plan may use.
//!
//! The server evaluates constants when it parses and plans a text, and records no dependency on an
//! enum's label, a row type or a text search configuration. The names here depend on no such row.

use quorumsql_wire::sql::{Dialect, Lexeme, LexemeKind, lexemes};

/// The keywords that a parenthesis or a string may follow.
const KEYWORDS: &str = "all and any array as between both by case cast conflict cube distinct else \
    escape except exists filter first for from group grouping having ilike in intersect join lateral \
    leading like limit materialized next not offset on only or over placing returning rollup row \
    select set sets some symmetric then to trailing union using values when where zone";
/// The first or last words of types, such as both of `character varying`.
const TYPES: &str = "bigint bit bool boolean bpchar bytea char character cidr date daterange \
    decimal double float float4 float8 inet int int2 int4 int4range int8 int8range integer \
    interval json jsonb macaddr name numeric numrange precision real smallint text time timestamp \
    timestamptz timetz tsrange tstzrange uuid varchar varying";
const FUNCTIONS: &str = "abs age array_agg array_append array_cat array_length array_position \
    array_remove array_to_json array_to_string ascii avg bit_and bit_or bool_and bool_or btrim \
    cardinality ceil ceiling char_length character_length chr coalesce concat concat_ws count \
    cume_dist current_setting current_time current_timestamp date_bin date_part date_trunc decode \
    dense_rank div encode every exp extract first_value floor format greatest initcap isempty \
    json_agg json_array_length json_build_array json_build_object json_extract_path \
    json_extract_path_text json_object_agg json_typeof jsonb_agg jsonb_array_length \
    jsonb_build_array jsonb_build_object jsonb_extract_path jsonb_extract_path_text \
    jsonb_object_agg jsonb_set jsonb_strip_nulls jsonb_typeof lag last_value lead least left \
    length ln localtime localtimestamp log lower lpad ltrim make_date make_interval max md5 min \
    mod now nth_value ntile nullif octet_length overlay percent_rank percentile_cont \
    percentile_disc position pow power random rank regexp_match regexp_replace repeat replace \
    reverse right round row_number row_to_json rpad rtrim sha256 sign split_part sqrt starts_with \
    stddev string_agg string_to_array strpos substr substring sum timezone to_char to_date to_json \
    to_jsonb to_number to_timestamp translate trim trunc upper variance";

/// Further functions of columns' defaults that use no sequence.
const DEFAULTS: &str = "clock_timestamp current_query gen_random_uuid uuidv4 uuidv7";

fn is_among(name: &str, list: &str) -> bool {
    (list.split_ascii_whitespace()).any(|word| word.eq_ignore_ascii_case(name))
}

/// Whether these `expressions` of a plan call `nextval()`, or a function that may do so.
pub(super) fn may_take_number(expressions: &str) -> bool {
    let tokens: Vec<_> = lexemes(Dialect::Pgsql, expressions).collect();
    tokens.array_windows().any(|[name, next]| {
        let text = expressions.get(name.span.clone()).unwrap_or("");
        let lists = [KEYWORDS, TYPES, FUNCTIONS, DEFAULTS];
        matches!(name.kind, LexemeKind::Word | LexemeKind::Quoted)
            && next.kind == LexemeKind::Symbol(b'(')
            && !(lists.iter()).any(|list| is_among(text.trim_matches('"'), list))
    })
}

/// Whether the `tokens` of `sql` call and cast only what is listed, and neither select a field of a
/// row type nor name a collation.
pub(super) fn uses_only_listed(sql: &str, tokens: &[Lexeme]) -> bool {
    use LexemeKind::{Quoted, String, Symbol, Word};
    let kind = |at: usize| tokens.get(at).map(|token| token.kind);
    let text =
        |at: usize| (tokens.get(at).and_then(|token| sql.get(token.span.clone()))).unwrap_or("");
    let is_in = |at: usize, list: &str| is_among(text(at), list);
    let is_type = |at: usize| {
        let is_qualified = is_in(at, "pg_catalog") && kind(at + 1) == Some(Symbol(b'.'));
        let name = if is_qualified { at + 2 } else { at };
        is_in(name, TYPES) && kind(name + 1) != Some(Symbol(b'.'))
    };
    // For each open parenthesis, whether it is that of a CAST.
    let mut casts = Vec::new();
    tokens.iter().enumerate().all(|(at, token)| {
        let before = at.wrapping_sub(1);
        let has_other_schema =
            || kind(before) == Some(Symbol(b'.')) && !is_in(at.wrapping_sub(2), "pg_catalog");
        match (token.kind, kind(at + 1)) {
            (Symbol(b'('), _) => {
                casts.push(is_in(before, "cast"));
                true
            }
            (Symbol(b')' | b']'), Some(Symbol(b'.'))) => false,
            (Symbol(b')'), _) => casts.pop().is_some(),
            (Symbol(b':'), Some(Symbol(b':'))) => is_type(at + 2),
            (Word, _) if is_in(at, "collate") => false,
            (Word, _) if casts.last() == Some(&true) && is_in(at, "as") => is_type(at + 1),
            (Word | Quoted, Some(Symbol(b'(') | String)) if has_other_schema() => false,
            (Word | Quoted, Some(Symbol(b'('))) => {
                is_in(at, KEYWORDS) || is_in(at, FUNCTIONS) || is_in(at, TYPES)
            }
            (Word | Quoted, Some(String)) => is_in(at, KEYWORDS) || is_in(at, TYPES),
            _ => true,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_listed(sql: &str) -> bool {
        uses_only_listed(sql, &lexemes(Dialect::Pgsql, sql).collect::<Vec<_>>())
    }

    #[test]
    fn what_orms_send_is_listed() {
        for sql in [
            "SELECT COUNT(*) AS \"n\", CASE WHEN (a = 'b') THEN 'c' ELSE 'd' END FROM t",
            "SELECT a::character varying(9), b::pg_catalog.int4[], CAST((c) AS double precision)",
            "SELECT date '2024-01-01', a AT TIME ZONE 'UTC', extract(day FROM (a)), t.a, s.t.a",
            "SELECT pg_catalog.lower(a) FROM t WHERE a IN (1) AND NOT (b LIKE 'c' ESCAPE '!')",
        ] {
            assert!(is_listed(sql), "{sql}");
        }
    }

    #[test]
    fn what_a_row_of_the_catalog_defines_is_not() {
        for expression in [
            "'sad'::mood",
            "'sad'::\"text\"",
            "'sad'::text.mood",
            "'sad'::public.text",
            "CAST(lower('sad') AS mood)",
            "mood 'sad'",
            "public.date 'sad'",
            "(address).*",
            "addresses[1].city",
            "to_tsvector('english', 'a')",
            "enum_last(a)",
            "public.lower(a)",
            "\"lower\"(a)",
            "a COLLATE mine",
            "a OPERATOR(s.=) b",
        ] {
            assert!(!is_listed(&format!("SELECT {expression}")), "{expression}");
        }
    }
}
