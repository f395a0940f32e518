"""BF commands, with the replies and error texts of RedisBloom 8.8. `modules.bloom.state` has the filters.

Reading order
    reads     BF.EXISTS, MEXISTS, CARD, INFO, DEBUG and SCANDUMP
    options   the arguments of BF.RESERVE and BF.INSERT
    writes    BF.RESERVE, ADD, MADD, INSERT and LOADCHUNK, with the memory that they are about to take
"""
