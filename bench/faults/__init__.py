"""Faults: what the same writers lose and notice, at Redis with Sentinel and at IronKV behind its proxy.

    outcomes      the faults and the setups, the count of a trial, and the tables
    deployments   three servers on three hosts, with their Sentinels or their proxy
    trials        the writers, and the course of one fault

Each host is a network namespace, so this section needs root, iproute2 and iptables. It also needs the
packages of the tests, of which `outcomes` imports none. docs/under-faults.md states the settings.
`tests.applications.sentinel` runs real job queues on the same deployments.
"""
