"""LangGraph saves a whole conversation as one JSON document, so a long one meets the limit on its size."""

import sys

import redis
from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import START, MessagesState, StateGraph

URL = sys.argv[1]
SETTING = "limits.max_json_document_bytes"
THREAD = {"configurable": {"thread_id": "long"}}
PAGE = "A sentence of a long answer \N{GRINNING FACE}. " * 30
"""A message of about 1 kB."""
TURN = [("user", PAGE)] * 400
"""Many messages at once, because each turn saves the whole conversation again."""


def respond(state: MessagesState) -> dict[str, object]:
    return {"messages": [("assistant", PAGE)]}


with RedisSaver.from_conn_string(URL) as saver:
    saver.setup()
    agent = StateGraph(MessagesState).add_node(respond).add_edge(START, "respond").compile(checkpointer=saver)
    saved = 0
    refusal = ""
    while not refusal:
        assert saved < 10_000, "the limit has no effect"
        try:
            saved = len(agent.invoke({"messages": TURN}, THREAD)["messages"])
        except Exception as error:
            refusal = f"{type(error).__name__}: {error}"
    print(f"{saved} messages were saved, and then: {refusal[-300:]}")
    assert SETTING in refusal
    assert saved >= 2_000
    assert len(agent.get_state(THREAD).values["messages"]) >= saved, "the earlier checkpoints stay readable"

    redis.Redis.from_url(URL).config_set(SETTING, "16mb")
    count = len(agent.invoke({"messages": TURN}, THREAD)["messages"])
    assert count > saved + len(TURN)
    assert len(agent.get_state(THREAD).values["messages"]) == count
