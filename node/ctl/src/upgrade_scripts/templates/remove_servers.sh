#!/usr/bin/env bash
# The first part of the clean-up. Run where you ran `quorumsql ctl failover scripts`.
#
# Removes the side that does not serve from the domain. Name that side: "old" after the cutover,
# or "new" after going back or to give the upgrade up.
# shellcheck source-path=SCRIPTDIR

OLD_ID=__OLD_ID__
WRITER_HOSTGROUP=__WRITER_HOSTGROUP__
READER_HOSTGROUP=__READER_HOSTGROUP__
CTL=(__CTL__)
OLD_SERVERS=(__OLD_SERVERS__)
NEW_SERVERS=(__NEW_SERVERS__)

main() {
    local server rows others removed statements=''
    case $1 in
        old) removed=("${OLD_SERVERS[@]}") ;;
        new) removed=("${NEW_SERVERS[@]}") ;;
        *) stop 'name the side to remove: old or new' ;;
    esac
    require_following "$1"
    for server in "${removed[@]}"; do
        say "Removing $server"
        rows=$(is_server "$server")
        others="SELECT 1 FROM pgsql_servers WHERE $rows AND NOT $IN_DOMAIN"
        if [ "$(value "SELECT EXISTS ($others)")" = 1 ]; then
            say "note: $server keeps its rows in hostgroups outside the domain"
        else
            statements+="DELETE FROM pgsql_servers_ssl_params WHERE $rows;"
            statements+="DELETE FROM failover_servers WHERE protocol = 'pgsql' AND $rows;"
        fi
        statements+="DELETE FROM pgsql_servers WHERE $IN_DOMAIN AND $rows;"
    done
    change_servers "$statements"
    say 'Done. Now clean up on both primaries.'
}

require_following() {
    local identity writer serving
    identity=$(value "SELECT cluster_identity $DOMAIN")
    writer=$(value "SELECT writers ->> 0 $DOMAIN")
    if [ "$identity" = "$OLD_ID" ]; then
        serving=old
    elif [[ " ${NEW_SERVERS[*]} " = *" $writer "* ]]; then
        serving=new
    else
        stop "wrong cluster: no side of this upgrade serves hostgroup $WRITER_HOSTGROUP"
    fi
    [ "$serving" != "$1" ] || stop "the $1 side serves, with the primary $writer"
    [ "$(value "SELECT cutover IS NULL $DOMAIN")" = 1 ] || stop 'a cutover is under way'
}

. parts/common.sh
. parts/admin.sh

main "${1:-}" </dev/null
