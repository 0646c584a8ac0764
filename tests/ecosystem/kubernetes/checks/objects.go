package main

import (
	"fmt"
	"strings"
	"time"
)

// The objects of the load, as formats for fmt.Sprintf.
const (
	named      = `{"metadata": {"name": %q}}`
	nodeObject = `{
		"metadata": {"name": %[1]q, "labels": {"kubernetes.io/hostname": %[1]q, "kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64"}},
		"status": {"capacity": {"cpu": "16", "memory": "64Gi", "pods": "110"}, "images": [%[2]s]}
	}`
	nodeStatus  = `{"status": {"conditions": [{"type": "Ready", "status": "True", "reason": "KubeletReady", "lastHeartbeatTime": %q}]}}`
	leaseObject = `{
		"metadata": {"name": %[1]q, "resourceVersion": %[2]q},
		"spec": {"holderIdentity": %[1]q, "leaseDurationSeconds": 40, "renewTime": %[3]q}
	}`
	podObject = `{
		"metadata": {"name": %q, "labels": {"app": "shop", "tier": "web", "pod-template-hash": "7d9c5b8f64"}},
		"spec": {"containers": [{
			"name": "web", "image": "example.test/shop/web:1.4.2", "args": ["--listen=:8080", "--log-format=json"],
			"ports": [{"name": "http", "containerPort": 8080}],
			"env": [{"name": "DATABASE", "value": "postgres://shop.example.test/orders"}, {"name": "MODE", "value": "production"}],
			"resources": {"requests": {"cpu": "100m", "memory": "128Mi"}, "limits": {"memory": "256Mi"}},
			"readinessProbe": {"httpGet": {"path": "/ready", "port": "http"}}
		}]}
	}`
	podStatus = `{"status": {
		"phase": %[1]q, "startTime": %[2]q, "conditions": [{"type": "Initialized", "status": "True", "lastTransitionTime": %[2]q}]
	}}`
	bindingObject = `{"metadata": {"name": %q}, "target": {"kind": "Node", "name": %q}}`
	eventObject   = `{
		"metadata": {"generateName": "%[1]s."}, "involvedObject": {"kind": "Pod", "name": %[1]q, "namespace": %[2]q},
		"type": "Normal", "reason": %[3]q, "message": "The container web of %[1]s is %[3]s", "source": {"component": "kubelet"}
	}`
	leasesPath = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
)

// The images that a node has pulled are most of its size.
var nodeImages = func() string {
	var images []string
	for i := range 20 {
		images = append(images, fmt.Sprintf(`{"names": ["example.test/image-%[1]d@sha256:%064[1]x", "example.test/image-%[1]d:1.0"]}`, i))
	}
	return strings.Join(images, ",")
}()

func nodeName(number int64) string { return fmt.Sprintf("node-%d", number%nodes) }

func podName(number int64) string { return fmt.Sprintf("web-%d", number) }

func namespaceName(number int64) string { return fmt.Sprintf("team-%d", number%namespaces) }

func namespacePath(number int64) string { return "/api/v1/namespaces/" + namespaceName(number) }

func now() string { return time.Now().UTC().Format("2006-01-02T15:04:05.000000Z") }
