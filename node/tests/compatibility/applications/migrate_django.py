"""migrate_django.py ENGINE HOST PORT DATABASE: migrates, makes a user and reads it back."""

import sys

import django
import pymysql
from django.conf import settings
from django.contrib.auth import get_user_model
from django.core.management import call_command

engine, host, port, database = sys.argv[1:]
pymysql.install_as_MySQLdb()
settings.configure(
    DATABASES={
        "default": {
            "ENGINE": f"django.db.backends.{engine}",
            "HOST": host,
            "PORT": port,
            "NAME": database,
            "USER": "demo",
            "PASSWORD": "demo",
        }
    },
    INSTALLED_APPS=[
        f"django.contrib.{name}" for name in ("auth", "contenttypes", "sessions")
    ],
)
django.setup()
call_command("migrate", verbosity=0)
call_command("migrate", check_unapplied=True, verbosity=0)
users = get_user_model().objects
users.create(username="ann")
print(users.get().username)
