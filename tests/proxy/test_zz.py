from tests.support.proxy_outages import outage as outage
import gc
from ironkv.features.blocking.waiter import Waiter
def test_x(outage):
    assert outage.client.ask("INCR n", "BLPOP jobs 0") == [1]
    outage.begin()
    assert outage.codes() == []
    assert outage.end() == []
    outage.read("RPUSH jobs j")
    print("WAITED", outage.codes(ms=100), outage.cluster.leader().id, outage.survivor.id, outage.read("CLIENT LIST"))
    for w in gc.get_objects():
        if type(w) is Waiter: print("WAITED", {k:getattr(w,k,None) for k in Waiter.__slots__}, w.client.origin_node)
