"""A Django application on Django's own apps. libpq's variables name the database.

Usage: shop.py prepare | transactions | tests  COUNT  THREADS
"""

import os
import sys
from concurrent.futures import ThreadPoolExecutor

import django
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import connection, transaction
from django.test import TestCase, TransactionTestCase
from django.test.runner import DiscoverRunner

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


if VERB == "prepare":
    call_command("migrate", verbosity=0, skip_checks=True)
elif VERB == "transactions":
    with ThreadPoolExecutor(THREADS) as threads:
        list(threads.map(serve, range(THREADS)))
else:
    sys.exit(1 if run_tests() else 0)
