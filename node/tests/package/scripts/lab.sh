# shellcheck shell=bash
# What docs/start/containers.md promises of the lab.
my() { mariadb -h haproxy -P 6033 -uapp -papp -Ne "$1"; }
pg() { PGPASSWORD=app psql -h haproxy -p 6133 -U app -Atc "$1"; }
admin() { mariadb -h haproxy -P 6032 -ulab -plab -Ne "$1"; }
prints() { "${@:2}" | grep -q "$1"; }

# Writes reach the primaries, and reads find them on the replicas.
await my 'CREATE TABLE IF NOT EXISTS t (id INT)'
await prints '^2$' my 'SELECT @@server_id + count(*) FROM t'
await pg 'CREATE TABLE IF NOT EXISTS t (id INT)'
await prints "^0|$(getent hosts postgres2 | cut -d' ' -f1)$" pg 'SELECT count(*), inet_server_addr() FROM t'

await prints '<html' curl -sf http://haproxy:6080/
await prints '"3"]' curl -sf 'http://prometheus:9090/api/v1/query?query=sum(up)'
prints alerting curl -sf http://prometheus:9090/api/v1/rules

curl -sf -d '{"enabled": false}' http://toxiproxy:8474/proxies/mariadb2
await prints SHUNNED admin 'SELECT status FROM runtime_mysql_servers WHERE port = 13307'
