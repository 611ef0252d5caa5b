# shellcheck shell=bash
# ---- Helpers on the new hosts ----

# A server is built in WORK, and moves to DATA when it is complete. Only WORK is ever deleted.
DATA=$(realpath -m "$DATA")
WORK=$DATA.quorumsql-work
LOG=$DATA.log
PATH=$NEW_BIN:$PATH
# The line in postgresql.conf by which a second run knows the server that the first run has built.
BUILT="# $MARK, server $HOST:$PORT"

major_version() { "$1/postgres" --version | sed -E 's/^[^0-9]*([0-9]+).*/\1/'; }

is_built() {
    local file=$DATA/postgresql.conf
    if [ ! -e "$file" ] && is_debian; then file=$CLUSTERS/$NEW_VERSION/$CLUSTER/postgresql.conf; fi
    [ -f "$DATA/PG_VERSION" ] && [ -f "$file" ] && [ "$(grep '^# quorumsql: ' "$file" | tail -n 1)" = "$BUILT" ]
}

require_new_host() {
    local found address
    [ "$(id -u)" != 0 ] || stop 'work as the account that runs PostgreSQL, not as root'
    [ -x "$NEW_BIN/postgres" ] || stop "$NEW_BIN has no PostgreSQL; install it, or correct NEW_BIN in this script"
    NEW_VERSION=$(major_version "$NEW_BIN")
    if is_debian; then LOG=/var/log/postgresql/postgresql-$NEW_VERSION-$CLUSTER.log; fi
    found=$(addresses "$HOST") || stop "the name $HOST has no address on this host"
    if [ -n "${ANY_HOST:-}" ] || ! command -v ip >/dev/null; then return; fi
    for address in $found; do
        if [[ $(ip route get "${address%/*}" 2>/dev/null) = local* ]]; then return; fi
    done
    stop "wrong host: this one has no address of $HOST; behind NAT, set ANY_HOST=1"
}

# Stops unless DATA and the port are free, and enters WORK.
begin_work() {
    if is_debian; then require_no_other_cluster; fi
    [ ! -e "$DATA" ] || [ -z "$(ls -A "$DATA")" ] ||
        stop "$DATA is not empty, and this script has not made it; move it away, or correct DATA in this script"
    if (: <>"/dev/tcp/$HOST/$PORT") 2>/dev/null; then stop "another server listens on $HOST:$PORT"; fi
    mkdir -p "$WORK" || stop "this account must be able to write to the directory that holds $DATA"
    [ ! -e "$DATA" ] || [ "$(stat -c %d "$DATA")" = "$(stat -c %d "$WORK")" ] ||
        stop "$DATA is a mount point; name a directory within it"
    exec 9<"$WORK"
    flock -n 9 || stop "an earlier run, or a server that it has started, still works in $WORK"
    cd "$WORK" || exit
}

end_work() {
    sync "$WORK"/data/*.conf
    mv -T "$WORK/data" "$DATA"
    cd ~ || exit
    rm -rf "$WORK"
    exec 9<&-
}

# logged COMMAND...: shows the command's output only if it fails.
logged() {
    "$@" >"$WORK/output" 2>&1 && return
    tail -n 30 "$WORK/output" >&2
    return 1
}

# listen_setting ADDRESSES: prints listen_addresses for this host, given those of another server.
listen_setting() {
    local address list=$HOST
    for address in ${1//[,*]/ }; do
        case $address in
            0.0.0.0 | ::) list='' ;;
            localhost | 127.0.0.1 | ::1) if [ -n "$list" ] && [ "$address" != "$HOST" ]; then list+=,$address; fi ;;
        esac
    done
    if [[ $1 = *'*'* || -z $list ]]; then list=$1; fi
    echo "listen_addresses = '$list'"
}

start_server() {
    if pg_ctl -D "$DATA" status >/dev/null; then return; fi
    if is_debian; then
        start_cluster
        return
    fi
    say "Starting the server in $DATA, with the log $LOG"
    pg_ctl -D "$DATA" -l "$LOG" -s -t 600 start && return
    tail -n 10 "$LOG" >&2
    stop "the server does not start; correct its configuration in $DATA"
}
