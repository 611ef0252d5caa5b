-- Run before the file of a server. Each *.bin is the binary log that the two have given, with
-- binlog_format=ROW on MariaDB 10.11 or MySQL 9 with GTIDs. Each `-- step` begins a new log, which
-- is appended whole, without the four bytes at the beginning of a file.
CREATE DATABASE shop CHARSET utf8mb4;
USE shop;
CREATE TABLE shelves (id INT PRIMARY KEY, label TEXT);
CREATE TABLE notes (
  body TEXT, kind ENUM('a', 'b'), price DECIMAL(12, 2), seen DATETIME(3), extra JSON,
  id INT UNSIGNED PRIMARY KEY, shelf INT,
  FOREIGN KEY (shelf) REFERENCES shelves (id) ON DELETE CASCADE ON UPDATE CASCADE);
CREATE TABLE other (id INT PRIMARY KEY);
CREATE TABLE kinds (
  small MEDIUMINT, huge BIGINT UNSIGNED, filled INT(5) ZEROFILL, digits DECIMAL(20, 0),
  word VARCHAR(80), letters CHAR(70), latin VARCHAR(9) CHARSET latin1, raw BINARY(4));
-- step rows
INSERT INTO shelves VALUES (1, 'x'), (2, 'y');
INSERT INTO notes VALUES ('é', 'b', 1.5, '2026-01-02', '{"a": 1}', 1, 1), (NULL, NULL, NULL, NULL, NULL, 4294967295, NULL);
BEGIN;
INSERT INTO other VALUES (1);
SAVEPOINT here;
UPDATE notes SET id = 2 WHERE id = 1;
COMMIT;
UPDATE shelves SET label = 'notes';
DELETE FROM notes WHERE id > 2;
SET binlog_row_image = MINIMAL;
UPDATE notes SET body = 'f';
SET binlog_row_image = FULL;
ALTER TABLE other ADD notes_seen INT;
ANALYZE TABLE notes;
-- step kinds
INSERT INTO kinds VALUES (-5, 18446744073709551615, 42, -12345678901234567890, 'Çem''s ', 'ab ', 'abc', x'0a00');
-- step xa
XA START 'one';
INSERT INTO notes (id) VALUES (7);
XA END 'one';
XA PREPARE 'one';
XA COMMIT 'one';
XA START 'two';
INSERT INTO notes (id) VALUES (8);
XA END 'two';
XA COMMIT 'two' ONE PHASE;
-- step parent update
UPDATE shelves SET id = 3 WHERE id = 2;
-- step parent delete
DELETE FROM shelves WHERE id = 3;
-- step statement
SET binlog_format = STATEMENT;
UPDATE notes SET body = 'g';
-- step other statement
DELETE FROM other;
SET binlog_format = ROW;
-- step ddl
USE mysql;
/* first */ TRUNCATE `shop`.`notes`;
USE shop;
