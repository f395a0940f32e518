"""A Django site for gunicorn. /job/N increments a counter in the cache, and /plain/N needs no store."""

import ledger
from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

DEFAULT = {"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": ledger.URL}}
settings.configure(
    SECRET_KEY="x", ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__, CACHES=ledger.SETTINGS.get("CACHES", DEFAULT)
)


def job(_request, number):
    cache.add(f"done:{number}", 0, timeout=None)
    return HttpResponse(str(cache.incr(f"done:{number}")))


def plain(_request, number):
    return HttpResponse(str(number))


urlpatterns = [path("job/<int:number>", job), path("plain/<int:number>", plain)]
application = get_wsgi_application()
