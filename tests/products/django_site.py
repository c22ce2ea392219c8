"""A Django site with admin, sessions and auth, plus a custom app with two migrations and tests.

Twelve editors work concurrently: each creates an account, logs in and uses the admin. No update may be lost.
"""

import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import django
from django.conf import settings
from django.core.management import call_command

EDITORS = 12
ROUNDS = 5

MODELS = """
from django.contrib.postgres.fields import ArrayField
from django.db import models


class Author(models.Model):
    name = models.CharField(max_length=100, unique=True)
    books = models.PositiveIntegerField(default=0)

    def __str__(self):
        return self.name


class Book(models.Model):
    class Kind(models.TextChoices):
        NOVEL = "novel"
        ESSAY = "essay"

    author = models.ForeignKey(Author, on_delete=models.CASCADE)
    title = models.CharField(max_length=200, db_index=True)
    kind = models.CharField(max_length=10, choices=Kind, default=Kind.NOVEL)
    price = models.DecimalField(max_digits=8, decimal_places=2)
    published = models.DateTimeField()
    tags = ArrayField(models.CharField(max_length=20), default=list)
    facts = models.JSONField(default=dict)
"""
LATER = """
    isbn = models.UUIDField(null=True, blank=True, unique=True)

    class Meta:
        constraints = [models.CheckConstraint(condition=models.Q(price__gte=0), name="price_not_negative")]
        indexes = [models.Index(fields=["author", "-published"])]
"""
ADMIN = """
from django.contrib import admin
from .models import Author, Book


class BookInline(admin.TabularInline):
    model = Book
    extra = 0


@admin.register(Author)
class AuthorAdmin(admin.ModelAdmin):
    inlines = [BookInline]
    search_fields = ["name", "book__title"]


@admin.register(Book)
class BookAdmin(admin.ModelAdmin):
    list_display = ["title", "author", "price"]
    list_filter = ["kind", "author", "published"]
    date_hierarchy = "published"
    search_fields = ["title", "author__name"]
"""
TESTS = """
from django.db import IntegrityError, connection, transaction
from django.test import TestCase, TransactionTestCase
from django.utils import timezone

from .models import Author, Book


class Authors(TestCase):
    @classmethod
    def setUpTestData(cls):
        cls.author = Author.objects.create(name="Anonymous")

    def test_own_database(self):
        assert connection.settings_dict["NAME"].startswith("test_")
        assert Author.objects.get() == self.author

    def test_unique(self):
        with self.assertRaises(IntegrityError), transaction.atomic():
            Author.objects.create(name="Anonymous")


class Books(TransactionTestCase):
    reset_sequences = True

    def test_committed(self):
        author = Author.objects.create(name="First")
        with transaction.atomic():
            Book.objects.create(author=author, title="t", price=1, published=timezone.now())
        assert Book.objects.get().pk == 1

    def test_emptied(self):
        assert not Author.objects.exists()
        assert Author.objects.create(name="Second").pk == 1


class Others(TestCase):
    def test_nothing_is_left(self):
        assert not Author.objects.exists()
"""
URLS = (
    "from django.contrib import admin\nfrom django.urls import path\nurlpatterns = [path('admin/', admin.site.urls)]\n"
)


def configure() -> None:
    settings.configure(
        SECRET_KEY="for this site only",
        DEBUG=False,
        ALLOWED_HOSTS=["*"],
        ROOT_URLCONF="shop.urls",
        USE_TZ=True,
        TIME_ZONE="Europe/Helsinki",
        PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
        DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
        STATIC_URL="/static/",
        INSTALLED_APPS=[
            *(
                "django.contrib." + name
                for name in ("admin", "auth", "contenttypes", "sessions", "messages", "staticfiles", "postgres")
            ),
            "shop",
        ],
        MIDDLEWARE=[
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.middleware.csrf.CsrfViewMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
            "django.contrib.messages.middleware.MessageMiddleware",
        ],
        TEMPLATES=[
            {
                "BACKEND": "django.template.backends.django.DjangoTemplates",
                "APP_DIRS": True,
                "OPTIONS": {
                    "context_processors": [
                        "django.template.context_processors.request",
                        "django.contrib.auth.context_processors.auth",
                        "django.contrib.messages.context_processors.messages",
                    ]
                },
            }
        ],
        DATABASES={
            "default": {
                "ENGINE": "django.db.backends.postgresql",
                "HOST": os.environ["PGHOST"],
                "PORT": os.environ["PGPORT"],
                "USER": os.environ["PGUSER"],
                "PASSWORD": os.environ["PGPASSWORD"],
                "NAME": os.environ["PGDATABASE"],
                "ATOMIC_REQUESTS": True,
            }
        },
    )
    django.setup()


def migrate() -> None:
    """Generate and apply a migration, change the models, and repeat. Each command is a separate process."""
    shop = Path("shop")
    shop.mkdir()
    (shop / "__init__.py").touch()
    (shop / "urls.py").write_text(URLS)
    (shop / "admin.py").write_text(ADMIN)
    (shop / "tests.py").write_text(TESTS)
    for models in (MODELS, MODELS + LATER):
        (shop / "models.py").write_text(models)
        for command in (["makemigrations", "shop"], ["migrate"]):
            subprocess.run([sys.executable, __file__, *command], check=True)


def run_tests() -> None:
    """Run the app's tests in a test database: in parallel with one clone per process, and with --keepdb."""
    for options in (["--parallel", "2"], ["--keepdb"], ["--noinput"]):
        subprocess.run([sys.executable, __file__, "test", "shop", *options], check=True)


def edit(number: int) -> None:
    """Simulate one editor: create the user, log in, and add, view and delete books in the admin."""
    from django.contrib.auth.models import Group, User
    from django.db import connection
    from django.db.models import F
    from django.test import Client
    from shop.models import Author, Book

    name = f"editor{number}"
    User.objects.create_superuser(name, f"{name}@example.org", "secret")
    group, _ = Group.objects.get_or_create(name="editors")
    User.objects.get(username=name).groups.add(group)
    client = Client()
    assert client.login(username=name, password="secret")

    def get(path: str) -> str:
        answer = client.get(f"/admin/{path}")
        assert answer.status_code == 200, (path, answer.status_code)
        return answer.content.decode()

    def post(path: str, **form: object) -> None:
        answer = client.post(f"/admin/{path}", form)
        assert answer.status_code == 302, (path, re.findall("errorlist.*", answer.content.decode()))

    author, _ = Author.objects.get_or_create(name="Anonymous")
    for turn in range(ROUNDS):
        title = f"Book {number}.{turn}"
        post(
            "shop/book/add/",
            author=author.pk,
            title=title,
            kind="essay",
            price="12.50",
            published_0=f"2024-0{turn + 1}-10",
            published_1="12:00",
            tags="new,short",
            facts='{"pages": 120}',
        )
        Author.objects.filter(pk=author.pk).update(books=F("books") + 1)
        book = Book.objects.get(title=title)
        assert title in get(f"shop/book/{book.pk}/change/")
        assert title in get(f"shop/book/?q={title}&kind__exact=essay&published__year=2024&published__month={turn + 1}")
        get("")
        get(f"shop/author/?q=Book+{number}")
        get(f"shop/book/{book.pk}/history/")
    last = Book.objects.get(title=f"Book {number}.{ROUNDS - 1}")
    post("shop/book/", action="delete_selected", _selected_action=last.pk, post="yes")
    Author.objects.filter(pk=author.pk).update(books=F("books") - 1)
    connection.close()


def query() -> None:
    """Check the resulting data with queries that use Django's PostgreSQL-specific features."""
    from django.contrib.admin.models import LogEntry
    from django.contrib.auth.models import User
    from django.contrib.postgres.aggregates import ArrayAgg, StringAgg
    from django.contrib.sessions.models import Session
    from django.db import models, transaction
    from django.db.models.functions import TruncMonth
    from shop.models import Author, Book

    count = EDITORS * (ROUNDS - 1)
    assert User.objects.filter(groups__name="editors").count() == EDITORS
    assert Session.objects.count() == EDITORS
    assert LogEntry.objects.count() == EDITORS * (ROUNDS + 1)
    assert Author.objects.get().books == Book.objects.count() == count
    assert Book.objects.filter(tags__contains=["new"], facts__pages__gte=100, facts__has_key="pages").count() == count
    months = (
        Book.objects.annotate(month=TruncMonth("published"))
        .values("month")
        .annotate(n=models.Count("*"), sum=models.Sum("price"))
    )
    assert sorted((row["month"].month, row["n"], float(row["sum"])) for row in months) == [
        (month, EDITORS, EDITORS * 12.5) for month in range(1, ROUNDS)
    ]
    delimiter = models.Value(",") if django.VERSION >= (6,) else ","
    kinds = Author.objects.annotate(
        kinds=StringAgg("book__kind", delimiter, distinct=True), titles=ArrayAgg("book__title", distinct=True)
    ).get()
    assert kinds.kinds == "essay"
    assert len(kinds.titles) == count
    with transaction.atomic():
        locked = Book.objects.select_for_update(skip_locked=True).order_by("pk")[:10]
        Book.objects.filter(pk__in=[book.pk for book in locked]).update(kind="novel")
    assert Book.objects.filter(kind="novel").count() == 10
    Book.objects.bulk_create(
        [
            Book(id=book.id, author=book.author, title="again", price=1, published=book.published)
            for book in Book.objects.all()
        ],
        update_conflicts=True,
        unique_fields=["id"],
        update_fields=["title"],
    )
    assert Book.objects.filter(title="again").count() == count
    Author.objects.all().delete()
    assert not Book.objects.exists()


def main() -> None:
    migrate()
    run_tests()
    configure()
    call_command("check", databases=["default"])
    with ThreadPoolExecutor(EDITORS) as pool:
        list(pool.map(edit, range(EDITORS)))
    query()
    call_command("flush", interactive=False)
    call_command("migrate", "shop", "zero", verbosity=0)
    print(
        f"two migrations; tests in databases of their own; {EDITORS} concurrent editors create users, log in and edit "
        f"{EDITORS * ROUNDS} books in the admin"
    )


if __name__ == "__main__":
    if sys.argv[1:]:
        configure()
        call_command(*sys.argv[1:])
    else:
        main()
elif __name__ == "__mp_main__":  # A worker of the parallel tests does not inherit the settings.
    configure()
