"""Django with the code of docs/django.md: each job takes a lock, and counts in a session."""

import django
import ledger
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore

settings.configure(SECRET_KEY="x", CACHES=ledger.SETTINGS["CACHES"])
django.setup()

first = SessionStore()
first["jobs"] = 0
first.create()


def work():
    session = SessionStore(first.session_key)
    session["jobs"] += 1
    session.save()
    ledger.record(session["jobs"])


for number in ledger.numbers():
    assert ledger.SETTINGS["is_allowed"](number, per_minute=1)
    ledger.SETTINGS["run_alone"]("job", work)
