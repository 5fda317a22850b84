"""A Django project in one file. $DATABASES lists its files in $STORAGE, and GET /add/NAME writes to each."""
import os
import sys

from django.conf import settings
from django.core.management import execute_from_command_line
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


urlpatterns = [path("add/<name>", add), path("count/<name>", count)]

if sys.argv[1] == "migrate":
    for alias in aliases:
        execute_from_command_line(sys.argv + ["--database", alias])
else:
    execute_from_command_line(sys.argv)
