"""A test of a program that uses etcd: is every write that succeeded still there when a member was killed?"""
import json
import os
import subprocess
import time
import unittest
import urllib.request

import etcd3


class Cluster:
    """A simulated cluster at real ports. DETCD_SIM may name the program."""

    def __init__(self, *arguments):
        command = [os.environ.get("DETCD_SIM", "detcd-sim"), "serve", "--until-stdin-closes", *arguments]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        line = json.loads(self.process.stdout.readline())
        self.endpoints, self.control = line["endpoints"], line["control"]

    def request(self, method, path, body=None):
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.control + path, data, method=method)
        with urllib.request.urlopen(request) as answer:
            return json.load(answer)

    def stop(self):
        """Returns the report, and whether the cluster has kept its guarantees."""
        report, _ = self.process.communicate()
        return report, self.process.returncode == 0


class WritesTest(unittest.TestCase):
    def setUp(self):
        self.cluster = Cluster("--seed", "7")
        self.addCleanup(self.stop)

    def stop(self):
        report, holds = self.cluster.stop()
        self.assertTrue(holds, report)

    def clients(self, timeout=1):
        """A client of each member."""
        addresses = (endpoint.removeprefix("http://").split(":") for endpoint in self.cluster.endpoints)
        return [etcd3.client(host=host, port=int(port), timeout=timeout) for host, port in addresses]

    def test_writes_outlive_the_leader(self):
        clients, written, failed = self.clients(), [], 0
        fault = self.cluster.request("POST", "/faults", {"kind": "kill", "on": "leader"})
        end = time.monotonic() + 60
        while len(written) < 100 and time.monotonic() < end:
            key = f"key-{len(written) + failed}"
            try:
                clients[len(written) % 3].put(key, "value")
                written.append(key)
            except Exception:  # this client's member is down, or there is no leader yet
                failed += 1
                clients.append(clients.pop(0))
        self.assertEqual(self.cluster.request("DELETE", "/faults/" + fault["id"])["effects"], 1)
        survivor = self.clients(timeout=30)[1 if fault["on"] == ["n1"] else 0]
        found = {metadata.key.decode() for _, metadata in survivor.get_prefix("key-")}
        self.assertGreater(len(written), 10)
        self.assertGreater(failed, 0)
        self.assertEqual(set(written) - found, set())


if __name__ == "__main__":
    unittest.main()
