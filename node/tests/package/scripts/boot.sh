# shellcheck shell=bash
# Becomes systemd. It sees no unit but ours, the journal and empty targets, and can change nothing of the real machine.
mount -t sysfs -o ro sysfs /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount --bind -o ro /proc/sys /proc/sys
for directory in /run /tmp /var/tmp /var/log; do mount -t tmpfs tmpfs $directory; done
chmod 755 /run /var/log

mkdir /run/dev
mount -t tmpfs -o mode=755 tmpfs /run/dev
cp -a /dev/{null,zero,full,random,urandom,tty} /run/dev
mkdir /run/dev/{pts,shm}
mount -t devpts -o newinstance devpts /run/dev/pts
mount -t tmpfs tmpfs /run/dev/shm
ln -s pts/ptmx /run/dev/ptmx
mount --move /run/dev /dev
# These mounts have hidden the directory in which the test's shells begin.
mkdir -p "$PWD"

mkdir -p /run/units/quorumsql.service.d
for name in sysinit basic; do printf '[Unit]\nDefaultDependencies=no\n' >/run/units/$name.target; done
ln -s /lib/systemd/system/{quorumsql.service,systemd-journald.{service,socket}} /run/units
printf '[Service]\nWatchdogSec=%s\n' "$([ -n "${QUORUMSQL_LONG:-}" ] && echo 30 || echo 8)" >/run/units/quorumsql.service.d/sooner.conf

exec setpriv --bounding-set -sys_boot,-sys_module,-sys_time,-sys_rawio,-syslog,-audit_control env -i container=test \
    SYSTEMD_UNIT_PATH=/run/units SYSTEMD_GENERATOR_PATH=/none SYSTEMD_ENVIRONMENT_GENERATOR_PATH=/none \
    /lib/systemd/systemd --system --unit=systemd-journald.service --log-target=journal
