// Finds the pod `shell` with the official client.
import assert from "node:assert";
import { CoreV1Api, KubeConfig } from "@kubernetes/client-node";

const config = new KubeConfig();
config.loadFromDefault();
const pods = await config.makeApiClient(CoreV1Api).listNamespacedPod({ namespace: "default" });
assert.equal(pods.items[0].metadata.name, "shell");
