# shellcheck shell=bash
# The life of the service, beside a running systemd.
show() { systemctl show --value --property "$1" quorumsql; }
is() { [ "$(show "$1")" = "$2" ]; }
has_changed() { ! is "$@"; }
admin() { mariadb -h 127.0.0.1 -P 6032 -uadmin -p"$(cat /var/lib/quorumsql/admin-password)" -Ne "$1"; }
has_logged() { journalctl --unit quorumsql | grep -q "$1"; }
ready() { curl -sf http://127.0.0.1:6070/readyz; }

trap 'journalctl -n 60' EXIT
await systemctl is-active systemd-journald

: The service serves a file, which root finds without a password.
echo "pgsql_users: [{username: app, password: '\${APP_PASSWORD}'}]" >/etc/quorumsql/pool.yaml
install -m 600 /dev/stdin /etc/default/quorumsql <<END
RUN_ARGS=/etc/quorumsql/pool.yaml
APP_PASSWORD=secret
QUORUMSQL_DRAIN__INITIAL_WAIT=0s
END
systemctl start quorumsql
echo 'pgsql_variables: {max_connections: 900}' >>/etc/quorumsql/pool.yaml
quorumsql ctl status >printed
grep '^drift' printed
systemctl reload quorumsql
await quorumsql ctl config diff --to file --exit-code
systemctl stop quorumsql
rm /etc/default/quorumsql
find /var/lib/quorumsql -mindepth 1 -delete

: An empty data directory is not tried again.
cat >/etc/quorumsql/quorumsql.toml <<END
node = { programs_dir = "/usr/bin", threads = 2 }
drain = { initial_wait = "0s", idle_spread = "0s" }
END
if systemctl start quorumsql; then false; fi
is ActiveState failed
is ExecMainStatus 78
await has_logged 'data directory is empty'

: The start returns when the node is ready.
(umask 077; echo for-root-only >password)
quorumsql init --advertise localhost --admin-password-file password
systemctl start quorumsql
ready
is StatusText 'in service'
grep -P 'Seccomp:\t2' "/proc/$(show MainPID)/status"
show SystemCallFilter | grep -o io_uring_setup
systemctl reload quorumsql

: Child processes and the profiler work.
admin "INSERT INTO scheduler (active, interval_ms, filename, arg1) VALUES (1, 1000, '/usr/bin/touch', '/var/lib/quorumsql/job');
    LOAD SCHEDULER TO RUNTIME; SET admin-stats_credentials = 'watch:watch'; LOAD ADMIN VARIABLES TO RUNTIME;
    SET mcp-enabled = true; LOAD MCP VARIABLES TO RUNTIME; PROXYSQL MEMPROFILE START"
mariadb -h 127.0.0.1 -P 6032 -uwatch -pwatch -e 'SELECT count(*) FROM stats_mysql_global'
await test -e /var/lib/quorumsql/job
await curl -sk -o /dev/null -m 5 https://127.0.0.1:6071/
if [ -n "${QUORUMSQL_LONG:-}" ]; then admin 'PROXYSQL COREDUMP'; fi

: An upgrade restarts nothing.
old=$(show MainPID)
install_package >upgrade
grep 'not restarted' upgrade
is MainPID "$old"
readlink "/proc/$old/exe" | grep deleted
ready

: A restart hands the service and its watchdog to the new binary.
admin 'PROXYSQL RESTART'
await test ! -e "/proc/$old"
[ "$(readlink "/proc/$(show MainPID)/exe")" = /usr/bin/quorumsql ]
await has_changed WatchdogTimestampMonotonic "$(show WatchdogTimestampMonotonic)"
is NRestarts 0
quorumsql ctl config history
is ActiveState active
ready

: The watchdog replaces a node that hangs.
kill -STOP "$(show MainPID)"
await is NRestarts 1
await is ActiveState active
await has_logged 'Watchdog timeout'
ready

: A node that is told to stop stays down.
admin 'PROXYSQL SHUTDOWN'
await is ActiveState inactive
is Result success

if [ -n "${QUORUMSQL_LONG:-}" ]; then
    : A drain may take longer than the unit says.
    printf '[Service]\nTimeoutStopSec=5\nEnvironment=QUORUMSQL_DRAIN__INITIAL_WAIT=10s\n' >/run/units/quorumsql.service.d/drain.conf
    systemctl daemon-reload
    systemctl start quorumsql
    systemctl stop quorumsql
    is Result success
fi

: A removal stops the node and keeps its data.
systemctl start quorumsql
pid=$(show MainPID)
dpkg --no-triggers --purge quorumsql >removal
grep '/var/lib/quorumsql is kept' removal
[ ! -e "/proc/$pid" ]
[ ! -e /usr/bin/quorumsql ]
install_package
is ActiveState inactive
systemctl start quorumsql
[ "$(admin 'SELECT count(*) FROM runtime_scheduler')" = 1 ]
