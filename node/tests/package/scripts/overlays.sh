# shellcheck shell=bash
# All writes to the system's directories end in memory that only the sandbox sees.
mount -t tmpfs -o mode=755 tmpfs /run
for name in etc usr var; do
    mkdir -p /run/layers/$name/{upper,work}
    mount -t overlay -o lowerdir=/$name,upperdir=/run/layers/$name/upper,workdir=/run/layers/$name/work overlay /$name
done
rm -rf /etc/quorumsql /var/{lib,log}/quorumsql /usr/local/bin/quorumsql /usr/sbin/policy-rc.d /etc/resolv.conf
echo 'nameserver 127.0.0.1' > /etc/resolv.conf
