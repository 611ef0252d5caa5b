# shellcheck shell=bash
# The host of a quorumsql node.

config=/run/host/etc/quorumsql.toml

configure() {
    cat >$config <<FILE
[node]
name = "$HOSTNAME"
data_dir = "/run/host/data"
threads = 1
[listen]
admin_mysql = "0.0.0.0:6032"
grpc = "0.0.0.0:6034"
peer = "0.0.0.0:6035"
allow_insecure = true
[cluster]
advertise = "$HOSTNAME:6035"
FILE
}

init() {
    configure
    echo admin >/run/host/etc/password
    quorumsql init --config $config --admin-password-file /run/host/etc/password
}

token() { quorumsql token create --config $config --role voter; }

# join PEER
join() {
    configure
    quorumsql join --config $config --peer "$1:6035" --token "$(on "$1" token)"
}

run() {
    echo $$ >/run/host/node.pid
    LD_PRELOAD=/run/site/scripts/pauses.so exec quorumsql run --config $config
}

# pause disk|names
pause() { touch "/run/host/paused-$1"; }

resume() { rm "/run/host/paused-$1"; }

# copy_machine DIRECTORY: as a snapshot of the running machine's disk.
copy_machine() {
    rm -rf "$1/data"
    mkdir -p "$1"
    kill -STOP "$(</run/host/node.pid)"
    cp -a /run/host/{data,etc} "$1"
    kill -CONT "$(</run/host/node.pid)"
}

revert() {
    rm -r /run/host/data
    mv /run/host/snapshot/data /run/host
}

# restore NODE: makes this host a new cluster, from a backup of that node's.
restore() {
    on "$1" ctl backup create /run/site/backups/cluster
    rm -rf /run/host/data
    configure
    quorumsql restore --config $config /run/site/backups/cluster
}

ctl() { quorumsql ctl --config $config "$@"; }

# setup OPTION...: prints JSON, also if a check fails.
setup() {
    QUORUMSQL_APP_PASSWORD=demo QUORUMSQL_MONITOR_PASSWORD=monitor QUORUMSQL_EXECUTOR_PASSWORD=executor \
        ctl setup --user demo --database demo -o json "$@" | tee -a /run/site/logs/setup.log || [ $? = 8 ]
}
