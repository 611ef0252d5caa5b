#!/usr/bin/env bash
# Run as postgres on __OLD_HOST__, the old primary. This file holds a password.
#
# Creates the role mover, admits it in pg_hba.conf, and publishes each database. From here on the
# slots keep WAL until 2-copy.sh has run. The clean-up takes all of it back.
# shellcheck source-path=SCRIPTDIR

OLD_ID=__OLD_ID__
PORT=__OLD_PORT__
NEW_HOST=__NEW_HOST__
EXECUTOR=__EXECUTOR__
HBA_TYPE=__HBA_TYPE__
NAMES_ARCHIVE=__NAMES_ARCHIVE__
DATABASES=(__DATABASES__)
PASSWORD=__PASSWORD__

# Each line of a list has a table without a usable key, the replica identity that the table gets,
# and the identity that the clean-up restores.
publish_databases() {
    __PUBLISH_DATABASES__
}

main() {
    local lines
    check
    lines=$(mover_lines "$NEW_HOST")
    say "Creating the role mover, and admitting it from $NEW_HOST"
    create_mover
    set_hba_lines "$lines"
    publish_databases
    say 'Done. Until the clean-up, a migration must run on both sides.'
}

check() {
    local comment database
    require_primary old
    [ "$(value "$IS_FOLLOWING")" = f ] || stop 'the cutover has happened: this side follows the new side'
    comment=$(value "$MOVER_COMMENT")
    [ -z "$comment" ] || [ "$comment" = "comment $MARK" ] ||
        stop 'a role mover exists that these scripts have not made; drop or rename it'
    # Other scripts have another password, with which the running copy could not reconnect.
    [ "$(value "SELECT count(*) FROM pg_replication_slots WHERE slot_name ^@ 'quorumsql_cutover_' AND active")" = 0 ] ||
        stop 'a copy follows this server already; go on with the scripts that made it, or clean up first'
    [ "$(value 'SHOW wal_level')" = logical ] || stop 'wal_level must be logical'
    [ "$HBA_TYPE" = host ] || [ "$(value 'SHOW ssl')" = on ] || stop 'the rows have use_ssl, but ssl is off on this server'
    [ "$(value 'SHOW archive_mode')" = off ] || $NAMES_ARCHIVE ||
        stop "this server archives its WAL, and the new side needs another archive; write the scripts again with --set archive_command=COMMAND, or with --set archive_mode=off"
    [ "$(value "SELECT count(*) FROM pg_database WHERE datname ~ '[\\n\\r]'")" = 0 ] ||
        stop 'pg_upgrade refuses a database with a line break in its name; rename the database'
    for database in "${DATABASES[@]}"; do
        sql "$database" -c '' || stop 'the databases have changed; write the scripts again'
    done
}

create_mover() {
    PASSWORD=$PASSWORD sql postgres --single-transaction -f - -v executor="$EXECUTOR" -v mark="$MARK" <<'SQL'
\getenv password PASSWORD
SET password_encryption = 'scram-sha-256';
-- A second run keeps the schema, which records the passwords' digests since the first run.
SELECT 'CREATE ROLE mover', 'DROP SCHEMA IF EXISTS quorumsql_cutover CASCADE' WHERE to_regrole('mover') IS NULL \gexec
ALTER ROLE mover LOGIN REPLICATION BYPASSRLS PASSWORD :'password';
COMMENT ON ROLE mover IS :'mark';
GRANT pg_signal_backend TO mover;
GRANT mover TO :"executor";
GRANT CONNECT ON DATABASE postgres TO mover;
GRANT SELECT ON pg_replication_origin_status TO mover;
GRANT EXECUTE ON FUNCTION pg_show_replication_origin_status() TO mover;
__LIMIT_SQL__

-- The new servers read their primary's configuration, which may be outside the data directory.
CREATE OR REPLACE FUNCTION quorumsql_cutover.configuration(OUT settings text, OUT hba text, OUT ident text)
  LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
  SELECT string_agg(format('%s = ''%s''', name,
      replace(replace(replace(setting, '\', '\\'), '''', ''''''), E'\n', '\n')), E'\n' ORDER BY name),
    pg_read_file(current_setting('hba_file')), pg_read_file(current_setting('ident_file'), 0, 1 << 24, true)
  FROM (
    SELECT DISTINCT ON (name) * FROM (
      SELECT lower(name), setting, seqno FROM pg_file_settings WHERE name IS NOT NULL
      UNION ALL
      SELECT lower(name), current_setting(name), NULL FROM pg_settings WHERE source = 'command line'
    ) AS every (name, setting, seqno) ORDER BY name, seqno DESC NULLS FIRST) AS last $$;
REVOKE ALL ON FUNCTION quorumsql_cutover.configuration FROM PUBLIC;
GRANT EXECUTE ON FUNCTION quorumsql_cutover.configuration TO mover;
SQL
}

# publish DATABASE, with the list of its keyless tables as input.
publish() {
    say "Publishing the database $1"
    record_keyless_tables "$1"
    set_identities "$1" needed
    sql "$1" >/dev/null <<'SQL'
__GRANTS_SQL__

-- A published table without a replica identity would refuse the application's UPDATE and DELETE.
DO $$
DECLARE
  keyless regclass := (
    SELECT min(c.oid) FROM pg_class AS c
    WHERE relkind = 'r' AND relpersistence = 'p' AND c.oid >= 16384 AND relreplident <> 'f'
      AND pg_get_replica_identity_index(c.oid) IS NULL
      AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e'));
BEGIN
  IF keyless IS NOT NULL THEN
    RAISE 'the table % has no key, and is newer than these scripts; write the scripts again', keyless;
  END IF;
END $$;
ALTER PUBLICATION quorumsql_cutover SET (publish = 'insert, update, delete, truncate');

-- Each slot gets a new name, so that an earlier copy cannot subscribe to it and miss changes.
SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots
WHERE database = current_database() AND slot_name ^@ 'quorumsql_cutover_' AND wal_status = 'lost';
SELECT pg_create_logical_replication_slot(
  format('quorumsql_cutover_%s_%s', oid, extract(epoch FROM now())::bigint), 'pgoutput')
FROM pg_database WHERE datname = current_database() AND NOT EXISTS (
  SELECT FROM pg_replication_slots WHERE database = datname AND slot_name ^@ 'quorumsql_cutover_');
SQL
}

# Notes the tables in the publication's comment, where the clean-up finds them on either side. A
# publication of inserts alone needs no replica identities yet.
record_keyless_tables() {
    {
        echo 'BEGIN; CREATE TEMP TABLE keyless (name text, needed text, former text); COPY keyless FROM STDIN;'
        cat
        cat <<'SQL'
\.
SELECT $$CREATE PUBLICATION quorumsql_cutover FOR ALL TABLES WITH (publish = 'insert')$$
WHERE NOT EXISTS (SELECT FROM pg_publication WHERE pubname = 'quorumsql_cutover') \gexec
SELECT format('COMMENT ON PUBLICATION quorumsql_cutover IS %L',
  (SELECT coalesce(jsonb_object_agg(name, to_jsonb(keyless) - 'name'), '{}') FROM keyless)
    || coalesce(obj_description(oid, 'pg_publication'), '{}')::jsonb)
FROM pg_publication WHERE pubname = 'quorumsql_cutover' \gexec
COMMIT;
SQL
    } | sql "$1"
}

. parts/common.sh
. parts/database.sh
. parts/admit.sh
. parts/hba.sh
. parts/identities.sh

main </dev/null
