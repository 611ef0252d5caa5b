# A misspelt name does not bring a password into history and audit.

BEGIN
----
ok …

SET mysql-monitor_passwd='hunter2'
----
ok 0: ERROR: Unknown global variable: 'mysql-monitor_passwd'.
warning: ERROR: Unknown global variable: 'mysql-monitor_passwd'.

INSERT INTO mysql_servers (hostname) VALUES ('db1')
----
ok 1

COMMIT
----
ok …

SELECT statement FROM admin_audit WHERE statement LIKE '%passwd%'
----
[statement]
SET mysql-monitor_passwd='***'; INSERT …

# An override cannot lock everybody out.

SET NODE 1 admin-admin_credentials=''
----
error 1045 28000: …must name an account…

SET NODE 1 admin-admin_credentials='hunter2'
----
error 1045 28000: …must be user:password pairs…
