# shellcheck shell=bash
# Somebody configures the single node, and changes the password that `init` has kept.
quorumsql ctl sql -e "INSERT INTO mysql_users (username, password) VALUES ('early', 'bird'); LOAD MYSQL USERS TO RUNTIME;
    SET admin-admin_credentials = 'admin:changed'; LOAD ADMIN VARIABLES TO RUNTIME"
if quorumsql init 2>refusal; then false; fi
grep 'init --advertise HOST' refusal
