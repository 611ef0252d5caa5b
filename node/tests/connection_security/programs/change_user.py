"""HOST PORT LIBRARY tls|plain: calls mysql_change_user() of MariaDB's or MySQL's C library, with
each client plugin and for each form of stored password. Fails unless the session then runs as
that user, and unless a wrong password is refused."""

import ctypes
import sys
from ctypes import POINTER, c_bool, c_char_p, c_int, c_uint, c_ulong, c_void_p

host, port, library, transport = sys.argv[1:]
uses_tls = transport == "tls"
PASSWORDS = {"in_clear": "one", "native": "two", "sha2": "three", "blank": ""}
PLUGINS = [None, "mysql_native_password", "caching_sha2_password"]
if uses_tls:
    PLUGINS.append("mysql_clear_password")
elif library == "mysql":
    # Without TLS, the extension refuses any named plugin before it connects.
    PLUGINS = [None]


class MariaDb:
    """Connector/C, as Debian ships it."""

    DEFAULT_AUTH = 23
    SSL_ENFORCE = 38

    def __init__(self, user, plugin):
        self.lib = ctypes.CDLL("libmariadb.so.3")
        text = c_char_p
        for name, result, arguments in [
            ("init", c_void_p, []),
            ("options", c_int, [c_int, text]),
            ("real_connect", c_void_p, [text, text, text, text, c_uint, text, c_ulong]),
            ("change_user", c_bool, [text, text, text]),
            ("error", text, []),
            ("query", c_int, [text]),
            ("store_result", c_void_p, []),
            ("fetch_row", POINTER(text), []),
        ]:
            function = getattr(self.lib, "mysql_" + name)
            function.restype = result
            function.argtypes = [c_void_p, *arguments]
        self.handle = self.lib.mysql_init(None)
        self.lib.mysql_options(self.handle, self.SSL_ENFORCE, bytes([uses_tls]))
        if plugin:
            self.lib.mysql_options(self.handle, self.DEFAULT_AUTH, plugin.encode())
        account = (user.encode(), PASSWORDS[user].encode())
        target = (host.encode(), *account, None, int(port), None, 0)
        self.check(not self.lib.mysql_real_connect(self.handle, *target))

    def check(self, has_failed):
        if has_failed:
            raise RuntimeError(self.lib.mysql_error(self.handle).decode())

    def change_user(self, user, password):
        self.check(
            self.lib.mysql_change_user(
                self.handle, user.encode(), password.encode(), None
            )
        )

    def current_user(self):
        self.check(self.lib.mysql_query(self.handle, b"SELECT CURRENT_USER()"))
        return self.lib.mysql_fetch_row(self.lib.mysql_store_result(self.handle))[
            0
        ].decode()


class Mysql:
    """libmysqlclient, which is linked into the C extension of Connector/Python."""

    def __init__(self, user, plugin):
        # First, so that its own OpenSSL is loaded, and not the older one of the system.
        import _mysql_connector  # noqa: F401
        from mysql.connector.connection_cext import CMySQLConnection

        self.connection = CMySQLConnection(
            host=host,
            port=int(port),
            user=user,
            password=PASSWORDS[user],
            auth_plugin=plugin or "",
            ssl_disabled=not uses_tls,
        )

    def change_user(self, user, password):
        from mysql.connector import Error

        try:
            self.connection.cmd_change_user(user, password)
        except Error as error:
            raise RuntimeError(str(error)) from error

    def current_user(self):
        return self.connection.info_query("SELECT CURRENT_USER()")[0]


connect = {"mariadb": MariaDb, "mysql": Mysql}[library]
for plugin in PLUGINS:
    # With most plugins, one of these logins begins with a switch to another plugin.
    for first in ["in_clear", "sha2"]:
        client = connect(first, plugin)
        for user in [first, *PASSWORDS, first]:
            print(plugin, first, "becomes", user, file=sys.stderr)
            client.change_user(user, PASSWORDS[user])
            assert client.current_user() == user + "@%"

try:
    client.change_user("in_clear", "wrong")
except RuntimeError as error:
    assert "Access denied" in str(error), error
else:
    sys.exit("a wrong password has changed the user")
