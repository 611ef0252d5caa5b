"""A Django application on Django's own apps. libpq's variables name the database.

Usage: shop.py prepare | scripts | requests | transactions | tests  COUNT  THREADS
"""

import os
import re
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path

import django
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import connection, transaction
from django.test import TestCase, TransactionTestCase
from django.test.runner import DiscoverRunner
from django.test.utils import CaptureQueriesContext

VERB, COUNT, THREADS = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
DATABASE = os.environ["PGDATABASE"]
APPS = ["auth", "contenttypes", "sessions", "admin", "sites", "flatpages", "redirects"]

settings.configure(
    SECRET_KEY="benchmark",
    SITE_ID=1,
    INSTALLED_APPS=[f"django.contrib.{name}" for name in APPS],
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": DATABASE,
            # PgBouncer needs both: it cannot follow a cursor, and its pool blocks DROP DATABASE.
            "DISABLE_SERVER_SIDE_CURSORS": True,
            "TEST": {"NAME": DATABASE},
        }
    },
)
django.setup()
User = apps.get_model("auth", "User")
Group = apps.get_model("auth", "Group")
LogEntry = apps.get_model("admin", "LogEntry")
Session = apps.get_model("sessions", "Session")
Site = apps.get_model("sites", "Site")
# The key with which Django makes a script's statements. pgbench puts a random one in its place.
KEY = 54321
# The same for the microseconds of the time, so that a text with a time does not repeat.
MICROS = 987678
NOW = datetime(2020, 2, 2, microsecond=MICROS, tzinfo=UTC)
ROWS = f"""
    INSERT INTO auth_user
    SELECT n, '', now(), false, 'user' || n, '', '', '', false, true, now()
    FROM generate_series(1, {COUNT}) n;
    INSERT INTO django_admin_log
        (id, action_time, object_repr, action_flag, change_message, content_type_id, user_id)
    SELECT n, now(), 'entry', 1, '', 1 + n % 5, 1 + n * 7 % {COUNT}
    FROM generate_series(1, {COUNT}) n;
    ANALYZE"""
REQUEST_ROWS = f"""
    INSERT INTO django_session
    SELECT n, repeat(md5(n::text), 6), now() + interval '1 day' FROM generate_series(1, {COUNT}) n;
    SELECT setval('django_admin_log_id_seq', {COUNT})"""


def sign_up(number):
    """One request of a web application."""
    with transaction.atomic():
        group, _ = Group.objects.get_or_create(name=f"team{number % THREADS}")
        user = User.objects.create(username=f"user{number}")
        user.groups.add(group)
        User.objects.filter(pk=user.pk).update(email=f"user{number}@example.com")
    return User.objects.filter(groups=group, pk=user.pk).count()


def serve(thread):
    for number in range(thread, COUNT, THREADS):
        sign_up(number)
    connection.close()


class RolledBack(TestCase):
    """Each test runs in a savepoint."""


class Flushed(TransactionTestCase):
    """All tables are truncated after each test."""


def run_tests():
    for number in range(COUNT):
        case = RolledBack if number % 10 else Flushed
        setattr(case, f"test_{number}", lambda self: self.assertEqual(sign_up(0), 1))
    runner = DiscoverRunner(interactive=False, keepdb=True, verbosity=0)
    # The application has no web pages, which the checks of the admin app demand.
    runner.run_checks = lambda databases: None
    return runner.run_tests(["__main__.RolledBack", "__main__.Flushed"])


def show_page() -> None:
    """A text that never changes, a row by its key, and a join by a key."""
    Site.objects.get(pk=1)
    User.objects.get(pk=KEY)
    LogEntry.objects.select_related("user", "content_type").get(pk=KEY)


def show_list() -> None:
    """No unique key selects these rows, so each read is planned."""
    list(LogEntry.objects.select_related("content_type").filter(user=KEY)[:10])


def edit_entry() -> None:
    with transaction.atomic():
        LogEntry.objects.select_related("user", "content_type").get(pk=KEY)
        LogEntry.objects.filter(pk=KEY).update(action_flag=2)


def write_script(name: str, request: Callable[[], None]) -> None:
    """Writes the statements of a request beside this file, as a script of pgbench."""
    with CaptureQueriesContext(connection) as captured:
        request()
    statements = [query["sql"].replace(str(KEY), ":key") + ";" for query in captured]
    lines = [f"\\set key random(1, {COUNT})", *statements]
    write_lines(name, lines)


def write_lines(name: str, lines: list[str]) -> None:
    Path(__file__).with_name(name).write_text("\n".join(lines), encoding="utf-8")


def show_entry() -> None:
    LogEntry.objects.select_related("user", "content_type").get(pk=KEY)
    LogEntry.objects.filter(user=KEY).count()


def save_entry() -> None:
    """A form of the admin app, which saves in a savepoint and logs the change."""
    with transaction.atomic():
        entry = LogEntry.objects.get(pk=KEY)
        entry.action_flag, entry.change_message = 2, "changed"
        entry.save(update_fields=["action_flag", "change_message"])
        LogEntry.objects.create(
            action_time=NOW,
            user_id=KEY,
            content_type_id=1,
            object_id=str(KEY),
            object_repr="entry",
            action_flag=2,
            change_message="changed",
        )


def note_visit() -> None:
    """`update_or_create` has a savepoint, and so has the store of sessions."""
    User.objects.update_or_create(pk=KEY, defaults={"last_login": NOW})
    with transaction.atomic():
        Session.objects.filter(pk=str(KEY)).update(session_data="visited")


def record(
    view: Callable[[], None], variables: list[str]
) -> tuple[list[str], list[str]]:
    """Serves a request as ATOMIC_REQUESTS does. Returns the statements as text, and with
    pgbench's variables for parameters. Adds the values of the variables to `variables`."""
    unnamed = []

    def name_of(value: object) -> str:
        if str(value) == str(KEY):
            return ":key"
        name = f"value{len(variables)}"
        variables.append(f"{name}={value}")
        return f":{name}"

    def note(execute, sql, params, many, context):
        unnamed.append(sql % tuple(map(name_of, params or ())))
        return execute(sql, params, many, context)

    with (
        CaptureQueriesContext(connection) as captured,
        connection.execute_wrapper(note),
        transaction.atomic(),
    ):
        Session.objects.get(pk=str(KEY), expire_date__gt=NOW)
        User.objects.get(pk=KEY)
        view()
    text = [with_variables(query["sql"]) for query in captured]
    return text, ["BEGIN", *unnamed, "COMMIT"]


def with_variables(sql: str) -> str:
    # Django numbers the savepoints of a connection, so their names do not repeat.
    sql = re.sub(r'SAVEPOINT "s\d+_x(\d+)"', r'SAVEPOINT "s\1_x:runs"', sql)
    return sql.replace(str(KEY), ":key").replace(str(MICROS), ":micros")


def write_requests(views: list[Callable[[], None]]) -> None:
    """Writes two scripts of pgbench that serve the views in turn, and their variables."""
    variables = ["runs=0"]
    requests = [record(view, variables) for view in views]
    for form, name in enumerate(["text", "unnamed"]):
        lines = [
            "\\set runs :runs + 1",
            f"\\set key random(1, {COUNT})",
            "\\set micros random(100000, 999999)",
        ]
        for place, request in enumerate(requests):
            lines.append(f"\\if (:runs + :client_id) % {len(views)} = {place}")
            lines.extend(f"{sql};" for sql in request[form])
            lines.append("\\endif")
        write_lines(name, lines)
    write_lines("variables", variables)


if VERB == "prepare":
    call_command("migrate", verbosity=0, skip_checks=True)
elif VERB == "scripts":
    call_command("migrate", verbosity=0, skip_checks=True)
    connection.cursor().execute(ROWS)
    write_script("page", show_page)
    write_script("list", show_list)
    write_script("transaction", edit_entry)
elif VERB == "requests":
    call_command("migrate", verbosity=0, skip_checks=True)
    connection.cursor().execute(f"{ROWS}; {REQUEST_ROWS}")
    write_requests(
        [show_entry, show_list, save_entry, show_entry, show_list, note_visit]
    )
elif VERB == "transactions":
    with ThreadPoolExecutor(THREADS) as threads:
        list(threads.map(serve, range(THREADS)))
else:
    sys.exit(1 if run_tests() else 0)
