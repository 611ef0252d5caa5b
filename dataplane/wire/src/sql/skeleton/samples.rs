//! Makes pairs of texts that differ in literals, comments and the lengths of lists.

use quorumsql_basics::random::SeededRandom;

use crate::sql::{Dialect, Encoding, ScanOptions};

const STARTS: &[u8] =
    b"SELECT |SELECT |INSERT INTO t VALUES |INSERT INTO t VALUES (|UPDATE t SET |\
    DELETE FROM t |BEGIN |COMMIT |COPY (|COPY (INSERT |COPY (DO |SELECT FOUND_ROWS() |EXPLAIN ||(";

/// The parts that both texts of a pair have.
const SHARED: &[u8] = b" | | |,|,|, |(|(|)|)|\n|\r|=|-|+|*|/|.|;|:|::|::n|::n(|?|...|E|e|N|U&|x|t1|\
    `q`|\"q\"|`a 1-b`|\"a 1-b\"|`|\"|'|\\|$1|$|$$|@|#|%|ARRAY[|[|]|true|null| UESCAPE | LIMIT |\
    \x20OFFSET | FROM | FOR UPDATE| INTO | TO | AS |SELECT |SET |nextval|distance|last_insert_id|\
    current_setting| execute immediate | prepare |<->|<#>|vector|/*|*/|/*!|--|\xc3\xa4|\x95\\|\xa0|\
    \x01|\x05|\0|\x0b| a_name_of_more_than_1_block_of_32_bytes_in_all |\
    `t`.`column_1`, `t`.`column_2`, `t`.`column_3|\"t\".\"column_1\", \"t\".\"column_2\", \"t\".\"c";

const NUMBERS: &[u8] = b"1|0|22|12345678|123456789012345678901|3.25|1e5|2.5E-3|0x1e|0x1F";
const STRINGS: &[u8] = b"''|'x'|'it''s'|'a\\'b'|'\\\\'|'\\'|'\\n'|'\x95\\'|'\x95\\\\'|'\x95\\''|\
    '[1,2]'|' [ -1]'|'[a'|'kill 1'|'pg_temp'|'in_hot_standby'|'/* \" ` # @x ; -- \0\x01 */ 1, ) \xa0'";
const BLOCK_COMMENTS: &[u8] = b"/**/|/* 1 */|/* ' */|/* \" ` */|/*/ */|/* /* */|/* /* */ */|\
    /*! FOR UPDATE */|/*M! 1 */|/*+ SET_VAR(a) */|/*+ a */|/* \x01\x95\\ */";
const HINTS: &[u8] = b"/*id='1'*/|/* ID = '22' */|/*hostgroup=1*/|/* Hostgroup = 1 */|\
    /*hostgroup=2*/|/*hostgroup=x*/|/*hostgroup=1\xa0*/|/*id=\xff*/|/*id=1;mirror=1*/|/*id=2;mirror=2*/";
const LINE_COMMENTS: &[u8] = b"-- a\n|-- 1\n|-- 1)]\n|--\n|--1\n|-- '\n|# '\n|-- a\r'\n|-- \0\n|\
    -- a\r\n|--\xa0\n|-- /*\n|--";
const VALUES: [&[u8]; 8] = [
    b"1|234567890",
    b"1|2|3|4.5",
    b"'a'|''|'longer than sixteen bytes, (1)'",
    b"'[1]'",
    b"-1|-2.5",
    b"NULL",
    NUMBERS,
    STRINGS,
];

/// Chooses options and the parts of statements. The seed decides every choice.
#[derive(Clone)]
pub(in crate::sql) struct Choices(SeededRandom);

impl Choices {
    pub(in crate::sql) fn new(seed: u64) -> Self {
        Self(SeededRandom::stream(seed, &[]))
    }

    pub(in crate::sql) fn below(&mut self, count: usize) -> usize {
        self.0.below(count)
    }

    pub(in crate::sql) fn among(&mut self, parts: &'static [u8]) -> &'static [u8] {
        let parts = || parts.split(|byte| *byte == b'|');
        parts().nth(self.below(parts().count())).unwrap_or_default()
    }

    /// The options that all sessions share.
    pub(in crate::sql) fn options(&mut self) -> ScanOptions {
        ScanOptions {
            lowercase: self.below(4) == 0,
            replace_null: self.below(4) == 0,
            no_digits: self.below(4) == 0,
            keep_comment: self.below(4) == 0,
            grouping_limit: self.below(4),
            groups_grouping_limit: self.below(4),
            max_query_length: [self.below(60), self.below(400), 65_000, 65_000][self.below(4)],
            ..ScanOptions::MYSQL
        }
    }

    pub(in crate::sql) fn session(
        &mut self,
        dialect: Dialect,
        mut options: ScanOptions,
    ) -> (ScanOptions, Encoding) {
        use Encoding::{Big5, Blank, Gb18030, Gbk, Johab, Plain, Sjis};
        (options.backslash_escapes, options.ansi_quotes) = (self.below(2) == 0, self.below(2) == 0);
        let encodings = match dialect {
            Dialect::Mysql => [Plain, Sjis, Big5, Gbk, Gb18030, Blank(0xa0), Blank(0xff)],
            Dialect::Pgsql => [Plain, Sjis, Big5, Gbk, Gb18030, Johab, Plain],
        };
        (options, encodings[self.below(encodings.len())])
    }

    /// A text whose form `self` chooses, and whose contents `data` chooses.
    pub(super) fn text(mut self, data: &mut Self) -> Vec<u8> {
        let mut text = self.among(STARTS).to_vec();
        for _ in 0..=self.below(9) {
            let part = match self.below(20) {
                0..3 => data.among(NUMBERS),
                3..5 => data.among(STRINGS),
                5..7 => data.among([BLOCK_COMMENTS, HINTS, LINE_COMMENTS][self.below(3)]),
                7..9 => &self.rows(data),
                _ => self.among(SHARED),
            };
            text.extend_from_slice(part);
        }
        text
    }

    fn rows(&mut self, data: &mut Self) -> Vec<u8> {
        let comma = self.among(b",|, |,\n");
        let between = self.among(b",|, |,\n");
        let first = self.below(VALUES.len()) / (1 + self.below(2));
        let kinds = 1 + self.below(2);
        let (rows, columns) = match self.below(3) {
            0 => (1 + data.below(14), 1 + self.below(6)),
            _ => (1, 1 + data.below(16)),
        };
        let mut row = || {
            let value = |column| data.among(VALUES[(first + column % kinds) % VALUES.len()]);
            let values: Vec<_> = (0..columns).map(value).collect();
            [b"(", &values.join(comma)[..], b")"].concat()
        };
        let mut text = (0..rows).map(|_| row()).collect::<Vec<_>>().join(between);
        // The last row may stay open.
        text.truncate(text.len() - self.below(2));
        text
    }
}
