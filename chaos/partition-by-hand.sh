# shellcheck shell=bash
# Partitions a cluster step by step. Paste the steps into one bash, as root in the root of the repository,
# with quorumsql on the PATH and after: eval "$(./deploy/test env)". tests/scenarios.rs does the same.
# The nodes take the standard ports of 127.0.0.x, so stop a running demo first.

# A member has one address for all others. To tell the links apart, members advertise names, and each gets
# its own /etc/hosts: for node 1, node2 is 127.0.0.12, where a proxy leads on to 127.0.0.2.
LAB=$(mktemp -d)
retry() { until "$@"; do sleep 0.5; done; }
toxi() { curl -sSf -o /dev/null -d "$2" "http://127.0.0.1:8474/$1"; }

"$QUORUMSQL_TOXIPROXY" -host 127.0.0.1 >"$LAB/toxiproxy.log" 2>&1 &
TOXIPROXY=$!
for link in 12 13 21 23 31 32; do
  from=${link:0:1} to=${link:1}
  retry toxi proxies '{"name": "'$link'", "listen": "127.0.0.'$link':6035", "upstream": "127.0.0.'"$to"':6035"}'
  echo "127.0.0.$link node$to" >>"$LAB/hosts$from"
done

# Start three nodes. `on N …` runs `quorumsql …` as node N.
on() {
  # shellcheck disable=SC2016 # the inner shell expands them
  QUORUMSQL_NODE__DATA_DIR=$LAB/node$1 QUORUMSQL_CLUSTER__ADVERTISE=node$1:6035 \
    unshare --mount sh -c 'mount --bind "$0" /etc/hosts && exec quorumsql "$@"' \
    "$LAB/hosts$1" "${@:2}" --config "deploy/three-nodes/node$1.toml"
}
start() { on "$1" run --pid-file "$LAB/pid$1" >"$LAB/log$1" 2>&1 & }
sql() { mariadb --comments -h "127.0.0.$1" -P 6032 -uadmin -p"$(cat "$LAB/node1/admin-password")" -t -e "$2"; }
status() { grpcurl -plaintext "127.0.0.$1:6034" quorumsql.admin.v1.ClusterAdmin/Status; }

on 1 init >/dev/null
start 1
for n in 2 3; do
  retry on $n join --peer node1:6035 --token "$(retry on 1 token create --role voter)"
  start $n
done
for n in 1 2 3; do until status $n | grep '"reachable": 3'; do sleep 0.5; done; done
sql 1 'SELECT name, role, term, raft_addr FROM stats_cluster_nodes'

# Slow down the way from node 1, which leads, to node 3. Writes do not wait, because nodes 1 and 2 are a majority.
toxi proxies/13/toxics '{"type": "latency", "stream": "upstream", "attributes": {"latency": 60, "jitter": 20}}'
retry sql 1 "REPLACE INTO mysql_query_rules (rule_id, comment) VALUES (1, 'with a slow link')"
sql 1 'SELECT name, applied_index, lag_entries, contact_ms FROM stats_cluster_nodes'
toxi reset '{}'

# Cut node 1 off; a timeout of 0 swallows all data. Node 1 refuses changes, but still answers reads.
# The others elect a leader and go on.
for link in 12 13 21 31; do toxi proxies/$link/toxics '{"type": "timeout", "stream": "upstream", "attributes": {"timeout": 0}}'; done
until status 1 | grep 'readOnlyReason.*no quorum'; do sleep 0.5; done
sql 1 'DELETE FROM mysql_query_rules' || echo 'refused, as it should be'
retry sql 2 "REPLACE INTO mysql_query_rules (rule_id, comment) VALUES (2, 'without node 1'); LOAD MYSQL QUERY RULES TO RUNTIME"
sql 2 'SELECT name, role, term, lag_entries, contact_ms FROM stats_cluster_nodes'
sql 1 'SELECT rule_id, comment FROM mysql_query_rules; SHOW WARNINGS'

# Heal. Node 1 catches up, and all nodes show the same hash.
toxi reset '{}'
retry sql 1 '/* linearizable */ SELECT rule_id, comment FROM mysql_query_rules'
sql 1 "SELECT node_id, log_index, hash FROM stats_cluster_config WHERE module = 'mysql_query_rules' AND layer = 'memory'"
grep 'leader changed' "$LAB/log1"

# Clean up.
kill -9 $TOXIPROXY "$(cat "$LAB/pid1")" "$(cat "$LAB/pid2")" "$(cat "$LAB/pid3")"
wait
rm -r "$LAB"
