"""Takes a lock with etcd3gw once a second, writes a key under it, and reads the key back."""

import itertools
import time

import etcd3gw  # type: ignore[import-not-found]

CLIENTS = itertools.cycle([etcd3gw.client(host=host, api_path="/v3/", timeout=1) for host in ["n1", "n2", "n3"]])

for number in range(1, 9):
    for client in CLIENTS:
        try:
            lock = client.lock("lock", ttl=2)
            if lock.acquire():
                client.put(f"key-{number}", str(number))
                assert client.get(f"key-{number}") == [str(number).encode()]
                lock.release()
                break
        except (etcd3gw.exceptions.Etcd3Exception, OSError) as error:
            print(repr(error))
        time.sleep(0.2)
    print(f"round {number} is done")
    time.sleep(1)
