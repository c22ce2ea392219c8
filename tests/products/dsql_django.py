"""AWS's adapter for Django: the applications auth and sessions, and a connection with a time zone."""

import os

import django
from django.conf import settings
from django.core.management import call_command
from django.db import IntegrityError, connection, transaction

settings.configure(
    SECRET_KEY="test",
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "django.contrib.sessions"],
    # As on DSQL, the migrations of auth fail under dsql-strict, because they change the types of columns.
    MIGRATION_MODULES=dict.fromkeys(["contenttypes", "auth"] if os.environ["TARGET"] == "dsql-strict" else []),
    DATABASES={
        "default": {
            "ENGINE": "aurora_dsql_django",
            "HOST": os.environ["CLUSTER_ENDPOINT"],
            "USER": "admin",
            "NAME": "postgres",
            "TIME_ZONE": "Europe/Zurich",
            "OPTIONS": {"sslmode": "verify-full"},
        }
    },
)
django.setup()


def main() -> None:
    from django.contrib.auth.models import Group, Permission, User
    from django.contrib.sessions.backends.db import SessionStore

    call_command("migrate", run_syncdb=True)
    for _ in range(19 if os.environ["TARGET"] == "serve" else 0):  # Statements race with the jobs of earlier ones.
        for table in connection.introspection.table_names():
            connection.cursor().execute(f"DROP TABLE {table} CASCADE")
        call_command("migrate", verbosity=0)
    with transaction.atomic():
        editors = Group.objects.create(name="editors")
        editors.permissions.add(Permission.objects.get(codename="change_user"))
        editors.user_set.add(*User.objects.bulk_create(User(username=f"editor {number}") for number in range(20)))
    assert User.objects.get(username="editor 7").get_all_permissions() == {"auth.change_user"}
    try:
        Group.objects.create(name="editors")
    except IntegrityError:
        editors.delete()
    assert not Group.objects.exists()
    session = SessionStore()
    session["cart"] = [1, 2]
    session.save()
    assert SessionStore(session.session_key)["cart"] == [1, 2]
    assert connection.connection.info.parameter_status("TimeZone") == "Europe/Zurich"
    print("the tables of auth and sessions; users, groups, permissions and a session")


main()
