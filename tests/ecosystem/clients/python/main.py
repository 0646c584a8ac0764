"""Calls every method of the Python library etcd3, and prints what each returns."""
import io
import re
import sys
import threading
import time

import etcd3

host, port = sys.argv[1].removeprefix("http://").split(":")
client = etcd3.client(host=host, port=int(port), timeout=10)
hidden = {}


def text(result):
    """The result with the fields of its objects, without ids that the server has chosen."""
    if isinstance(result, (list, tuple)):
        return "[" + ", ".join(map(text, result)) + "]"
    if hasattr(result, "__next__"):
        return text(list(result))
    if hasattr(result, "__dict__") and type(result).__module__.startswith("etcd3"):
        fields = {name: value for name, value in vars(result).items() if "client" not in name and "stub" not in name}
        return f"{type(result).__name__}({', '.join(f'{name}={text(value)}' for name, value in sorted(fields.items()))})"
    shown = str(result).replace("\n", " ")
    for id, name in hidden.items():
        shown = re.sub(rf"(?<!\d)-?{id}(?!\d)", name, shown)
    return shown


def show(method, call):
    try:
        print(f"{method}: {text(call())}", flush=True)
    except Exception as error:
        print(f"{method}: {type(error).__name__}: {text(error)}", flush=True)


def first(watch, change):
    """The first event of a watch, after `change` was made."""
    events, cancel = watch
    change()
    event = next(events)
    cancel()
    return event


def called_back(add):
    got, arrived = [], threading.Event()
    watch = add(lambda response: (got.append(response), arrived.set()))
    client.put("w/1", "called")
    arrived.wait(5)
    client.cancel_watch(watch)
    return got[0].events


show("put", lambda: client.put("a", "1"))
show("put prev_kv", lambda: client.put("a", "2", prev_kv=True))
show("get", lambda: client.get("a"))
show("get nothing", lambda: client.get("nothing"))
show("get_response", lambda: client.get_response("a"))
show("put_if_not_exists", lambda: [client.put_if_not_exists("a", "3"), client.put_if_not_exists("b", "3")])
show("replace", lambda: [client.replace("a", "2", "4"), client.replace("a", "2", "5")])
show("get_prefix", lambda: client.get_prefix("a", sort_order="descend", sort_target="mod"))
show("get_prefix_response", lambda: client.get_prefix_response("a"))
show("get_range", lambda: client.get_range("a", "c"))
show("get_range_response", lambda: client.get_range_response("a", "c"))
show("get_all", lambda: client.get_all(keys_only=True))
show("get_all_response", lambda: client.get_all_response())
put, get, value = client.transactions.put, client.transactions.get, client.transactions.value
show("transaction", lambda: client.transaction([value("a") == "4"], [put("a", "5"), get("a")], [get("b")]))
show("transaction, else", lambda: client.transaction([value("a") == "4"], [put("a", "5")], [get("b")]))
show("delete", lambda: client.delete("a", prev_kv=True, return_response=True))
show("delete_prefix", lambda: client.delete_prefix("b"))
show("watch", lambda: first(client.watch("w"), lambda: client.put("w", "1")))
show("watch_prefix", lambda: first(client.watch_prefix("w"), lambda: client.delete("w")))
show("watch_response", lambda: first(client.watch_response("w"), lambda: client.put("w", "2")).events)
show("watch_prefix_response", lambda: first(client.watch_prefix_response("w"), lambda: client.put("w", "3")).events)
for once in ["watch_once", "watch_prefix_once", "watch_once_response", "watch_prefix_once_response"]:
    threading.Timer(0.5, lambda: client.put("w", "once")).start()
    show(once, lambda: getattr(etcd3.client(host=host, port=int(port)), once)("w", timeout=5))
    time.sleep(0.2)
show("add_watch_callback", lambda: called_back(lambda callback: client.add_watch_callback("w/1", callback)))
show("add_watch_prefix_callback", lambda: called_back(lambda callback: client.add_watch_prefix_callback("w/", callback)))
lease = client.lease(100)
hidden[lease.id] = "LEASE"
show("lease", lambda: lease)
show("put with a lease", lambda: client.put("leased", "1", lease=lease))
show("get_lease_info", lambda: client.get_lease_info(lease.id, keys=True).keys)
show("refresh_lease", lambda: client.refresh_lease(lease.id))
show("Lease.refresh", lambda: lease.refresh())
show("Lease.revoke", lambda: lease.revoke())
show("revoke_lease again", lambda: client.revoke_lease(lease.id))
lock = client.lock("lock", ttl=20)
show("Lock.acquire", lambda: lock.acquire(timeout=None))
show("Lock.is_acquired", lambda: lock.is_acquired())
show("Lock.refresh", lambda: len(lock.refresh()))
show("Lock.release", lambda: lock.release())
show("members", lambda: client.members)
member = next(client.members)
show("update_member", lambda: client.update_member(member.id, member.peer_urls))
added = client.add_member(["http://127.0.0.1:9"])
hidden[added.id] = "ADDED"
show("remove_member of a voter that never started", lambda: client.remove_member(added.id))
status = client.status()
show("status", lambda: [status.version, status.leader])
show("create_alarm", lambda: client.create_alarm())
show("list_alarms", lambda: client.list_alarms())
show("disarm_alarm", lambda: client.disarm_alarm())
show("compact", lambda: client.compact(5))
show("compact again", lambda: client.compact(5))
show("defragment", lambda: client.defragment())
show("hash", lambda: client.hash() > 0)


def snapshot():
    file = io.BytesIO()
    client.snapshot(file)
    return len(file.getvalue()) > 10_000


show("snapshot", snapshot)
show("close", lambda: client.close())
