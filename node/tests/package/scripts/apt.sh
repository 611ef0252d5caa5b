# shellcheck shell=bash
# The real apt and dpkg, with an archive of made-up packages that have the relations of real ones.
# Only for a machine of overlays.sh.
[ -d /run/layers ] || exit

# offer NAME VERSION [FIELD]: builds the folder NAME into the archive.
offer() {
    mkdir -p "$1/DEBIAN" "$1/usr/share/$1" archive
    echo "$2" >"$1/usr/share/$1/version"
    printf '%s\n' "Package: $1" "Version: $2" 'Architecture: all' 'Maintainer: none' 'Description: none' "${@:3}" >"$1/DEBIAN/control"
    dpkg-deb --build "$1" "archive/$1.deb"
    { cat "$1/DEBIAN/control" && stat -c $'Size: %s\nFilename: ./'"$1.deb" "archive/$1.deb" &&
        echo "SHA256: $(sha256sum <"archive/$1.deb" | cut -c-64)" && echo; } >"archive/$1.entry"
}
# shellcheck disable=SC2016 # The inner shell expands it.
ours=(bash -c '. deploy/testing/install.sh && "$@"' -)
is_refused() { if "${ours[@]}" packages "$1" 2>refusal; then false; else grep "$2" refusal; fi; }
enabled() { find /etc/systemd/system /etc/rc?.d -name 'made-up.service' -o -name 'S*made-up'; }

mkdir -p made-up/{DEBIAN,etc/init.d,usr/lib/systemd/system}
printf '%s\n' '[Service]' ExecStart=/bin/true '[Install]' WantedBy=multi-user.target >made-up/usr/lib/systemd/system/made-up.service
printf '%s\n' '#!/bin/sh' '### BEGIN INIT INFO' '# Default-Start: 2 3 4 5' '# Default-Stop: 0' '### END INIT INFO' 'touch /run/started' >made-up/etc/init.d/made-up
cat >made-up/DEBIAN/postinst <<'POSTINST'
#!/bin/sh -e
touch /run/configuring
until [ -e /run/interrupted ]; do sleep 0.1; done
if deb-systemd-helper --quiet was-enabled made-up.service; then deb-systemd-helper enable made-up.service; fi
update-rc.d made-up defaults
invoke-rc.d --force made-up start
POSTINST
chmod +x made-up/DEBIAN/postinst made-up/etc/init.d/made-up
offer made-up 1
offer mysql-made-up 1
dpkg --install archive/mysql-made-up.deb
offer mysql-made-up 2
offer rival 1 'Conflicts: mysql-made-up'
offer plugin 1 'Depends: mysql-made-up (>= 2)'
cat archive/*.entry >archive/Packages
rm -rf /etc/apt/sources.list.d
echo "deb [trusted=yes] copy:$PWD/archive ./" >/etc/apt/sources.list

: The server of the machine is neither removed nor upgraded.
is_refused rival 'would remove mysql-made-up'
is_refused plugin 'would upgrade mysql-made-up'
"${ours[@]}" packages mysql-made-up
"${ours[@]}" unpack_with_libraries "$PWD/own" rival mysql-made-up
[ "$(cat {,own}/usr/share/mysql-made-up/version own/usr/share/rival/version)" = $'1\n2\n1' ]

: An interrupted installation is finished, and enables and starts nothing.
setsid "${ours[@]}" packages made-up &
await test -e /run/configuring
kill -KILL -- -$!
touch /run/interrupted
flock target/deploy/apt/turn true
await "${ours[@]}" is_installed made-up
[[ -z $(enabled) && ! -e /run/started && ! -e /usr/sbin/policy-rc.d ]]

: Nor does a later upgrade by the owner enable the service.
await dpkg --install archive/made-up.deb
[[ -z $(enabled) && -e /run/started ]]
