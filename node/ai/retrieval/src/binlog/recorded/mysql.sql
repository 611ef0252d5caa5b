-- step tagged
SET gtid_next = 'AUTOMATIC:batch';
INSERT INTO notes (id, extra) VALUES (5, JSON_OBJECT('a', 1, 'b', REPEAT('b', 99)));
SET gtid_next = 'AUTOMATIC', binlog_row_value_options = PARTIAL_JSON;
UPDATE notes SET extra = JSON_SET(extra, '$.a', 2), id = 6;
-- step compressed
SET binlog_transaction_compression = ON;
INSERT INTO notes (id, body) VALUES (9, REPEAT('a', 999));
