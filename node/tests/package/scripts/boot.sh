# shellcheck shell=bash
# systemd sees no unit but ours and empty targets, and can change nothing of the real machine.
mount -t sysfs -o ro sysfs /sys; mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount --bind -o ro /proc/sys /proc/sys
mount -t tmpfs -o mode=755 tmpfs /run; mkdir /run/dev /run/units
mount -t tmpfs -o mode=755 tmpfs /run/dev; mkdir /run/dev/shm
cp -a /dev/{null,zero,full,random,urandom,tty} /run/dev; touch /run/dev/console
mount --rbind /dev/shm /run/dev/shm; mount --move /run/dev /dev
mount -t tmpfs tmpfs /var/tmp
for name in sysinit basic idle; do printf '[Unit]\nDefaultDependencies=no\n' > /run/units/$name.target; done
ln -s /lib/systemd/system/quorumsql.service /run/units
mkdir /run/units/quorumsql.service.d
printf '[Service]\nWatchdogSec=8\n' > /run/units/quorumsql.service.d/sooner.conf
exec setpriv --bounding-set -sys_boot,-sys_module,-sys_time,-sys_rawio,-syslog env -i container=test \
    SYSTEMD_UNIT_PATH=/run/units SYSTEMD_GENERATOR_PATH=/none SYSTEMD_ENVIRONMENT_GENERATOR_PATH=/none \
    /lib/systemd/systemd --system --unit=idle.target --log-target=console
