#!/usr/bin/env bash
# Run as postgres on __HOST__, a new standby.
#
# Copies the new primary, and starts the copy as its standby. The standby logs in as the executor,
# whose password must be in ~/.pgpass.
# shellcheck source-path=SCRIPTDIR

OLD_ID=__OLD_ID__
PRIMARY_HOST=__NEW_HOST__
PRIMARY_PORT=__NEW_PORT__
HOST=__HOST__
PORT=__PORT__
NEW_BIN=__NEW_BIN__
DATA=__DATA__
EXECUTOR=__EXECUTOR__
CONNECTION_OPTIONS=__REPLICATION_OPTIONS__

main() {
    # pg_basebackup would write this password into primary_conninfo.
    unset PGPASSWORD
    check
    if ! is_built; then
        begin_work
        copy_primary
        end_work
    fi
    start_server
    within 60 is_streaming || stop "the standby does not stream; see $LOG"
    say "Done. $HOST:$PORT is a standby of $PRIMARY_HOST:$PRIMARY_PORT."
}

# on_server HOST PORT STATEMENT
on_server() { psql -XqAtw -d "$CONNECTION_OPTIONS dbname=postgres host=$1 port=$2" -U "$EXECUTOR" -c "$3"; }

on_primary() { on_server "$PRIMARY_HOST" "$PRIMARY_PORT" "$1"; }

is_streaming() { [ "$(on_server "$HOST" "$PORT" 'SELECT status FROM pg_stat_wal_receiver')" = streaming ]; }

check() {
    local found
    require_new_host
    found=$(on_primary "$IDENTIFIER") ||
        stop "$EXECUTOR cannot log in to $PRIMARY_HOST:$PRIMARY_PORT; it needs its password in ~/.pgpass here, and a line in pg_hba.conf there"
    if [ "$found" = "$OLD_ID" ] || [ "$(on_primary "$MOVER_COMMENT")" != "comment $MARK" ]; then
        stop "wrong server: $PRIMARY_HOST:$PRIMARY_PORT is not the new side of this upgrade"
    fi
    if is_built && ! pg_controldata "$DATA" | grep "^Database system identifier: *$found\$" >/dev/null; then
        stop "$DATA is a standby of an earlier copy; stop that server, and move the directory away"
    fi
}

copy_primary() {
    local addresses
    say "Copying $PRIMARY_HOST:$PRIMARY_PORT"
    rm -rf data
    # pg_basebackup would write these variables into primary_conninfo.
    logged env -u PGCLIENTENCODING -u PGCONNECT_TIMEOUT pg_basebackup -w -U "$EXECUTOR" \
        -d "$CONNECTION_OPTIONS host=$PRIMARY_HOST port=$PRIMARY_PORT" -D data --checkpoint=fast --write-recovery-conf
    if [ ! -e data/postgresql.conf ]; then read_configuration; fi
    addresses=$(postgres -D data -C listen_addresses)
    {
        echo "$BUILT"
        echo "port = $PORT"
        listen_setting "$addresses"
    } >>data/postgresql.conf
    sed -i "/$HBA_MARK\$/d" data/pg_hba.conf
}

# A base backup lacks the files outside the data directory, where Debian keeps the configuration.
read_configuration() {
    local own='data_directory|(config|hba|ident|external_pid)_file|cluster_name|port|primary_[a-z_]*|synchronous_standby_names'
    on_primary 'SELECT settings FROM quorumsql_cutover.configuration()' | grep -Ev "^($own) " >data/postgresql.conf
    on_primary 'SELECT hba FROM quorumsql_cutover.configuration()' >data/pg_hba.conf
    on_primary 'SELECT ident FROM quorumsql_cutover.configuration()' >data/pg_ident.conf
}

. parts/common.sh
. parts/database.sh
. parts/new_server.sh
. parts/debian.sh

main </dev/null
