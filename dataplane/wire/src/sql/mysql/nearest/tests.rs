use super::*;

const CALL: &str = "DISTANCE(v, STRING_TO_VECTOR('[1,2]'), 'cosine')";

fn shape_of(sql: &str, values: &[Vec<u8>]) -> Result<NearestRows, Unsupported> {
    nearest_rows(
        sql.as_bytes(),
        &ScanOptions::MYSQL,
        Encoding::Plain,
        "demo",
        values,
    )
}

/// Table, qualifier, condition, rows, and a sign for each selected call; `@` stands for a call.
fn summary(sql: &str) -> Result<String, Unsupported> {
    let sql = sql.replace('@', CALL);
    let shape = shape_of(&sql, &[])?;
    let sign = |one: &SelectedDistance| if one.is_unnamed { '-' } else { '+' };
    Ok(format!(
        "{}.{} {} ({}) {}{}",
        shape.schema.unwrap_or_default(),
        shape.table,
        &sql[shape.qualifier],
        &sql[shape.condition.unwrap_or_default()],
        shape.rows,
        shape.selected.iter().map(sign).collect::<String>()
    ))
}

#[test]
fn the_shape_is_found() {
    let cases = "\
        .t t () 5 | SELECT * FROM t ORDER BY @ LIMIT 5
        s.t`u `t``u` () 7 | select a from s.`t``u` order by @ asc limit 5 offset 2;
        .t x (a OR (b)) 7 | SELECT a FROM t x WHERE a OR (b) /* c */ ORDER BY @ LIMIT 2, 5
        .t x (x.order = 'limit') 1 | SELECT x.group FROM t AS x WHERE x.order = 'limit' ORDER BY @ LIMIT 1
        .t t () 1+ | SELECT a, @ AS D FROM t ORDER BY d LIMIT 1
        .t t () 1+- | SELECT @ `d`, @ FROM t ORDER BY d LIMIT 1
        .t t () 1++ | SELECT 1 - @, IF(a, @, 0) FROM t ORDER BY @ LIMIT 1
        .t t () 1 | SELECT EXTRACT(DAY FROM a), count FROM t ORDER BY @ LIMIT 1
        s.t t () 1 | SELECT a FROM s.t ORDER BY VECTOR_DISTANCE(TO_VECTOR('[1]'), s.t.v) LIMIT 1
        .t t () 1 | SELECT a FROM t ORDER BY DISTANCE(demo.t.v, '[1]', 'DOT') LIMIT 1
        .t t () 1 | SELECT a FROM t ORDER BY((DISTANCE(((n)), (TO_VECTOR(('[1]'))), ('DOT'))))LIMIT 1
        .t t () 1-+ | SELECT SQL_NO_CACHE ((@)), (@) + 1, t.* FROM t ORDER BY 1 LIMIT 1
        .t t () 1+ | SELECT a * b, IF(a, b, c), (@) AS 'D' FROM t ORDER BY 3 LIMIT 1
        .t t () 1+ | SELECT *, (@) 'D' FROM t ORDER BY (d) LIMIT 1
        .t t () 7 | SELECT a FROM t ORDER BY @ OFFSET 2 ROWS FETCH NEXT 5 ROWS ONLY
        .t t () 1 | SELECT a FROM t ORDER BY @ FETCH FIRST ROW ONLY
        .t t (a = ?) 0 | SELECT a FROM t WHERE a = ? ORDER BY DISTANCE(t.v, TO_VECTOR(?), ?) LIMIT ?";
    for (expected, sql) in cases.lines().filter_map(|line| line.split_once(" | ")) {
        assert_eq!(summary(sql).as_deref(), Ok(expected.trim()), "{sql}");
    }
}

#[test]
fn what_needs_all_rows_is_refused_by_name() {
    let cases = "\
        NoLimit | SELECT a FROM t ORDER BY @
        Limit | SELECT a FROM t ORDER BY @ FETCH FIRST 2 ROWS WITH TIES
        Limit | SELECT a FROM t ORDER BY @ OFFSET 2 ROWS
        NoOrder | SELECT @ FROM t
        NoOrder | SELECT @ FROM t LIMIT 1
        NoOrder | SELECT @ FROM t WHERE a = 1
        NoTable | SELECT @
        Descending | SELECT a FROM t ORDER BY @ DESC LIMIT 1
        Descending | SELECT (@) FROM t ORDER BY 1 DESC LIMIT 1
        SecondSortKey | SELECT a FROM t ORDER BY @, a LIMIT 1
        SortKey | SELECT a FROM t ORDER BY -@ LIMIT 1
        SortKey | SELECT a FROM t ORDER BY (@) * -1 LIMIT 1
        SortKey | SELECT a FROM t ORDER BY (@ * -1) LIMIT 1
        SortKey | SELECT @ FROM t ORDER BY 1 - @ LIMIT 1
        SortKey | SELECT @ FROM t ORDER BY 1 DIV a LIMIT 1
        SortKey | SELECT @ FROM t ORDER BY 1.0 LIMIT 1
        SortKey | SELECT @ FROM t ORDER BY (1) LIMIT 1
        SortKey | SELECT @ FROM t ORDER BY ? LIMIT 1
        SortKey | SELECT 1 - @ AS d FROM t ORDER BY d LIMIT 1
        SortKey | SELECT @ * -1 d FROM t ORDER BY d LIMIT 1
        SortKey | SELECT ABS(@) d FROM t ORDER BY d LIMIT 1
        SortKey | SELECT @ AS d FROM t ORDER BY a LIMIT 1
        SortKey | SELECT @ AS d FROM t ORDER BY t.d LIMIT 1
        SortKey | SELECT @ AS t FROM t ORDER BY t.d LIMIT 1
        Position | SELECT a, @ FROM t ORDER BY 1 LIMIT 1
        Position | SELECT a, @ FROM t ORDER BY 3 LIMIT 1
        Position | SELECT (@) * -1 FROM t ORDER BY 1 LIMIT 1
        Position | SELECT (@) IS NULL FROM t ORDER BY 1 LIMIT 1
        Position | SELECT IF(a, @, 0) FROM t ORDER BY 2 LIMIT 1
        Position | SELECT *, @ FROM t ORDER BY 2 LIMIT 1
        Position | SELECT t.*, a, @ FROM t ORDER BY 3 LIMIT 1
        Lock | SELECT a FROM t ORDER BY @ LIMIT 1 FOR UPDATE
        Syntax | SELECT a FROM t ORDER BY @ LIMIT 1; DO 1
        Syntax | SELECT a FROM t WHERE a) OR (b ORDER BY @ LIMIT 1
        Syntax | SELECT a FROM t WHERE ORDER BY @ LIMIT 1
        Comment | SELECT a FROM t ORDER BY @ /*! DESC */ LIMIT 1
        Join | SELECT a FROM t, u ORDER BY @ LIMIT 1
        Join | SELECT a FROM t JOIN u ORDER BY @ LIMIT 1
        Join | SELECT a FROM t x LEFT OUTER JOIN u ON a = b ORDER BY @ LIMIT 1
        IndexHint | SELECT a FROM t USE INDEX (i) ORDER BY @ LIMIT 1
        DistanceInCondition | SELECT a FROM t WHERE @ < 1 ORDER BY @ LIMIT 1
        RandomCondition | SELECT a FROM t WHERE RAND() < 0.5 ORDER BY @ LIMIT 1
        Grouping | SELECT a FROM t GROUP BY b ORDER BY @ LIMIT 1
        Grouping | SELECT @ d FROM t WHERE a HAVING d < 1 ORDER BY d LIMIT 1
        Union | SELECT a FROM t WHERE a UNION SELECT a FROM u ORDER BY @ LIMIT 1
        Subquery | SELECT a FROM t WHERE a IN (SELECT a FROM u) ORDER BY @ LIMIT 1
        Aggregate | SELECT COUNT (*) FROM t ORDER BY @ LIMIT 1
        Distinct | SELECT ALL DISTINCT a FROM t ORDER BY @ LIMIT 1
        FoundRows | SELECT SQL_CALC_FOUND_ROWS a FROM t ORDER BY @ LIMIT 1
        Window | SELECT RANK() OVER (ORDER BY a) FROM t ORDER BY @ LIMIT 1
        DifferentCalls | SELECT DISTANCE(v, TO_VECTOR('[3]'), 'DOT') FROM t ORDER BY @ LIMIT 1
        Arguments | SELECT a FROM t x ORDER BY DISTANCE(t.v, TO_VECTOR('[1]'), 'DOT') LIMIT 1
        Arguments | SELECT a FROM t ORDER BY DISTANCE(other.t.v, '[1]', 'DOT') LIMIT 1
        Arguments | SELECT a FROM t ORDER BY (DISTANCE(v, w, 'DOT')) LIMIT 1
        Arguments | SELECT DISTANCE(v, _latin1'a', 'DOT') FROM t ORDER BY 1 LIMIT 1
        Arguments | SELECT a FROM t ORDER BY DISTANCE(v, X'0g', 'DOT') LIMIT 1
        Statement | INSERT INTO u SELECT a FROM t ORDER BY @ LIMIT 1";
    for (expected, sql) in cases.lines().filter_map(|line| line.split_once(" | ")) {
        assert_eq!(
            format!("{:?}", summary(sql)),
            format!("Err({})", expected.trim()),
            "{sql}"
        );
    }
}

#[test]
fn the_texts_of_orms_mean_the_plain_call_or_are_refused_by_name() {
    let vector = vec![1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0, 8.5];
    let lines = include_str!("orms.txt").lines();
    for line in lines.filter(|line| !line.starts_with('#')) {
        let (expected, sql) = line.split_once(" | ").unwrap();
        let sql = sql.replace("\\n", "\n");
        let found = match shape_of(&sql, &[]) {
            Ok(NearestRows {
                table, call, rows, ..
            }) => {
                assert_eq!([&table, &call.column], ["papers", "embedding"], "{sql}");
                assert_eq!(call.metric.as_deref(), Some("COSINE"), "{sql}");
                match call.argument().unwrap() {
                    DistanceFrom::Question(text) => format!("{text} {rows}"),
                    DistanceFrom::Vector(values) => {
                        assert_eq!(values, vector, "{sql}");
                        format!("vector {rows}")
                    }
                }
            }
            Err(part) => format!("{part:?}"),
        };
        assert_eq!(found, expected, "{sql}");
    }
}

#[test]
fn an_argument_is_a_vector_or_a_question() {
    let read = |argument: &str, value: &[u8]| {
        let sql = format!("SELECT ? FROM t ORDER BY DISTANCE(v, {argument}, 'DOT') LIMIT 1");
        let values = [Vec::new(), value.to_vec()];
        shape_of(&sql, &values).unwrap().call.argument()
    };
    let vector = Some(DistanceFrom::Vector(vec![1.0, -0.25]));
    assert_eq!(read("TO_VECTOR(' [1, -2.5e-1 ] ')", b""), vector);
    assert_eq!(read("?", b"[1,-0.25]"), vector);
    assert_eq!(read("?", b"\0\0\x80\x3f\0\0\x80\xbe"), vector);
    for bytes in ["x'0000803F000080be'", "0x0000803F000080be"] {
        assert_eq!(read(bytes, b""), vector);
    }
    assert_eq!(read("_binary'[1,-0.25]'", b""), vector);
    let question = |text: &str| Some(DistanceFrom::Question(text.into()));
    assert_eq!(read(r"'it''s \'é\''", b""), question("it's 'é'"));
    assert_eq!(read("?", b"[a] or [b]"), question("[a] or [b]"));
    assert_eq!(read("?", b"1205"), question("1205"));
    assert_eq!(read("TO_VECTOR(?)", b"1,2"), None);
    for text in ["[1, -2.5e", "(1, 0.5)", "{1,0.5}", "[1],[2]"] {
        assert_eq!(read("?", text.as_bytes()), None, "{text}");
    }
    for text in ["", "[]", "[1,]", "[nan]", "[1e39]", "[1 2]", "[[1]]", "\0"] {
        assert_eq!(read("?", text.as_bytes()), None, "{text}");
    }
}

/// Inserts random pieces into a matching statement, since random text alone would never match.
#[test]
fn the_parts_of_any_shape_are_in_order_and_stand_alone() {
    const PIECES: [&str; 16] = [
        "(", ")", ",", "'", "`", "\\", "/*", "*/", "/*!", "#", "\n", " a ", ".", ";", CALL, "é",
    ];
    let words = format!("SELECT a , ( {CALL} ) d FROM s . t x WHERE a = 1 ORDER BY 2 LIMIT 1");
    bolero::check!()
        .with_type::<Vec<(u8, u8)>>()
        .for_each(|changes| {
            let mut parts: Vec<_> = words.split_inclusive(' ').collect();
            for (at, piece) in changes.iter().take(4) {
                let piece = PIECES[usize::from(*piece) % PIECES.len()];
                parts.insert(usize::from(*at) % (parts.len() + 1), piece);
            }
            let sql = parts.concat();
            let options = &ScanOptions::MYSQL;
            let Ok(shape) = shape_of(&sql, &[]) else {
                return;
            };
            let spans = shape.selected.iter().map(|one| one.span.clone());
            let spans = spans.chain([shape.from]).chain(shape.condition);
            let mut end = 0;
            for span in spans.chain([shape.order]) {
                assert!(end <= span.start && span.start < span.end, "{sql}");
                end = span.end;
                let enclosed = format!("({}) z", &sql[span]);
                let tokens = tokens(enclosed.as_bytes(), options).unwrap();
                let mut cursor = Cursor {
                    tokens: &tokens,
                    at: 0,
                    constants: Constants {
                        sql: enclosed.as_bytes(),
                        options,
                        parameters: &[],
                        values: &[],
                    },
                };
                assert!(cursor.until("z", Unsupported::Syntax).is_ok(), "{sql}");
            }
        });
}
