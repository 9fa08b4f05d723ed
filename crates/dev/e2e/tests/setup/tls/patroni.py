# Lets two nodes of Patroni elect a leader and switch over, with its class for the v3 API. The arguments are the address
# of the server, and the files of the CA, the certificate and the key. There is no password.

import sys
import time

# Patroni would prefer an installed pyOpenSSL, which needs further packages.
sys.modules["OpenSSL"] = None

from patroni.dcs.etcd3 import Etcd3


def node(name):
    config = dict(zip(["host", "cacert", "cert", "key"], sys.argv[1:]))
    return Etcd3(dict(config, protocol="https", scope="main", name=name, ttl=300, retry_timeout=60))


def wait_for_leader(observer, name):
    """A node learns of changes through its watch."""
    while getattr(observer.get_cluster().leader, "name", None) != name:
        time.sleep(0.05)


first, second = node("first"), node("second")
assert first.attempt_to_acquire_leader() and not second.attempt_to_acquire_leader()
wait_for_leader(first, "first")
assert first.delete_leader()
assert second.attempt_to_acquire_leader()
wait_for_leader(first, "second")
