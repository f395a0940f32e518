"""Commands for values of any type, which run between the commands under test."""

from hypothesis import strategies as st

from tests.state.commands.strategies import expiration
from tests.state.commands.strategies.common import Args, call, keys, option, options, several, spoiled, texts

COMMANDS = [
    call("DEL", several(keys, maximum=2)),
    call("RENAME", keys, keys),
    call("COPY", keys, keys, options(option("REPLACE"), maximum=1)),
    call("TYPE", keys),
    call("EXISTS", several(keys)),
    call("OBJECT", option("ENCODING", keys)),
    call("SET", keys, texts),
    st.one_of(expiration.COMMANDS),
]


def sequences(*groups: list[st.SearchStrategy[Args]]) -> st.SearchStrategy[list[Args]]:
    """Generate sequences that consist mostly of commands of these groups."""
    sound = st.one_of([st.one_of(group) for group in groups])
    company = st.one_of(COMMANDS)
    encodings = call("OBJECT", option("ENCODING", keys))
    each = st.one_of(sound, sound, sound, sound, sound, company, encodings, spoiled(sound))
    return st.lists(each, min_size=1, max_size=40)
