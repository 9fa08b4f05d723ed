# Uses python-etcd, on which Patroni and SaltStack build, with the server at the given address.

import sys
import threading

import etcd

host, port = sys.argv[1].rsplit(":", 1)
client = etcd.Client(host=host, port=int(port), allow_reconnect=True)


def fails(error, call, *args, **kwargs):
    try:
        call(*args, **kwargs)
    except error:
        return
    raise AssertionError(f"no {error.__name__}")


client.write("/app/a", "1")
assert client.read("/app/a").value == "1"
assert client.test_and_set("/app/a", "2", "1").value == "2"
fails(etcd.EtcdCompareFailed, client.test_and_set, "/app/a", "3", "1")
fails(etcd.EtcdAlreadyExist, client.write, "/app/a", "3", prevExist=False)
fails(etcd.EtcdKeyNotFound, client.read, "/app/none")
fails(etcd.EtcdNotFile, client.write, "/app", "3")
fails(etcd.EtcdNotDir, client.write, "/app/a/b", "3")

jobs = [client.write("/jobs", value, append=True).key for value in "xy"]
assert [leaf.key for leaf in client.read("/jobs", sorted=True).leaves] == jobs
assert {leaf.key for leaf in client.read("/", recursive=True).leaves} == {"/app/a", *jobs}

before = client.read("/app/a").modifiedIndex
seen = []
watcher = threading.Thread(target=lambda: seen.append(client.watch("/app", recursive=True)))
watcher.start()
while not seen:
    client.write("/app/b", "1", ttl=60)
    watcher.join(0.1)
assert (seen[0].action, seen[0].key) == ("set", "/app/b")
assert client.watch("/app/a", index=before).value == "2"
assert 0 < client.refresh("/app/b", ttl=100).ttl <= 100

lock = etcd.Lock(client, "cron")
assert lock.acquire(blocking=True, lock_ttl=60) and lock.is_acquired
assert not etcd.Lock(client, "cron").acquire(blocking=False, lock_ttl=60)
lock.release()

client.delete("/app", recursive=True)
fails(etcd.EtcdKeyNotFound, client.read, "/app")
assert client.leader["clientURLs"] == client.machines
assert len(client.members) == 1 and client.stats["state"] == "StateLeader"
