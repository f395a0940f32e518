"""Pages of the site. Each replies with its result, or with the name of its exception."""

from importlib import import_module

from celery import chord
from django.core.cache import cache
from django.http import HttpResponse
from django.urls import path
from kombu.exceptions import OperationalError
from redis import RedisError
from shop import guide, tasks


def session_of(engine, key=None):
    return import_module(f"django.contrib.sessions.backends.{engine}").SessionStore(key)


def log_in(engine):
    session = session_of(engine)
    session["user"] = "ada"
    session.create()
    return session.session_key


ACTIONS = {
    "job": tasks.record.delay,
    "countdown": lambda word: tasks.record.apply_async([word], countdown=1),
    "chord": lambda count: chord(map(tasks.square.s, range(int(count))))(tasks.record_sum.s()),
    "announce": guide.announce,
    "limit": guide.is_allowed,
    "lock": lambda name: guide.run_alone(name, lambda: None),
    "forget": lambda prefix: cache.delete_pattern(f"{prefix}:*"),
    "clear": lambda _: cache.clear(),
    "login": log_in,
    "user": lambda words: session_of(*words.split("-")).get("user"),
}


def act(_request, action, argument):
    try:
        return HttpResponse(str(ACTIONS[action](argument)))
    except (RedisError, OperationalError) as error:
        return HttpResponse(f"error {type(error).__name__}")


urlpatterns = [path("<action>/<argument>", act)]
