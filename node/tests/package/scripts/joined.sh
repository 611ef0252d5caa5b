# shellcheck shell=bash
# What docs/start/three-nodes.md promises of a node that has joined.
prints() { "${@:2}" 2>&1 | grep -q -- "$1"; }

await prints '3 of 3 voters reachable' quorumsql ctl status
prints ' node1:6035 ' quorumsql ctl status
prints early quorumsql ctl sql -e 'SELECT username FROM runtime_mysql_users'
QUORUMSQL_ADMIN_PASSWORD=changed quorumsql ctl config history
prints QUORUMSQL_ADMIN_PASSWORD runuser -u nobody -- quorumsql ctl config history
await prints '<html' curl -sf http://127.0.0.1:6080/
curl -sf http://node1:6070/readyz

test -L /etc/systemd/system/multi-user.target.wants/quorumsql.service
[ -z "$(find /var/lib/quorumsql ! -user quorumsql)" ]

: A member of a cluster keeps its address and its bootstrap file.
sed -i /advertise/d /etc/quorumsql/quorumsql.toml
prints 'already belongs' quorumsql init --advertise other
if grep other /etc/quorumsql/quorumsql.toml; then false; fi
