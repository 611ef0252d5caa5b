-- step uuid
CREATE TABLE ids (id UUID);
INSERT INTO ids VALUES ('123e4567-e89b-12d3-a456-426614174000'), ('01890a5d-ac96-774b-bcce-b302099a8000');
-- step compressed
SET GLOBAL log_bin_compress = ON;
INSERT INTO notes (id, body) VALUES (9, REPEAT('a', 999));
