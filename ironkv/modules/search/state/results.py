"""Builds the RESP3 reply of FT.SEARCH and FT.AGGREGATE. Every node imports this, so it must not use numpy."""

from ironkv.resp.replies import Reply


def results_map(total: int, results: list[dict[bytes, Reply]]) -> dict[bytes, Reply]:
    """Return the reply to FT.SEARCH or FT.AGGREGATE in RESP3."""
    return {
        b"attributes": (),
        b"format": b"STRING",
        b"results": results,
        b"total_results": total,
        b"warning": (),
    }
