"""Wagtail with its PostgreSQL search backend: several editors publish pages, and readers find them."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import django
from django.core.management import call_command

CLIENTS, PAGES = 4, 10
SETTINGS = """
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres"}}
INSTALLED_APPS = list(dict.fromkeys([*INSTALLED_APPS, "django.contrib.postgres"]))
WAGTAILSEARCH_BACKENDS = {"default": {"BACKEND": "wagtail.search.backends.database", "SEARCH_CONFIG": "english"}}
"""


def main() -> None:
    subprocess.run(["wagtail", "start", "cms", "."], check=True)
    with Path("cms/settings/dev.py").open("a") as settings:
        settings.write(SETTINGS)
    sys.path.insert(0, ".")
    os.environ["DJANGO_SETTINGS_MODULE"] = "cms.settings.dev"
    django.setup()
    call_command("migrate", verbosity=0)

    from django.contrib.auth.models import User
    from django.test import Client
    from home.models import HomePage
    from wagtail.models import Page
    from wagtail.search.query import Phrase, PlainText

    home = HomePage.objects.get()
    sections = [home.add_child(instance=HomePage(title=f"Section {client}")) for client in range(CLIENTS)]

    def publish(client: int) -> None:
        browser = Client()
        browser.force_login(User.objects.create_superuser(f"editor{client}"))
        for number in range(PAGES):
            title = f"{('Sailing ships', 'Ships that sail', 'Steam engines')[number % 3]} of harbour{client} {number}"
            form = {"title": title, "slug": f"page-{number}", "action-publish": "action-publish"}
            assert browser.post(f"/admin/pages/add/home/homepage/{sections[client].id}/", form).status_code == 302

    def search(client: int) -> None:
        pages = Page.objects.live()
        assert pages.search(f"sailed ship harbour{client}", operator="and").count() == 7
        assert pages.search(Phrase("sailing ships")).count() == 4 * CLIENTS
        assert pages.search(PlainText(f"harbour{client}") & ~PlainText("ships")).count() == 3
        assert pages.autocomplete("ste").count() == 3 * CLIENTS
        assert (
            pages.search(f"engine harbour{client} 5", operator="or")[0].title == f"Steam engines of harbour{client} 5"
        )
        assert Client().get("/search/", {"query": f"engine harbour{client}"}).text.count("Steam engines of") == 3

    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(publish, range(CLIENTS)))
        list(pool.map(search, range(CLIENTS)))
        call_command("update_index", verbosity=0)
        list(pool.map(search, range(CLIENTS)))
    sections[0].refresh_from_db()
    sections[0].delete()
    assert Page.objects.search("harbour0").count() == 0
    print(f"{CLIENTS} editors published {CLIENTS * PAGES} pages; word, phrase, prefix and ranked search")


if __name__ == "__main__":
    main()
