-- An index that the new side searches in another order, as after a new release of ICU. On the old side,
-- und-x-icu is made to sort by code point. pg_upgrade takes that collation from the new initdb.
DROP COLLATION IF EXISTS "und-x-icu";
ALTER COLLATION "C.utf8" RENAME TO "und-x-icu";
CREATE TABLE tags (name text COLLATE "und-x-icu" PRIMARY KEY, code text COLLATE "C" UNIQUE, uses int DEFAULT 0);
INSERT INTO tags SELECT letter || n FROM unnest('{a,B,c,D}'::text[]) AS letter, generate_series(1, 100) AS n;
DO $$ BEGIN
  EXECUTE format('ALTER TABLE tags OWNER TO %s', datdba::regrole) FROM pg_database WHERE datname = current_database();
END $$;
