"""Tells whether this machine can load the libraries of the search engine, without loading them.

NumPy's wheels need the instructions of x86-64-v2. The CPU models `kvm64` and `qemu64` of virtual machines do
not have them. There, `import numpy` raises no exception, but kills the process with SIGILL. A node with an
index in its log would crash again at each start.
"""

import ctypes
import platform
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Final

LIBRARIES: Final = ("numpy", "pyroaring", "Stemmer")
_V2_BITS: Final = {"ssse3": 9, "sse4_1": 19, "sse4_2": 20, "popcnt": 23}
"""Features of x86-64-v2 by their names in /proc/cpuinfo, with their bits in ECX of CPUID's leaf 1."""


def engine_problem() -> str:
    """Return why this machine cannot run the search engine, and the remedy; or "" if it can."""
    for name in LIBRARIES:
        if find_spec(name) is None:
            return f"the Python module {name} is missing: install IronKV again, and restart the node"
    if missing := missing_cpu_features():
        return (
            f"NumPy needs an x86-64-v2 CPU, and this one has no {', '.join(missing)}: give the virtual "
            "machine a newer CPU model, and restart the node"
        )
    return ""


def missing_cpu_features() -> list[str]:
    """Return the features of x86-64-v2 that this CPU is known not to have."""
    if platform.machine() != "x86_64":
        return []
    # glibc 2.33 and later report what the CPU itself says. Under an emulator, /proc/cpuinfo is the host's.
    if leaf_of := getattr(ctypes.CDLL(None), "__x86_get_cpuid_feature_leaf", None):
        leaf_of.restype = ctypes.POINTER(ctypes.c_uint)
        ecx = leaf_of(0)[2]
        return [name for name, bit in _V2_BITS.items() if not ecx >> bit & 1]
    with suppress(OSError), Path("/proc/cpuinfo").open() as lines:
        for line in lines:
            if line.startswith("flags"):
                return [name for name in _V2_BITS if name not in line.split()]
    return []
