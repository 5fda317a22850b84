"""A Django project in one file. $DATABASES lists its files in $STORAGE, and GET /add/NAME writes to each.

The management command `job NAME` does the same, as a cron job would. It prints each database's alias after the commit.
"""
import os
import sys

import django
from django.conf import settings
from django.core.management import BaseCommand, execute_from_command_line
from django.http import HttpResponse
from django.urls import path

files = os.environ["DATABASES"].split()
aliases = ["default"] + [name.split(".")[0] for name in files[1:]]
settings.configure(
    SECRET_KEY="test",
    ALLOWED_HOSTS=["127.0.0.1"],
    ROOT_URLCONF=__name__,
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "django.contrib.sessions"],
    DATABASES={
        alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": os.path.join(os.environ["STORAGE"], name)}
        for alias, name in zip(aliases, files)
    },
)


def add(request, name):
    from django.contrib.auth.models import Group

    for alias in aliases:
        Group.objects.using(alias).create(name=name)
    return HttpResponse("added")


def count(request, name):
    from django.contrib.auth.models import Group

    return HttpResponse(str(sum(Group.objects.using(alias).filter(name=name).count() for alias in aliases)))


class Job(BaseCommand):
    def add_arguments(self, parser):
        parser.add_argument("name")

    def handle(self, name, **options):
        from django.contrib.auth.models import Group

        for alias in aliases:
            Group.objects.using(alias).create(name=name)
            print(alias, flush=True)


urlpatterns = [path("add/<name>", add), path("count/<name>", count)]

if sys.argv[1] == "migrate":
    for alias in aliases:
        execute_from_command_line(sys.argv + ["--database", alias])
elif sys.argv[1] == "job":
    django.setup()
    Job().run_from_argv(sys.argv)
else:
    execute_from_command_line(sys.argv)
