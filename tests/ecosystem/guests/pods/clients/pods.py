"""Finds the pod `shell` with the official client and with kr8s, and runs a command in it over a WebSocket."""

import kr8s  # type: ignore[import-not-found]
from kubernetes import client, config, stream  # type: ignore[import-not-found]

config.load_kube_config()
execute = client.CoreV1Api().connect_get_namespaced_pod_exec
assert stream.stream(execute, "shell", "default", command=["hostname"], stdout=True) == "shell\n"
assert [pod.exec(["hostname"]).stdout for pod in kr8s.get("pods")] == [b"shell\n"]
