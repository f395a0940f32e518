"""Handlers of the BF.* commands, with the replies and error texts of RedisBloom 8.8.

The Bloom filters themselves are implemented in `modules.bloom.state`.

Reading order
    reads     BF.EXISTS, MEXISTS, CARD, INFO, DEBUG and SCANDUMP
    options   parses the arguments of BF.RESERVE and BF.INSERT
    writes    BF.RESERVE, ADD, MADD, INSERT and LOADCHUNK, and predictions of the memory that they allocate
"""
