"""Makes the leader count the cost of change feed records when it decides whether to accept a write.

A change feed appends a *record* to a stream for each change of the keys that its *rule* selects. That takes
memory and CPU time in addition to the write itself. `server.admission` calls this extra cost a *surcharge*.
"""

from collections.abc import Iterable, Sequence
from typing import Any

from ironkv.modules.feeds.commands.change_feeds import parse_rule
from ironkv.modules.feeds.commands.estimates import bound_of_records, costs_on_draft
from ironkv.modules.feeds.state.change_feeds import FEEDS, ChangeFeed, ChangeFeeds
from ironkv.replication.writes.batch import Batch
from ironkv.server.admission import ENTRY_WORK_NS
from ironkv.server.feature import Feature
from ironkv.server.server import Server
from ironkv.state.commands.costs.model import Cost
from ironkv.state.commands.table import Args, Command
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.keyspace.observers import Observer
from ironkv.state.tables.table import Table


class RecordSurcharge(Feature, Observer):
    """Surcharge for records. It is only registered while a rule exists or is about to be created."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self._coming_rules: list[tuple[Batch, ChangeFeeds]] = []
        """The rule of each CHANGEFEED CREATE that may be in flight, with its batch."""
        server.admission.entry_ended.subscribe(self._note_rule)
        self.keyspace.observers.add(self, tables=[FEEDS])

    def table_changed(self, table: Table[Any]) -> None:
        self._follow_rules()

    def _note_rule(self, batch: Batch, command: Command, args: Args) -> None:
        if command.name == "CHANGEFEED|CREATE":
            self._coming_rules.append((batch, ChangeFeeds([ChangeFeed(parse_rule(args), 0)])))
            self._follow_rules()

    def _follow_rules(self) -> None:
        if self._coming_rules or self.keyspace.tables.recording is not None:
            self.server.admission.add_surcharge(self)
        else:
            self.server.admission.remove_surcharge(self)

    def bound(self, command: Command, requests: Sequence[Args], database: int) -> Cost:
        """Return an upper bound for the cost of the records of `requests`, which all run the same command.

        This includes rules whose CHANGEFEED CREATE is submitted but not applied yet. Such a rule will record
        every write that is accepted now. If it were ignored, a pipeline right after the CREATE could exceed
        `maxmemory`.
        """
        total = bound_of_records(FEEDS.of(self.keyspace), command, requests)
        if self._coming_rules:
            unresolved = self.group.proposals.unresolved()
            self._coming_rules = [each for each in self._coming_rules if each[0] in unresolved]
            self._follow_rules()
            for _, feeds in self._coming_rules:
                total += bound_of_records(feeds, command, requests)
        # Records that need no free memory never block a delete, but their work still closes the batch.
        return total if total.memory else Cost(min(total.work, ENTRY_WORK_NS))

    def on_draft(self, draft: Keyspace, effects: Sequence[Any]) -> Iterable[Cost]:
        return costs_on_draft(draft, effects)
