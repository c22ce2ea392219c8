"""One region's server of a Wagtail site, with its user. It runs in Wagtail's environment, in a new project `cms`.

    python wagtail_user.py CONNECTION_STRING install
    python wagtail_user.py CONNECTION_STRING REGION

A connection string `mariadb:PORT` stands for a node of Galera.

The second form reads a number of seconds from each line of input, makes requests for that long, and prints their
latencies in seconds as JSON. Requests pass through all of Django's middleware, but not through a socket.
"""

import json
import os
import sys
import time
from collections.abc import Callable
from typing import Any

import django
import pymysql
from django.conf import settings
from django.core.management import call_command
from django.db import OperationalError
from psycopg.conninfo import conninfo_to_dict

PAGES, THINK_SECONDS, ATTEMPTS_MAX = 10, 0.1, 20
MARIADB_DEADLOCK = 1213


def install() -> None:
    """Create the tables, and an editor and a section of pages for each region."""
    from django.contrib.auth.models import User
    from home.models import HomePage

    call_command("migrate", verbosity=0)
    home = HomePage.objects.get()
    for region in "01":
        User.objects.create_superuser(region)
        # Each save rewrites the search entries of all titles of exactly average length, so the lengths must differ.
        section = home.add_child(instance=HomePage(title=f"Latest news from region {region}", slug=region))
        for number in range(PAGES):
            section.add_child(instance=HomePage(title=f"Report {number}", slug=f"report-{number}"))


def status_of(request: Callable[[], Any]) -> int:
    """Return a request's HTTP status. Report a conflict or a deadlock and try again, as the user would."""
    for _ in range(ATTEMPTS_MAX):
        try:
            return int(request().status_code)
        except OperationalError as error:
            is_conflict = getattr(error.__cause__, "sqlstate", "") in ("40001", "40P01")
            if not is_conflict and error.args[0] != MARIADB_DEADLOCK:
                raise
            print(f"Wagtail has failed a request, which is repeated: {error}", file=sys.stderr)
    return 500


def use(region: str) -> None:
    """Read the other region's section, and edit a page in this one's."""
    from django.contrib.auth.models import User
    from django.test import Client
    from home.models import HomePage

    reader, editor = Client(), Client()
    editor.force_login(User.objects.get(username=region))
    section = HomePage.objects.get(slug=region)
    page = section.get_first_child()
    form = {"slug": page.slug, "action-publish": "1"}
    requests = {
        "view a page": (200, lambda: reader.get(f"/{1 - int(region)}/{page.slug}/")),
        "list pages": (200, lambda: editor.get(f"/admin/pages/{section.pk}/")),
        "publish a page": (302, lambda: editor.post(f"/admin/pages/{page.pk}/edit/", form)),
    }
    for line in sys.stdin:
        deadline = time.perf_counter() + float(line)
        samples: dict[str, list[float]] = {}
        while not samples or time.perf_counter() < deadline:
            form["title"] = f"Report {time.time_ns()}"
            for name, (status, request) in requests.items():
                began = time.perf_counter()
                assert status_of(request) == status, name
                samples.setdefault(name, []).append(time.perf_counter() - began)
                time.sleep(THINK_SECONDS)
        assert HomePage.objects.get(pk=page.pk).title == form["title"]
        print(json.dumps(samples), flush=True)


def database_at(address: str) -> dict[str, Any]:
    """Return Django's settings for a database. Its MySQL backend defaults to READ COMMITTED."""
    if address.startswith("mariadb:"):
        pymysql.install_as_MySQLdb()
        login = {"HOST": "127.0.0.1", "PORT": address.removeprefix("mariadb:"), "USER": "root"}
        return {"ENGINE": "django.db.backends.mysql", "NAME": "bench", **login, "OPTIONS": {"ssl_disabled": True}}
    options = conninfo_to_dict(address)
    return {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}


if __name__ == "__main__":
    os.environ["DJANGO_SETTINGS_MODULE"] = "cms.settings.dev"
    settings.DATABASES = {"default": {**database_at(sys.argv[1]), "CONN_MAX_AGE": None}}
    settings.DEBUG = False
    django.setup()
    if sys.argv[2] == "install":
        install()
    else:
        use(sys.argv[2])
