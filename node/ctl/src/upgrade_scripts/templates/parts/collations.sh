# shellcheck shell=bash
# ---- Collations ----

# pg_upgrade keeps the indexes, but this host's libc or ICU may sort in another order. The subscriber
# would then miss rows, and skip their changes without an error.

collated() {
    cat <<'SQL'
__COLLATED_SQL__
SQL
}

# note_collations DATABASE: writes the versions that the old side's indexes are known to have into a
# file. pg_upgrade does not keep the recorded versions of predefined collations.
note_collations() {
    local oid
    oid=$(on_publisher "$1" 'SELECT oid FROM pg_database WHERE datname = current_database()')
    on_publisher "$1" "SET jit = off; SELECT jsonb_object_agg(name, actual) FROM ($(collated)) AS uses
        WHERE recorded = actual" >"collations-$oid"
}

# Also visits the databases that do not move, since CREATE DATABASE refuses an outdated template.
rebuild_indexes() {
    local databases oid name
    databases=$(value 'SELECT oid FROM pg_database WHERE datallowconn ORDER BY datname')
    for oid in $databases; do
        name=$(value "SELECT datname FROM pg_database WHERE oid = $oid")
        touch "collations-$oid"
        rebuild_database "$name" "$(cat "collations-$oid")" ||
            stop "the indexes of the database $name are not rebuilt for this host's collations. If rows do not fit, correct them on the old side and delete $WORK, or use a host with the old side's libc and ICU"
    done
}

# rebuild_database DATABASE VERSIONS: a collation without a version, such as C.UTF-8, counts as changed.
rebuild_database() {
    sql "$1" -v versions="$2" -v collated="$(collated)" <<'SQL'
SET client_min_messages = error;
SET jit = off;
CREATE TEMP TABLE changed AS SELECT DISTINCT relation, file FROM (:collated) AS uses
WHERE (actual = nullif(:'versions', '')::jsonb ->> name) IS NOT TRUE;

-- No rebuild moves a row into another partition.
SET constraint_exclusion = off;
DO $$
DECLARE
  part regclass;
  is_misplaced bool;
BEGIN
  FOR part IN SELECT DISTINCT relid FROM changed, pg_partition_tree(relation)
    WHERE file IS NULL AND pg_relation_filenode(relid) IS NOT NULL
  LOOP
    EXECUTE format('SELECT EXISTS (SELECT FROM ONLY %s WHERE NOT (%s))',
      part, coalesce(pg_get_partition_constraintdef(part), 'true')) INTO is_misplaced;
    IF is_misplaced THEN
      RAISE 'the partition % has rows that now sort outside its bounds', part;
    END IF;
  END LOOP;
END $$;

SELECT format('Rebuilding %s of the indexes in the database %s, for this host''s collations', count(file), current_database())
FROM changed HAVING count(file) > 0;
SELECT format('REINDEX INDEX %s', relation) FROM changed WHERE file IS NOT NULL \gexec
SELECT format('ALTER COLLATION %s REFRESH VERSION', oid::regcollation) FROM pg_collation
WHERE oid >= 16384 AND collversion <> pg_collation_actual_version(oid) \gexec
SELECT format('ALTER DATABASE %I REFRESH COLLATION VERSION', datname) FROM pg_database
WHERE datname = current_database() AND datcollversion <> pg_database_collation_actual_version(oid) \gexec
SQL
}
