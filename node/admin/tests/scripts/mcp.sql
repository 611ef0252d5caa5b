# The tables and commands of the MCP server, on a node that runs no worker.

INSERT INTO mcp_users (name, targets) VALUES ('ann', '*')
----
ok 1

LOAD MCP USERS TO RUNTIME
----
ok 0: revision 2, 1 row changed in mcp_users

MCP TOKEN CREATE FOR 'ann' EXPIRES IN 2 DAYS COMMENT 'laptop'
----
[token_id | token]
… | qsql_…_…

SELECT user_name, expires_at - created_at BETWEEN 172700 AND 172800 AS two_days, active, comment, created_by FROM mcp_user_tokens
----
[user_name | two_days | active | comment | created_by]
ann | 1 | 1 | laptop | admin@127.0.0.1

SELECT sha256 FROM mcp_tokens
----
error 1045 28000: ProxySQL Admin Error: no such table: mcp_tokens…

UPDATE mcp_user_tokens SET active = 1
----
error …mcp_user_tokens is written by MCP TOKEN CREATE…

UPDATE mcp_tokens SET active = 1
----
error …

MCP TOKEN REVOKE 'aaaaaaaaaaaa'
----
error …there is no token aaaaaaaaaaaa; mcp_user_tokens lists them

MCP TOKEN CREATE FOR 'ann' EXPIRES IN 0 DAYS
----
error …say MCP TOKEN CREATE FOR 'user'…

MCP KILL CALL 'none'
----
error …no such call runs on this node…

@stats MCP TOKEN CREATE FOR 'ann'
----
error …syntax error…

@stats SELECT * FROM mcp_user_tokens
----
error …no such table: mcp_user_tokens

# Drivers send BEGIN by themselves; a transaction with changes cannot hold a token.

BEGIN
----
ok 0

MCP TOKEN CREATE FOR ann
----
[token_id | token]
… | qsql_…_…

DELETE FROM mcp_users
----
ok 1

MCP TOKEN CREATE FOR ann
----
error …MCP TOKEN acts at once and cannot be part of a transaction…

ROLLBACK
----
ok 0

# Secrets stay out of the audit.

INSERT INTO mcp_auth_profiles (auth_profile_id, db_username, db_password) VALUES ('p', 'u', 'hunter2')
----
ok 1

SET mcp-query_endpoint_auth = 'hunter2'
----
ok 1

SHOW CONFIG DIFF FOR MCP VARIABLES
----
[module | table | op | key | column | old | new]
mcp_variables | global_variables | ~ | ('mcp-query_endpoint_auth') | variable_value | … | ********

SELECT count(*) FILTER (WHERE statement LIKE '%hunter2%') AS secrets, count(*) FILTER (WHERE statement LIKE 'create MCP token % for ann') AS tokens FROM admin_audit
----
[secrets | tokens]
0 | 2

SET mcp-client_cidrs = '10.0.0.0/8, office'
----
ok 1

LOAD MCP VARIABLES TO RUNTIME
----
error …has `office`, which is no network such as 10.0.0.0/8…

SET mcp-interfaces = '/tmp/mcp.sock'
----
error …must be HOST:PORT…

SHOW MCP VARIABLES LIKE '%enabled'
----
[Variable_name | Value…
mcp-enabled | false…
mcp-legacy_enabled | true…

SELECT Variable_Value FROM stats_mcp_global WHERE Variable_Name = 'mcp_state'
----
[Variable_Value]
off
