# Packs the files that deploy/release has left in the directory `tree`.

%global _build_name_fmt %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm
%global _binary_payload w6.gzdio
# The files are final, and this machine's strip may not know their architecture.
%global __os_install_post %{nil}
%global _build_id_links none
%global debug_package %{nil}

Name: quorumsql
Version: %{program_version}
Release: %{commit_time}
Summary: Proxy for MySQL and PostgreSQL whose nodes agree through Raft
License: Apache-2.0
Requires(pre): shadow-utils
Requires(post): coreutils
# The unit reloads with kill, and logrotate signals with pkill.
Requires: util-linux, procps-ng
Recommends: ca-certificates, logrotate

%description
Each node routes, pools and watches the traffic of MySQL, MariaDB and
PostgreSQL servers. Three or five nodes share one configuration, in the admin
tables of ProxySQL, and agree on which server takes the writes.

%install
mkdir -p "%{buildroot}"
cp -a "%{tree}/." "%{buildroot}"

%files
%defattr(-,root,root,-)
%config(noreplace) /etc/logrotate.d/quorumsql
/usr/bin/*
/usr/lib/systemd/system/*
/usr/lib/tmpfiles.d/*
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
/usr/share/quorumsql
%doc /usr/share/doc/quorumsql
%doc /usr/share/man/man1/*

%pre
getent group quorumsql >/dev/null || groupadd --system quorumsql
getent passwd quorumsql >/dev/null ||
    useradd --system --gid quorumsql --home-dir /var/lib/quorumsql --no-create-home --shell /usr/sbin/nologin quorumsql

# As deploy/debian/postinst, which has the reasons. The package does not own these directories, so
# an upgrade keeps their owners and modes, and a removal keeps them whole.
%post
set -e
directory() { [ -e "$2" ] || install -d -o quorumsql -g quorumsql -m "$1" "$2"; }
directory 750 /etc/quorumsql
directory 700 /var/lib/quorumsql
directory 750 /var/log/quorumsql
directory 755 /run/quorumsql
[ -e /etc/quorumsql-rejoin ] || install -d -m 700 /etc/quorumsql-rejoin
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
fi
if [ "$1" = 1 ]; then
    systemctl --quiet --no-reload enable quorumsql.service || true
else
    echo "quorumsql was not restarted. Restart one node at a time, and then the agents: /usr/share/doc/quorumsql/manual/operate/nodes.md#upgrade-quorumsql"
    echo "First read /usr/share/doc/quorumsql/CHANGELOG.md"
fi

%preun
if [ "$1" = 0 ]; then
    if [ -d /run/systemd/system ]; then
        systemctl stop quorumsql.service 'quorumsql-rejoin@*.service' || true
    fi
    rm -f /etc/systemd/system/*.wants/quorumsql.service
    rm -f /etc/systemd/system/*.wants/quorumsql-rejoin@*.service /etc/systemd/system/*.wants/quorumsql-before-start@*.service
fi

%postun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
fi
