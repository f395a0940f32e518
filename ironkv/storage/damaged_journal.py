"""Opens a corrupt journal (the Raft log on disk), so that the offline tools can salvage its entries.

Unlike `Journal`, it opens even if the term, the vote, the record of the first entry or some entries are lost.
"""

from pathlib import Path

import lmdb

from ironkv.errors import FatalError, OtherVersion
from ironkv.storage import codec
from ironkv.storage.integrity_check import DATA, damage_of_metas
from ironkv.storage.journal import BASE_KEY, HARD_KEY, Journal
from ironkv.storage.lmdb_pages import GAP, read_table


class DamagedJournal(Journal):
    """A read-only journal that tolerates corruption.

    A missing or corrupt entry raises DamagedEntry only when it is read. Entries that are lost from the end of
    the log raise nothing, because the log merely looks shorter. If that may have happened, the attribute
    `loss` has a message that describes the damage.
    """

    def __init__(self, path: Path, env_path: Path) -> None:
        """Open the journal at `path`. `env_path` is the same, or a repaired copy if LMDB cannot read it."""
        super().__init__(path, readonly=True, accept_loss=True, env_path=env_path)

    def _node_records(self, txn: lmdb.Transaction) -> dict[bytes, bytes]:
        """Return the intact records. A lost term and vote count as empty: a salvage needs neither."""
        records = {key: each for key, each in super()._node_records(txn).items() if codec.is_intact(each)}
        records.setdefault(HARD_KEY, codec.encode_hard(codec.Hard(), codec.HARD_WITH_WAL))
        return records

    def _read_hard(self) -> None:
        try:
            super()._read_hard()
        except OtherVersion:
            raise
        except FatalError as fault:  # the write-ahead log cannot be used, but the entries in LMDB can
            self.loss = str(fault)

    def _read_bounds(self) -> None:
        """Find the bounds from verified entries, because the first and the last key may be damaged."""
        file = self.path / DATA
        stored_base = self._node_copy.get(BASE_KEY)
        base = codec.decode_base(stored_base) if stored_base is not None else None
        last = base.index if base is not None else 0
        chain = base.chain if base is not None else 0
        ends_in_gap = False
        for key, record in read_table(file, b"entries"):
            if (key, record) == GAP:
                ends_in_gap = True
            elif _is_intact(key, record, chain):
                last = codec.index_of(key)
                ends_in_gap = False
                if base is None:
                    base = codec.Base() if last == 1 else codec.base_after(last, record)
            else:
                last += 1
            chain = codec.stored_crc(record)
        if base is None and 1 not in self._tail:
            raise FatalError(
                f"journal {self.path} has no entry that can be verified, so no write can be recovered from "
                "this Raft log"
            )
        self._base = base or codec.Base()
        self._gone = self._base.index
        self.last_index = max([last, self.commit, *self._tail])
        if self.loss is None and (damage_of_metas(file) or (ends_in_gap and not self._tail)):
            self.loss = f"{file} has lost a page that may have had its last entries"

    def _check(self) -> None:
        """Accept any term and commit index."""


def _is_intact(key: bytes, record: bytes, chain: int) -> bool:
    try:
        codec.verify_entry(codec.index_of(key), record, chain)
    except FatalError:
        return False
    return True
