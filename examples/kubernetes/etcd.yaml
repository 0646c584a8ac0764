apiVersion: v1
kind: Service
metadata: { name: members }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: etcd }
---
apiVersion: v1
kind: Service
metadata: { name: store }
spec:
  selector: { app: etcd }
  ports: [{ port: 2379 }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: store }
spec:
  replicas: 3
  serviceName: members
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: etcd } }
  template:
    metadata: { labels: { app: etcd } }
    spec:
      containers:
        - name: etcd
          image: example.com/etcd:3
          env: [{ name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }]
          args:
            - --name=$(POD)
            - --data-dir=/var/lib/etcd/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --advertise-client-urls=http://$(POD).members:2379
            - --initial-advertise-peer-urls=http://$(POD).members:2380
            - --initial-cluster=store-0=http://store-0.members:2380,store-1=http://store-1.members:2380,store-2=http://store-2.members:2380
          readinessProbe: { httpGet: { path: /health, port: 2379 }, periodSeconds: 2 }
          volumeMounts: [{ name: data, mountPath: /var/lib/etcd }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
