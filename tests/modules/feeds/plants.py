"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

PLANTS = (
    Plant(
        "the records of deletes need no room",
        "modules/feeds/commands/estimates.py",
        "return size > SMALL_RECORD and ",
        "return False and ",
        ("tests/modules/feeds/test_memory.py",),
    ),
    Plant(
        "feeds, trap 1: records need another observer",
        "modules/feeds/machine/change_recorder.py",
        "KeyPrefixes(self._feeds.prefixes_by_database)",
        "KeyPrefixes(self._feeds.prefixes_by_database if keyspace.observers.want_keys else {})",
        ("tests/modules/feeds/test_records.py",),
    ),
    Plant(
        "feeds, trap 2: an overwritten key that has expired gets no record",
        "state/keyspace/database.py",
        "self._publish_expiry(key, value, deadline)\n",
        'self.publish_event(b"expired", key)\n',
        ("tests/modules/feeds/test_records.py",),
    ),
    Plant(
        "feeds, trap 3: a change without a named event gets no record",
        "modules/feeds/machine/change_recorder.py",
        "        if event == _EXPIRED:\n",
        "        if event == _EXPIRED or event in _UNNAMED or event == b'pfadd':\n",
        ("tests/modules/feeds/test_every_command.py",),
    ),
    Plant(
        "feeds, trap 4: a packed hash has no value in its record",
        "modules/feeds/machine/change_recorder.py",
        "        fields = fields_of(value, self.rule.value_bytes)\n",
        '        fields = [] if "Packed" in str(type(value)) else fields_of(value, self.rule.value_bytes)\n',
        ("tests/modules/feeds/test_records.py",),
    ),
    Plant(
        "feeds, trap 5: nothing notices the append",
        "modules/feeds/machine/change_recorder.py",
        '    database.notify(b"xadd", name)\n',
        "",
        ("tests/modules/feeds/test_nodes.py",),
    ),
    Plant(
        "feeds, trap 5: a running snapshot gets the new records",
        "modules/feeds/machine/change_recorder.py",
        "        keyspace.applying = True  # so",
        "        keyspace.applying = False  # so",
        ("tests/modules/feeds/test_records.py",),
    ),
    Plant(
        "feeds, trap 5: WATCH overlooks records in flight",
        "replication/writes/item_keys.py",
        "if recording is not None and recording.last_ids(keys):\n        return True",
        "if False:\n        return True",
        ("tests/modules/feeds/test_nodes.py",),
    ),
    Plant(
        "feeds, trap 9: writes behind a rule in flight are not charged",
        "modules/feeds/node/surcharge.py",
        'if command.name == "CHANGEFEED|CREATE":',
        "if False:",
        ("tests/modules/feeds/test_memory.py",),
    ),
    Plant(
        "feeds: the records of EXPIRE need no memory",
        "modules/feeds/commands/estimates.py",
        " or not command.deletes",
        "",
        ("tests/modules/feeds/test_memory.py",),
    ),
    Plant(
        "feeds, trap 6: records are appended after each item",
        "modules/feeds/machine/change_recorder.py",
        "                pending.end_item()\n",
        "                pending.end_item()\n"
        "                if pending.count:\n"
        "                    _append(pending.feed, pending)\n"
        "                pending.records.clear()\n"
        "                pending.count = 0\n",
        ("tests/modules/feeds/test_records.py",),
    ),
)
