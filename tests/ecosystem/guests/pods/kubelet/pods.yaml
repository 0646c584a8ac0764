apiVersion: v1
kind: ServiceAccount
metadata: { name: default }
---
apiVersion: v1
kind: Service
metadata: { name: web }
spec: { selector: { app: web }, ports: [{ port: 80, targetPort: http }] }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: data }
spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
---
apiVersion: v1
kind: Pod
metadata: { name: web, labels: { app: web }, finalizers: [example.com/keep] }
spec:
  subdomain: web
  terminationGracePeriodSeconds: 4
  securityContext: { runAsUser: 70, fsGroup: 80 }
  volumes:
    - { name: shared, emptyDir: {} }
    - { name: settings, configMap: { name: settings } }
    - { name: key, secret: { secretName: key, defaultMode: 0400 } }
  initContainers:
    - name: init
      image: shell
      args: [-c, "echo $(GREETING) >/out/index.html"]
      env:
        - { name: COLOUR, valueFrom: { configMapKeyRef: { name: settings, key: colour } } }
        - { name: GREETING, value: "hello $(COLOUR)" }
      volumeMounts: [{ name: shared, mountPath: /out }]
  containers:
    - name: shell
      image: shell
      command: [/app/bash, -c, "echo one; echo two; trap 'cat /hook; exit 3' TERM; sleep 1000 & wait"]
      workingDir: /app/shared
      lifecycle: { preStop: { exec: { command: [sh, -c, echo the hook has run >/hook] } } }
      livenessProbe: { exec: { command: [test, "!", -e, /dead] }, periodSeconds: 1, failureThreshold: 2 }
      volumeMounts:
        - { name: shared, mountPath: /app/shared }
        - { name: settings, mountPath: /app/shared/settings }
        - { name: settings, mountPath: /etc/colour, subPath: colour }
        - { name: key, mountPath: /key }
    - name: server
      image: shell
      command: [python3, -m, http.server]
      workingDir: /srv
      ports: [{ name: http, containerPort: 8000 }]
      startupProbe: { tcpSocket: { port: http } }
      readinessProbe: { httpGet: { path: index.html, port: http }, periodSeconds: 1, failureThreshold: 1 }
      volumeMounts: [{ name: shared, mountPath: /srv }]
    - { name: stand-in, image: other }
---
apiVersion: v1
kind: Pod
metadata: { name: writer }
spec:
  volumes:
    - { name: data, persistentVolumeClaim: { claimName: data } }
    - { name: memory, emptyDir: { medium: Memory } }
  initContainers:
    - { name: init, image: shell, args: [-c, echo init >>/memory/log], volumeMounts: [{ name: memory, mountPath: /memory }] }
  containers:
    - name: shell
      image: shell
      args: [-c, "cat /memory/log /data/* 2>&-; echo synced >/data/a; sync /data/a; echo unsynced >/data/b; sleep 1000"]
      volumeMounts: [{ name: data, mountPath: /data }, { name: memory, mountPath: /memory }]
---
apiVersion: v1
kind: Pod
metadata: { name: crasher }
spec:
  containers: [{ name: shell, image: shell, args: [-c, exit 7] }]
