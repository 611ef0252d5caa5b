# shellcheck shell=bash
# Installs the packages that deploy/test has only unpacked, with their accounts and units. For a
# machine of overlays.sh, where that changes nothing outside the sandbox.
[ -d /run/layers ] || exit
# The machine's own configuration could lead the packages' scripts to data outside the overlays.
rm -rf /etc/{my.cnf,mysql,postgresql} /var/lib/{mysql,postgresql/*}
printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
chmod +x /usr/sbin/policy-rc.d
cd "$QUORUMSQL_DEBIAN_ROOT/packages" || exit
PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive dpkg --force-all --no-triggers --install \
    {mysql,mariadb,postgresql,postgresql-client}-common.deb libmariadb3.deb mariadb-{server,client}{,-core}.deb \
    postgresql{,-client}-[0-9][0-9].deb haproxy.deb
rm /usr/sbin/policy-rc.d
