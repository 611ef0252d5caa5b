# shellcheck shell=bash disable=SC2034,SC2119,SC2120 # The products' scripts use the variables and options.
# A database host: the part of systemd, and the rejoin service. The product's script adds the rest.

etc=/run/host/etc data=/run/host/data tablespace=/run/host/tablespace
backups=/run/site/backups log=/run/site/logs/$HOSTNAME.log service_log=/run/site/logs/$HOSTNAME-service.log

as_owner() { setpriv --reuid daemon --regid daemon --clear-groups "$@"; }

address_of() { awk -v name="$1" '$2 == name { print $1 }' /etc/hosts; }

retry() { until "$@"; do sleep 0.2; done; }

# prepare_host: the certificate is in place.
prepare_host() {
    touch "$log"
    configure
    store_password executor
    chmod 600 $etc/key.pem
    chown -R daemon: /run/host
    wipe
}

server_processes() {
    local process
    for process in /proc/[0-9]*; do
        if [ "$process/cwd" -ef $data ]; then echo "${process#/proc/}"; fi
    done
}

is_down() { [ -z "$(server_processes)" ]; }

signal() { server_processes | xargs -r kill -s "$1" 2>/dev/null || true; }

crash() { until is_down; do signal STOP && signal KILL; done; }

wipe() {
    crash
    rm -rf $data $tablespace /run/host/wal
    install -d -m 700 -o daemon -g daemon $data $tablespace
}

# launch [OPTION...]: starts the server, and waits for it.
launch() {
    run_server "$@" </dev/null &>>"$log" 9>&- &
    until has_started &>/dev/null; do
        kill -0 $! 2>/dev/null || { tail -n 8 "$log" >&2 && return 1; }
        sleep 0.2
    done
}

# As `systemctl start`, with the unit quorumsql-before-start@.
start() {
    exec 9>/run/host/start.lock
    flock 9
    is_down || return 0
    quorumsql rejoin-service --config $etc/rejoin.toml --before-start &>>"$service_log" 9>&- || true
    launch
}

restart() {
    stop
    start
}

run_service() {
    [ -e $etc/is-set-up ] || write_service_file
    exec quorumsql rejoin-service --config $etc/rejoin.toml
}

# Leaves the database's programs and its configuration.
become_new_host() {
    wipe
    rm -rf $data /run/host/rejoin $etc/rejoin.*
}

# set_up_service COMMAND: runs what `ctl setup` has printed, with the options for this layout.
set_up_service() {
    eval "$1 $(setup_options)" --password-file $etc/cluster-password --config $etc/rejoin.toml --state-dir /run/host/rejoin \
        "--start '/run/site/scripts/shell start' --stop '/run/site/scripts/shell ${service_stop:?}'"
    touch $etc/is-set-up
}

forget_setup() { rm $etc/is-set-up; }

write_service_file() {
    echo rejoin >$etc/cluster-password
    cat >$etc/rejoin.toml <<FILE
server = "$HOSTNAME:${port:?}"
data_dir = "$data"
state_dir = "/run/host/rejoin"
start = ["/run/site/scripts/shell", "start"]
stop = ["/run/site/scripts/shell", "${service_stop:?}"]
[cluster]
nodes = ["node1:6034", "node2:6034", "node3:6034"]
user = "rejoin"
password_file = "$etc/cluster-password"
$(service_section)
[rebuild]
$(rebuild_keys)
$(cat $etc/rebuild.toml 2>/dev/null)
FILE
}

break_archive() { touch /run/site/archive-is-down; }

mend_archive() { rm /run/site/archive-is-down; }

# The keys of the section [rebuild]: always, and for a restore from the backup.
rebuild_keys() { :; }

restore_keys() { :; }

old_data() { find /run/host -ignore_readdir_race -maxdepth 2 -name '*.quorumsql-old-*'; }

has_no_old_data() { [ -z "$(old_data)" ]; }

remove_old_data() { old_data | xargs rm -r; }

# Fails unless the old data has what `diverge` has written.
delete_old_data() {
    grep -rq only_on_this_host "$data".quorumsql-old-*
    remove_old_data
}

# Makes the data directory a mount point with room for only one copy.
mount_small_disk() {
    stop
    mv $data $data.moved
    mkdir $data
    mount -t tmpfs -o "size=$(($(du -sm $data.moved | cut -f 1) + ${free_mib:-80}))m" disk $data
    cp -aT $data.moved $data
    rm -r $data.moved
    mkdir -m 700 $data/lost+found
    launch
}

# leave_room MIB
leave_room() { until mount -o "remount,size=$(($(df -m --output=used $data | tail -n 1) + $1))m" $data; do :; done; }

unmount_small_disk() {
    stop
    rmdir $data/lost+found
    cp -a $data $data.moved
    umount -l $data
    mv -T $data.moved $data
    launch
}

crash_with_extra_commit() {
    timeout 1 shell query "INSERT INTO bulk (filler) VALUES ('never acknowledged')" || true
    crash
}

# for_tenants COUNT TEXT: prints the text for each tenant, whose name replaces the @.
for_tenants() {
    local number
    for ((number = 0; number < $1; number++)); do echo "${2//@/tenant$number}"; done
}
