# Lets two nodes of Patroni elect a leader and switch over, with its class for the v2 API and the server at the
# given address.

import sys

from patroni.dcs.etcd import Etcd


def node(name):
    config = {"host": sys.argv[1], "scope": "main", "name": name, "ttl": 30, "retry_timeout": 10}
    return Etcd(config)


first, second = node("first"), node("second")
assert first.get_cluster().is_unlocked()
assert first.initialize(create_new=True, sysid="7") and not second.initialize(create_new=True, sysid="8")
assert first.set_config_value('{"ttl": 30}')
for each in (first, second):
    assert each.touch_member({"conn_url": f"postgres://{each._name}/", "api_url": "http://x"})
assert first.attempt_to_acquire_leader() and not second.attempt_to_acquire_leader()
assert first.update_leader(100)

cluster = second.get_cluster()
assert (cluster.initialize, cluster.leader.name, cluster.last_lsn) == ("7", "first", 100)
assert sorted(member.name for member in cluster.members) == ["first", "second"]
assert cluster.config.data == {"ttl": 30}

# A replica waits for a change of the leader.
assert first.delete_leader()
assert second.watch(cluster.leader.index, 60)
assert second.get_cluster().is_unlocked()
assert second.attempt_to_acquire_leader() and not first.update_leader(200)
assert first.get_cluster().leader.name == "second"
assert second.delete_cluster() and first.get_cluster().initialize is None
